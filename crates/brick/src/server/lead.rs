//! Changes that this brick makes, as the lead, on all copies of its replica set ([`keys::LEAD`]).

use std::sync::Arc;
use std::time::Duration;

use mortar_types::fop::Release;
use mortar_types::{
    Belief, ClientId, Context, Dict, Errno, Failure, Fd, FopKind, Fops, Outcome, Reply, Request, Value, keys,
};
use tokio::time::Instant;

use super::authors::Authors;

/// A change must arrive within this time. With the 500 ms in which it must get its locks, that is less than the second
/// after which its client gives the lead up and makes the change itself.
const ARRIVES_WITHIN: Duration = Duration::from_millis(400);

/// Makes clients' changes on all copies, through the brick's replica set.
pub struct LeadRole {
    set: Arc<dyn Fops>,
    authors: Authors,
    started: Instant,
}

impl LeadRole {
    pub fn new(set: Arc<dyn Fops>) -> Self {
        Self { set, authors: Authors::default(), started: Instant::now() }
    }

    /// Makes the change of the client in `ctx`.
    pub async fn lead(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        // The set's bricks trust this brick, so they would believe an internal pid that the client has merely claimed.
        if !is_led(&request) || ctx.pid.is_internal() {
            return Err(Errno::EOPNOTSUPP.into());
        }
        self.check_time(&mut request)?;
        let is_shared = self.note_author(ctx.client, &request);
        let ctx = Context { client: ClientId(0), belief: Belief::default(), ..ctx.clone() };
        if let Request::Create(create) = &mut request
            && create.xdata.as_mut().and_then(|xdata| xdata.remove(keys::WILL_WRITE)).is_none()
        {
            create.along.closes = true;
        }
        let mut reply = self.set.call(&ctx, request).await?;
        if let Reply::CreateReply(created) = &mut reply {
            // The client opens the file when it needs that.
            let release = Release { gfid: created.stat.gfid, fd: created.fd, xdata: None };
            self.set.call(&ctx, release.into()).await?;
            created.fd = Fd::ANONYMOUS;
        }
        if is_shared {
            reply.xdata_mut().get_or_insert_default().set(keys::SHARED, Value::Int(1));
        }
        Ok(reply)
    }

    /// Refuses a change that has waited in the network, or in the socket of a server that stood still. Its client may have
    /// made it long ago. A copy that got it from a heal would make it again, over newer changes.
    fn check_time(&self, request: &mut Request) -> Outcome<()> {
        let sent = request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::LEAD_CLOCK)?.as_u64());
        // A client that does not know the time says 0, which must be late from the start.
        let now = self.started.elapsed() + 2 * ARRIVES_WITHIN;
        if sent.is_none_or(|sent| (now - ARRIVES_WITHIN..=now).contains(&Duration::from_millis(sent))) {
            return Ok(());
        }
        if sent != Some(0) {
            cov_mark::hit!(lead_refuses_a_late_change);
        }
        let now = Value::Uint(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
        Err(Failure { errno: Errno::ETIMEDOUT, xdata: Some(Dict::new().with(keys::LEAD_CLOCK, now)) })
    }

    /// Returns whether another client has lately changed the file of the request, or one of its directories.
    fn note_author(&self, author: ClientId, request: &Request) -> bool {
        let note = |gfid| self.authors.note(gfid, author, Instant::now());
        match request.made_and_removed() {
            (None, None) => request.gfid().is_some_and(note),
            (made, removed) => [made, removed].map(|name| name.is_some_and(|(parent, _)| note(parent))).contains(&true),
        }
    }
}

/// Whether a lead can make this change from the request alone. WRITE and FSYNC must use the anonymous fd.
fn is_led(request: &Request) -> bool {
    use FopKind as K;
    match request {
        Request::Write(write) => write.fd.is_anonymous(),
        Request::Fsync(fsync) => fsync.fd.is_anonymous(),
        request => matches!(
            request.kind(),
            K::Truncate | K::Create | K::Mknod | K::Mkdir | K::Symlink | K::Link | K::Unlink | K::Rmdir | K::Rename
        ),
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use mortar_types::fop::{AckReply, Ftruncate, Unlink, Write};
    use mortar_types::{Gfid, Pid};

    use super::*;

    struct Set;

    #[async_trait]
    impl Fops for Set {
        async fn call(&self, ctx: &Context, _request: Request) -> Outcome<Reply> {
            assert_eq!((ctx.client, ctx.uid), (ClientId(0), 7));
            Ok(AckReply { xdata: None }.into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_made_only_just_after_it_was_sent() {
        let (lead, user) = (LeadRole::new(Arc::new(Set)), Context { uid: 7, pid: Pid(9), ..Context::default() });
        let sent_at = async |ms| {
            let xdata = Some(Dict::new().with(keys::LEAD_CLOCK, Value::Uint(ms)));
            let outcome =
                lead.lead(&user, Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata }.into()).await;
            outcome.map(drop).map_err(|failure| failure.xdata.unwrap().get_u64(keys::LEAD_CLOCK).unwrap())
        };
        let told = sent_at(0).await.unwrap_err();
        assert_eq!(sent_at(told).await, Ok(()));
        assert_eq!(sent_at(told + 1).await, Err(told), "that is the time of another process");
        tokio::time::advance(Duration::from_millis(401)).await;
        assert_eq!(sent_at(told).await, Err(told + 401));
    }

    #[tokio::test]
    async fn a_client_s_change_is_made_in_its_user_s_name_and_with_no_more_rights() {
        let (set, gfid) = (LeadRole::new(Arc::new(Set)), Gfid([1; 16]));
        let unlink = || Request::from(Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata: None });
        let write = |fd| Request::from(Write::new(gfid, fd, 0, "x"));
        let user = Context { client: ClientId(3), uid: 7, pid: Pid(9), ..Context::default() };
        for request in [unlink(), write(Fd::ANONYMOUS)] {
            assert!(set.lead(&user, request).await.is_ok());
        }
        let refused = Err(Errno::EOPNOTSUPP.into());
        let ftruncate = Ftruncate { gfid, fd: Fd(1), offset: 0, xdata: None };
        for request in [write(Fd(1)), ftruncate.into()] {
            assert_eq!(set.lead(&user, request).await.map(drop), refused);
        }
        let healer = Context { pid: Pid::SELF_HEAL_DAEMON, ..user };
        assert_eq!(set.lead(&healer, unlink()).await.map(drop), refused);
    }
}
