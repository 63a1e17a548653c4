//! The client against a small brick.

mod lab;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use mortar_rpc::tls::{ClientTls, Encryption, HostKey};
use mortar_types::fop::{Create, Fd, LockType, Open, Opendir, Read, Readdirp, Release, Releasedir, Stat, Write};
use mortar_types::open_flags::{O_APPEND, O_RDWR};
use mortar_types::{Along, Context, Dict, Errno, FopKind, Fops, Gfid, RecallGuard, Reply, Request, Upcall, UpcallSink};
use mortar_wire::callback::Callback;
use uuid::Uuid;

use lab::*;

use crate::{BrickClient, ConnectError, ConnectionState, Options};

#[tokio::test]
async fn it_introduces_itself_and_then_serves() {
    let lab = Lab::new();
    let (client, sink) = lab.connected().await;
    assert_eq!((sink.ups_and_downs().as_str(), client.is_up(), client.name()), ("U", true, "v-client-0"));
    assert_eq!(client.volume_id(), Some(Uuid::from_u128(5)));
    let introduction = lab.brick.introductions.lock()[0].clone();
    assert_eq!(introduction.get_str("remote-subvolume"), Some("/srv/brick"));
    assert_eq!(introduction.get_i64("fops-version"), Some(1_298_437));
    assert!(introduction.get_str("process-uuid").unwrap().ends_with("-PC_NAME:v-client-0-RECON_NO:-0"));
    assert!(call(&client, Stat { gfid: FILE, xdata: None }).await.is_ok());
}

#[tokio::test]
async fn a_file_is_made_written_read_and_closed() {
    let lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let create = Create {
        parent: Gfid::ROOT,
        flags: 2,
        mode: 0o644,
        umask: 0,
        name: Bytes::from_static(b"f"),
        along: Along::NOTHING,
        xdata: Some(Dict::new()),
    };
    let Ok(Reply::CreateReply(created)) = call(&client, create).await else { panic!("not created") };
    assert!(call(&client, write(created.fd, b"hello")).await.is_ok());
    let read = Read { gfid: FILE, fd: created.fd, offset: 1, size: 9, flags: 0, xdata: None };
    let Ok(Reply::ReadReply(read)) = call(&client, read).await else { panic!("not read") };
    assert_eq!((&read.data[..], read.eof), (&b"ello"[..], true));
    assert_eq!(lab.brick.open_fds.load(Ordering::SeqCst), 1);
    call(&client, Release { gfid: FILE, fd: created.fd, xdata: None }).await.unwrap();
    assert_eq!(lab.brick.open_fds.load(Ordering::SeqCst), 0);
    assert_eq!(call(&client, flush(created.fd)).await, Err(Errno::EBADFD.into()));
}

#[tokio::test]
async fn a_file_that_the_brick_has_closed_already_is_not_closed_again() {
    let lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let (along, xdata) = (Along { contents: None, closes: true }, None);
    let create =
        Create { parent: Gfid::ROOT, flags: 2, mode: 0o644, umask: 0, name: Bytes::from_static(b"f"), along, xdata };
    let Ok(Reply::CreateReply(created)) = call(&client, create).await else { panic!("not created") };
    assert!(!created.fd.is_anonymous(), "the layers above have one to close");
    call(&client, Release { gfid: FILE, fd: created.fd, xdata: None }).await.unwrap();
    assert!(!lab.brick.seen.lock().iter().any(|(_, request)| matches!(request, Request::Release(_))));
}

#[tokio::test]
async fn a_listing_leads_to_what_the_names_are_now() {
    let lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let Ok(Reply::OpenReply(open)) = call(&client, Opendir { gfid: FILE, xdata: None }).await else { panic!("closed") };
    let readdirp = Readdirp { gfid: FILE, fd: open.fd, offset: 0, size: 4096, xdata: None };
    let Ok(Reply::ReaddirpReply(listed)) = call(&client, readdirp).await else { panic!("not listed") };
    assert_eq!(listed.entries.iter().map(|entry| entry.stat.gfid).collect::<Vec<_>>(), [FILE, FILE]);
    assert!(listed.entries.iter().all(|entry| entry.xdata.as_ref().is_none_or(Dict::is_empty)));
    let looked_up = |(_, request): &(Context, Request)| match request {
        Request::Lookup(lookup) => Some(lookup.name.clone()),
        _ => None,
    };
    let looked_up: Vec<_> = lab.brick.seen.lock().iter().filter_map(looked_up).collect();
    assert_eq!(looked_up, ["replaced"]);
}

