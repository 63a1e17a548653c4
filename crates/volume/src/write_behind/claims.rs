//! The inodes for which this client is the sole client, and those that it wants to claim from the bricks.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mortar_types::{Exclusivity, Gfid};
use tokio::time::Instant;

/// How long an inode is not claimed again after it was recalled for another client. Without this pause, clients that
/// take turns with an inode would claim it all the time.
const LOST_FOR: Duration = Duration::from_secs(10);
/// How long an inode is not claimed again after the bricks refused it because another client had used it lately.
const REFUSED_FOR: Duration = Duration::from_secs(2);
/// The most inodes that one message claims.
const ASKED_MAX: usize = 1024;
/// The most inodes in `resting`. When it is full it is cleared, and all inodes may be claimed again.
const RESTING_MAX: usize = 65_536;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InodeKind {
    File,
    Directory,
}

#[derive(Default)]
pub(super) struct Claims {
    /// Since when this client is the sole client of the whole volume, if it is.
    everywhere: Option<Instant>,
    given: HashMap<Gfid, (InodeKind, Instant)>,
    wanted: HashMap<Gfid, InodeKind>,
    /// Inodes that were recalled or refused, each with the time when it may be claimed again.
    resting: HashMap<Gfid, (InodeKind, Instant)>,
    /// `Some` while a claim is in flight. Holds what the bricks have recalled since the claim was sent.
    asked: Option<TakenBack>,
}

#[derive(Default)]
struct TakenBack {
    inodes: HashSet<Gfid>,
    all: bool,
}

impl Claims {
    /// Records where the bricks say that this client is the sole client.
    pub(super) fn stand(&mut self, sole: Exclusivity, now: Instant) {
        match sole {
            Exclusivity::Everywhere => drop(self.everywhere.get_or_insert(now)),
            Exclusivity::Claimed => self.everywhere = None,
            // Keep what is known: the brick recalls it before it serves another client.
            Exclusivity::Nowhere => {}
        }
    }

    /// Since when this client is the sole client of the inode; `None` if it is not.
    pub(super) fn since(&self, gfid: Gfid) -> Option<Instant> {
        self.given.get(&gfid).map(|(_, since)| *since).or(self.everywhere)
    }

    /// Adds the inode to the next claim, unless the claim is full or the inode was lately recalled or refused. Returns
    /// true if the inode was newly added.
    pub(super) fn want(&mut self, gfid: Gfid, kind: InodeKind, now: Instant) -> bool {
        let may_ask = self.has_room() && self.resting.get(&gfid).is_none_or(|(_, until)| *until <= now);
        may_ask && self.wanted.insert(gfid, kind).is_none()
    }

    pub(super) fn has_room(&self) -> bool {
        self.wanted.len() < ASKED_MAX
    }

    pub(super) fn is_wanting(&self) -> bool {
        !self.wanted.is_empty() && self.asked.is_none()
    }

    /// Takes the inodes for the next claim; `None` if there are none or a claim is in flight. The reply must be passed
    /// to [`Self::learn`].
    pub(super) fn ask(&mut self) -> Option<(Arc<[Gfid]>, Vec<InodeKind>)> {
        if !self.is_wanting() {
            return None;
        }
        debug_assert!(self.wanted.len() <= ASKED_MAX, "the wanted inodes fit in one message");
        self.asked = Some(TakenBack::default());
        let (inodes, kinds): (Vec<Gfid>, Vec<InodeKind>) = std::mem::take(&mut self.wanted).into_iter().unzip();
        Some((inodes.into(), kinds))
    }

    /// Records the reply to a claim. Returns the directories that were granted.
    pub(super) fn learn(&mut self, inodes: &[Gfid], kinds: &[InodeKind], given: &[bool], now: Instant) -> Vec<Gfid> {
        debug_assert!(self.asked.is_some(), "recalls are recorded from a question until its answer");
        debug_assert_eq!(inodes.len(), kinds.len(), "each inode that was asked for has a kind");
        let taken_back = self.asked.take().unwrap_or_default();
        let mut directories = Vec::new();
        for ((gfid, kind), given) in inodes.iter().zip(kinds).zip(given) {
            if taken_back.all || taken_back.inodes.contains(gfid) {
                continue;
            }
            if !given {
                self.rest(*gfid, *kind, now + REFUSED_FOR);
                continue;
            }
            self.given.insert(*gfid, (*kind, now));
            if *kind == InodeKind::Directory {
                directories.push(*gfid);
            }
        }
        directories
    }

