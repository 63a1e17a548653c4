//! Requests that carry other requests in the same message ([`keys::SEQUENCE`]).

use mortar_types::fop::{CreateReply, EntrylkCmd, LockType, Release, Unlink};
use mortar_types::{Dict, Errno, Fd, FopKind, Gfid, Outcome, Reply, Request, Value, keys};
use mortar_wire::fop::Sequence;

/// Performs a request and all that comes with it. A CREATE that says so leaves the file closed.
pub async fn perform_all<F>(mut request: Request, mut perform: impl FnMut(Request) -> F) -> Outcome<Reply>
where
    F: Future<Output = Outcome<Reply>>,
{
    let asks_for_lock = request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::FORMER_LOCK_DATA)).is_some();
    if asks_for_lock && request.kind() != FopKind::Create {
        // As if the lock were taken. The older mount then sends lock and mark by themselves.
        return Err(Errno::EAGAIN.into());
    }
    let is_closed =
        if let Request::Create(create) = &mut request { std::mem::take(&mut create.along.closes) } else { false };
    let mut outcome = perform_sequence(request, &mut perform).await;
    if let (true, Ok(Reply::CreateReply(reply))) = (is_closed, &mut outcome) {
        close(reply, perform).await;
        reply.fd = Fd::ANONYMOUS;
        reply.done.is_closed = true;
    }
    outcome
}

/// Performs a request and the ones that come with it, each by `perform`, as if it had come alone. After a failure the
/// rest is skipped, except unlocks: a failed client must not block others. A file that a CREATE has opened is closed then, because its
/// client does not hear of it, and [removed](removal) if it is new.
async fn perform_sequence<F>(mut request: Request, mut perform: impl FnMut(Request) -> F) -> Outcome<Reply>
where
    F: Future<Output = Outcome<Reply>>,
{
    let Some(Sequence { before, after }) = Sequence::take(&mut request).map_err(|_| Errno::EINVAL)? else {
        return perform(request).await;
    };
    let (own, removal) = (before.len(), removal(&request));
    let mut answer = Err(Errno::EIO.into());
    let mut failure = None;
    for (at, request) in before.into_iter().chain([request]).chain(after).enumerate() {
        if failure.is_some() && !is_unlock(&request) {
            continue;
        }
        let bytes = if let Request::Write(write) = &request { write.data.len() } else { 0 };
        match perform(request).await {
            Err(error) => failure = failure.or(Some(error)),
            reply if at == own => answer = reply,
            // A short write fails the sequence: the client never sees this reply, so it could not write the rest.
            Ok(Reply::WriteReply(reply)) if (reply.written as usize) < bytes => failure = Some(Errno::ENOSPC.into()),
            Ok(_) => {}
        }
    }
    if let (Some(_), Ok(Reply::CreateReply(reply))) = (&failure, &answer) {
        close(reply, &mut perform).await;
        if let Some((_, unlink)) = removal.filter(|(gfid, _)| (*gfid, 0) == (reply.stat.gfid, reply.stat.size)) {
            cov_mark::hit!(new_file_without_its_contents_is_removed);
            // If this fails too, the client finds the file.
            let _ = perform(unlink.into()).await;
        }
    }
    failure.map_or(answer, Err)
}

/// The file that an answered CREATE makes, and the request that removes it. Such a CREATE may have the name under which
/// its application has published the finished file, and the mount may die before it hears that the contents are missing.
fn removal(request: &Request) -> Option<(Gfid, Unlink)> {
    let Request::Create(create) = request else { return None };
    let gfid = create.xdata.as_ref().filter(|xdata| xdata.contains(keys::ANSWERED))?.get_gfid(keys::GFID_REQ)?;
    let xdata = Some(Dict::new().with(keys::ONLY_INODE, Value::Gfid(gfid)).with(keys::ANSWERED, Value::Int(1)));
    Some((gfid, Unlink { parent: create.parent, name: create.name.clone(), flags: 0, xdata }))
}

async fn close<F>(created: &CreateReply, mut perform: impl FnMut(Request) -> F)
where
    F: Future<Output = Outcome<Reply>>,
{
    // If the RELEASE fails, the file is closed when the connection ends.
    let _ = perform(Release { gfid: created.stat.gfid, fd: created.fd, xdata: None }.into()).await;
}