#[tokio::test]
async fn open_files_survive_the_brick() {
    let mut lab = Lab::new();
    let (client, sink) = lab.connected().await;
    let (first, second) = (open(&client).await, open(&client).await);
    call(&client, Release { gfid: FILE, fd: first, xdata: None }).await.unwrap();
    lab.stop().await;
    wait_down(&client).await;
    assert_eq!(call(&client, write(second, b"x")).await, Err(Errno::ENOTCONN.into()));
    assert_eq!(call(&client, Open { gfid: FILE, flags: 0, xdata: None }).await, Err(Errno::ENOTCONN.into()));
    lab.restart();
    wait_for(&client, ConnectionState::Up).await;
    assert_eq!(sink.ups_and_downs(), "UDU");
    // The file was reopened without truncation, before the layers above learned that the brick is up.
    let reopened = lab.brick.seen.lock().iter().rev().find_map(|(_, request)| match request {
        Request::Open(open) => Some(open.flags),
        _ => None,
    });
    assert_eq!(reopened, Some(2));
    assert!(call(&client, flush(second)).await.is_ok());
    assert!(lab.brick.introductions.lock().last().unwrap().get_str("volume-id").is_some());
}

#[tokio::test]
async fn what_could_not_be_opened_again_is_reached_by_gfid_where_that_is_allowed() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let fd = open(&client).await;
    lab.stop().await;
    wait_down(&client).await;
    lab.brick.refuse_opens.store(true, Ordering::SeqCst);
    lab.restart();
    wait_for(&client, ConnectionState::Up).await;
    assert!(call(&client, write(fd, b"x")).await.is_ok());
    let last = lab.brick.seen.lock().last().unwrap().1.clone();
    assert!(matches!(last, Request::Write(Write { fd: Fd::ANONYMOUS, .. })));
    assert_eq!(call(&client, flush(fd)).await, Err(Errno::EBADFD.into()));
    assert!(call(&client, flush(Fd::ANONYMOUS)).await.is_ok());
}

#[tokio::test]
async fn what_is_appended_goes_through_an_open_file_or_nowhere() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let open = Open { gfid: FILE, flags: O_RDWR | O_APPEND, xdata: None };
    let Ok(Reply::OpenReply(opened)) = call(&client, open).await else { panic!("not opened") };
    lab.stop().await;
    wait_down(&client).await;
    lab.brick.refuse_opens.store(true, Ordering::SeqCst);
    lab.restart();
    wait_for(&client, ConnectionState::Up).await;
    assert!(call(&client, write(opened.fd, b"x")).await.is_err());
    lab.brick.refuse_opens.store(false, Ordering::SeqCst);
    for _ in 0..2 {
        assert!(call(&client, write(opened.fd, b"x")).await.is_ok());
    }
    let seen = lab.brick.seen.lock();
    let last: Vec<&Request> = seen.iter().rev().take(3).map(|(_, request)| request).collect();
    let [Request::Write(second), Request::Write(first), Request::Open(_)] = last[..] else { panic!("{last:?}") };
    assert!(!first.fd.is_anonymous() && first.fd == second.fd);
}

async fn open_to_append(client: &Arc<BrickClient>) -> Fd {
    let open = Open { gfid: FILE, flags: O_RDWR | O_APPEND, xdata: None };
    let Ok(Reply::OpenReply(opened)) = call(client, open).await else { panic!("not opened") };
    opened.fd
}

/// Restarts the brick. It refuses to open files until the client is connected again.
async fn restart_without_files(lab: &mut Lab, client: &BrickClient) {
    lab.stop().await;
    wait_down(client).await;
    lab.brick.refuse_opens.store(true, Ordering::SeqCst);
    lab.restart();
    wait_for(client, ConnectionState::Up).await;
    lab.brick.refuse_opens.store(false, Ordering::SeqCst);
}

