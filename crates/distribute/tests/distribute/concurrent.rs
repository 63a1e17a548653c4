//! Two clients change the same names concurrently: no file is lost or duplicated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_distribute::{Distribute, Options};
use mortar_types::fop::{Entrylk, EntrylkCmd, EntrylkType, Mknod, Rename};
use mortar_types::{Context, Dict, Errno, Fops, Gfid, LkOwner, Outcome, Reply, Request, Value, keys};
use tokio::sync::{mpsc, oneshot};

use crate::bricks::{Volume, many};
use crate::can_run;
use crate::migration::LINKTO;

const ROOT: Gfid = Gfid::ROOT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renames_of_the_same_files_lose_none() {
    if !can_run() {
        return;
    }
    const FILES: usize = 12;
    let volume = Volume::new(3);
    let clients = [Arc::new(volume.client()), Arc::new(volume.client())];
    let dir = clients[0].mkdir(ROOT, "d").await.unwrap();
    clients[1].lookup(ROOT, "d").await.unwrap();
    for at in 0..FILES {
        clients[0].put(dir, &format!("{at}-0")).await;
    }
    let mut tasks = Vec::new();
    for client in &clients {
        for half in 0..2 {
            let client = Arc::clone(client);
            tasks.push(tokio::spawn(async move {
                let mut won = 0;
                for step in 0..10 {
                    for at in (0..FILES).filter(|at| at % 2 == half) {
                        let (old, new) = (format!("{at}-{step}"), format!("{at}-{}", step + 1));
                        match client.rename((dir, &old), (dir, &new)).await {
                            Ok(_) => won += 1,
                            // The other client was faster.
                            Err(failure) => assert_eq!(failure.errno, Errno::ENOENT, "{old}"),
                        }
                    }
                }
                won
            }));
        }
    }
    let mut won = 0;
    for task in tasks {
        won += tokio::time::timeout(std::time::Duration::from_secs(120), task).await.unwrap().unwrap();
    }
    assert!(won >= FILES * 9, "{won}");
    let fresh = volume.client();
    fresh.lookup(ROOT, "d").await.unwrap();
    let names = fresh.list(dir).await;
    assert_eq!(names.len(), FILES, "{names:?}");
    let mut contents = BTreeSet::new();
    for name in &names {
        contents.insert(fresh.content(dir, name).await.unwrap());
    }
    assert_eq!(contents.len(), FILES, "{contents:?}");
    let census = volume.census("d");
    assert!(census.values().all(|(data, links)| *data <= 1 && *links <= 1), "{census:?}");
    assert_eq!(census.values().filter(|(data, _)| *data == 1).count(), FILES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creates_and_unlinks_of_the_same_names_leave_one_or_none() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let clients = [Arc::new(volume.client()), Arc::new(volume.client())];
    let dir = clients[0].mkdir(ROOT, "d").await.unwrap();
    clients[1].lookup(ROOT, "d").await.unwrap();
    let mut tasks = Vec::new();
    for (who, client) in clients.iter().enumerate() {
        for half in 0..2 {
            let client = Arc::clone(client);
            tasks.push(tokio::spawn(async move {
                for round in 0..120_usize {
                    let name = format!("n{}", (round * 7 + who + half) % 6);
                    let moved = format!("m{}", (round * 5 + who) % 4);
                    let outcome = match (round + half) % 4 {
                        0 | 1 => client.create(dir, &name).await.map(drop),
                        2 => client.rename((dir, &name), (dir, &moved)).await.map(drop),
                        _ => client.unlink(dir, if round % 3 == 0 { &moved } else { &name }).await.map(drop),
                    };
                    if let Err(failure) = outcome {
                        assert_eq!(failure.errno, Errno::ENOENT, "{half} {round} {name} {moved}");
                    }
                }
            }));
        }
    }
    for task in tasks {
        tokio::time::timeout(std::time::Duration::from_secs(120), task).await.unwrap().unwrap();
    }
    let fresh = volume.client();
    fresh.lookup(ROOT, "d").await.unwrap();
    let names = fresh.list(dir).await;
    let distinct: BTreeSet<_> = names.iter().collect();
    assert_eq!(distinct.len(), names.len(), "{names:?}");
    for name in &names {
        fresh.lookup(dir, name).await.unwrap();
    }
    let census = volume.census("d");
    assert!(census.values().all(|(data, _)| *data <= 1), "{census:?}");
    for name in names {
        fresh.unlink(dir, &name).await.unwrap();
    }
    fresh.rmdir(ROOT, "d").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_made_and_removed_by_two_clients_are_everywhere_or_nowhere() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let clients = [Arc::new(volume.client()), Arc::new(volume.client())];
    let mut tasks = Vec::new();
    for client in &clients {
        let client = Arc::clone(client);
        tasks.push(tokio::spawn(async move {
            for round in 0..60_usize {
                let name = format!("d{}", round % 3);
                let outcome = match round % 2 {
                    0 => client.mkdir(ROOT, &name).await.map(drop),
                    _ => client.rmdir(ROOT, &name).await.map(drop),
                };
                if let Err(failure) = outcome {
                    let expected = [Errno::ENOENT, Errno::EEXIST, Errno::ESTALE];
                    assert!(expected.contains(&failure.errno), "{round} {failure:?}");
                }
            }
        }));
    }
    for task in tasks {
        tokio::time::timeout(std::time::Duration::from_secs(120), task).await.unwrap().unwrap();
    }
    let fresh = volume.client();
    for name in fresh.list(ROOT).await {
        let gfid = fresh.lookup(ROOT, &name).await.unwrap().stat.gfid;
        assert!(volume.bricks.iter().all(|brick| brick.mode(&name).is_some()), "{name}");
        assert!(fresh.layer.layout(&fresh.ctx, gfid).await.unwrap().anomalies().none());
        fresh.rmdir(ROOT, &name).await.unwrap();
    }
    assert!(volume.census("").is_empty(), "{:?}", volume.census(""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_directories_moved_into_each_other_one_stays() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let clients = [Arc::new(volume.client()), Arc::new(volume.client())];
    for round in 0..40 {
        let names = [format!("x{round}"), format!("y{round}")];
        let dirs = [clients[0].mkdir(ROOT, &names[0]).await.unwrap(), clients[0].mkdir(ROOT, &names[1]).await.unwrap()];
        let moves = [0, 1].map(|at| {
            let (client, name, into) = (Arc::clone(&clients[at]), names[at].clone(), dirs[1 - at]);
            tokio::spawn(
                async move { client.rename((ROOT, &name), (into, &name)).await.map_err(|failure| failure.errno) },
            )
        });
        let [one, other] = moves;
        let moved = [one.await.unwrap().is_ok(), other.await.unwrap().is_ok()];
        assert!(moved[0] != moved[1], "round {round}: {moved:?}");
        let inner = usize::from(moved[1]);
        let path = format!("{}/{}", names[1 - inner], names[inner]);
        assert!(volume.bricks.iter().all(|brick| brick.mode(&path).is_some()), "round {round}: {path}");
    }
}

/// A rename makes the new name's link file before the file has that name. To another client, which removes the directory, the link file
/// seems to lead nowhere.
#[tokio::test]
async fn the_link_file_of_a_rename_under_way_stays_when_another_client_removes_the_directory() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let (mover, remover) = (volume.client(), volume.client());
    let dir = mover.mkdir(ROOT, "d").await.unwrap();
    let gfid = mover.put(ROOT, "f").await;
    let source = volume.where_is("f").0[0];
    let home = 1 - source;
    let mut names = many(9).into_iter();
    let name = loop {
        let name = names.next().expect("names spread");
        mover.put(dir, &name).await;
        let at = volume.where_is(&format!("d/{name}")).0[0];
        mover.unlink(dir, &name).await.unwrap();
        if at == home {
            break Bytes::from(name);
        }
    };
    let lock = |cmd| Entrylk {
        gfid: dir,
        cmd,
        kind: EntrylkType::Write,
        name: Some(name.clone()),
        domain: Bytes::from_static(b"dht.entry.sync"),
        xdata: None,
    };
    let (at_home, at_source): (&dyn Fops, &dyn Fops) = (&*mover.connections[home], &*mover.connections[source]);
    let locker = Context { lk_owner: LkOwner::from_u64(7), ..mover.ctx.clone() };
    at_home.fop(&locker, lock(EntrylkCmd::Lock)).await.unwrap();
    let target = Value::ptr(format!("v-client-{source}\0").into_bytes());
    let xdata = Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)).with(LINKTO, target);
    let pointer = Mknod { parent: dir, dev: 0, mode: 0o101_000, umask: 0, name: name.clone(), xdata: Some(xdata) };
    at_home.fop(&mover.ctx, pointer).await.unwrap();
    let removal = tokio::spawn(async move { remover.rmdir(ROOT, "d").await.map(drop) });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let rename =
        Rename { old_parent: ROOT, old_name: "f".into(), new_parent: dir, new_name: name.clone(), xdata: None };
    at_source.fop(&mover.ctx, rename).await.unwrap();
    at_home.fop(&locker, lock(EntrylkCmd::Unlock)).await.unwrap();
    assert_eq!(removal.await.unwrap().unwrap_err().errno, Errno::ENOTEMPTY);
    let name = std::str::from_utf8(&name).unwrap();
    assert_eq!(volume.where_is(&format!("d/{name}")), (vec![source], vec![home]));
    assert_eq!(volume.client().content(dir, name).await.unwrap(), "f");
}

