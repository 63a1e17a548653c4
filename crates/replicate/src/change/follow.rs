//! Keeps the copies equal where a limit is reached: each brick judges changes in its own order, so one may make the last
//! change that another refuses. And a brick whose daemon is silent leaves the judgement to the others.
//!
//! A copy that is behind, and that no round corrects, would lead the others ever further beyond the limit. So a copy that
//! had to follow is asked first for a while.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_types::{ChildSet, Errno, Outcome, Reply, Request, SubvolId, Value, keys};
use tokio::time::Instant;

const JUDGES_FIRST_FOR: Duration = Duration::from_secs(10);

/// Sends a change to `targets`. Those that say EDQUOT make it after all if one of `good` with contents has made it.
pub(super) async fn send_and_follow<F>(
    children: &Children,
    request: &Request,
    [targets, good]: [ChildSet; 2],
    call: impl Fn(Request, SubvolId) -> F,
) -> Replies
where
    F: Future<Output = Outcome<Reply>>,
{
    let call = &call;
    let send = |to, key| children.each(to, move |id| call(marked(request, key), id));
    let has_limits = children.has_limits.load(Ordering::Relaxed);
    let (key, deciding) = (has_limits.then_some(keys::DEFERS), children.with_contents(good));
    // A change that was answered must not be overtaken.
    let may_wait = has_limits && !request.xdata().is_some_and(|xdata| xdata.contains(keys::ANSWERED));
    let strict = may_wait.then(|| *children.strict.lock()).flatten().filter(|(_, until)| Instant::now() < *until);
    let mut replies = match strict.map(|(id, _)| id).filter(|id| targets[*id] && deciding[*id]) {
        None => send(targets, key).await,
        Some(first) => {
            let judged = Box::pin(call(marked(request, key), first)).await;
            if is_refusal(&judged) {
                cov_mark::hit!(strict_copy_refuses_for_all);
                return children.each(targets, |_| std::future::ready(Err(Errno::EDQUOT.into()))).await;
            }
            let mut replies = Box::pin(send(targets.minus(ChildSet::only(first)), key)).await;
            replies[first] = Some(judged);
            replies
        }
    };
    let tells_of_limits =
        |id| matches!(&replies[id], Some(Ok(reply)) if reply.xdata().is_some_and(|it| it.contains(keys::LIMITED)));
    if !has_limits && targets.iter().any(tells_of_limits) {
        children.has_limits.store(true, Ordering::Relaxed);
    }
    if refusing_of(&replies).is_empty() {
        return replies;
    }
    let is_made = |replies: &Replies| deciding.iter().any(|id| matches!(replies[id], Some(Ok(_))));
    let (refusing, ballots) = (refusing_of(&replies), replies.map(|_, reply| deferral(reply.as_ref())));
    let all_defer = !is_made(&replies) && deciding.iter().all(|id| ballots[id].is_some() || !refusing[id]);
    if all_defer && let Some(latest) = deciding.iter().filter_map(|id| ballots[id]).max() {
        cov_mark::hit!(all_copies_defer);
        let judges = ballots.select(|_, ballot| *ballot == Some(latest));
        let mut again = Box::pin(send(judges, None)).await;
        judges.iter().for_each(|id| replies[id] = again[id].take());
    }
    let refusing = refusing_of(&replies);
    if !refusing.is_empty() && is_made(&replies) {
        cov_mark::hit!(copy_follows_beyond_its_limit);
        if let Some(id) = deciding.iter().find(|id| replies[*id].as_ref().is_some_and(is_refusal)) {
            *children.strict.lock() = Some((id, Instant::now() + JUDGES_FIRST_FOR));
        }
        let mut again = Box::pin(send(refusing, Some(keys::FOLLOWS))).await;
        refusing.iter().for_each(|id| replies[id] = again[id].take());
    }
    replies
}

fn refusing_of(replies: &Replies) -> ChildSet {
    replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.errno == Errno::EDQUOT))
}

/// Whether the copy has judged the change itself, and refused it.
fn is_refusal(reply: &Outcome<Reply>) -> bool {
    reply.as_ref().is_err_and(|failure| failure.errno == Errno::EDQUOT) && deferral(Some(reply)).is_none()
}

/// The ballot of the last round, from a copy that defers to the others.
fn deferral(reply: Option<&Outcome<Reply>>) -> Option<u64> {
    reply?.as_ref().err()?.xdata.as_ref()?.get_u64(keys::DEFERS)
}

fn marked(request: &Request, key: Option<&'static str>) -> Request {
    let mut request = request.clone();
    if let Some(key) = key {
        request.xdata_mut().get_or_insert_default().set(key, Value::Int(1));
    }
    request
}
