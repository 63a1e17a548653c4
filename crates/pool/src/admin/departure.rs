//! Bricks leave a volume only if their data stays in it ([`mortar_logic::pool::contents`]).

use std::time::Duration;

use futures::future::join_all;
use mortar_api::heal::EntryState;
use mortar_api::snapshot::Holdings;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::contents::{SetMember, Shortfall, shortfalls};
use mortar_logic::pool::snapshot::Snapshot;
use mortar_logic::pool::{Brick, NewBrick, TaskState, Volume, VolumeState, fence};

use super::heal;
use super::inspection::{self, Remainder};
use crate::members::node::Node;
use crate::mortard::Mortard;
use crate::snapshots::holdings;
use crate::supervisor::heals;

/// A command does not wait longer for heals: the brick's disk may be failing.
const WAIT_MAX: Duration = Duration::from_secs(20);
const ASKED_EVERY: Duration = Duration::from_millis(250);

/// Bricks that are about to leave a volume, or to lose their contents.
#[derive(Clone, Copy)]
pub(super) struct Departure<'a> {
    pub(super) volume: &'a Volume,
    pub(super) bricks: &'a [NewBrick],
    /// The admin gives up what only these bricks have.
    pub(super) accept_loss: bool,
}

impl Departure<'_> {
    fn leaves(&self, brick: &Brick) -> bool {
        self.bricks.iter().any(|leaving| leaving.node == Some(brick.node) && leaving.path == brick.path)
    }

    /// The replica sets that lose some of their bricks and keep others, with their numbers.
    fn sets(&self) -> Vec<(usize, &[Brick])> {
        let sets = self.volume.sets().enumerate();
        sets.filter(|(_, set)| (1..set.len()).contains(&set.iter().filter(|brick| self.leaves(brick)).count()))
            .collect()
    }

    /// Checks that the job has moved all files off the bricks. Returns notes for the admin.
    pub(super) async fn check_emptied(&self, node: &Node) -> Result<Vec<String>, Error> {
        let leaving: Vec<&Brick> = self.volume.bricks.iter().filter(|brick| self.leaves(brick)).collect();
        let names: Vec<String> = leaving.iter().map(|brick| named(brick)).collect();
        let command = format!("volume remove-brick {} {}", self.volume.name, names.join(" "));
        let again = format!("To move what is left, run '{command} stop' and then 'start' again.");
        let refused = |what: String| {
            Err(Error::new(
                ErrorKind::Conflict,
                format!("{what} 'force' removes the bricks with the files that they hold."),
            ))
        };
        // Directories that the job has not reached still send new files to the bricks.
        if self.volume.task.as_ref().is_some_and(|task| task.state == TaskState::Stopped) {
            return refused(format!("The job that empties the bricks was stopped before its end. {again}"));
        }
        let found = join_all(leaving.iter().map(|brick| inspection::remainder(node, self.volume, brick))).await;
        let mut notes = Vec::new();
        for (name, found) in names.iter().zip(found) {
            match found {
                Ok(Remainder::Nothing) => {}
                Ok(Remainder::File(path)) => return refused(format!("Brick {name} still holds files, such as {path}. {again}")),
                Ok(Remainder::Unchecked) => notes.push(format!(
                    "{name} was not checked, because its host runs an older Mortar. Look for files on it before you erase it."
                )),
                Err(error) => {
                    return refused(format!("Brick {name} cannot be checked for files: {error}. Bring it back and commit again."));
                }
            }
        }
        Ok(notes)
    }

    /// Gives the heals from the leaving bricks some time, and then does [`Self::check_copies`]. A heal matters even if
    /// another good copy stays: the file may have too few copies for a quorum.
    pub(super) async fn hand_on(&self, mortard: &Mortard) -> Result<Vec<String>, Error> {
        let (node, volume, sets) = (&mortard.node, self.volume, self.sets());
        let waiting = async {
            let mut is_woken = false;
            while let Ok(listed) = crate::heal::info::pending(node, &mortard.heal_connections, volume).await {
                let are_up = sets.iter().all(|(set, _)| listed.iter().all(|of| of.replica_set != *set || of.connected));
                let has = |is_split: bool| {
                    let mut leaving = listed.iter().zip(&volume.bricks).filter(|(_, brick)| self.leaves(brick));
                    leaving.any(|(of, _)| of.entries.iter().any(|it| (it.state == EntryState::SplitBrain) == is_split))
                };
                if !are_up || (!has(false) && (has(true) || self.check_copies(node).await.is_ok())) {
                    break;
                }
                is_woken = is_woken || heal::run(node, volume, false).await.is_ok();
                tokio::time::sleep(ASKED_EVERY).await;
            }
        };
        let are_there = sets.iter().all(|(_, set)| set.iter().all(|it| !it.reset && node.peers.is_connected(it.node)));
        if !sets.is_empty() && are_there && volume.state == VolumeState::Started && heals(volume) {
            let _ = tokio::time::timeout(WAIT_MAX, waiting).await;
        }
        self.check_copies(node).await
    }

    /// Checks that each replica set keeps a brick with all that its leaving bricks have. Returns notes for the admin.
    pub(super) async fn check_copies(&self, node: &Node) -> Result<Vec<String>, Error> {
        let checks: Vec<_> = self.sets().into_iter().map(|(_, set)| self.check_set(node, set)).collect();
        let of_snapshots = self.check_snapshots(node).await;
        join_all(checks).await.into_iter().chain([of_snapshots]).filter_map(Result::transpose).collect()
    }

    /// Checks that each snapshot which a leaving brick may hold stays on another one.
    async fn check_snapshots(&self, node: &Node) -> Result<Option<String>, Error> {
        let volume = self.volume;
        let held = if volume.snapshots.kept.is_empty() { Vec::new() } else { holdings(node, volume).await };
        let is_lost = |snapshot: &&Snapshot| {
            let holds =
                |held: &Result<Holdings, String>| held.as_ref().ok().map(|it| it.held.contains(&snapshot.number));
            volume.sets().zip(held.chunks(volume.layout.set_len())).take(snapshot.sets).any(|(set, held)| {
                let of = |leaves| set.iter().zip(held).filter(move |(it, _)| !it.arbiter && self.leaves(it) == leaves);
                of(true).any(|(_, held)| holds(held) != Some(false))
                    && of(false).all(|(_, held)| holds(held) != Some(true))
            })
        };
        let lost: Vec<&str> = volume.snapshots.kept.iter().filter(is_lost).map(|it| it.name.as_str()).collect();
        let what = format!("No brick that stays and answers holds these snapshots: {}.", lost.join(", "));
        match (lost.is_empty(), self.accept_loss) {
            (true, _) => Ok(None),
            (false, true) => Ok(Some(format!("{what} They may be lost; see 'snapshot status'."))),
            (false, false) => {
                let advice = "Wait until 'snapshot status' shows that the other bricks have copied them, delete them, or add 'accept-loss' to the command.";
                Err(Error::new(ErrorKind::Conflict, format!("{what} {advice}")))
            }
        }
    }

    /// The id of each whole brick that stays beside bricks which are still being filled, with the ids of those.
    pub(super) async fn fillers(&self, node: &Node) -> Vec<(String, Vec<String>)> {
        let mut fillers = Vec::new();
        for (_, set) in self.sets() {
            let members = self.read_set(node, set).await;
            let those = |is_new: bool| {
                let is_so =
                    move |it: &&SetMember| it.testimony.as_ref().is_some_and(|own| own.is_being_filled == is_new);
                members.iter().filter(|it| !it.leaves && !it.is_out_of_service).filter(is_so)
            };
            let new: Vec<String> = those(true).map(|it| it.id.clone()).collect();
            if !new.is_empty() {
                fillers.extend(those(false).filter(|it| it.keeps_data()).map(|it| (it.id.clone(), new.clone())));
            }
        }
        fillers
    }

    async fn check_set(&self, node: &Node, set: &[Brick]) -> Result<Option<String>, Error> {
        let mut members = self.read_set(node, set).await;
        if shortfalls(&members).iter().any(|(_, why)| *why == Shortfall::SetBack) {
            // An age may have risen between the reads of two bricks.
            members = self.read_set(node, set).await;
        }
        let leaving: Vec<String> = set.iter().filter(|brick| self.leaves(brick)).map(named).collect();
        let (leaving, volume) = (leaving.join(" and "), &self.volume.name);
        let reasons: Vec<String> = shortfalls(&members).iter().map(|(at, why)| in_words(set, *at, why)).collect();
        if reasons.is_empty() {
            let is_unread = members.iter().any(|it| it.leaves && !it.is_out_of_service && it.testimony.is_none());
            return Ok((is_unread && fence::may_split(self.volume)).then(|| {
                format!("{leaving} cannot be read. If it was ever in use alone since the last heal, keep its disk.")
            }));
        }
        let what = format!("{leaving} may hold the only good copy of some files: {}.", reasons.join("; "));
        if self.accept_loss {
            return Ok(Some(format!("{what} The volume goes on without these changes.")));
        }
        let back = set.iter().filter(|brick| brick.reset);
        let back = back.map(|brick| {
            format!("'volume reset-brick {volume} {} stop' puts that brick back as it is. ", named(brick))
        });
        let message = format!(
            "{what} {}Bring all bricks of the set up, and repeat the command when 'volume heal {volume} info' lists nothing. \
             To give those changes up, add 'accept-loss' to the command.",
            back.collect::<Vec<_>>().concat()
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    async fn read_set(&self, node: &Node, set: &[Brick]) -> Vec<SetMember> {
        let member = |brick: &Brick| SetMember {
            id: brick.brick_id.clone(),
            leaves: self.leaves(brick),
            is_arbiter: brick.arbiter,
            is_out_of_service: brick.reset,
            is_fenced: self.is_fenced(node, brick),
            testimony: None,
        };
        let keepers: Vec<String> = set.iter().map(member).filter(SetMember::keeps_data).map(|it| it.id).collect();
        let reads = set.iter().map(|brick| {
            let suspects = if keepers.contains(&brick.brick_id) && !brick.reset { Vec::new() } else { keepers.clone() };
            inspection::testimony(node, self.volume, brick, suspects)
        });
        let read = join_all(reads).await;
        set.iter().zip(read).map(|(brick, read)| SetMember { testimony: read.ok(), ..member(brick) }).collect()
    }

    fn is_fenced(&self, node: &Node, brick: &Brick) -> bool {
        fence::fenced(&node.view().state, self.volume).any(|id| id == brick.brick_id)
    }
}

pub(super) fn named(brick: &Brick) -> String {
    format!("{}:{}", brick.host, brick.path)
}

fn in_words(set: &[Brick], at: usize, shortfall: &Shortfall) -> String {
    let brick = named(&set[at]);
    match shortfall {
        Shortfall::OutOfService => format!("{brick} is out of service"),
        Shortfall::Unreadable => format!("{brick} cannot be read"),
        Shortfall::BeingFilled => format!("{brick} is still being filled"),
        Shortfall::SetBack => format!("the disk of {brick} was set back to an older state"),
        Shortfall::Accused { example: Some(path), .. } => format!("{brick} has missed changes, such as one of {path}"),
        Shortfall::Accused { by, .. } => format!("{brick} has missed changes, as {} has recorded", named(&set[*by])),
        Shortfall::Unchecked { by } => format!("{} has too many pending heals to check {brick}", named(&set[*by])),
        Shortfall::Doubted { by } => format!("{brick} may have been behind when {} joined", named(&set[*by])),
        Shortfall::Fenced => format!("clients have worked without {brick}"),
    }
}
