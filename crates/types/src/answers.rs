//! The replies of several bricks to one IPC ([`keys::ANSWERS`]).

use crate::fop::AckReply;
use crate::{Dict, Value, keys};

impl AckReply {
    pub fn with_answers(answers: impl IntoIterator<Item = u8>) -> Self {
        let answers: Vec<u8> = answers.into_iter().collect();
        Self { xdata: (!answers.is_empty()).then(|| Dict::new().with(keys::ANSWERS, Value::ptr(answers))) }
    }

    pub fn answers(&self) -> &[u8] {
        self.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::ANSWERS)).map_or(&[], |answers| answers)
    }

    /// One reply with the answers of all.
    pub fn join<'a>(replies: impl Iterator<Item = &'a Self>) -> Self {
        Self::with_answers(replies.flat_map(Self::answers).copied())
    }
}
