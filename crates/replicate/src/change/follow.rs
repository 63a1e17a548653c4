//! Keeps the copies equal where a limit is reached: each brick judges changes in its own order, so one may make the last
//! change that another refuses.

use mortar_set::all_children::Replies;
use mortar_types::{ChildSet, Errno, Request, Value, keys};

/// Has the copies that said EDQUOT make the change after all, if one of `deciding` has made it.
pub(super) async fn follow<F>(
    request: &Request,
    replies: &mut Replies,
    deciding: ChildSet,
    send: impl FnOnce(Request, ChildSet) -> F,
) where
    F: Future<Output = Replies>,
{
    let refusing = replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.errno == Errno::EDQUOT));
    if refusing.is_empty() || !deciding.iter().any(|id| matches!(replies[id], Some(Ok(_)))) {
        return;
    }
    cov_mark::hit!(copy_follows_beyond_its_limit);
    let mut request = request.clone();
    request.xdata_mut().get_or_insert_default().set(keys::FOLLOWS, Value::Int(1));
    let mut again = Box::pin(send(request, refusing)).await;
    refusing.iter().for_each(|id| replies[id] = again[id].take());
}
