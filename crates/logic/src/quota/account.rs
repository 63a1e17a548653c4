//! One brick's state of one limit.
//!
//! A share is room that clients' changes take and give back. Heals and moves of files leave it alone: they do not
//! change what the volume holds.

use mortar_api::quota::{Collected, Share, Unit};

use super::ledger::{Tally, amount};
use super::terms::Bounds;

/// With less room than this on the volume, mounts do not answer changes early. It is what four of them can queue.
const fn near(unit: Unit) -> i128 {
    4 * grace(unit)
}

/// How far beyond a limit a change is made that a mount has answered, or that another copy has made.
const fn grace(unit: Unit) -> i128 {
    match unit {
        Unit::Bytes => 16 << 20,
        Unit::Objects => 1024,
    }
}

/// The last change may exceed a limit by this much, if more than a hundredth of the limit would stay unused otherwise.
const LAST_BYTES_OVER: i128 = 1 << 20;

/// The room that a brick has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Holding {
    /// No round has given it a share.
    Nothing,
    /// A share from before the brick's start: it ends at this use.
    Stored { ballot: u64, up_to: u64 },
    /// `room` is below zero after changes in the grace.
    Room { ballot: u64, room: i128 },
}

/// How a change fits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fit {
    Fits,
    /// A round may bring room.
    NeedsRound,
    Exceeds,
}

/// What a change has heard of rounds since it came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Heard {
    Nothing,
    /// A round has known its need.
    Round,
    /// It waits for no further round.
    Enough,
}

#[derive(Debug)]
pub(super) struct LimitAccount {
    unit: Unit,
    pub(super) bounds: Bounds,
    sets: usize,
    holding: Holding,
    /// What the last round said of the other sets.
    others: Share,
    /// For changes that are admitted and under way.
    pub(super) reserved: i128,
    /// For changes that wait for a round.
    pub(super) need: i128,
    /// A round has run since the start and the last change of the terms.
    is_current: bool,
    /// The use has changed since the last round.
    pub(super) has_changed: bool,
    pub(super) is_near: bool,
    /// A mount has been told that the limit is far, and not been recalled since.
    pub(super) was_far: bool,
    /// The highest ballot seen.
    pub(super) ballot: u64,
    /// The round of `ballot` has collected, and not granted yet.
    pub(super) is_in_round: bool,
    /// The ballot of the last round that has ended here.
    pub(super) ended: u64,
}

impl LimitAccount {
    pub(super) fn new(unit: Unit, bounds: Bounds, sets: usize) -> Self {
        Self {
            unit,
            bounds,
            sets,
            holding: Holding::Nothing,
            others: Share::default(),
            reserved: 0,
            need: 0,
            is_current: false,
            has_changed: false,
            is_near: false,
            was_far: false,
            ballot: 0,
            is_in_round: false,
            ended: 0,
        }
    }

    /// A share of a higher limit is void, and so is a round that has begun under it.
    pub(super) fn change_terms(&mut self, bounds: Bounds, sets: usize) {
        if bounds.hard < self.bounds.hard {
            (self.holding, self.is_in_round) = (Holding::Nothing, false);
        }
        if sets != self.sets {
            self.others = Share::default();
        }
        self.is_current &= (bounds.hard, sets) == (self.bounds.hard, self.sets);
        (self.bounds, self.sets) = (bounds, sets);
    }

    /// The brick may have missed a round.
    pub(super) const fn doubt(&mut self) {
        self.is_current = false;
    }

    /// Whether the brick should ask for a round before any change needs one.
    pub(super) const fn lacks_share(&self) -> bool {
        self.sets > 1 && !self.is_current
    }

    /// The use of the whole volume, as far as this brick knows it.
    pub(super) fn known_use(&self, total: Tally) -> i128 {
        total.of(self.unit) + i128::from(self.others.use_of_others)
    }

    fn left(&self, total: Tally) -> i128 {
        i128::from(self.bounds.hard) - self.known_use(total) - self.reserved
    }

    /// What the brick may add; `None` if that is unknown.
    fn room(&self, total: Tally) -> Option<i128> {
        let room = match self.holding {
            Holding::Room { room, .. } => room,
            _ if !total.is_counted() => return None,
            Holding::Stored { up_to, .. } => i128::from(up_to) - total.of(self.unit),
            Holding::Nothing if self.sets == 1 => i128::from(self.bounds.hard),
            Holding::Nothing => return None,
        };
        Some((room - self.reserved).min(self.left(total)))
    }

    /// This set's part of the room that is kept for queued changes.
    fn margin(&self) -> i128 {
        near(self.unit) / self.sets as i128
    }

