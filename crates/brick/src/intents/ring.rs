//! Where records go: one after the other, and at the end again from the start, over those that a checkpoint has released.
//!
//! A record follows the one before it, or is at the start when there was no room: so a reader finds them without a table.

use std::collections::VecDeque;

/// A place in the log between two records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark {
    /// The number of the next record.
    pub(super) number: u64,
    /// The offset of the end of the last record.
    pub(super) offset: u64,
}

/// A record's place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Slot {
    pub(super) number: u64,
    pub(super) offset: u64,
}

#[derive(Debug)]
pub(super) struct Ring {
    start: u64,
    end: u64,
    next: Mark,
    /// Records not released yet, the oldest first.
    live: VecDeque<Slot>,
}

impl Ring {
    /// An empty ring from byte `start` to byte `end` of the log.
    pub(super) const fn new(start: u64, end: u64, next: Mark) -> Self {
        Self { start, end, next, live: VecDeque::new() }
    }

    pub(super) const fn mark(&self) -> Mark {
        self.next
    }

    /// Finds room for a record. `None` when live records are in the way.
    pub(super) fn reserve(&mut self, bytes: u64) -> Option<Slot> {
        let Mark { number, offset: head } = self.next;
        let fits_behind = |limit: u64| head + bytes <= limit;
        let offset = match self.live.front().map(|oldest| oldest.offset) {
            // The oldest is ahead: between it and the head all is free.
            Some(oldest) if head <= oldest => fits_behind(oldest).then_some(head)?,
            _ if fits_behind(self.end) => head,
            Some(oldest) => (self.start + bytes <= oldest).then_some(self.start)?,
            None => (self.start + bytes <= self.end).then_some(self.start)?,
        };
        assert!(self.start <= offset && offset + bytes <= self.end, "a record lies inside the ring");
        assert!(
            self.live.front().is_none_or(|oldest| !(offset..offset + bytes).contains(&oldest.offset)),
            "a new record does not overwrite the oldest one that is still needed"
        );
        let slot = Slot { number, offset };
        self.next = Mark { number: number + 1, offset: offset + bytes };
        self.live.push_back(slot);
        Some(slot)
    }

    /// Frees the space of the records before the mark.
    pub(super) fn release(&mut self, mark: Mark) {
        assert!(mark.number <= self.next.number, "a checkpoint releases only records that exist");
        while self.live.front().is_some_and(|oldest| oldest.number < mark.number) {
            self.live.pop_front();
        }
    }

    /// Whether the live records take up so much that a checkpoint should begin.
    pub(super) fn is_filling(&self) -> bool {
        self.used() > (self.end - self.start) / 2
    }

    /// Whether less than a quarter of the ring is free.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.used() > (self.end - self.start) / 4 * 3
    }

    fn used(&self) -> u64 {
        match self.live.front() {
            None => 0,
            Some(oldest) if self.next.offset > oldest.offset => self.next.offset - oldest.offset,
            Some(oldest) => self.end - self.start - (oldest.offset - self.next.offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: u64 = 8;
    const END: u64 = 108;

    fn ring() -> Ring {
        Ring::new(START, END, Mark { number: 1, offset: START })
    }

    #[test]
    fn a_full_ring_takes_nothing_until_a_release() {
        let mut ring = ring();
        while ring.reserve(25).is_some() {}
        assert_eq!(ring.live.len(), 4);
        assert!(ring.is_filling() && ring.is_nearly_full());
        let mark = ring.mark();
        ring.release(mark);
        assert!(!ring.is_filling() && !ring.is_nearly_full());
        assert_eq!(ring.reserve(101), None, "more than there is");
        assert_eq!(ring.reserve(30), Some(Slot { number: 5, offset: START }));
    }

    proptest! {
        /// Live records never overlap, and a reader that tries behind the last record and then the start finds each.
        #[test]
        fn live_records_are_whole_and_can_be_found(steps in proptest::collection::vec((1..40_u64, any::<bool>()), 1..200)) {
            let mut ring = ring();
            let mut bytes = vec![0_u64; END as usize];
            let mut from = ring.mark();
            let mut sizes = std::collections::HashMap::new();
            let mut marks = VecDeque::new();
            for (size, releases) in steps {
                if releases {
                    marks.push_back(ring.mark());
                    let mark = marks.pop_front().unwrap();
                    ring.release(mark);
                    from = mark;
                }
                let Some(slot) = ring.reserve(size) else { continue };
                prop_assert!(slot.offset >= START && slot.offset + size <= END);
                bytes[slot.offset as usize..(slot.offset + size) as usize].fill(slot.number);
                sizes.insert(slot.number, size);
                let (mut number, mut at) = (from.number, from.offset);
                let mut found = 0;
                while number <= slot.number {
                    let size = sizes[&number];
                    let is_at = |at: u64| at + size <= END && bytes[at as usize..(at + size) as usize].iter().all(|of| *of == number);
                    let offset = [at, START].into_iter().find(|at| is_at(*at));
                    prop_assert!(offset.is_some(), "record {} is damaged", number);
                    (number, at, found) = (number + 1, offset.unwrap() + size, found + 1);
                }
                prop_assert_eq!(found, ring.live.len());
            }
        }
    }
}
