//! When this host's bricks may go down.

use mortar_adopt::Verdict;
use mortar_adopt::judge::bricks::{self, BrickSight};
use mortar_api::heal::{BrickPending, Entry, EntryState};
use mortar_api::volume::BrickRef;
use mortar_logic::pool::{Volume, VolumeState};
use uuid::Uuid;

use crate::{SITE, assert_say, configuration, lines, site};

/// The volume `wide`, and the host of its first brick. Its second replica set is on other hosts.
fn wide() -> (Volume, Uuid) {
    (configuration(SITE).volumes["wide"].clone(), site(SITE).node)
}

#[test]
fn only_an_absent_partner_of_a_serving_brick_is_waited_for() {
    let (volume, node) = wide();
    let waits = |answering: [bool; 4]| lines(&bricks::absent(&volume, node, &answering), Verdict::Wait);
    assert_say(&waits([true, false, true, true]), &["brick gfs2:/srv/gfs/wide-a"]);
    assert_say(&waits([true, true, false, true]), &[]);
    assert_say(&waits([false, false, true, true]), &[]);
}

#[test]
fn a_brick_is_waited_for_while_it_accuses_its_partner_by_that_ones_number() {
    let (volume, node) = wide();
    let waits = |accused: &str, answers: bool| {
        let sight = BrickSight { accused: [accused.to_owned()].into(), ..BrickSight::default() };
        lines(&bricks::owed(&volume, node, &[sight], &[answers, true, true, true]), Verdict::Wait)
    };
    assert_say(&waits("wide-client-2", true), &["missing on gfs2:/srv/gfs/wide-a"]);
    assert_say(&waits("wide-client-1", true), &[]);
    assert_say(&waits("wide-client-2", false), &[]);
}

#[test]
fn a_directory_must_be_the_volumes_and_have_shards_only_with_sharding_on() {
    let (volume, _) = wide();
    let good = BrickSight { volume_id: Some(volume.id), ..BrickSight::default() };
    let verdicts = |sight| bricks::directories(&volume, &[sight]).iter().map(|it| it.verdict).collect::<Vec<_>>();
    assert_eq!(verdicts(good.clone()), []);
    assert_eq!(verdicts(BrickSight::default()), [Verdict::Wait]);
    assert_eq!(verdicts(BrickSight { is_being_filled: true, ..good.clone() }), [Verdict::Wait]);
    assert_eq!(verdicts(BrickSight { has_shards: true, ..good.clone() }), [Verdict::Stop]);
    let mut sharded = volume.clone();
    sharded.options.push(("features.shard".to_owned(), "on".to_owned()));
    assert!(bricks::directories(&sharded, &[BrickSight { has_shards: true, ..good }]).is_empty());
}

#[test]
fn each_pending_inode_is_listed_once_and_only_an_own_split_brain_is_waited_for() {
    let (volume, node) = wide();
    let entry = |name: &str, state| Entry { gfid: name.to_owned(), path: Some(format!("/{name}")), state, why: None };
    let listed = volume.bricks.iter().enumerate().map(|(index, brick)| BrickPending {
        brick: BrickRef { host: brick.host.clone(), path: brick.path.clone() },
        host_uuid: brick.node,
        connected: true,
        replica_set: index / 2,
        entries: match index {
            0 | 1 => vec![entry("behind", EntryState::Pending), entry("my file", EntryState::SplitBrain)],
            _ => vec![entry("elsewhere", EntryState::SplitBrain)],
        },
    });
    let found = bricks::pending(&volume, node, &listed.collect::<Vec<_>>());
    assert_say(&lines(&found, Verdict::Wait), &["source-brick HOST:BRICK '/my file'"]);
    assert_say(&lines(&found, Verdict::Note), &["/elsewhere: It is in split-brain", "/behind: Its heal is pending"]);
}

#[test]
fn an_interruption_is_announced_where_no_quorum_is_left() {
    let state = configuration(SITE);
    let is_cut = |name: &str, brick: usize| {
        let volume = Volume { state: VolumeState::Started, ..state.volumes[name].clone() };
        bricks::interruption(&volume, volume.bricks[brick].node).is_some()
    };
    assert!(!is_cut("pair", 0) && !is_cut("pair", 1) && !is_cut("arb", 0) && !is_cut("arb", 2));
    // With `cluster.quorum-type auto`, a pair needs its first brick.
    assert!(is_cut("wide", 0) && !is_cut("wide", 3));
}