#[tokio::test]
async fn a_file_that_a_heal_brings_is_opened_once_and_can_be_locked() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let fd = open(&client).await;
    restart_without_files(&mut lab, &client).await;
    let (locked, written) = tokio::join!(call(&client, lock(fd, LockType::Write)), call(&client, write(fd, b"y")));
    assert!(locked.is_ok() && written.is_ok() && lab.brick.is_locked.load(Ordering::SeqCst));
    assert_eq!(lab.brick.open_fds.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_change_does_not_outlive_the_connection_of_its_locks() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let fd = open(&client).await;
    let ctx = Context { locked_at: Some(mortar_types::Moment::now()), ..Context::default() };
    assert!(client.call(&ctx, write(fd, b"x").into()).await.is_ok());
    restart_without_files(&mut lab, &client).await;
    assert_eq!(client.call(&ctx, write(fd, b"x").into()).await, Err(Errno::ENOTCONN.into()));
}

#[tokio::test]
async fn an_open_for_appending_on_an_old_connection_does_not_replace_a_newer_one() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let fd = open_to_append(&client).await;
    restart_without_files(&mut lab, &client).await;
    lab.brick.seen.lock().clear();
    lab.brick.hold_opens.store(true, Ordering::SeqCst);
    let mut writing = std::pin::pin!(call(&client, write(fd, b"x")));
    tokio::select! {
        outcome = &mut writing => panic!("the open is held: {outcome:?}"),
        () = eventually(|| lab.brick.seen.lock().iter().any(|(_, request)| request.kind() == FopKind::Open)) => {}
    }
    // The reply to the open arrives before that to the stat. The writer runs again only on the next connection.
    lab.brick.hold_opens.store(false, Ordering::SeqCst);
    eventually(|| lab.brick.open_fds.load(Ordering::SeqCst) == 1).await;
    call(&client, Stat { gfid: FILE, xdata: None }).await.unwrap();
    lab.stop().await;
    wait_down(&client).await;
    lab.restart();
    wait_for(&client, ConnectionState::Up).await;
    assert_eq!(writing.await, Err(Errno::ENOTCONN.into()));
    assert!(call(&client, flush(fd)).await.is_ok(), "the file is open on the new connection");
}

