//! What is written back, compared with what GlusterFS itself wrote.

use mortar_adopt::store::{Edit, Files, Site, disk, give_back};
use mortar_adopt::{Verdict, judge};
use mortar_logic::pool::{PoolConfig, Task, TaskMode, TaskState};
use uuid::Uuid;

use crate::{SITE, UNSERVED, assert_say, configuration, files, lines, site};

const CHANGED: &str = include_str!("../fixtures/site-changed.txt");

/// The configuration after Mortar has made the changes that GlusterFS made in `CHANGED`.
fn changed() -> PoolConfig {
    let mut state = configuration(CHANGED);
    state.volumes.get_mut("more").expect("is there").created_ms = 1;
    state
}

fn after(files: &Files, edits: &[Edit]) -> Files {
    let dir = tempfile::tempdir().expect("a directory");
    let before = files.iter().map(|(path, text)| Edit::Write(path.clone(), text.clone()));
    disk::edit(dir.path(), &before.chain(edits.iter().cloned()).collect::<Vec<_>>()).expect("writes");
    disk::read(dir.path()).expect("reads")
}

/// What GlusterFS's daemons compare of a volume.
fn compared<'a>(files: &'a Files, volume: &str) -> Vec<&'a str> {
    let mut lines: Vec<&str> = files[&format!("vols/{volume}/info")].lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn nothing_is_written_where_nothing_has_changed() {
    assert_eq!(give_back(&files(SITE), &configuration(SITE), site(SITE).node), []);
}

#[test]
fn changed_and_new_volumes_get_the_lines_that_glusterfs_gives_them() {
    let (before, wanted) = (files(SITE), files(CHANGED));
    let written = after(&before, &give_back(&before, &changed(), site(SITE).node));
    for volume in ["more", "pair", "wide"] {
        assert_eq!(compared(&written, volume), compared(&wanted, volume));
    }
    assert!(written.keys().eq(wanted.keys().filter(|path| *path != "glusterd.upgrade")), "{:#?}", written.keys());
    assert_eq!(Site::parse(&written).expect("is read").configuration("localhost"), configuration(CHANGED));
}

#[test]
fn after_an_interruption_anywhere_the_rest_is_found() {
    let (before, node) = (files(SITE), site(SITE).node);
    let edits = give_back(&before, &changed(), node);
    let whole = after(&before, &edits);
    for made in 0..edits.len() {
        let part = after(&before, &edits[..made]);
        assert_eq!(after(&part, &give_back(&part, &changed(), node)), whole, "after {made} edits");
    }
}

#[test]
fn a_host_that_never_ran_glusterfs_lets_its_peers_describe_the_adopted_volumes() {
    let (node, mut state) = (site(SITE).node, changed());
    state.global_options.last_mut().expect("the op-version").1 = "70200".to_owned();
    let written = after(&Files::new(), &give_back(&Files::new(), &state, node));
    let site = Site::parse(&written).expect("is read");
    assert_eq!((site.node, site.op_version, site.peers.len()), (node, 70200, 2));
    let versions: Vec<_> = site.volumes.iter().map(|it| (it.volume.name.as_str(), it.volume.version)).collect();
    assert_eq!(versions, [("more", 1), ("pair", 0), ("wide", 0)]);
    assert!(compared(&written, "more").contains(&"stripe_count=1"), "GlusterFS writes it below op-version 100000");
}

#[test]
fn a_detached_peer_is_removed() {
    let (node, mut state) = (site(SITE).node, configuration(SITE));
    let peer = site(SITE).peers[0].uuid;
    state.members.remove(&peer);
    state.removed.insert(peer);
    assert_eq!(give_back(&files(SITE), &state, node), [Edit::Remove(format!("peers/{peer}"))]);
}

#[test]
fn a_witness_a_removal_and_the_files_of_another_node_stop_the_way_back() {
    let (node, mut state) = (site(SITE).node, configuration(SITE));
    let stops = |state: &PoolConfig, node| lines(&judge::way_back::findings(&files(SITE), state, node), Verdict::Stop);
    assert_say(&stops(&state, node), &[]);
    assert_say(&stops(&state, Uuid::from_u128(1)), &["from which this one was not adopted"]);
    let witness = ("cluster.quorum-type".to_owned(), "witness".to_owned());
    state.volumes.get_mut("pair").expect("is there").options.push(witness);
    state.volumes.get_mut("wide").expect("is there").bricks[0].decommissioned = true;
    assert_say(&stops(&state, node), &["volume set pair cluster.quorum-type none", "not committed"]);
}

#[test]
fn a_secured_volume_stops_the_way_back() {
    let (node, mut state) = (site(SITE).node, configuration(SITE));
    state.access.doors.insert(state.volumes["pair"].id, None);
    let stops = lines(&judge::way_back::findings(&files(SITE), &state, node), Verdict::Stop);
    assert_say(&stops, &["mortar pool open pair"]);
}

#[test]
fn a_job_that_was_taken_over_goes_back_until_it_has_begun() {
    let (node, mut state) = (site(UNSERVED).node, configuration(UNSERVED));
    state.volumes.retain(|name, _| name == "leaving");
    let stops = |state: &PoolConfig| lines(&judge::way_back::findings(&files(UNSERVED), state, node), Verdict::Stop);
    assert_say(&stops(&state), &[]);
    state.members.values_mut().for_each(|member| member.peer_port = 24008);
    assert_say(&stops(&state), &["not committed"]);

    let leaving = state.volumes.get_mut("leaving").expect("is there");
    leaving.bricks.iter_mut().for_each(|brick| brick.decommissioned = false);
    let written = after(&files(UNSERVED), &give_back(&files(UNSERVED), &state, node));
    assert!(!Site::parse(&written).expect("is read").volumes[0].volume.is_removing(), "after 'stop'");
}

#[test]
fn glusterfs_does_not_start_a_rebalance_again_that_mortar_has_ended() {
    let (running, node) = (files(&SITE.replace("\nstatus=3\n", "\nstatus=1\n")), site(SITE).node);
    let runs_after = |state| {
        let mut pool = configuration(SITE);
        let task = Task { state, ..Task::new(Uuid::from_u128(1), TaskMode::Rebalance, [node].into_iter()) };
        pool.volumes.get_mut("wide").expect("is there").task = Some(task);
        let site = Site::parse(&after(&running, &give_back(&running, &pool, node))).expect("is read");
        site.volumes.iter().any(|volume| volume.rebalance().is_some())
    };
    assert_eq!([TaskState::InProgress, TaskState::Completed].map(runs_after), [true, false]);
}
