//! Answers to recalls.
//!
//! A brick may recall as soon as it has admitted a client, and gives the client up when it hears nothing. So answers do not wait until the
//! connection serves the layers above, which it does only when all files are open again.

use std::sync::{Arc, Weak};

use mortar_types::RecallGuard;
use parking_lot::Mutex;

use crate::link::Link;

/// The way of one connection's answers.
#[derive(Default)]
pub(super) struct Answers(Mutex<Outlet>);

#[derive(Default)]
struct Outlet {
    /// `None` until the handshake is through.
    link: Option<Weak<Link>>,
    /// Recalls that were done before that.
    early: Vec<u64>,
}

impl Answers {
    /// What answers the recall `id` when its last clone is dropped, on whichever thread.
    pub(super) fn guard(self: &Arc<Self>, id: u64) -> RecallGuard {
        RecallGuard::new(Answer { answers: Arc::clone(self), id })
    }

    /// The handshake is through.
    pub(super) fn connect(&self, link: &Arc<Link>) {
        let connected = Outlet { link: Some(Arc::downgrade(link)), early: Vec::new() };
        let early = std::mem::replace(&mut *self.0.lock(), connected).early;
        early.into_iter().for_each(|id| link.answer_recall(id));
    }
}

struct Answer {
    answers: Arc<Answers>,
    id: u64,
}

impl Drop for Answer {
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