    /// `has_grace`: a mount has answered the change, or another copy has made it.
    pub(super) fn fit(&self, total: Tally, need: i128, has_grace: bool, heard: Heard) -> Fit {
        let Some(room) = self.room(total) else {
            return match heard {
                Heard::Nothing if self.ended == 0 || total.is_counted() => Fit::NeedsRound,
                _ if need <= self.left(total) || has_grace => Fit::Fits,
                _ => Fit::Exceeds,
            };
        };
        let margin = if self.is_near || heard != Heard::Nothing { 0 } else { self.margin() };
        if need + margin <= room && (heard != Heard::Nothing || !self.lacks_share()) {
            return Fit::Fits;
        }
        let elsewhere = i128::from(self.others.room_of_others);
        // Only a set that holds all that is left, so that no other one takes its change for the last, too.
        let is_last = self.unit == Unit::Bytes && room == self.left(total) && room > i128::from(self.bounds.hard / 100);
        let reach = if is_last { LAST_BYTES_OVER } else { 0 };
        match heard {
            Heard::Nothing => Fit::NeedsRound,
            Heard::Round if self.is_in_round || elsewhere > 0 && need <= room + elsewhere => Fit::NeedsRound,
            _ if need <= room + reach => Fit::Fits,
            _ if has_grace && need <= self.left(total) + grace(self.unit) => Fit::Fits,
            _ => Fit::Exceeds,
        }
    }

    /// Updates [`Self::is_near`] for a change of `need` that is admitted.
    pub(super) fn look_ahead(&mut self, total: Tally, need: i128) {
        self.is_near = match self.room(total).map(|room| room - need) {
            None => true,
            Some(room) if self.is_near => room < 2 * self.margin(),
            Some(room) => room < self.margin(),
        };
    }

    /// Records what a change has added, or freed.
    pub(super) fn gain(&mut self, gain: Tally, by_client: bool) {
        // Every set removes a directory, but the volume gains room once.
        let freed_by_all = if self.sets > 1 { gain.common(self.unit).min(0) } else { 0 };
        let taken = if by_client { gain.of(self.unit) - freed_by_all } else { 0 };
        match &mut self.holding {
            Holding::Nothing => {}
            Holding::Stored { up_to, .. } => *up_to = amount(i128::from(*up_to) + gain.of(self.unit) - taken),
            Holding::Room { room, .. } => *room -= taken,
        }
        self.has_changed |= gain.of(self.unit) != 0;
    }

    /// Gives up the share; `None` for a round that a later one has overtaken.
    pub(super) fn collect(&mut self, ballot: u64, total: Tally) -> Option<Collected> {
        if ballot <= self.ballot {
            return None;
        }
        (self.ballot, self.is_in_round) = (ballot, true);
        let returned = match (self.holding, self.room(total)) {
            (Holding::Room { ballot, .. } | Holding::Stored { ballot, .. }, Some(room)) if total.is_counted() => {
                self.holding = Holding::Room { ballot, room: self.reserved };
                self.others.room_of_others = self.others.room_of_others.saturating_add(amount(room));
                Some((ballot, amount(room)))
            }
            _ => None,
        };
        Some(Collected { returned, ..self.count(total) })
    }

    pub(super) fn count(&self, total: Tally) -> Collected {
        let used = total.is_counted().then(|| amount(total.of(self.unit) + self.reserved));
        let (common, need) = (amount(total.common(self.unit)), amount(self.need));
        Collected { limit: self.bounds.hard, used, common, need, returned: None }
    }

    pub(super) const fn hear_of_others(&mut self, used: u64) {
        self.others.use_of_others = used;
    }

    /// Takes the result of the round that has collected last.
    pub(super) fn grant(&mut self, ballot: u64, share: Option<Share>, total: Tally) {
        if ballot != self.ballot || !std::mem::take(&mut self.is_in_round) {
            return;
        }
        self.ended = ballot;
        let Some(share) = share else { return };
        // What was admitted or freed since the collection stays on this account.
        let since = match self.holding {
            Holding::Room { room, .. } if total.is_counted() => room,
            _ => self.reserved,
        };
        self.holding = Holding::Room { ballot, room: since + i128::from(share.room) };
        (self.others, self.is_current, self.has_changed) = (share, true, false);
        // With little room beyond the margin, rounds would follow each other closely.
        self.is_near = i128::from(share.room) - self.need < self.margin() * 5 / 4;
    }

    /// No round has come in time. A single set needs none.
    pub(super) fn go_on_alone(&mut self) {
        self.is_in_round = false;
        if self.sets == 1 {
            (self.holding, self.others) = (Holding::Nothing, Share::default());
        }
    }

    /// What must outlast a restart: the limit, the share's ballot, and the use at which the share ends.
    pub(super) fn to_store(&self, total: Tally) -> Option<[u64; 3]> {
        match self.holding {
            Holding::Nothing => None,
            Holding::Stored { ballot, up_to } => Some([self.bounds.hard, ballot, up_to]),
            Holding::Room { ballot, room } => Some([self.bounds.hard, ballot, amount(total.of(self.unit) + room)]),
        }
    }

    pub(super) const fn restore(&mut self, [limit, ballot, up_to]: [u64; 3]) {
        if limit <= self.bounds.hard {
            (self.holding, self.ballot) = (Holding::Stored { ballot, up_to }, ballot);
        }
    }
}
