//! Clients that change the same inodes, and the lead that makes the changes for them.

use mortar_fakes::Fault;
use mortar_types::open_flags::{O_APPEND, O_RDWR};

use super::*;

/// Two clients of a volume whose bricks make changes on all copies.
fn pair(volume: &Volume) -> [Client; 2] {
    for brick in &volume.bricks {
        let lead = volume.client_with(|options| options.contended_for_max = Duration::from_millis(50));
        brick.lead(Arc::clone(&lead.layer) as Arc<dyn Fops>);
    }
    [(); 2].map(|()| volume.client_with(|options| options.asks_leads = true))
}

async fn append(client: &Client, file: (Gfid, Fd), text: &str) {
    client.write(file, 0, text).await.unwrap();
}

/// A file that both clients have open for appending, and whose lock they have taken from each other.
async fn log([one, two]: &[Client; 2]) -> [(Gfid, Fd); 2] {
    let gfid = one.file("log").await.0;
    let files = [
        (gfid, one.open(gfid, O_RDWR | O_APPEND).await.unwrap()),
        (gfid, two.open(gfid, O_RDWR | O_APPEND).await.unwrap()),
    ];
    for _ in 0..2 {
        append(one, files[0], "1").await;
        append(two, files[1], "2").await;
    }
    files
}

fn has(request: &Request, key: &str) -> bool {
    request.xdata().is_some_and(|xdata| xdata.contains(key))
}

fn lead_dies_before_its_reply(volume: &Volume) {
    volume.bricks[0].set_plan(|call| if has(&call.request, keys::LEAD) { Fault::DieAfter } else { Fault::None });
}

fn asks(volume: &Volume) -> usize {
    let calls = volume.bricks.iter().flat_map(|brick| brick.take_log());
    calls.filter(|call| call.request.xdata().is_some_and(|xdata| xdata.contains(keys::LEAD))).count()
}

#[tokio::test(start_paused = true)]
async fn what_two_clients_append_comes_by_one_message_each_and_once() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let files = log(&clients).await;
    volume.clear_logs();
    for _ in 0..10 {
        append(&clients[0], files[0], "1").await;
        append(&clients[1], files[1], "2").await;
    }
    assert_eq!(asks(&volume), 20);
    for brick in &volume.bricks {
        assert_eq!(brick.at(&["log"]).unwrap().data.len(), 24);
    }
    idle().await;
    append(&clients[0], files[0], "1").await;
    assert_eq!(asks(&volume), 0, "the other one has left");
    idle().await;
    volume.assert_clean(&[&["log"]]);
}

