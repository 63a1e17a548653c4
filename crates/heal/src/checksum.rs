//! Checksums by which copies of a range are compared.

use mortar_types::fop::{Rchecksum, RchecksumReply};
use mortar_types::{ChildSet, Dict, Fd, Gfid, Outcome, SubvolMap, Value, keys};

use crate::Calls;

impl Calls<'_> {
    /// The checksums of a range on `children`; equal replies mean equal bytes. Bricks that know BLAKE3 use it, because
    /// SHA-256 takes longer than copying on many processors. Beside a brick that does not, all use GlusterFS's sums.
    pub(crate) async fn checksums(
        &self,
        children: ChildSet,
        gfid: Gfid,
        offset: u64,
        len: u64,
    ) -> SubvolMap<Option<Outcome<RchecksumReply>>> {
        let len = u32::try_from(len).unwrap_or(u32::MAX);
        let request = |xdata| Rchecksum { gfid, fd: Fd::ANONYMOUS, offset, len, flags: 0, xdata };
        let wish = Dict::new().with(keys::BLAKE3, Value::Int(1));
        let mut answers = self.each(children, |_| request(Some(wish.clone()))).await;
        let answered = answers.select(|_, answer| matches!(answer, Some(Ok(_))));
        let quick = answers.select(|_, answer| matches!(answer, Some(Ok(reply)) if is_blake3(reply)));
        if quick != answered {
            let mut again = self.each(quick, |_| request(None)).await;
            quick.iter().for_each(|child| answers[child] = again[child].take());
        }
        answers
    }
}

fn is_blake3(reply: &RchecksumReply) -> bool {
    reply.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::BLAKE3))
}

/// Whether two replies of [`Calls::checksums`] stand for the same bytes.
pub(crate) fn are_equal(one: &RchecksumReply, other: &RchecksumReply) -> bool {
    (one.flags, one.weak, &one.strong) == (other.flags, other.weak, &other.strong)
}