#[tokio::test]
async fn a_file_closed_while_the_brick_is_away_stays_closed() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let fd = open(&client).await;
    lab.stop().await;
    wait_down(&client).await;
    call(&client, Release { gfid: FILE, fd, xdata: None }).await.unwrap();
    lab.restart();
    wait_for(&client, ConnectionState::Up).await;
    assert_eq!(lab.brick.open_fds.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_file_closed_while_others_are_opened_again_does_not_stay_open() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let file = open(&client).await;
    let layer = Arc::clone(&client) as Arc<dyn Fops>;
    let dir = layer.fop(&Context::default(), Opendir { gfid: FILE, xdata: None }).await.unwrap().fd;
    lab.stop().await;
    wait_down(&client).await;
    lab.brick.hold_opens.store(true, Ordering::SeqCst);
    lab.restart();
    // The directory is open again and the file not yet.
    eventually(|| lab.brick.open_fds.load(Ordering::SeqCst) == 1).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_ne!(*client.state().borrow(), ConnectionState::Up);
    call(&client, Releasedir { gfid: FILE, fd: dir, xdata: None }).await.unwrap();
    lab.brick.hold_opens.store(false, Ordering::SeqCst);
    wait_for(&client, ConnectionState::Up).await;
    call(&client, Release { gfid: FILE, fd: file, xdata: None }).await.unwrap();
    eventually(|| lab.brick.open_fds.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn an_open_whose_caller_left_is_closed_again() {
    let lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    lab.brick.slow_opens.store(true, Ordering::SeqCst);
    let open = call(&client, Open { gfid: FILE, flags: 0, xdata: None });
    assert!(tokio::time::timeout(Duration::from_millis(10), open).await.is_err());
    let released = || lab.brick.seen.lock().iter().any(|(_, request)| matches!(request, Request::Release(_)));
    eventually(released).await;
    eventually(|| lab.brick.open_fds.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn a_file_that_is_opened_late_for_a_caller_that_left_is_closed_with_its_fd() {
    let mut lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let fd = open_to_append(&client).await;
    restart_without_files(&mut lab, &client).await;
    lab.brick.hold_opens.store(true, Ordering::SeqCst);
    assert!(tokio::time::timeout(Duration::from_millis(10), call(&client, write(fd, b"x"))).await.is_err());
    lab.brick.hold_opens.store(false, Ordering::SeqCst);
    eventually(|| lab.brick.open_fds.load(Ordering::SeqCst) == 1).await;
    call(&client, Release { gfid: FILE, fd, xdata: None }).await.unwrap();
    eventually(|| lab.brick.open_fds.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn calls_under_way_fail_when_the_brick_dies() {
    let lab = Lab::new();
    let (client, sink) = lab.connected().await;
    lab.brick.slow_opens.store(true, Ordering::SeqCst);
    let kill = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        lab.brick.connections.lock().last().unwrap().close();
    };
    let (outcome, ()) = tokio::join!(call(&client, Open { gfid: FILE, flags: 0, xdata: None }), kill);
    assert_eq!(outcome, Err(Errno::ENOTCONN.into()));
    // The client reconnects immediately after a connection that worked.
    eventually(|| sink.ups_and_downs() == "UDU").await;
}

#[tokio::test]
async fn a_brick_that_is_not_running_is_reported_and_found_later() {
    let lab = Lab::new();
    let port = std::mem::take(&mut *lab.brick.port.lock());
    let (client, sink) = lab.client();
    let error = wait_down(&client).await;
    assert_eq!(error.to_string(), "brick 127.0.0.1:/srv/brick is not running");
    assert_eq!((sink.ups_and_downs().as_str(), client.is_up()), ("D", false));
    *lab.brick.port.lock() = port;
    wait_for(&client, ConnectionState::Up).await;
    assert_eq!(sink.ups_and_downs(), "DU");
}

#[tokio::test]
async fn a_refusal_can_be_told_from_an_outage() {
    let lab = Lab::new();
    *lab.brick.refuse_with.lock() = Some((Errno::EACCES, "Authentication failed"));
    let (client, _sink) = lab.client();
    let error = wait_down(&client).await;
    assert!(matches!(&error, ConnectError::AuthFailed { text, .. } if text == "Authentication failed"), "{error:?}");
    *lab.brick.refuse_with.lock() = Some((Errno::EAGAIN, "try again later"));
    eventually(|| matches!(client.last_error(), Some(ConnectError::Refused { errno: Errno::EAGAIN, .. }))).await;
    *lab.brick.refuse_with.lock() = None;
    wait_for(&client, ConnectionState::Up).await;
}

#[tokio::test]
async fn a_known_port_needs_no_portmap() {
    let mut lab = Lab::new();
    lab.options.port = Some(lab.address.port());
    lab.options.glusterd_port = 1;
    lab.connected().await;
}

#[tokio::test]
async fn a_brick_on_glusterds_port_is_used_as_it_is() {
    let mut lab = Lab::new();
    lab.options.glusterd_port = lab.address.port();
    let (client, _sink) = lab.connected().await;
    assert!(call(&client, Stat { gfid: FILE, xdata: None }).await.is_ok());
    lab.stop().await;
    wait_down(&client).await;
}

#[tokio::test]
async fn the_brick_behind_the_connection_comes_and_goes() {
    let lab = Lab::new();
    lab.brick.child_down.store(true, Ordering::SeqCst);
    let (client, sink) = lab.client();
    assert_eq!(wait_down(&client).await, ConnectError::ChildDown);
    let connection = lab.brick.connections.lock().last().cloned().unwrap();
    call_back(&connection, &Callback::ChildUp);
    wait_for(&client, ConnectionState::Up).await;
    call_back(&connection, &Callback::ChildDown);
    wait_down(&client).await;
    assert_eq!(sink.ups_and_downs(), "DUD");
}

#[tokio::test]
async fn contention_is_passed_on() {
    let lab = Lab::new();
    let (client, sink) = lab.connected().await;
    let statfs = mortar_types::fop::Statfs { gfid: Gfid::ROOT, xdata: None };
    assert_eq!(call(&client, statfs).await, Err(Errno::ENOSYS.into()));
    eventually(|| sink.ups_and_downs() == "U.").await;
    assert!(
        matches!(&sink.0.lock()[1], Upcall::InodelkContention { gfid: FILE, domain, .. } if domain == "v-replicate-0")
    );
}

#[tokio::test]
async fn a_late_subscriber_hears_what_is_known() {
    let lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let late = Arc::new(Sink::default());
    client.subscribe(Arc::clone(&late) as Arc<dyn UpcallSink>);
    assert_eq!(late.ups_and_downs(), "U");
}

#[tokio::test]
async fn dropping_the_client_ends_its_connection() {
    let lab = Lab::new();
    let (client, _sink) = lab.connected().await;
    let connection = lab.brick.connections.lock().last().cloned().unwrap();
    drop(client);
    eventually(|| connection.is_closed()).await;
}

#[tokio::test]
async fn another_ping_timeout_closes_nothing() {
    let lab = Lab::new();
    let (client, sink) = lab.connected().await;
    let connection = lab.brick.connections.lock().last().cloned().unwrap();
    client.reconfigure(Options { ping_timeout: Duration::from_secs(20), ..lab.options.clone() });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!connection.is_closed());
    assert_eq!((sink.ups_and_downs().as_str(), lab.brick.introductions.lock().len()), ("U", 1));
}

#[tokio::test]
async fn another_brick_is_gone_to_when_the_options_say_so() {
    let (lab, other) = (Lab::new(), Lab::new());
    let (client, _sink) = lab.connected().await;
    client.reconfigure(other.options.clone());
    eventually(|| !other.brick.introductions.lock().is_empty()).await;
    wait_for(&client, ConnectionState::Up).await;
}

/// Gives the brick a key. Returns the options of a secured volume, and those after that key is revoked.
fn secured_and_revoked(lab: &Lab) -> [Options; 2] {
    let (key, server) = (HostKey::generate(), lab.brick.key.lock().insert(HostKey::generate()).public());
    [[server].into(), [].into()].map(|servers| {
        let tls = ClientTls { key: key.clone(), servers: Some(servers), unless_local: false };
        Options { tls: Some(Encryption::Keys(tls)), ..lab.options.clone() }
    })
}

#[tokio::test]
async fn a_revoked_brick_is_left_also_if_the_volume_was_open_in_between() {
    let lab = Lab::new();
    let [secured, revoked] = secured_and_revoked(&lab);
    let client = BrickClient::new(secured);
    wait_for(&client, ConnectionState::Up).await;
    client.reconfigure(lab.options.clone());
    assert!(client.is_up());
    client.reconfigure(revoked);
    assert!(!client.is_up());
}

#[tokio::test]
async fn a_connection_that_is_made_while_the_keys_change_is_not_kept() {
    for is_revoked in [false, true] {
        let lab = Lab::new();
        let [secured, revoked] = secured_and_revoked(&lab);
        let (old, new) = if is_revoked { (secured, revoked) } else { (lab.options.clone(), secured) };
        let client = BrickClient::new(old);
        wait_for(&client, ConnectionState::Up).await;
        open(&client).await;
        lab.brick.hold_opens.store(true, Ordering::SeqCst);
        client.reconnect();
        eventually(|| lab.brick.introductions.lock().len() == 2).await;
        let connection = lab.brick.connections.lock().last().cloned().unwrap();
        client.reconfigure(new);
        lab.brick.hold_opens.store(false, Ordering::SeqCst);
        eventually(|| connection.is_closed()).await;
    }
}

/// A brick may send a recall right after the handshake, and gives up on a client that does not answer.
#[tokio::test]
async fn a_recall_is_answered_while_files_are_opened_again() {
    let lab = Lab::new();
    let (client, sink) = lab.connected().await;
    open(&client).await;
    let has_seen = |kind| lab.brick.seen.lock().iter().any(|(_, request)| request.kind() == kind);
    lab.brick.seen.lock().clear();
    lab.brick.hold_opens.store(true, Ordering::SeqCst);
    client.reconnect();
    eventually(|| has_seen(FopKind::Open)).await;
    let greeting = Upcall::Recall { id: 7, what: [].into(), release: RecallGuard::default() };
    call_back(lab.brick.connections.lock().last().unwrap(), &greeting.into());
    eventually(|| {
        sink.0.lock().clear();
        has_seen(FopKind::Ipc)
    })
    .await;
}
