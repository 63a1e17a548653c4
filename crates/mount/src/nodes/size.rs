//! The size of a file as the kernel knows it, while writes of this host and of others make the file grow.
//!
//! The kernel always passes the answer to GETATTR to its caller, but caches the size only if nothing else has changed
//! the inode since it asked (`fuse_change_attributes`). And it extends the size for a write only when the writing
//! thread runs again. A caller that sees a larger size than the kernel has cached cannot read the extra bytes, and gets
//! SIGBUS if it has mapped them. [`Size`] says when the kernel's size has to be raised first, and which answers it must
//! not cache because newer ones have overtaken them.
//!
//! Only an answer lowers the kernel's size, and every invalidation makes it ignore the answers in flight. So a file
//! that another host has truncated gets no avoidable invalidation until an answer has surely been taken. Otherwise
//! lseek(2) would return the old end. Its size may still be raised: that voids no answer while the kernel has a larger one.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use mortar_types::Pid;

/// The kernel has taken an answer if no recall came for this long before and after it.
const UNDISTURBED_FOR: Duration = Duration::from_secs(1);
/// The time that a thread gets to set the kernel's size after the answer to its truncation.
const TRUNCATED_WITHIN: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Size {
    /// The size according to the newest reply and all answered writes.
    bytes: u64,
    /// How many bytes the kernel certainly lets applications read. Never above `bytes`.
    readable: u64,
    /// A larger size than `bytes` that the kernel may still have.
    former: u64,
    /// When a GETATTR was answered that may have ended that doubt.
    answered: Option<Instant>,
    /// When the kernel's size was last known to be enough, and when the file was last recalled.
    confirmed: Option<Instant>,
    recalled: Option<Instant>,
    /// When `bytes` rose last, and when it fell.
    grown: Option<Instant>,
    shrunk: Option<Instant>,
    /// The thread of the last write, and where the kernel believes that write to end.
    written: Option<(Pid, u64)>,
    /// The thread of a truncation that may not have set the kernel's size yet, and when it was answered.
    truncation: Option<(Pid, Option<Instant>)>,
}

