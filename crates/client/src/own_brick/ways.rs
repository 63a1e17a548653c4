//! Tracks which inodes may be read directly. A *way* is that permission for one inode. No I/O and no clock here.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mortar_types::Gfid;

/// How long after a request that the brick answered its inode may be read directly. The parent module explains the
/// limit.
pub(super) const OPEN_FOR: Duration = Duration::from_millis(500);

/// The most ways. Each holds an open file, and this is half of the usual limit of a process. Other inodes are read
/// through the brick.
pub(super) const WAYS_MAX: usize = 512;

/// The ways, by inode. `F` is the type of an open file.
pub(super) struct Ways<F> {
    by_inode: HashMap<Gfid, Way<F>>,
    last: u64,
}

struct Way<F> {
    /// Unique to this way, so that the reply to a request from before a recall cannot open a later way.
    number: u64,
    until: Instant,
    file: Option<F>,
}

/// A request in flight whose reply opens or extends a way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PendingAnswer {
    gfid: Gfid,
    number: u64,
    at: Instant,
}

/// A way that is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Pass<F> {
    pub(super) number: u64,
    pub(super) file: Option<F>,
}

impl<F> Default for Ways<F> {
    fn default() -> Self {
        Self { by_inode: HashMap::new(), last: 0 }
    }
}

impl<F: Clone> Ways<F> {
    /// Call it before sending a request. Only a request with `is_used` (the inode is about to be read) creates a way;
    /// others extend an existing one. `None` if the inode gets no way.
    pub(super) fn ask(&mut self, gfid: Gfid, now: Instant, is_used: bool) -> Option<PendingAnswer> {
        if let Some(way) = self.by_inode.get(&gfid) {
            return Some(PendingAnswer { gfid, number: way.number, at: now });
        }
        if !is_used || self.by_inode.len() >= WAYS_MAX {
            return None;
        }
        self.last += 1;
        self.by_inode.insert(gfid, Way { number: self.last, until: now, file: None });
        Some(PendingAnswer { gfid, number: self.last, at: now })
    }

    /// Opens or extends the way after a successful reply.
    pub(super) fn answered(&mut self, asked: PendingAnswer) {
        if let Some(way) = self.by_inode.get_mut(&asked.gfid).filter(|way| way.number == asked.number) {
            way.until = way.until.max(asked.at + OPEN_FOR);
        }
    }

    /// The inode's way, if it is open now.
    pub(super) fn pass(&self, gfid: Gfid, now: Instant) -> Option<Pass<F>> {
        let way = self.by_inode.get(&gfid).filter(|way| now < way.until)?;
        Some(Pass { number: way.number, file: way.file.clone() })
    }

    /// Stores the open file in the way, unless that way has ended.
    pub(super) fn keep(&mut self, gfid: Gfid, number: u64, file: F) {
        if let Some(way) = self.by_inode.get_mut(&gfid).filter(|way| way.number == number) {
            way.file = Some(file);
        }
    }

    /// Ends the way to an inode. Returns its file, which the caller must close.
    pub(super) fn end(&mut self, gfid: Gfid) -> Option<F> {
        self.by_inode.remove(&gfid)?.file
    }

    /// Ends all ways.
    pub(super) fn end_all(&mut self) -> Vec<F> {
        self.by_inode.drain().filter_map(|(_, way)| way.file).collect()
    }

    /// Ends the ways that expired at least `OPEN_FOR` ago, and returns their files. The delay lets a reply in flight
    /// still open its way. An idle file is thus closed after a second, so that it frees its space if it is removed.
    pub(super) fn end_unused(&mut self, now: Instant) -> Vec<F> {
        self.by_inode.extract_if(|_, way| way.until + OPEN_FOR <= now).filter_map(|(_, way)| way.file).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_inode.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const OTHER: Gfid = Gfid([8; 16]);
    const MOMENT: Duration = Duration::from_millis(1);

    fn opened(now: Instant) -> Ways<&'static str> {
        let mut ways = Ways::default();
        let asked = ways.ask(FILE, now, true).unwrap();
        assert_eq!(ways.pass(FILE, now), None, "the brick has not answered");
        ways.answered(asked);
        ways
    }

    #[test]
    fn a_way_is_open_for_a_time_that_begins_before_the_brick_is_asked() {
        let begin = Instant::now();
        let mut ways = opened(begin);
        assert!(ways.pass(FILE, begin + OPEN_FOR - MOMENT).is_some() && ways.pass(OTHER, begin).is_none());
        assert_eq!(ways.pass(FILE, begin + OPEN_FOR), None);
        let again = ways.ask(FILE, begin + OPEN_FOR, false).unwrap();
        ways.answered(again);
        assert!(ways.pass(FILE, begin + 2 * OPEN_FOR - MOMENT).is_some());
        assert_eq!(ways.ask(OTHER, begin, false), None, "nobody reads it");
    }

    #[test]
    fn a_recall_ends_it_and_no_earlier_request_opens_it_again() {
        let begin = Instant::now();
        let mut ways = opened(begin);
        ways.keep(FILE, 1, "file");
        let under_way = ways.ask(FILE, begin, true).unwrap();
        assert_eq!(ways.end(FILE), Some("file"));
        assert_eq!(ways.pass(FILE, begin), None);
        let later = ways.ask(FILE, begin, true).unwrap();
        ways.answered(under_way);
        ways.keep(FILE, 1, "file");
        assert_eq!(ways.pass(FILE, begin), None, "it was asked before the recall");
        ways.answered(later);
        assert_eq!(ways.pass(FILE, begin), Some(Pass { number: 2, file: None }));
        assert!(ways.end_all().is_empty() && ways.pass(FILE, begin).is_none());
    }

    #[test]
    fn files_are_bounded_and_given_back_when_their_ways_are_not_used() {
        let begin = Instant::now();
        let mut ways = opened(begin);
        ways.keep(FILE, 1, "file");
        for number in 1..WAYS_MAX as u128 {
            assert!(ways.ask(Gfid(number.to_be_bytes()), begin, true).is_some());
        }
        assert_eq!(ways.ask(OTHER, begin, true), None);
        assert_eq!(ways.end_unused(begin + OPEN_FOR), [""; 0]);
        assert!(ways.ask(OTHER, begin + OPEN_FOR, true).is_some(), "the others were never answered");
        assert_eq!(ways.end_unused(begin + 2 * OPEN_FOR), ["file"]);
        assert!(ways.is_empty());
    }
}
