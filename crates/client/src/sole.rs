//! Where this client is the sole one of a brick, as the brick says ([`mortar_types::Sole`]).
//!
//! The brick is asked again and again while somebody wants to know, because it also says no when its disk is nearly full.

use std::time::Duration;

use mortar_types::fop::Ipc;
use mortar_types::{Dict, Gfid, Outcome, Reply, Request, Sole, Value, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

const ASK_EVERY: Duration = Duration::from_millis(250);
/// Longer than asking takes, and the time until the next question.
const BELIEVED_FOR: Duration = Duration::from_secs(1);

/// What one connection's brick has said.
#[derive(Default)]
pub struct Standing {
    said: Mutex<Said>,
}

#[derive(Default)]
struct Said {
    sole: Sole,
    until: Option<Instant>,
    asked: Option<Instant>,
    /// How often the brick took it back: an answer that was on its way then does not count.
    recalls: u64,
}

impl Standing {
    /// The brick asks for what is on its way. To be called before the layers above hear of it: what they answer themselves
    /// afterwards, nobody would wait for.
    pub fn recalled(&self) {
        let mut said = self.said.lock();
        (said.until, said.recalls) = (None, said.recalls + 1);
    }

    /// The answer so far, and the number of recalls when the brick is to be asked now.
    pub fn look(&self, now: Instant) -> (Sole, Option<u64>) {
        let mut said = self.said.lock();
        let is_due = said.asked.is_none_or(|asked| now.saturating_duration_since(asked) >= ASK_EVERY);
        if is_due {
            said.asked = Some(now);
        }
        let sole = said.until.filter(|until| now < *until).map_or(Sole::Nowhere, |_| said.sole);
        (sole, is_due.then_some(said.recalls))
    }

    /// The answer to a question of `asked`, with the number that [`Self::look`] gave.
    pub fn learn(&self, sole: Sole, asked: Instant, recalls: u64) {
        let mut said = self.said.lock();
        if said.recalls == recalls {
            (said.sole, said.until) = (sole, Some(asked + BELIEVED_FOR));
        }
    }
}

/// What a brick is asked.
pub fn question() -> Request {
    Ipc { op: keys::IPC_SOLE, xdata: None }.into()
}

/// A brick that does not know the question is as good as one that says no.
pub fn answer(outcome: &Outcome<Reply>) -> Sole {
    match outcome.as_ref().ok().and_then(|reply| reply.xdata()?.get_i64(keys::SOLE)) {
        Some(1) => Sole::Everywhere,
        Some(2) => Sole::Claimed,
        _ => Sole::Nowhere,
    }
}

/// What a brick is asked that is to give inodes to this client alone.
pub fn claim(inodes: &[Gfid]) -> Request {
    let gfids: Vec<u8> = inodes.iter().flat_map(|gfid| gfid.0).collect();
    Ipc { op: keys::IPC_CLAIM, xdata: Some(Dict::new().with(keys::CLAIM, Value::Ptr(gfids.into()))) }.into()
}

/// Which of so many inodes the brick has given.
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
        let (standing, start) = (Standing::default(), Instant::now());
        assert_eq!(standing.look(start), (Sole::Nowhere, Some(0)));
        assert_eq!(standing.look(start), (Sole::Nowhere, None));
        standing.learn(Sole::Everywhere, start, 0);
        assert_eq!(standing.look(start + ASK_EVERY), (Sole::Everywhere, Some(0)));
        standing.recalled();
        standing.learn(Sole::Everywhere, start + ASK_EVERY, 0);
        assert_eq!(standing.look(start + ASK_EVERY), (Sole::Nowhere, None));
        standing.learn(Sole::Claimed, start + ASK_EVERY, 1);
        assert_eq!(standing.look(start + ASK_EVERY).0, Sole::Claimed);
        assert_eq!(standing.look(start + ASK_EVERY + BELIEVED_FOR).0, Sole::Nowhere);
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
