//! Recognises changes that are sent again. A client that has lost its lead does not know whether its changes were done
//! ([`mortar_types::keys::ONCE`]).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use mortar_types::{Outcome, Reply, Request, keys};
use parking_lot::Mutex;

/// Changes remembered, some 500 bytes each. A client repeats one within seconds.
const DONE_MAX: usize = 16_384;

/// The reply to a change; `None` until the change has succeeded.
pub type ReplySlot = Arc<Mutex<Option<Reply>>>;

/// The replies to the latest changes that carry an id.
#[derive(Default)]
pub struct Done(Mutex<RecentReplies>);

#[derive(Default)]
struct RecentReplies {
    by_change: HashMap<[u8; 16], ReplySlot>,
    /// The keys of `by_change`, oldest first.
    order: VecDeque<[u8; 16]>,
}

impl Done {
    /// Takes the change's id out of the request and returns the slot for its reply. `None` if the request has no id.
    pub fn of(&self, request: &mut Request) -> Option<ReplySlot> {
        let once = request.xdata_mut().as_mut()?.remove(keys::ONCE)?;
        let once: [u8; 16] = once.as_bytes()?.as_ref().try_into().ok()?;
        let mut answers = self.0.lock();
        if let Some(answer) = answers.by_change.get(&once) {
            return Some(Arc::clone(answer));
        }
        if answers.order.len() >= DONE_MAX
            && let Some(oldest) = answers.order.pop_front()
        {
            answers.by_change.remove(&oldest);
        }
        let answer = ReplySlot::default();
        answers.order.push_back(once);
        answers.by_change.insert(once, Arc::clone(&answer));
        Some(answer)
    }
}

/// Performs the change unless it has succeeded already. A repetition that arrives while the change is under way waits.
/// A change that has failed had no effect, and is tried again.
pub fn once(answer: &ReplySlot, perform: impl FnOnce() -> Outcome<Reply>) -> Outcome<Reply> {
    let mut answer = answer.lock();
    if let Some(reply) = &*answer {
        return Ok(reply.clone());
    }
    let reply = perform()?;
    *answer = Some(reply.clone());
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{AckReply, Unlink};
    use mortar_types::{Dict, Errno, Gfid, Value};

    use super::*;

    #[test]
    fn a_change_that_comes_again_is_done_until_it_succeeds_and_no_more() {
        let (done, mut times) = (Done::default(), 0);
        let mut unlink = |number: Option<u8>| {
            let xdata = number.map(|number| Dict::new().with(keys::ONCE, Value::Ptr(vec![number; 16].into())));
            let mut request = Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata }.into();
            let answer = done.of(&mut request)?;
            let outcome = once(&answer, || {
                times += 1;
                if times == 2 { Ok(AckReply { xdata: None }.into()) } else { Err(Errno::ENOENT.into()) }
            });
            Some(outcome.is_ok())
        };
        assert_eq!(
            [unlink(Some(1)), unlink(Some(1)), unlink(Some(1)), unlink(Some(2)), unlink(None)],
            [Some(false), Some(true), Some(true), Some(false), None]
        );
    }
}
