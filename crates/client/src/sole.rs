//! Where this client is the sole client of a brick, as the brick reports it ([`mortar_types::Exclusivity`]).
//!
//! The brick is asked repeatedly while a layer above needs the answer, because it also says no when its disk is nearly
//! full.

use std::time::Duration;

use mortar_types::fop::Ipc;
use mortar_types::{Dict, Exclusivity, Gfid, Outcome, Reply, Request, Value, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

const ASK_EVERY: Duration = Duration::from_millis(250);
/// How long a reply is valid. It must exceed `ASK_EVERY` plus the time that a request takes.
const BELIEVED_FOR: Duration = Duration::from_secs(1);

/// What the brick last reported on one connection.
#[derive(Default)]
pub struct SoleStatus {
    said: Mutex<Said>,
}

#[derive(Default)]
struct Said {
    sole: Exclusivity,
    until: Option<Instant>,
    asked: Option<Instant>,
    /// Counts recalls. A reply that was in flight during a recall is ignored.
    recalls: u64,
}

impl SoleStatus {
    /// Ends the sole status because of a recall. Call it before the layers above get the recall: otherwise they could
    /// answer more changes early, and the brick would not wait for those.
    pub fn recalled(&self) {
        let mut said = self.said.lock();
        (said.until, said.recalls) = (None, said.recalls + 1);
    }

    /// Returns the current status. If the brick should be asked now, also returns the recall count for [`Self::learn`].
    pub fn look(&self, now: Instant) -> (Exclusivity, Option<u64>) {
        let mut said = self.said.lock();
        let is_due = said.asked.is_none_or(|asked| now.saturating_duration_since(asked) >= ASK_EVERY);
        if is_due {
            said.asked = Some(now);
        }
        let sole = said.until.filter(|until| now < *until).map_or(Exclusivity::Nowhere, |_| said.sole);
        (sole, is_due.then_some(said.recalls))
    }

    /// Records the reply to a request that was sent at `asked`. `recalls` is the count from [`Self::look`].
    pub fn learn(&self, sole: Exclusivity, asked: Instant, recalls: u64) {
        let mut said = self.said.lock();
        if said.recalls == recalls {
            (said.sole, said.until) = (sole, Some(asked + BELIEVED_FOR));
        }
    }
}

/// The request that asks a brick where this client is the sole client.
pub fn question() -> Request {
    Ipc { op: keys::IPC_SOLE, xdata: None }.into()
}

/// Decodes the reply to [`question`]. An error, as from a brick that does not know the request, means nowhere.
pub fn answer(outcome: &Outcome<Reply>) -> Exclusivity {
    match outcome.as_ref().ok().and_then(|reply| reply.xdata()?.get_i64(keys::SOLE)) {
        Some(1) => Exclusivity::Everywhere,
        Some(2) => Exclusivity::Claimed,
        _ => Exclusivity::Nowhere,
    }
}

/// The request that claims the inodes for this client.
pub fn claim(inodes: &[Gfid]) -> Request {
    let gfids: Vec<u8> = inodes.iter().flat_map(|gfid| gfid.0).collect();
    Ipc { op: keys::IPC_CLAIM, xdata: Some(Dict::new().with(keys::CLAIM, Value::Ptr(gfids.into()))) }.into()
}

/// Decodes the reply to [`claim`]: for each of the `inodes` claimed inodes, whether the brick granted it.
pub fn given(inodes: usize, outcome: &Outcome<Reply>) -> Vec<bool> {
    let answer = outcome.as_ref().ok().and_then(|reply| reply.xdata()?.get(keys::CLAIM)?.as_bytes());
    (0..inodes).map(|at| answer.and_then(|given| given.get(at)) == Some(&1)).collect()
}

#[cfg(test)]
mod tests {
    use mortar_types::Errno;
    use mortar_types::fop::AckReply;

    use super::*;

    #[test]
    fn an_answer_counts_for_a_time_unless_it_was_recalled_on_its_way() {
        let (standing, start) = (SoleStatus::default(), Instant::now());
        assert_eq!(standing.look(start), (Exclusivity::Nowhere, Some(0)));
        assert_eq!(standing.look(start), (Exclusivity::Nowhere, None));
        standing.learn(Exclusivity::Everywhere, start, 0);
        assert_eq!(standing.look(start + ASK_EVERY), (Exclusivity::Everywhere, Some(0)));
        standing.recalled();
        standing.learn(Exclusivity::Everywhere, start + ASK_EVERY, 0);
        assert_eq!(standing.look(start + ASK_EVERY), (Exclusivity::Nowhere, None));
        standing.learn(Exclusivity::Claimed, start + ASK_EVERY, 1);
        assert_eq!(standing.look(start + ASK_EVERY).0, Exclusivity::Claimed);
        assert_eq!(standing.look(start + ASK_EVERY + BELIEVED_FOR).0, Exclusivity::Nowhere);
    }

    #[test]
    fn an_inode_is_given_when_the_brick_says_so() {
        let says = |given: &'static [u8]| {
            Ok(AckReply { xdata: Some(Dict::new().with(keys::CLAIM, Value::Ptr(given.into()))) }.into())
        };
        assert_eq!(given(3, &says(&[1, 0])), [true, false, false]);
        assert_eq!(given(1, &Err(Errno::EOPNOTSUPP.into())), [false]);
    }
}
