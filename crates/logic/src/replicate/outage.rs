//! When a client uses copies that are back after all of a replica set were away.
//!
//! Where one copy may serve alone, the copy that was lost last may have changes that the others missed, and only its marks say
//! so. If a client changed a file on another copy first, that copy would accuse the last one in turn: a split-brain, in which
//! one of two acknowledged changes is lost. So a client waits until every copy is back that was there in the last moments, and
//! then uses them together.
//!
//! ```text
//!  a copy is back ──▶ do others serve? ──yes──▶ it is used when all clients have said what it may have forgotten
//!                            │ no
//!                            ▼
//!                     may an absent copy have changes of its own? ──yes──▶ it is waited for, ABSENT_MAX at most
//!                            │ no
//!                            ▼
//!                     all that are back are used together
//! ```
//!
//! Pure: the time is an argument, measured from any fixed moment.

use std::time::Duration;

use mortar_types::{ChildSet, SubvolId, SubvolMap};

use super::quorum::Quorum;

/// How long a client waits for an absent copy that may have the last changes. Two servers whose power returns together
/// start within less than this of each other. After this time the absent one is more likely broken than late, and
/// availability matters more than its last changes.
pub const ABSENT_MAX: Duration = Duration::from_secs(60);

/// Replaces [`ABSENT_MAX`] if the returned copy's host has rebooted. Its node has already waited for the other copy's
/// disk, for [`ABSENT_MAX`] at most, so the other copy starts within moments or not at all.
pub const STARTING_MAX: Duration = Duration::from_secs(15);

/// A copy that was lost at least this long before the last one has nothing that the last one lacks. Within a shorter
/// time, two clients may have lost the copies in a different order.
pub const LAST_MOMENTS: Duration = Duration::from_secs(5);

/// After a short network outage, how long a client waits for a lost copy before it locks only the others.
pub const RECONNECTS_WITHIN: Duration = Duration::from_secs(4);

/// Whether a set without a quorum has lost its network and not a brick: all copies were silent just now. `silent_ago`:
/// for each copy, how long ago it was last silent.
///
/// An outage about as long as the timeout for a silent brick closes some connections and not others, by chance. Without
/// a quorum, one host would then go on with the first copy and another with the second: a split-brain.
pub fn is_of_the_network(quorum: Quorum, mut silent_ago: impl Iterator<Item = Option<Duration>>) -> bool {
    !quorum.is_configured() && silent_ago.all(|ago| ago.is_some_and(|ago| ago < RECONNECTS_WITHIN))
}

/// What to do about the copies that are back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// No copy is waiting.
    Nothing,
    /// Start using these copies together.
    Use(ChildSet),
    /// Ask again at this time, unless another copy comes or goes before.
    Wait(Duration),
}

/// What one client knows of the copies that it has lost.
#[derive(Clone, Debug)]
pub struct Outage {
    quorum: Quorum,
    /// The pool, as witness, decides which copy may serve alone.
    is_witnessed: bool,
    /// The copies that serve.
    used: ChildSet,
    /// When each copy was lost. One that was never there counts as lost at the beginning.
    lost: SubvolMap<Duration>,
    /// While no copy serves: the copies that may have the last changes.
    last: ChildSet,
    /// For each copy that is back and not used yet: the time by which all clients have reported the changes it may have
    /// lost.
    back: SubvolMap<Option<Duration>>,
    /// Until when the copies that are back wait for others.
    until: Duration,
}

impl Outage {
    /// `used`: the copies that serve from the beginning.
    pub fn new(children: usize, used: ChildSet, quorum: Quorum, is_witnessed: bool) -> Self {
        Self {
            quorum,
            is_witnessed,
            used,
            lost: SubvolMap::filled(children, Duration::ZERO),
            last: ChildSet::NONE,
            back: SubvolMap::filled(children, None),
            until: Duration::ZERO,
        }
    }

    /// Goes on with the outage of a layer that this one replaces. `same`: the number that each copy had there.
    pub fn inherit(&mut self, before: &Self, same: &SubvolMap<Option<SubvolId>>) {
        for (id, old) in same.iter().filter_map(|(id, old)| Some((id, (*old)?))) {
            (self.lost[id], self.back[id]) = (before.lost[old], before.back[old]);
        }
        self.last = same.select(|_, old| old.is_some_and(|old| before.last[old]));
        self.until = before.until;
    }

