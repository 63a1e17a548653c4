//! Recognises changes that are sent again. A client that has lost its lead does not know whether its changes were done
//! ([`mortar_types::keys::ONCE`]), and neither does one that has lost all copies ([`mortar_logic::receipts`]).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mortar_logic::receipts::{Receipt, Receipts};
use mortar_types::fop::AckReply;
use mortar_types::{Context, Effect, Errno, Outcome, Pid, Reply, Request, keys};
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh64::xxh64;

/// Changes remembered, some 500 bytes each. A client repeats one within seconds.
const DONE_MAX: usize = 16_384;

/// The outcome of a change: `None` until it has succeeded, or its client's repeat has failed.
type Remembered = Arc<Mutex<Option<Outcome<Reply>>>>;

/// One request's access to the outcome of its change.
pub struct ReplySlot {
    outcome: Remembered,
    /// See [`keys::REPEAT`].
    is_repeat: bool,
    /// The repeat is of a change that is older than this process's memory.
    may_have_forgotten: bool,
    /// The repeat is of a change that a heal may have brought to this copy, or taken from it.
    was_healed: bool,
}

/// What a brick's process remembers of its latest changes.
pub struct Done {
    replies: Mutex<RecentReplies>,
    receipts: Mutex<Receipts>,
    started: Instant,
}

impl Default for Done {
    fn default() -> Self {
        Self { replies: Mutex::default(), receipts: Mutex::default(), started: Instant::now() }
    }
}

#[derive(Default)]
struct RecentReplies {
    by_change: HashMap<[u8; 16], Remembered>,
    /// The keys of `by_change`, oldest first, with their times since the start.
    order: VecDeque<([u8; 16], Duration)>,
    complete_since: Duration,
    /// When a heal last changed a file or a name, by [`heal_slots`]. The short key bounds the table; a collision only
    /// fails a repeat that could have been made.
    healed: HashMap<u16, Duration>,
}

/// Stands for the file or the names that a request changes.
fn heal_slots(request: &Request) -> impl Iterator<Item = u16> {
    let (made, removed) = request.made_and_removed();
    let file = request.gfid().filter(|_| request.effect() == Effect::Contents).map(|file| xxh64(&file.0, 0));
    let names = made.into_iter().chain(removed).map(|(parent, name)| xxh64(name, xxh64(&parent.0, 0)));
    names.chain(file).map(|hash| hash as u16)
}

impl Done {
    /// Performs a request and keeps its receipt, or answers [`keys::IPC_RECEIPT`].
    pub fn with_receipt(
        &self,
        mut request: Request,
        perform: impl FnOnce(Request) -> Outcome<Reply>,
    ) -> Outcome<Reply> {
        let Some(receipt) = request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::RECEIPT)) else {
            return perform(request);
        };
        let receipt = receipt.as_bytes().and_then(|bytes| Receipt::parse(bytes)).ok_or(Errno::EINVAL)?;
        if matches!(&request, Request::Ipc(ipc) if ipc.op == keys::IPC_RECEIPT) {
            let age = request.xdata().and_then(|xdata| xdata.get_u64(keys::AGE_MS)).ok_or(Errno::EINVAL)?;
            let answer = self.receipts.lock().answer(receipt, Duration::from_millis(age), self.started.elapsed());
            return Ok(AckReply::with_answers([answer]).into());
        }
        perform(request).inspect(|_| self.receipts.lock().keep(receipt, self.started.elapsed()))
    }

    /// Takes the change's id out of the request and returns the slot for its reply. `None` if the request has no id.
    /// Must see the requests of heals too.
    pub fn of(&self, ctx: &Context, request: &mut Request) -> Option<ReplySlot> {
        if ctx.pid == Pid::SELF_HEAL_DAEMON {
            self.replies.lock().healed.extend(heal_slots(request).map(|slot| (slot, self.started.elapsed())));
        }
        let xdata = request.xdata_mut().as_mut()?;
        let age = xdata.get_u64(keys::REPEAT).map(Duration::from_millis);
        let (is_repeat, once) = (xdata.remove(keys::REPEAT).is_some(), xdata.remove(keys::ONCE)?);
        let once: [u8; 16] = once.as_bytes()?.as_ref().try_into().ok()?;
        let (mut answers, now) = (self.replies.lock(), self.started.elapsed());
        let is_after_change = |at: &Duration| age.is_some_and(|age| now.saturating_sub(*at) < age);
        let may_have_forgotten = is_after_change(&answers.complete_since);
        let was_healed = heal_slots(request).filter_map(|slot| answers.healed.get(&slot)).any(is_after_change);
        if let Some(answer) = answers.by_change.get(&once) {
            return Some(ReplySlot { outcome: Arc::clone(answer), is_repeat, may_have_forgotten, was_healed });
        }
        if answers.order.len() >= DONE_MAX
            && let Some((oldest, at)) = answers.order.pop_front()
        {
            answers.by_change.remove(&oldest);
            answers.complete_since = at;
        }
        let answer = Remembered::default();
        answers.order.push_back((once, now));
        answers.by_change.insert(once, Arc::clone(&answer));
        Some(ReplySlot { outcome: answer, is_repeat, may_have_forgotten, was_healed })
    }
}

