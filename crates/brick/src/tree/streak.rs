//! A file's *streak*: the writes that were synced one by one, with no other change between them.
//!
//! During a streak everything about the file is on the disk or in the intent log, so a record of the next write alone
//! makes the whole file durable.

/// The length from which writes go to the intent log. The change that ends a streak then costs an fsync and a record, so
/// a file whose streaks are short would lose by it.
const LONG: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Streak {
    writes: u32,
    /// Changes other than writes that have begun and not ended.
    changes_under_way: u32,
    /// Counts whatever ends a streak.
    breaks: u64,
}

/// A streak that a write has interrupted until it is synced.
#[derive(Debug)]
pub(crate) struct Interrupted {
    writes: u32,
    breaks: u64,
}

impl Interrupted {
    pub(crate) const fn is_long(&self) -> bool {
        self.writes >= LONG
    }
}

impl Streak {
    /// Ends the streak. A write does so under the inode's lock, and keeps the result for [`Self::extend`].
    pub(crate) const fn interrupt(&mut self) -> Interrupted {
        self.breaks += 1;
        Interrupted { writes: std::mem::replace(&mut self.writes, 0), breaks: self.breaks }
    }

    /// The write is synced, and with it all earlier changes. The streak goes on unless another change came in between.
    pub(crate) const fn extend(&mut self, streak: &Interrupted) {
        if streak.breaks == self.breaks && self.changes_under_way == 0 {
            self.writes = streak.writes.saturating_add(1);
        }
    }

    pub(super) const fn change_begins(&mut self) {
        self.changes_under_way += 1;
        self.interrupt();
    }

    pub(super) const fn change_ends(&mut self) {
        self.changes_under_way -= 1;
        self.interrupt();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Syncs a write, during which `meanwhile` happens. Returns whether the log could have taken it.
    fn write(streak: &mut Streak, meanwhile: impl FnOnce(&mut Streak)) -> bool {
        let before = streak.interrupt();
        meanwhile(streak);
        streak.extend(&before);
        before.is_long()
    }

    #[test]
    fn a_streak_is_long_after_enough_writes() {
        let mut streak = Streak::default();
        assert_eq!((0..2 * LONG).position(|_| write(&mut streak, |_| {})), Some(LONG as usize));
    }

    #[test]
    fn a_write_that_overlaps_another_change_does_not_count() {
        let mut streak = Streak { writes: LONG, ..Streak::default() };
        let steps: [fn(&mut Streak); 4] =
            [Streak::change_begins, |_| {}, Streak::change_ends, |streak| _ = streak.interrupt()];
        for meanwhile in steps {
            write(&mut streak, meanwhile);
            assert_eq!(streak.writes, 0);
        }
        write(&mut streak, |_| {});
        assert_eq!(streak.writes, 1);
    }
}