    pub fn lost(&mut self, id: SubvolId, now: Duration) {
        self.back[id] = None;
        if !self.used[id] {
            return;
        }
        self.used.remove(id);
        self.lost[id] = now;
        if self.used.is_empty() {
            self.last = self.lost.select(|_, lost| *lost + LAST_MOMENTS > now);
        }
    }

    /// Records that a copy is back. `told`: the time by which all clients have reported the changes it may have lost.
    /// That is later than `now` if its host has lost power.
    pub fn back(&mut self, id: SubvolId, told: Duration, now: Duration) {
        if self.waiting().is_empty() {
            self.until = now + if told > now { STARTING_MAX } else { ABSENT_MAX };
        }
        self.back[id] = self.back[id].max(Some(told));
    }

    /// The copies that are back and not used yet.
    pub fn waiting(&self) -> ChildSet {
        self.back.select(|_, told| told.is_some())
    }

    /// Call this whenever a copy is back, and at the time of the last [`Next::Wait`]. The copies in [`Next::Use`] count
    /// as used from then on.
    pub fn next(&mut self, now: Duration) -> Next {
        let waiting = self.waiting();
        if waiting.is_empty() {
            return Next::Nothing;
        }
        let (ready, at) = if self.used.is_empty() { self.together(waiting) } else { self.beside_others(waiting, now) };
        if at > now {
            return Next::Wait(at);
        }
        ready.iter().for_each(|id| self.back[id] = None);
        self.used = self.used.or(ready);
        self.last = ChildSet::NONE;
        Next::Use(ready)
    }

    /// Which copies to use, and when, while others serve. A copy waits until all clients have reported the changes it
    /// may have lost, because until then it looks as good as the others.
    fn beside_others(&self, waiting: ChildSet, now: Duration) -> (ChildSet, Duration) {
        if !self.quorum.is_met(self.used, self.back.len()) {
            return (waiting, now);
        }
        let first = self.told(waiting).min().unwrap_or(now);
        (waiting.filter(|id| self.back[id].is_some_and(|told| told <= now)), first)
    }

    fn together(&self, waiting: ChildSet) -> (ChildSet, Duration) {
        let count = self.back.len();
        let at_once = (waiting, Duration::ZERO);
        if self.last.is_empty() || self.is_witnessed || !self.quorum.is_met(waiting, count) {
            // Either no client can change anything with these, or the witness knows which of them lacks changes.
            return at_once;
        }
        let away = ChildSet::all(count).minus(waiting);
        if self.quorum.is_met(away, count) && !self.last.and(away).is_empty() {
            return (waiting, self.until);
        }
        if waiting.len() == 1 { at_once } else { (waiting, self.told(waiting).max().unwrap_or_default()) }
    }

