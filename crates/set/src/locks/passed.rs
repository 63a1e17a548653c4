//! INODELK and ENTRYLK for layers above: granted everywhere or nowhere.

use mortar_types::fop::{EntrylkCmd, LockCmd, LockType};
use mortar_types::{Context, Errno, Outcome, Reply, Request};

use crate::Scheme;
use crate::all_children::first_success;
use crate::children::Children;
use crate::fds::Fds;

/// Passes a lock request to the children. An unlock goes to every child, even without a quorum: a lock that stays would
/// block all clients.
pub async fn pass_lock<S: Scheme>(
    children: &Children,
    fds: &Fds<S>,
    ctx: &Context,
    request: Request,
) -> Outcome<Reply> {
    let fd = fds.of(&request)?;
    let (attempt, waits, unlocks) = as_attempt(&request);
    if unlocks {
        return first_success(fds.send(ctx, &attempt, children.everybody(), fd.as_ref()).await);
    }
    let up = children.up_quorum()?;
    let (attempt, fd) = (&attempt, fd.as_ref());
    let lock = |id| fds.send_one(ctx, attempt.clone(), id, fd);
    let unlock = |granted| async move { drop(fds.send(ctx, &as_unlock(attempt), granted, fd).await) };
    let replies = super::try_each(children.len(), up, lock, unlock).await;
    let granted = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
    let refused =
        replies.iter().any(|(_, reply)| matches!(reply, Some(Err(failure)) if failure.errno == Errno::EAGAIN));
    if !refused {
        return first_success(replies);
    }
    unlock(granted).await;
    if !waits {
        return Err(Errno::EAGAIN.into());
    }
    let mut outcome = Err(Errno::ENOTCONN.into());
    for id in children.ids().filter(|id| up[*id]) {
        let reply = fds.send_one(ctx, request.clone(), id, fd).await;
        if outcome.is_err() {
            outcome = reply;
        }
    }
    outcome
}

/// Returns the non-blocking form of the request, whether the original would wait, and whether it is an unlock.
fn as_attempt(request: &Request) -> (Request, bool, bool) {
    let mut attempt = request.clone();
    let mut waits = false;
    let mut unlocks = false;
    match &mut attempt {
        Request::Inodelk(r) => {
            unlocks = r.kind == LockType::Unlock;
            waits = r.cmd == LockCmd::SetWait;
            r.cmd = LockCmd::Set;
        }
        Request::Finodelk(r) => {
            unlocks = r.kind == LockType::Unlock;
            waits = r.cmd == LockCmd::SetWait;
            r.cmd = LockCmd::Set;
        }
        Request::Entrylk(r) => (waits, unlocks) = entry_attempt(&mut r.cmd),
        Request::Fentrylk(r) => (waits, unlocks) = entry_attempt(&mut r.cmd),
        _ => {}
    }
    (attempt, waits, unlocks)
}

fn entry_attempt(cmd: &mut EntrylkCmd) -> (bool, bool) {
    let was = *cmd;
    if was == EntrylkCmd::Lock {
        *cmd = EntrylkCmd::LockNonBlocking;
    }
    (was == EntrylkCmd::Lock, was == EntrylkCmd::Unlock)
}

fn as_unlock(request: &Request) -> Request {
    let mut undo = request.clone();
    match &mut undo {
        Request::Inodelk(r) => (r.cmd, r.kind, r.flock.kind) = (LockCmd::Set, LockType::Unlock, LockType::Unlock),
        Request::Finodelk(r) => (r.cmd, r.kind, r.flock.kind) = (LockCmd::Set, LockType::Unlock, LockType::Unlock),
        Request::Entrylk(r) => r.cmd = EntrylkCmd::Unlock,
        Request::Fentrylk(r) => r.cmd = EntrylkCmd::Unlock,
        _ => {}
    }
    undo
}
