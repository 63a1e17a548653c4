//! Answers to recalls.
//!
//! A brick may send a recall as soon as it has admitted a client, and gives up on the client if no answer comes.
//! Answers are therefore sent right after the handshake. They do not wait until all files are reopened and the
//! connection is published.

use std::sync::{Arc, Weak};

use mortar_types::RecallGuard;
use parking_lot::Mutex;

use crate::link::Link;

/// Sends the answers to one connection's recalls.
#[derive(Default)]
pub(super) struct Answers(Mutex<Outlet>);

#[derive(Default)]
struct Outlet {
    /// `None` until the handshake is complete.
    link: Option<Weak<Link>>,
    /// The ids of recalls that were handled before the handshake was complete.
    early: Vec<u64>,
}

impl Answers {
    /// A guard that answers the recall `id` when its last clone is dropped, on any thread.
    pub(super) fn guard(self: &Arc<Self>, id: u64) -> RecallGuard {
        RecallGuard::new(PendingRecallAnswer { answers: Arc::clone(self), id })
    }

    /// Sets the connection after its handshake, and sends the answers that waited for it.
    pub(super) fn connect(&self, link: &Arc<Link>) {
        let connected = Outlet { link: Some(Arc::downgrade(link)), early: Vec::new() };
        let early = std::mem::replace(&mut *self.0.lock(), connected).early;
        early.into_iter().for_each(|id| link.answer_recall(id));
    }
}

struct PendingRecallAnswer {
    answers: Arc<Answers>,
    id: u64,
}

impl Drop for PendingRecallAnswer {
    fn drop(&mut self) {
        let link = match &mut *self.answers.0.lock() {
            Outlet { link: Some(link), .. } => link.upgrade(),
            Outlet { link: None, early } => return early.push(self.id),
        };
        if let Some(link) = link {
            link.answer_recall(self.id);
        }
    }
}
