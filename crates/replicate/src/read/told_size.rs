//! Keeps a file from appearing to shrink unless it is truncated.
//!
//! Another client's write reaches the copies one after the other, and reads may go to any good copy. So a copy that is
//! shorter than the size already reported to the layers above is believed only if no other good copy is longer.

use std::sync::atomic::{AtomicU64, Ordering};

use mortar_types::{Reply, Request};

/// The size of a file as reported to the layers above.
#[derive(Default)]
pub(crate) struct ToldSize(AtomicU64);

impl ToldSize {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Records a size that is about to be reported. `before`: the value of [`Self::get`] when the bricks were asked.
    pub(crate) fn tell(&self, size: u64, before: u64) {
        if size >= before {
            self.0.fetch_max(size, Ordering::SeqCst);
        } else {
            // Fails if a newer answer has overtaken this one.
            let _ = self.0.compare_exchange(before, size, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// Resets the size, because this client truncates the file.
    pub(crate) fn forget(&self) {
        self.0.store(0, Ordering::SeqCst);
    }
}

/// Where the file ends, if the reply says so.
pub(crate) fn end_of_file(request: &Request, reply: &Reply) -> Option<u64> {
    match (request, reply) {
        (_, Reply::StatReply(reply)) => reply.stat.is_regular().then_some(reply.stat.size),
        (Request::Read(read), Reply::ReadReply(reply)) if reply.data.len() < read.size as usize => {
            match reply.data.len() {
                0 => Some(read.offset.min(reply.stat.size)),
                bytes => Some(read.offset.saturating_add(bytes as u64)),
            }
        }
        _ => None,
    }
}
