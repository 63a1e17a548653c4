//! The counters of this layer. Each has its own type, so that one cannot be compared with another.

/// The position of a change in the queue. A request that waits for changes takes a position as well. The first is 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) struct ChangeNumber(pub(super) u64);

impl ChangeNumber {
    /// Comes after every change.
    pub(super) const END: Self = Self(u64::MAX);

    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Counts the changes that failed after they were answered. The first is 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct FailureNumber(u64);

impl FailureNumber {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Counts how often the forecast had to forget something. A reply teaches nothing if its request was sent in an earlier epoch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Epoch(u64);

impl Epoch {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
