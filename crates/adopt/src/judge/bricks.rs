//! Whether this host's bricks may go down now, for the moment in which they change their server.
//!
//! They may if the other bricks of their replica sets answer and lack nothing that they have. Heals in the other
//! direction do not matter: the marks keep their meaning, and either system goes on with them.

use std::collections::BTreeSet;

use mortar_api::heal::{BrickPending, EntryState};
use mortar_logic::pool::{Brick, Volume, VolumeState, fence};
use mortar_logic::terminal_text::shell_word;
use mortar_logic::values::is_on;
use uuid::Uuid;

use super::{address, of_volume};
use crate::report::{Finding, Topic, Verdict};

/// What the directory of a brick of this host shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrickSight {
    /// The brick's place in the volume.
    pub index: usize,
    pub volume_id: Option<Uuid>,
    /// The ids of the bricks that its marks accuse.
    pub accused: BTreeSet<String>,
    pub has_shards: bool,
    /// Mortar has set its old contents aside, or is about to, and the heal has not filled it yet.
    pub is_being_filled: bool,
}

/// What is wrong with the directories of this host's bricks.
pub fn directories(volume: &Volume, sights: &[BrickSight]) -> Vec<Finding> {
    let mut found = Vec::new();
    for sight in sights {
        let subject = format!("brick {}", address(&volume.bricks[sight.index]));
        let about = |verdict, text: &str| Finding::new(verdict, Topic::Brick, subject.clone(), text);
        if sight.volume_id != Some(volume.id) {
            let text = format!("Its directory is missing or does not belong to volume {}.", volume.name);
            found.push(about(Verdict::Wait, &text).advise("Mount its disk. With --force the brick stays down."));
        }
        if sight.has_shards && !volume.option("features.shard").is_some_and(mortar_logic::values::is_on) {
            let advice = format!("Turn it on again: gluster volume set {} features.shard on", volume.name);
            let text = "It holds shards, but features.shard is off, so large files are cut short.";
            found.push(about(Verdict::Stop, text).advise(advice));
        }
        if sight.is_being_filled {
            let advice = format!("Wait until 'mortar volume heal {} info' lists nothing.", volume.name);
            found.push(about(Verdict::Wait, "Mortar is still filling it from the other copies.").advise(advice));
        }
    }
    found
}

/// The bricks that do not answer although clients will need them. `answering`: by brick of the volume.
pub fn absent(volume: &Volume, node: Uuid, answering: &[bool]) -> Vec<Finding> {
    let is_up = |index: usize| answering.get(index) == Some(&true);
    let is_needed = |index: usize| set_of(volume, index).any(|(own, brick)| brick.node == node && is_up(own));
    let absent = volume.bricks.iter().enumerate().filter(|(index, _)| !is_up(*index));
    let judged = absent.map(|(index, brick)| {
        let about = |verdict, text| Finding::new(verdict, Topic::Brick, format!("brick {}", address(brick)), text);
        if brick.node == node || !is_needed(index) {
            return about(Verdict::Note, "It does not answer.");
        }
        about(Verdict::Wait, "It does not answer, and clients need it while this host's brick is down.")
            .advise(format!("On its host: gluster volume start {} force", volume.name))
    });
    judged.collect()
}

/// The finding for a brick of this host whose process runs and does not answer. Clients may depend on it all the same.
pub fn silent(brick: &Brick) -> Finding {
    let text = "Its process runs but does not answer this command, so it may have the only good copy.";
    Finding::new(Verdict::Wait, Topic::Brick, format!("brick {}", address(brick)), text)
        .advise("Look at the brick's log, and check that GlusterFS's daemon runs here.")
}

/// This host's serving bricks that have changes which a brick of another host lacks.
pub fn owed(volume: &Volume, node: Uuid, sights: &[BrickSight], answering: &[bool]) -> Vec<Finding> {
    let advice = match volume.option("cluster.self-heal-daemon").is_none_or(is_on) {
        true => "The command heals that first, as far as the bricks answer.".to_owned(),
        false => format!("The volume's healer is off. Turn it on: gluster volume heal {} enable", volume.name),
    };
    let serving = sights.iter().filter(|sight| answering.get(sight.index) == Some(&true));
    let judged = serving.filter_map(|sight| {
        let others = set_of(volume, sight.index).map(|(_, brick)| brick).filter(|brick| brick.node != node);
        let behind: Vec<String> = others.filter(|brick| sight.accused.contains(&brick.brick_id)).map(address).collect();
        let subject = format!("brick {}", address(&volume.bricks[sight.index]));
        let text = format!("It has changes that are missing on {}.", behind.join(" and "));
        (!behind.is_empty()).then(|| Finding::new(Verdict::Wait, Topic::Brick, subject, text).advise(&advice))
    });
    judged.collect()
}