fn is_unlock(request: &Request) -> bool {
    match request {
        Request::Inodelk(lock) => lock.kind == LockType::Unlock,
        Request::Entrylk(lock) => lock.cmd == EntrylkCmd::Unlock,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::Along;
    use mortar_types::DoneAlong;

    use mortar_types::fop::{AckReply, Create, CreateReply, Flock, Fsync, Inodelk, LockCmd, Write, WriteReply};
    use mortar_types::{Iatt, LkOwner};

    use super::*;

    fn fsync() -> Request {
        Fsync { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }.into()
    }

    fn lock(kind: LockType) -> Request {
        let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: LkOwner::default() };
        Inodelk { gfid: Gfid::ROOT, cmd: LockCmd::Set, kind, flock, domain: "d".into(), xdata: None }.into()
    }

    /// Runs "lock, UNLINK, FSYNC, unlock" while fops of one kind fail. Returns the fops performed and the outcome.
    async fn done(fails: Option<FopKind>) -> (Vec<&'static str>, Result<(), Errno>) {
        let sequence = Sequence { before: vec![lock(LockType::Write)], after: vec![fsync(), lock(LockType::Unlock)] };
        let xdata = Some(Dict::new().with(keys::SEQUENCE, sequence.encode()));
        let unlink = Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata };
        let mut seen = Vec::new();
        let outcome = perform_all(unlink.into(), |request| {
            let kind = request.kind();
            seen.push(kind.label());
            let reply = AckReply { xdata: None }.into();
            std::future::ready(if fails == Some(kind) { Err(Errno::ENOSPC.into()) } else { Ok(reply) })
        });
        let outcome = outcome.await.map(drop).map_err(|failure| failure.errno);
        (seen, outcome)
    }

    #[tokio::test]
    async fn a_new_file_whose_contents_do_not_fit_is_closed_again() {
        for (written, kinds, errno) in [(5, 2, None), (4, 3, Some(Errno::ENOSPC))] {
            let write = Write::new(Gfid::ROOT, Fd::ANONYMOUS, 0, "hello");
            let xdata = Some(Dict::new().with(keys::SEQUENCE, Sequence::after(vec![write.into()]).encode()));
            let create = Create {
                parent: Gfid::ROOT,
                flags: 0,
                mode: 0,
                umask: 0,
                name: "f".into(),
                along: Along::NOTHING,
                xdata,
            };
            let mut seen = Vec::new();
            let outcome = perform_all(create.into(), |request| {
                seen.push(request.kind());
                let (fd, stat, xdata) = (Fd(7), Iatt::default(), None);
                std::future::ready(Ok(match request {
                    Request::Create(_) => {
                        CreateReply { fd, stat, preparent: stat, postparent: stat, done: DoneAlong::NOTHING, xdata }
                            .into()
                    }
                    Request::Write(_) => WriteReply { written, pre: stat, post: stat, is_synced: false, xdata }.into(),
                    Request::Release(release) => {
                        assert_eq!(release.fd, fd);
                        AckReply { xdata }.into()
                    }
                    other => panic!("{other:?}"),
                }))
            });
            assert_eq!(outcome.await.err().map(|failure| failure.errno), errno);
            assert_eq!(seen, [FopKind::Create, FopKind::Write, FopKind::Release][..kinds]);
        }
    }

    #[tokio::test]
    async fn a_new_file_that_its_writer_has_closed_does_not_stay_open() {
        let (along, xdata) = (Along { contents: None, closes: true }, None);
        let create = Create { parent: Gfid::ROOT, flags: 0, mode: 0, umask: 0, name: "f".into(), along, xdata };
        let mut released = Vec::new();
        let outcome = perform_all(create.into(), |request| {
            let (fd, stat, xdata) = (Fd(7), Iatt::default(), None);
            std::future::ready(Ok(match request {
                Request::Create(_) => {
                    CreateReply { fd, stat, preparent: stat, postparent: stat, done: DoneAlong::NOTHING, xdata }.into()
                }
                Request::Release(release) => {
                    released.push(release.fd);
                    AckReply { xdata }.into()
                }
                other => panic!("{other:?}"),
            }))
        });
        let Ok(Reply::CreateReply(reply)) = outcome.await else { panic!("not made") };
        assert_eq!((reply.fd, released), (Fd::ANONYMOUS, vec![Fd(7)]));
        assert!(reply.done.is_closed);
    }

    #[tokio::test]
    async fn after_a_failure_only_locks_are_given_back() {
        assert_eq!(done(None).await, (vec!["INODELK", "UNLINK", "FSYNC", "INODELK"], Ok(())));
        assert_eq!(done(Some(FopKind::Unlink)).await, (vec!["INODELK", "UNLINK", "INODELK"], Err(Errno::ENOSPC)));
        assert_eq!(done(Some(FopKind::Fsync)).await.1, Err(Errno::ENOSPC), "it is a part of the whole");
    }
}