/// Programs replace a file by renaming a new one onto it, so that others find the old or the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_there_all_the_time_while_its_file_is_replaced() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let (writer, reader) = (volume.client(), volume.client());
    let dir = writer.mkdir(ROOT, "d").await.unwrap();
    let names = many(9);
    for (temporary, name) in names.iter().zip(&names[1..]) {
        writer.put(dir, temporary).await;
        writer.rename((dir, temporary), (dir, name)).await.unwrap();
        let (writing, looking) = (Arc::new(volume.client()), Arc::new(volume.client()));
        let (temporary, name) = (temporary.clone(), name.clone());
        let replaced = name.clone();
        let replacing = tokio::spawn(async move {
            for _ in 0..40 {
                writing.put(dir, &temporary).await;
                writing.rename((dir, &temporary), (dir, &replaced)).await.unwrap();
            }
        });
        while !replacing.is_finished() {
            looking.lookup(dir, &name).await.unwrap();
        }
        replacing.await.unwrap();
        reader.unlink(dir, &name).await.unwrap();
    }
}

/// A subvolume that reports each change of a name, and holds it until the report is dropped.
struct Stepped {
    inner: Arc<dyn Fops>,
    steps: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

#[async_trait]
impl Fops for Stepped {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if request.made_and_removed() != (None, None) {
            let (report, dropped) = oneshot::channel();
            drop(self.steps.send(report));
            drop(dropped.await);
        }
        self.inner.call(ctx, request).await
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}

/// Removals and creations do not wait for a rename's locks.
#[tokio::test]
async fn a_file_that_takes_the_old_name_between_two_steps_of_a_rename_is_not_lost() {
    if !can_run() {
        return;
    }
    cov_mark::check!(new_file_keeps_a_name_that_was_to_go);
    cov_mark::check!(rename_meets_another_file);
    let volume = Volume::new(2);
    let other = volume.client();
    for (case, step) in (0..8).flat_map(|case| (0..4).map(move |step| (case, step))) {
        let dir = other.mkdir(ROOT, &format!("{case}-{step}")).await.unwrap();
        let (old, new) = (format!("old{case}"), format!("new{case}"));
        other.put(dir, &old).await;
        other.put(dir, &new).await;
        let (steps, mut reports) = mpsc::unbounded_channel();
        let mut renamer = volume.client();
        let stepped = |inner: &Arc<_>| Arc::new(Stepped { inner: Arc::clone(inner) as _, steps: steps.clone() }) as _;
        renamer.fops = Distribute::new("v-dht", renamer.connections.iter().map(stepped).collect(), Options::default());
        let mut renaming = std::pin::pin!(renamer.rename((dir, &old), (dir, &new)));
        let (mut made, mut seen) = (None, 0);
        loop {
            let _held = tokio::select! {
                _ = &mut renaming => break,
                report = reports.recv() => report,
            };
            if seen == step && other.unlink(dir, &old).await.is_ok() {
                made = Some(other.put(dir, &old).await);
            }
            seen += 1;
        }
        let Some(made) = made else { continue };
        let (fresh, mut names) = (volume.client(), 0);
        for name in [&old, &new] {
            names += usize::from(fresh.lookup(dir, name).await.is_ok_and(|found| found.stat.gfid == made));
        }
        assert_eq!(names, 1, "{old} before step {step}");
    }
}
