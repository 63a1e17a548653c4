//! Cache invalidation and promises on the wire.

use std::time::Duration;

use mortar_brick::upcall::flags;
use mortar_types::fop::{Ipc, Lookup, Stat, Unlink, Write};
use mortar_types::{Dict, Errno, Fd, Gfid, Recalled, Upcall, Value, keys};

use crate::brick::{Directory, Local};
use crate::client::{Client, name_of};

#[tokio::test]
async fn a_viewer_hears_of_another_clients_write_and_the_writer_does_not() {
    let Some(directory) = Directory::new("upcall") else { return };
    let local = Local::start(&directory.volfile(&[("features/upcall", "cache-invalidation", "on")]));
    let mut viewer = Client::mount(local.address, &directory).await;
    let mut writer = Client::mount(local.address, &directory).await;
    let file = writer.create(Gfid::ROOT, "a").await.unwrap();
    let gfid = file.stat.gfid;
    viewer.fop(Stat { gfid, xdata: None }).await.unwrap();
    let data = name_of("hello");
    writer.fop(Write::new(gfid, file.fd, 0, data)).await.unwrap();
    let Some(Upcall::CacheInvalidation { gfid: told, flags: bits, stat, .. }) = viewer.upcalls.recv().await else {
        panic!("another upcall");
    };
    assert_eq!((told, bits, stat.size), (gfid, flags::SIZE | flags::TIMES, 5));
    assert!(writer.upcalls.try_recv().is_err());
}

/// What the next recall names, and the request that answers it.
async fn recalled(client: &mut Client) -> (Vec<Recalled>, Ipc) {
    let Some(Upcall::Recall { id, what, .. }) = client.upcalls.recv().await else { panic!("another upcall") };
    let xdata = Some(Dict::new().with(keys::RECALLED, Value::Uint(id)));
    (what.to_vec(), Ipc { op: keys::IPC_RECALLED, xdata })
}

fn write(gfid: Gfid, fd: Fd) -> Write {
    Write::new(gfid, fd, 0, name_of("hello"))
}

#[tokio::test]
async fn a_change_is_answered_when_the_other_client_has_dropped_what_it_cached() {
    let Some(directory) = Directory::new("promise") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let mut cache = Client::mount_caching(local.address, &directory).await;
    // As GlusterFS's clients, which ask for no promises and whose changes must be seen all the same.
    let writer = Client::mount(local.address, &directory).await;
    let file = writer.create(Gfid::ROOT, "a").await.unwrap();
    let gfid = file.stat.gfid;
    cache.fop(Stat { gfid, xdata: None }).await.unwrap();

    let mut writing = Box::pin(writer.fop(write(gfid, file.fd)));
    let (what, answer) = tokio::select! {
        recall = recalled(&mut cache) => recall,
        _ = &mut writing => panic!("answered before the cache was"),
    };
    assert_eq!(what, [Recalled { gfid, flags: flags::SIZE | flags::TIMES, name: None }]);
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut writing).await.is_err(), "the cache may be stale");
    cache.fop(answer).await.unwrap();
    writing.await.unwrap();
    // Nothing is cached any more, so no recall is sent.
    writer.fop(write(gfid, file.fd)).await.unwrap();
    assert!(cache.upcalls.try_recv().is_err());
}

#[tokio::test]
async fn a_removal_recalls_the_file_first_and_then_its_name() {
    let Some(directory) = Directory::new("promised-name") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let mut cache = Client::mount_caching(local.address, &directory).await;
    let remover = Client::mount(local.address, &directory).await;
    let gfid = remover.create(Gfid::ROOT, "a").await.unwrap().stat.gfid;
    let name = name_of("a");
    let lookup = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: name.clone(), xdata: None };
    cache.fop(lookup).await.unwrap();

    let removing = remover.fop(Unlink { parent: Gfid::ROOT, name: name.clone(), flags: 0, xdata: None });
    let answering = async {
        let (first, answer) = recalled(&mut cache).await;
        // The file can still be opened.
        cache.fop(Stat { gfid, xdata: None }).await.unwrap();
        cache.fop(answer).await.unwrap();
        let (second, answer) = recalled(&mut cache).await;
        cache.fop(answer).await.unwrap();
        (first, second)
    };
    let (removed, (first, second)) = tokio::join!(removing, answering);
    removed.unwrap();
    assert_eq!(first, [Recalled { gfid, flags: Recalled::NAME_GOES, name: None }]);
    assert!(second.iter().any(|recalled| recalled.gfid == Gfid::ROOT && recalled.name.as_ref() == Some(&name)));
    assert!(second.iter().any(|recalled| recalled.gfid == gfid));
}

#[tokio::test]
async fn a_cache_that_does_not_answer_delays_one_change_and_is_told_to_believe_nothing() {
    let Some(directory) = Directory::new("promise-hung") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let mut cache = Client::mount_caching(local.address, &directory).await;
    let writer = Client::mount(local.address, &directory).await;
    let (one, two) = (writer.create(Gfid::ROOT, "1").await.unwrap(), writer.create(Gfid::ROOT, "2").await.unwrap());
    for file in [&one, &two] {
        cache.fop(Stat { gfid: file.stat.gfid, xdata: None }).await.unwrap();
    }
    writer.fop(write(one.stat.gfid, one.fd)).await.unwrap();
    writer.fop(write(two.stat.gfid, two.fd)).await.unwrap();
    recalled(&mut cache).await;
    assert_eq!(recalled(&mut cache).await.0, [Recalled::everything()]);
    assert!(cache.upcalls.try_recv().is_err(), "nobody waited for it again");
}

#[tokio::test]
async fn the_reserved_operations_of_ipc_are_refused() {
    let Some(directory) = Directory::new("within-a-brick") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    for op in [0x6d6f_0004, 0x6d6f_0005, 0x6d6f_0006, 0x6d6f_0008] {
        assert_eq!(client.fop(Ipc { op, xdata: None }).await.unwrap_err(), Errno::EOPNOTSUPP);
    }
}