impl Size {
    /// The state for an inode that the kernel is about to create with this size.
    pub(crate) fn new(bytes: u64) -> Self {
        Self { bytes, readable: bytes, ..Self::default() }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Records a size that was requested at `asked`. Returns false, and ignores it, if something newer has moved the
    /// size in the other direction since.
    pub(crate) fn tell(&mut self, bytes: u64, asked: Instant, now: Instant) -> bool {
        if self.is_overtaken(bytes, asked) {
            return false;
        }
        match bytes.cmp(&self.bytes) {
            Ordering::Less => {
                let former = self.former.max(self.bytes);
                self.truncated(bytes, now);
                self.former = former;
            }
            Ordering::Greater => (self.bytes, self.grown) = (bytes, Some(now)),
            Ordering::Equal => {}
        }
        if self.recalled.is_none() {
            self.confirm(asked);
        }
        true
    }

    fn is_overtaken(&self, bytes: u64, asked: Instant) -> bool {
        bytes < self.bytes && self.grown >= Some(asked) || bytes > self.bytes && self.shrunk >= Some(asked)
    }

    /// Whether a reply was overtaken, for a file that other hosts change too. The notification against it would void the
    /// answers to other threads as well.
    pub(crate) fn is_worth_asking_again(&self, bytes: u64, asked: Instant) -> bool {
        self.recalled.is_some() && self.is_overtaken(bytes, asked)
    }

    /// Whether the kernel may have a larger size than `bytes`.
    pub(crate) fn may_exceed(&self, bytes: u64, now: Instant) -> bool {
        bytes < self.bytes || bytes < self.former && !self.is_taken(now)
    }

    fn is_taken(&self, now: Instant) -> bool {
        self.answered.is_some_and(|at| at + UNDISTURBED_FOR < now)
    }

    /// Records the answer to a GETATTR that arrived at `asked`.
    pub(crate) fn answered(&mut self, asked: Instant, now: Instant) {
        if self.recalled.is_none_or(|at| at + UNDISTURBED_FOR < asked) {
            self.answered.get_or_insert(now);
        }
    }

    pub(crate) fn recall(&mut self, now: Instant) {
        if self.is_taken(now) {
            self.former = 0;
        }
        (self.recalled, self.answered) = (Some(now), None);
    }

    /// Records that the kernel has at least the size that was requested at `asked`.
    pub(crate) fn confirm(&mut self, asked: Instant) {
        self.confirmed = self.confirmed.max(Some(asked));
    }

    /// Whether no other host has changed the size since then, if the bricks promise recalls for `promised`.
    pub(crate) fn is_current(&self, promised: Duration, now: Instant) -> bool {
        self.confirmed > self.recalled && self.confirmed.is_some_and(|at| now < at + promised)
    }

    /// Records that the file was truncated to this size, which the kernel is about to get.
    pub(crate) fn truncated(&mut self, bytes: u64, now: Instant) {
        if bytes > self.bytes {
            self.grown = Some(now);
        }
        (self.bytes, self.readable) = (bytes, self.readable.min(bytes));
        (self.shrunk, self.written, self.former, self.answered) = (Some(now), None, 0, None);
    }

    /// Records a write of `thread` that is about to be answered. For the kernel it ends at `end`. The file has at least
    /// `bytes`, which is larger if other writers append too.
    pub(crate) fn written(&mut self, thread: Pid, end: u64, bytes: u64, now: Instant) {
        if bytes.max(end) > self.bytes {
            (self.bytes, self.grown) = (bytes.max(end), Some(now));
        }
        // A write waits in the kernel for the end of a truncation.
        (self.written, self.truncation) = (Some((thread, end)), None);
    }

    /// Records that `thread` truncates the file, and when that was `answered`.
    pub(crate) const fn note_truncation(&mut self, thread: Pid, answered: Option<Instant>) {
        self.truncation = Some((thread, answered));
    }

    /// Whether the kernel may fill a short read of `thread` up with zeros. During a truncation it does not take such a read
    /// for the end of the file.
    pub(crate) fn may_pad_read(&self, thread: Pid, now: Instant) -> bool {
        self.truncation.is_some_and(|(by, answered)| {
            (by != thread || thread == Pid(0)) && answered.is_none_or(|at| now < at + TRUNCATED_WITHIN)
        })
    }

    /// Records that the file is no longer open, so every write has returned.
    pub(crate) fn closed(&mut self) {
        if let Some((_, end)) = self.written.take() {
            self.readable = self.readable.max(end);
        }
    }

    /// Whether the kernel's size has to be raised to `bytes` before `thread` may see that size.
    pub(crate) fn must_lengthen(&self, bytes: u64, thread: Pid) -> bool {
        debug_assert!(self.readable <= self.bytes, "the kernel knows no more bytes than it was told");
        // Threads of other PID namespaces have no number here.
        let has_written = thread != Pid(0) && self.written == Some((thread, bytes));
        self.readable < bytes && bytes <= self.bytes && !has_written
    }

    /// Records that the kernel's size was raised to `bytes`, at `begun` or later.
    pub(crate) fn lengthened(&mut self, bytes: u64, begun: Instant) {
        if self.shrunk.is_none_or(|at| at < begun) {
            self.readable = self.readable.max(bytes.min(self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const WRITER: Pid = Pid(7);
    const READER: Pid = Pid(8);

    fn times() -> [Instant; 4] {
        let start = Instant::now();
        [0, 1, 2, 3].map(|seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn an_answer_that_was_overtaken_does_not_move_the_size_back() {
        let (mut size, at) = (Size::new(10), times());
        size.written(WRITER, 20, 0, at[1]);
        assert!(!size.is_worth_asking_again(10, at[0]), "no other host changes the file");
        size.recall(at[0]);
        assert!(size.is_worth_asking_again(10, at[0]));
        assert!(!size.tell(10, at[0], at[2]), "asked before the write");
        assert!(size.tell(5, at[2], at[3]), "truncated by another host");
        assert!(!size.tell(20, at[2], at[3]), "asked before the truncation");
        assert_eq!(size.bytes(), 5);
    }

    #[test]
    fn the_kernel_may_keep_a_former_size_until_an_answer_is_undisturbed() {
        let (mut size, at) = (Size::new(100), times());
        size.recall(at[0]);
        assert!(size.tell(10, at[0], at[0]));
        size.answered(at[0], at[0]);
        assert!(size.may_exceed(20, at[3]), "the recall may have overtaken the answer");
        size.answered(at[2], at[2]);
        assert!(size.may_exceed(20, at[2]) && !size.may_exceed(20, at[3] + UNDISTURBED_FOR));
        size.recall(at[2]);
        assert!(size.may_exceed(20, at[3] + UNDISTURBED_FOR));
        size.truncated(10, at[3]);
        assert!(!size.may_exceed(20, at[3]), "the answer to SETATTR is always taken");
    }

    #[test]
    fn short_reads_are_unsafe_until_the_kernel_has_ended_a_truncation() {
        let (mut size, at) = (Size::new(10), times());
        size.note_truncation(WRITER, None);
        assert!(size.may_pad_read(READER, at[1]));
        size.note_truncation(WRITER, Some(at[1]));
        assert_eq!([WRITER, READER].map(|thread| size.may_pad_read(thread, at[1])), [false, true]);
        assert!(!size.may_pad_read(READER, at[2]));
        size.written(WRITER, 5, 0, at[1]);
        assert!(!size.may_pad_read(READER, at[1]));
    }

    #[test]
    fn only_the_writer_can_count_on_the_end_of_its_write() {
        let (mut size, at) = (Size::new(10), times());
        assert!(!size.must_lengthen(10, READER));
        size.written(WRITER, 20, 0, at[0]);
        assert_eq!([WRITER, READER].map(|thread| size.must_lengthen(20, thread)), [false, true]);
        size.closed();
        assert!(!size.must_lengthen(20, READER));
        size.written(WRITER, 30, 45, at[1]);
        assert!(size.must_lengthen(45, WRITER), "another host has appended as well");
    }

    #[test]
    fn the_kernel_is_told_of_a_size_once_and_again_after_a_truncation() {
        let (mut size, at) = (Size::new(10), times());
        assert!(size.tell(20, at[0], at[0]) && size.must_lengthen(20, READER));
        size.lengthened(20, at[0]);
        assert!(!size.must_lengthen(20, READER));
        size.truncated(0, at[1]);
        assert!(!size.must_lengthen(20, READER), "it would undo the truncation");
        assert!(size.tell(20, at[2], at[2]));
        size.lengthened(20, at[0]);
        assert!(size.must_lengthen(20, READER));
    }
}
