//! Holds the questions of a transfer until their answers have come, over whichever connection. So a transfer goes on
//! where it was when the link or the primary has been away.

use std::collections::{BTreeMap, HashMap};

use async_trait::async_trait;
use mortar_logic::snapshot::past::decode;
use mortar_snapshot::restore::source::{Source, SourceAnswer, SourceQuestion};
use mortar_types::Errno;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};

use super::link::{AnswerFragment, LinkQuestion};

#[derive(Default)]
pub(super) struct Relay {
    open: Mutex<OpenQuestions>,
    /// The number of the newest question. The first has 1.
    pub(super) newest: watch::Sender<u64>,
}

#[derive(Default)]
struct OpenQuestions {
    by_number: BTreeMap<u64, (LinkQuestion, oneshot::Sender<Vec<u8>>)>,
    is_closed: bool,
}

/// The answers that one connection has brought in part.
#[derive(Default)]
pub(super) struct PartialAnswers(HashMap<u64, Vec<u8>>);

impl Relay {
    /// ECANCELED: the relay is closed.
    pub(super) async fn ask<A: DeserializeOwned>(&self, question: LinkQuestion) -> Result<A, Errno> {
        let (asker, answer) = oneshot::channel();
        {
            let mut open = self.open.lock();
            if open.is_closed {
                return Err(Errno::ECANCELED);
            }
            self.newest.send_modify(|newest| *newest += 1);
            open.by_number.insert(*self.newest.borrow(), (question, asker));
        }
        decode::<Result<A, i32>>(&answer.await.map_err(|_| Errno::ECANCELED)?)?.map_err(Errno)
    }

    /// The first `count` open questions after the one with this number.
    pub(super) fn after(&self, number: u64, count: usize) -> Vec<(u64, LinkQuestion)> {
        let open = self.open.lock();
        open.by_number
            .range(number + 1..)
            .take(count)
            .map(|(number, (question, _))| (*number, question.clone()))
            .collect()
    }

    /// EPROTO: the fragment does not follow the one before it.
    pub(super) fn take(&self, partial: &mut PartialAnswers, fragment: AnswerFragment) -> Result<(), Errno> {
        let AnswerFragment { question, offset, is_last, bytes } = fragment;
        let (mut open, mut answer) = (self.open.lock(), partial.0.remove(&question).unwrap_or_default());
        // Another connection may have answered it.
        if !open.by_number.contains_key(&question) {
            return Ok(());
        }
        if answer.len() as u64 != offset {
            return Err(Errno::EPROTO);
        }
        answer.extend(bytes);
        if !is_last {
            partial.0.insert(question, answer);
        } else if let Some((_, asker)) = open.by_number.remove(&question) {
            // The asker may have failed for another reason.
            let _ = asker.send(answer);
        }
        Ok(())
    }

    /// Fails all questions, also later ones.
    pub(super) fn close(&self) {
        *self.open.lock() = OpenQuestions { is_closed: true, ..OpenQuestions::default() };
    }
}

#[async_trait]
impl Source for Relay {
    async fn answer(&self, question: SourceQuestion) -> Result<SourceAnswer, Errno> {
        self.ask(LinkQuestion::OfFiles(question)).await
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use mortar_logic::snapshot::past::encode;

    use super::super::send::fragments;
    use super::*;

    #[tokio::test]
    async fn an_answer_that_a_broken_connection_has_begun_comes_whole_over_the_next() {
        let (relay, wanted) = (Relay::default(), vec![7_u8; 200_000]);
        let mut asking = std::pin::pin!(relay.ask::<Vec<u8>>(LinkQuestion::OfFiles(SourceQuestion::Root)));
        assert!(poll!(&mut asking).is_pending());
        let parts = || fragments(vec![(1, encode(&Ok::<_, i32>(&wanted)))]).into_iter().flatten();
        relay.take(&mut PartialAnswers::default(), parts().next().unwrap()).unwrap();
        let mut next = PartialAnswers::default();
        assert_eq!(relay.take(&mut next, parts().last().unwrap()), Err(Errno::EPROTO));
        assert_eq!(relay.after(0, 10).len(), 1, "it is asked again");
        parts().try_for_each(|fragment| relay.take(&mut next, fragment)).unwrap();
        assert_eq!(asking.await.unwrap(), wanted);
        relay.close();
        assert_eq!(relay.answer(SourceQuestion::Root).await, Err(Errno::ECANCELED));
    }
}