    /// Records that a brick recalls an inode. Returns the inode's kind, if known, and whether this client held the
    /// claim until now. Each brick sends its own recall, so only the first one finds the claim.
    pub(super) fn lose(&mut self, gfid: Gfid, now: Instant) -> (Option<InodeKind>, bool) {
        if let Some(taken_back) = &mut self.asked {
            taken_back.inodes.insert(gfid);
        }
        let given = self.given.remove(&gfid).map(|(kind, _)| kind);
        let kind = given.or_else(|| self.resting.get(&gfid).map(|(kind, _)| *kind));
        if let Some(kind) = kind {
            self.rest(gfid, kind, now + LOST_FOR);
        }
        (kind, given.is_some())
    }

    /// Drops all claims: other clients may now work on any inode.
    pub(super) fn lose_all(&mut self) {
        (self.everywhere, self.given) = (None, HashMap::new());
        self.wanted.clear();
        if let Some(taken_back) = &mut self.asked {
            taken_back.all = true;
        }
    }

    fn rest(&mut self, gfid: Gfid, kind: InodeKind, until: Instant) {
        if self.resting.len() >= RESTING_MAX {
            self.resting.clear();
        }
        self.resting.insert(gfid, (kind, until));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const DIRECTORY: Gfid = Gfid([8; 16]);

    /// Returns claims in which both `FILE` and `DIRECTORY` are granted.
    fn claimed(now: Instant) -> Claims {
        let mut claims = Claims::default();
        claims.want(FILE, InodeKind::File, now);
        claims.want(DIRECTORY, InodeKind::Directory, now);
        let (inodes, kinds) = claims.ask().expect("something is wanted");
        assert!(claims.ask().is_none(), "one question at a time");
        assert_eq!(claims.learn(&inodes, &kinds, &[true, true], now), [DIRECTORY]);
        claims
    }

    #[test]
    fn an_inode_is_ours_from_the_answer_until_it_is_taken_back() {
        let now = Instant::now();
        let mut claims = claimed(now);
        assert_eq!((claims.since(FILE), claims.since(Gfid::ROOT)), (Some(now), None));
        assert_eq!(claims.lose(FILE, now), (Some(InodeKind::File), true));
        assert_eq!(claims.lose(FILE, now), (Some(InodeKind::File), false), "another brick says so, too");
        assert_eq!(claims.lose(DIRECTORY, now), (Some(InodeKind::Directory), true));
        assert_eq!(claims.lose(Gfid::ROOT, now), (None, false));
        assert_eq!(claims.since(FILE), None);
        assert!(!claims.want(FILE, InodeKind::File, now + LOST_FOR / 2), "somebody works with it");
        assert!(
            claims.want(FILE, InodeKind::File, now + LOST_FOR) && !claims.want(FILE, InodeKind::File, now + LOST_FOR)
        );
        assert!(claims.ask().is_some());
    }

    #[test]
    fn what_was_taken_back_during_the_question_is_not_ours() {
        let now = Instant::now();
        for loses_all in [true, false] {
            let mut claims = Claims::default();
            claims.want(FILE, InodeKind::File, now);
            let (inodes, kinds) = claims.ask().expect("something is wanted");
            if loses_all {
                claims.lose_all();
            } else {
                claims.lose(FILE, now);
            }
            claims.learn(&inodes, &kinds, &[true], now);
            assert_eq!(claims.since(FILE), None);
        }
    }

    #[test]
    fn everything_is_ours_while_nobody_else_is_there() {
        let (mut claims, start) = (Claims::default(), Instant::now());
        claims.stand(Exclusivity::Everywhere, start);
        claims.stand(Exclusivity::Everywhere, start + LOST_FOR);
        assert_eq!(claims.since(FILE), Some(start));
        claims.stand(Exclusivity::Claimed, start + LOST_FOR);
        assert_eq!(claims.since(FILE), None);
    }
}
