//! A file never gets shorter for a client unless somebody truncates it.
//!
//! Another client's write reaches the copies one after the other, and reads may go to any good copy. So a copy that has less than the layers above
//! were told is believed only when no other good copy has more.

use std::sync::atomic::{AtomicU64, Ordering};

use mortar_types::{Reply, Request};

/// The size of a file that the layers above have heard of.
#[derive(Default)]
pub(crate) struct ToldSize(AtomicU64);

impl ToldSize {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// The layers above are about to hear of this size. `before`: [`Self::get`] when the bricks were asked.
    pub(crate) fn tell(&self, size: u64, before: u64) {
        if size >= before {
            self.0.fetch_max(size, Ordering::SeqCst);
        } else {
            // Fails if a newer answer has overtaken this one.
            let _ = self.0.compare_exchange(before, size, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// This client truncates the file.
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