    fn told(&self, waiting: ChildSet) -> impl Iterator<Item = Duration> {
        waiting.iter().filter_map(move |id| self.back[id])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: SubvolId = SubvolId(0);
    const SECOND: SubvolId = SubvolId(1);

    fn set(children: &[usize]) -> ChildSet {
        children.iter().copied().map(SubvolId).collect()
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Copies that were used from the beginning.
    fn outage(children: usize, quorum: Quorum) -> Outage {
        Outage::new(children, ChildSet::all(children), quorum, false)
    }

    /// Two copies are lost, the second one `later`.
    fn pair(later: u64) -> Outage {
        let mut outage = outage(2, Quorum::None);
        outage.lost(FIRST, ms(100_000));
        outage.lost(SECOND, ms(100_000 + later));
        outage
    }

    #[test]
    fn a_new_graph_waits_as_long_as_the_old_one_would() {
        let (mut before, mut after) = (pair(80), Outage::new(2, ChildSet::NONE, Quorum::None, false));
        before.back(FIRST, ms(202_000), ms(200_000));
        after.inherit(&before, &SubvolMap::from_fn(2, Some));
        after.back(FIRST, ms(201_000), ms(201_000));
        assert_eq!(after.next(ms(201_000)), Next::Wait(ms(200_000) + STARTING_MAX));
    }

    #[test]
    fn copies_that_were_lost_together_are_used_together() {
        let mut outage = pair(80);
        outage.back(FIRST, ms(200_000), ms(200_000));
        assert_eq!(outage.next(ms(200_000)), Next::Wait(ms(200_000) + ABSENT_MAX));
        outage.back(SECOND, ms(202_035), ms(200_035));
        assert_eq!(outage.next(ms(200_035)), Next::Wait(ms(202_035)), "until all clients have told");
        assert_eq!(outage.next(ms(202_035)), Next::Use(set(&[0, 1])));
        assert_eq!(outage.next(ms(202_035)), Next::Nothing);
    }

    #[test]
    fn a_single_survivor_serves_after_a_while() {
        let mut outage = pair(80);
        outage.back(FIRST, ms(200_000), ms(200_000));
        assert_eq!(outage.next(ms(200_000) + ABSENT_MAX), Next::Use(set(&[0])));
    }

    #[test]
    fn the_node_of_a_booted_host_has_waited_already() {
        let mut outage = pair(80);
        outage.back(FIRST, ms(202_000), ms(200_000));
        assert_eq!(outage.next(ms(202_000)), Next::Wait(ms(200_000) + STARTING_MAX));
    }

    #[test]
    fn a_copy_that_comes_and_goes_does_not_begin_the_wait_anew_while_another_one_is_there() {
        let mut outage = Outage::new(3, ChildSet::all(3), Quorum::None, false);
        (0..3).for_each(|id| outage.lost(SubvolId(id), ms(100_000)));
        outage.back(FIRST, ms(200_000), ms(200_000));
        outage.back(SECOND, ms(210_000), ms(210_000));
        outage.lost(SECOND, ms(220_000));
        assert_eq!(outage.next(ms(220_000)), Next::Wait(ms(200_000) + ABSENT_MAX));
        outage.lost(FIRST, ms(230_000));
        outage.back(SECOND, ms(240_000), ms(240_000));
        assert_eq!(outage.next(ms(240_000)), Next::Wait(ms(240_000) + ABSENT_MAX));
    }

    #[test]
    fn the_copy_that_served_alone_for_long_has_everything_and_the_other_one_waits_for_it() {
        let mut outage = pair(6_000);
        outage.back(FIRST, ms(200_000), ms(200_000));
        assert_eq!(outage.next(ms(200_000)), Next::Wait(ms(200_000) + ABSENT_MAX));
        let mut outage = pair(6_000);
        outage.back(SECOND, ms(202_000), ms(200_000));
        assert_eq!(outage.next(ms(200_000)), Next::Use(set(&[1])));
        outage.back(FIRST, ms(203_000), ms(201_000));
        assert_eq!(outage.next(ms(201_000)), Next::Wait(ms(203_000)), "the other one serves until then");
        assert_eq!(outage.next(ms(203_000)), Next::Use(set(&[0])));
    }

    #[test]
    fn nobody_waits_where_one_copy_cannot_serve_or_a_witness_decides() {
        let mut three = outage(3, Quorum::Auto);
        (0..3).for_each(|id| three.lost(SubvolId(id), ms(100_000)));
        for (id, at) in [(0, 200_000), (1, 200_035)] {
            three.back(SubvolId(id), ms(at + 2_000), ms(at));
            assert_eq!(three.next(ms(at)), Next::Use(set(&[id])));
        }
        three.back(SubvolId(2), ms(202_100), ms(200_100));
        assert_eq!(three.next(ms(200_100)), Next::Wait(ms(202_100)));

        let mut witnessed = Outage::new(2, ChildSet::all(2), Quorum::None, true);
        witnessed.lost(FIRST, ms(100_000));
        witnessed.lost(SECOND, ms(100_000));
        witnessed.back(FIRST, ms(202_000), ms(200_000));
        assert_eq!(witnessed.next(ms(200_000)), Next::Use(set(&[0])));
    }

    #[test]
    fn a_client_that_has_just_begun_uses_what_there_is() {
        let mut outage = Outage::new(2, ChildSet::NONE, Quorum::None, false);
        outage.back(SECOND, ms(10), ms(10));
        assert_eq!(outage.next(ms(10)), Next::Use(set(&[1])));
    }
}