/// Performs the change unless it has succeeded already. A repetition that arrives while the change is under way waits.
/// A change that has failed had no effect, and is tried again. But the failure of the client's repeat stands for the
/// lead, because the application has been told of it.
///
/// A brick that cannot know whether it has the change fails like an absent one, so the other copies decide.
pub fn once(slot: &ReplySlot, perform: impl FnOnce() -> Outcome<Reply>) -> Outcome<Reply> {
    let mut remembered = slot.outcome.lock();
    if slot.was_healed {
        cov_mark::hit!(repeat_meets_a_healed_copy);
        return remembered.insert(Err(Errno::ENOTCONN.into())).clone();
    }
    if let Some(outcome) = remembered.as_ref().filter(|outcome| outcome.is_ok() || !slot.is_repeat) {
        return outcome.clone();
    }
    let outcome = if slot.may_have_forgotten { Err(Errno::ENOTCONN.into()) } else { perform() };
    if outcome.is_ok() || slot.is_repeat {
        *remembered = Some(outcome.clone());
    }
    outcome
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{AckReply, Unlink, Write};
    use mortar_types::{Dict, Fd, Gfid, Value};

    use super::*;

    #[test]
    fn a_change_that_comes_again_is_done_until_it_succeeds_and_no_more() {
        let (done, mut times) = (Done::default(), 0);
        let mut unlink = |number: Option<u8>| {
            let xdata = number.map(|number| Dict::new().with(keys::ONCE, Value::Ptr(vec![number; 16].into())));
            let mut request = Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata }.into();
            let answer = done.of(&Context::default(), &mut request)?;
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

    #[tokio::test(start_paused = true)]
    async fn a_repeat_is_not_made_if_its_change_is_older_than_the_process() {
        let done = Done::default();
        tokio::time::sleep(Duration::from_secs(2)).await;
        let repeat = |id: u8, age_ms: u64| {
            let xdata =
                Dict::new().with(keys::ONCE, Value::Ptr(vec![id; 16].into())).with(keys::REPEAT, Value::Uint(age_ms));
            let mut request = Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata: Some(xdata) }.into();
            let slot = done.of(&Context::default(), &mut request).expect("it has an id");
            once(&slot, || Ok(AckReply { xdata: None }.into())).err().map(|failure| failure.errno)
        };
        assert_eq!([repeat(1, 3_000), repeat(1, 3_000)], [Some(Errno::ENOTCONN); 2]);
        assert_eq!([repeat(2, 1_000), repeat(2, 3_000)], [None; 2], "what it has made, it knows");
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeat_fails_on_a_copy_that_was_healed_since_its_change() {
        let done = Done::default();
        let write = |file: u8| Write::new(Gfid([file; 16]), Fd::ANONYMOUS, 0, "line");
        let repeat = |file: u8, id: u8, age_ms: u64| {
            let xdata =
                Dict::new().with(keys::ONCE, Value::Ptr(vec![id; 16].into())).with(keys::REPEAT, Value::Uint(age_ms));
            let slot = done.of(&Context::default(), &mut Write { xdata: Some(xdata), ..write(file) }.into());
            once(&slot.expect("it has an id"), || Ok(AckReply { xdata: None }.into())).is_ok()
        };
        tokio::time::sleep(Duration::from_secs(9)).await;
        assert!(repeat(1, 1, 0));
        done.of(&Context::internal(Pid::SELF_HEAL_DAEMON), &mut write(1).into());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!repeat(1, 1, 2_000), "the heal may have undone what this copy remembers");
        assert!(!repeat(1, 2, 2_000), "the heal may have brought the line");
        assert!(repeat(1, 3, 500), "the heal came before this change");
        assert!(repeat(2, 4, 2_000), "another file");
    }

    #[test]
    fn a_change_whose_repeat_was_refused_is_refused_to_the_lead() {
        let done = Done::default();
        let unlink = |is_repeat: bool, outcome: Outcome<Reply>| {
            let mut xdata = Dict::new().with(keys::ONCE, Value::Ptr(vec![1; 16].into()));
            if is_repeat {
                xdata.set(keys::REPEAT, Value::Uint(0));
            }
            let mut request = Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata: Some(xdata) }.into();
            once(&done.of(&Context::default(), &mut request).expect("it has an id"), || outcome).is_ok()
        };
        assert!(!unlink(true, Err(Errno::ENOENT.into())));
        assert!(!unlink(false, Ok(AckReply { xdata: None }.into())));
        assert!(unlink(true, Ok(AckReply { xdata: None }.into())), "the client itself may try again");
    }
}