/// The marks on this host's bricks of a volume that is not served, where `heal info` cannot be asked.
pub fn resting_marks(volume: &Volume, sights: &[BrickSight]) -> Vec<Finding> {
    let accuses = |sight: &&BrickSight| set_of(volume, sight.index).any(|(_, it)| sight.accused.contains(&it.brick_id));
    let text = "It has recorded heals. They are kept, and go on when the bricks run.";
    let subject = |sight: &BrickSight| format!("brick {}", address(&volume.bricks[sight.index]));
    sights.iter().filter(accuses).map(|sight| Finding::new(Verdict::Note, Topic::Brick, subject(sight), text)).collect()
}

/// One finding for each inode that `heal info` lists, split-brains first.
pub fn pending(volume: &Volume, node: Uuid, listed: &[BrickPending]) -> Vec<Finding> {
    let mut entries: Vec<_> = listed.iter().flat_map(|of| of.entries.iter().map(|it| (of.replica_set, it))).collect();
    entries.sort_by_key(|(set, entry)| (entry.state != EntryState::SplitBrain, &entry.path, &entry.gfid, *set));
    entries.dedup_by_key(|(set, entry)| (*set, entry.gfid.clone()));
    let is_own = |set: usize| listed.iter().any(|of| of.replica_set == set && of.host_uuid == node && of.connected);
    let judged = entries.into_iter().map(|(set, entry)| {
        let name = entry.path.clone().unwrap_or_else(|| format!("gfid:{}", entry.gfid));
        let subject = format!("{}, {name}", of_volume(volume));
        if entry.state != EntryState::SplitBrain {
            return Finding::new(Verdict::Note, Topic::Heal, subject, "Its heal is pending, and is kept.");
        }
        let verdict = if is_own(set) { Verdict::Wait } else { Verdict::Note };
        let text =
            "It is in split-brain. While one of its bricks is down, clients use the other copy as if it were right.";
        Finding::new(verdict, Topic::SplitBrain, subject, text).advise(format!(
            "Choose a copy: gluster volume heal {} split-brain source-brick HOST:BRICK {}",
            volume.name,
            shell_word(&name)
        ))
    });
    judged.collect()
}

/// Says so if clients cannot work on all of the volume without this host's bricks.
pub fn interruption(volume: &Volume, node: Uuid) -> Option<Finding> {
    let mut sets = volume.sets();
    let is_cut = |set: &[Brick]| set.iter().any(|brick| brick.node == node) && !works_without(volume, set, node);
    (volume.state == VolumeState::Started && sets.any(is_cut)).then(|| {
        let text = "It has no copy or no quorum without this host. Applications get errors for some seconds.";
        Finding::new(Verdict::Note, Topic::Volume, of_volume(volume), text)
            .advise("Choose a quiet moment for this host.")
    })
}

fn works_without(volume: &Volume, set: &[Brick], node: Uuid) -> bool {
    let left = set.iter().filter(|brick| brick.node != node).count();
    let has_quorum = match volume.option(fence::OPTION).unwrap_or(if set.len() > 2 { "auto" } else { "none" }) {
        "auto" => 2 * left > set.len() || (2 * left == set.len() && set[0].node != node),
        "fixed" => {
            volume.option("cluster.quorum-count").and_then(|it| it.parse::<usize>().ok()).is_none_or(|it| left >= it)
        }
        _ => true,
    };
    has_quorum && set.iter().any(|brick| brick.node != node && !brick.arbiter)
}

/// The bricks of the replica set that brick `index` is in, with their places in the volume.
fn set_of(volume: &Volume, index: usize) -> impl Iterator<Item = (usize, &Brick)> {
    volume.set_of(index).filter_map(|at| Some((at, volume.bricks.get(at)?)))
}