#[tokio::test(start_paused = true)]
async fn clients_stay_with_the_lead_for_as_long_as_both_are_at_work() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let files = log(&clients).await;
    let turn = async |number: usize| {
        for (at, client) in clients.iter().enumerate() {
            append(client, files[at], "x").await;
            client.mkdir(Gfid::ROOT, &format!("{at}.{number}")).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    for number in 0..3 {
        turn(number).await;
    }
    volume.clear_logs();
    for number in 3..103 {
        turn(number).await;
    }
    assert_eq!(asks(&volume), 400);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_goes_on_writing_alone_leaves_the_lead() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let (gfid, _) = log(&clients).await[0];
    let file = (gfid, clients[0].open(gfid, O_RDWR).await.unwrap());
    volume.bricks.iter().for_each(|brick| brick.set_delay(|| Duration::from_millis(1)));
    let write_for = async |time: Duration| {
        let (client, until) = (&clients[0], tokio::time::Instant::now() + time);
        let writer = async |offset| {
            while tokio::time::Instant::now() < until {
                client.write(file, offset, "x").await.unwrap();
            }
        };
        futures::future::join_all((0..32).map(writer)).await;
        asks(&volume)
    };
    assert!(write_for(Duration::from_secs(2)).await > 0);
    assert_eq!(write_for(Duration::from_secs(1)).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_change_whose_lead_is_lost_is_made_once() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let files = log(&clients).await;
    for brick in &volume.bricks {
        let mut is_first = true;
        brick.set_plan(move |call| {
            let is_led = call.request.xdata().is_some_and(|xdata| xdata.contains(keys::LEAD));
            if is_led && std::mem::take(&mut is_first) { Fault::DieAfter } else { Fault::None }
        });
    }
    append(&clients[0], files[0], "once").await;
    let up = volume.bricks.iter().find(|brick| brick.connect().is_up()).expect("one has died");
    assert_eq!(up.at(&["log"]).unwrap().data, b"1212once");
}

#[tokio::test(start_paused = true)]
async fn a_repeat_tells_how_long_ago_its_lead_was_asked() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let files = log(&clients).await;
    lead_dies_before_its_reply(&volume);
    volume.bricks[1].set_delay(|| Duration::from_millis(50));
    volume.clear_logs();
    append(&clients[0], files[0], "once").await;
    let age = volume.bricks[1].take_log().iter().find_map(|call| call.request.xdata()?.get_u64(keys::REPEAT));
    assert!(age >= Some(50), "{age:?}");
}

#[tokio::test(start_paused = true)]
async fn a_change_is_made_once_if_its_lead_is_lost_and_its_client_is_evicted() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let files = log(&clients).await;
    lead_dies_before_its_reply(&volume);
    let mut is_first = true;
    volume.bricks[1].set_plan(move |call| {
        let is_refused = has(&call.request, keys::REPEAT) && std::mem::take(&mut is_first);
        if is_refused { Fault::Fail(mortar_types::Belief::EVICTED) } else { Fault::None }
    });
    volume.clear_logs();
    append(&clients[0], files[0], "once").await;
    assert_eq!(volume.bricks[1].at(&["log"]).unwrap().data, b"1212once");
    assert_eq!(volume.bricks[1].take_log().iter().filter(|call| has(&call.request, keys::REPEAT)).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_lead_does_not_begin_a_change_whose_client_is_gone() {
    let volume = Volume::new(2);
    let lead = volume.client_with(|_| {});
    lead.file("mail").await;
    idle().await;
    volume.bricks.iter().for_each(|brick| brick.set_delay(|| Duration::from_millis(10)));
    let xdata = Some(Dict::new().with(keys::ONCE, Value::Ptr(vec![1; 16].into())));
    let unlink = lead.fop(Unlink { parent: Gfid::ROOT, name: "mail".into(), flags: 0, xdata });
    assert!(tokio::time::timeout(Duration::from_millis(1), unlink).await.is_err(), "it waits for its lock");
    idle().await;
    assert!(volume.bricks.iter().all(|brick| brick.at(&["mail"]).is_some()));
    volume.assert_clean(&[&[]]);
}

#[tokio::test(start_paused = true)]
async fn a_lead_does_not_begin_a_write_that_its_client_may_have_made_itself() {
    let ms = Duration::from_millis;
    for (lock_takes, client_waits, left) in [(10, 1, "new"), (600, 5_000, "new"), (10, 5_000, "old")] {
        let volume = Volume::new(2);
        let lead = volume.client();
        let file = lead.file("counter").await;
        lead.write(file, 0, "new").await.unwrap();
        idle().await;
        volume.bricks.iter().for_each(|brick| brick.set_delay(move || ms(lock_takes)));
        let xdata = Some(Dict::new().with(keys::ONCE, Value::Ptr(vec![1; 16].into())));
        let write =
            Write { gfid: file.0, fd: Fd::ANONYMOUS, offset: 0, flags: 0, data: "old".into(), then_sync: None, xdata };
        let outcome = tokio::time::timeout(ms(client_waits), lead.fop(write)).await;
        assert_eq!(matches!(outcome, Ok(Ok(_))), left == "old");
        tokio::time::sleep(ms(10_000)).await;
        assert_eq!(volume.bricks[0].at(&["counter"]).unwrap().data, left.as_bytes(), "locked in {lock_takes} ms");
        volume.assert_clean(&[&["counter"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn names_that_two_clients_change_in_a_directory_are_made_by_a_brick() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let [one, two] = &clients;
    for name in ["a", "b", "c", "d"] {
        one.file(name).await;
        two.file(&format!("{name}2")).await;
    }
    volume.clear_logs();
    let file = one.file("new").await;
    one.write(file, 0, "text").await.unwrap();
    one.fsync(file).await.unwrap();
    assert_eq!(asks(&volume), 3);
    assert_eq!(two.create(Gfid::ROOT, "new").await.unwrap().stat.gfid, file.0);
    two.rename((Gfid::ROOT, "new"), (Gfid::ROOT, "old")).await.unwrap();
    assert_eq!(one.lookup(Gfid::ROOT, "old").await.unwrap().stat.gfid, file.0);
    assert_eq!(one.read(file).await.unwrap(), "text");
    // The file stays open after its last name is removed.
    idle().await;
    two.unlink(Gfid::ROOT, "old").await.unwrap();
    idle().await;
    assert_eq!(one.read(file).await.unwrap(), "text");
    one.release(file).await;
    idle().await;
    volume.assert_clean(&[&[]]);
}

#[tokio::test(start_paused = true)]
async fn a_shared_log_is_opened_on_the_bricks_once_for_many_entries() {
    let volume = Volume::new(2);
    let mut clients = pair(&volume);
    let gfid = log(&clients).await[0].0;
    let was_open = volume.bricks[1].open_count(gfid);
    let opens = async |client: &Client| {
        volume.clear_logs();
        for _ in 0..5 {
            let file = (gfid, client.open(gfid, O_RDWR | O_APPEND).await.unwrap());
            append(client, file, "1").await;
            client.release(file).await;
        }
        volume.bricks[1].take_kinds().into_iter().filter(|kind| *kind == FopKind::Open).count()
    };
    assert_eq!([opens(&clients[0]).await, opens(&clients[0]).await], [1, 0]);
    clients[0].chmod(gfid, 0o666).await.unwrap();
    assert_eq!(opens(&clients[0]).await, 1, "the bricks judge by the new mode");
    clients[0].ctx.uid = 1000;
    assert_eq!(opens(&clients[0]).await, 1, "they have not allowed it to this user");
    idle().await;
    assert_eq!(volume.bricks[1].open_count(gfid), was_open);
}

#[tokio::test(start_paused = true)]
async fn one_copy_says_that_a_name_is_free_unless_it_has_missed_names() {
    let volume = Volume::new(2);
    let [one, two] = pair(&volume);
    for name in ["a", "b", "c", "d"] {
        one.file(name).await;
        two.file(&format!("{name}2")).await;
    }
    let finds = async |name: &'static str| {
        let xdata = Some(Dict::new().with(keys::UNCACHED_NAME, Value::Int(1)));
        one.fop(Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: name.into(), xdata }).await.is_ok()
    };
    assert!(finds("d2").await);
    volume.clear_logs();
    assert!(!finds("new").await);
    assert!(!volume.bricks[1].take_kinds().contains(&FopKind::Lookup));
    volume.bricks[0].set_up(false);
    two.file("new").await;
    volume.bricks[0].set_up(true);
    assert!(finds("new").await);
}

#[tokio::test(start_paused = true)]
async fn zeros_that_a_power_cut_makes_of_a_led_append_are_cut_off() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    let files = log(&clients).await;
    append(&clients[0], files[0], "1").await;
    clients[0].fsync(files[0]).await.unwrap();
    volume.clear_logs();
    append(&clients[0], files[0], "\0\0").await;
    assert_eq!(asks(&volume), 1);
    for brick in &volume.bricks {
        let sync = Fsync { gfid: files[0].0, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        (brick.connect() as Arc<dyn Fops>).fop(&Context::default(), sync).await.unwrap();
    }
    // The leads end with their bricks.
    volume.bricks.iter().for_each(|brick| brick.lead(brick.connect()));
    volume.bricks.iter().for_each(|brick| brick.set_up(false));
    volume.bricks.iter().for_each(|brick| brick.lose_unsynced());
    volume.bricks.iter().for_each(|brick| brick.set_up(true));
    tokio::time::sleep(Duration::from_secs(3)).await;
    for brick in &volume.bricks {
        assert_eq!(brick.at(&["log"]).unwrap().data, b"12121");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_repeat_accuses_the_stale_copy_on_which_the_lost_lead_has_moved_the_mail() {
    let volume = Volume::new(2);
    let client = volume.client();
    let cur = client.mkdir(Gfid::ROOT, "cur").await.unwrap();
    client.release(client.file("mail").await).await;
    idle().await;
    volume.bricks[0].set_up(false);
    client.unlink(Gfid::ROOT, "mail").await.unwrap();
    volume.bricks[0].set_up(true);
    idle().await;
    let rename = |xdata| Rename {
        old_parent: Gfid::ROOT,
        new_parent: cur,
        old_name: "mail".into(),
        new_name: "a".into(),
        xdata,
    };
    (volume.bricks[0].connect() as Arc<dyn Fops>).fop(&client.ctx, rename(None)).await.unwrap();
    let repeat = Dict::new().with(keys::ONCE, Value::ptr(vec![1; 16])).with(keys::REPEAT, Value::Int(1));
    assert_eq!(client.fop(rename(Some(repeat))).await.unwrap_err().errno, Errno::ENOENT);
    assert!(volume.counters(1, &["cur"], PENDING[0]).ends_with('1'));
}

/// The shard layer records no fd that is closed, and would take its appends for writes at an offset.
#[tokio::test(start_paused = true)]
async fn a_file_that_the_lead_has_created_is_open_for_its_creator() {
    let volume = Volume::new(2);
    let clients = pair(&volume);
    for (number, client) in clients.iter().cycle().take(6).enumerate() {
        client.mkdir(Gfid::ROOT, &number.to_string()).await.unwrap();
    }
    volume.clear_logs();
    let created = clients[0].create(Gfid::ROOT, "log").await.unwrap();
    assert_eq!((asks(&volume), created.done.is_closed), (1, false));
}
