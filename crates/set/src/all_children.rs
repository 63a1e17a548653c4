//! Requests that go to all children, and how their replies are combined into one.

use bytes::{BufMut as _, Bytes, BytesMut};
use mortar_logic::receipts::NO_ANSWER;
use mortar_logic::replicate::lookup::final_errno;
use mortar_logic::replicate::verdict::{self, Answer};
use mortar_types::fop::{AckReply, DictReply};
use mortar_types::{Context, Dict, Errno, Outcome, Reply, Request, SubvolMap, Value, keys};

use crate::children::Children;

/// What each child answered; `None` for one that was not asked.
pub type Replies<T = Reply> = SubvolMap<Option<Outcome<T>>>;

impl Children {
    pub async fn ipc(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        let replies = self.broadcast(ctx, self.up(), request).await;
        let mut acks: Vec<AckReply> =
            replies.iter().filter_map(|(_, reply)| reply.clone()?.ok()?.try_into().ok()).collect();
        let is_away = |id| {
            replies[id].as_ref().is_none_or(|reply| matches!(reply, Err(failure) if failure.errno == Errno::ENOTCONN))
        };
        if matches!(request, Request::Ipc(ipc) if ipc.op == keys::IPC_RECEIPT) && self.ids().any(is_away) {
            acks.push(AckReply::with_answers([NO_ANSWER]));
        }
        first_success(replies).map(|_| AckReply::join(acks.iter()).into())
    }

    /// The child with the least space decides what can still be written (`afr/afr-common.c` afr_statfs_cbk).
    pub async fn statfs(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        let up = self.up();
        self.check_quorum(up)?;
        // An arbiter stores no contents, so its free space is irrelevant.
        let asked = self.with_contents(up);
        let replies = self.broadcast(ctx, asked, request).await;
        let fullest = replies
            .iter()
            .filter_map(|(id, reply)| match reply {
                Some(Ok(Reply::StatfsReply(reply))) => Some((reply.statfs.bavail, id)),
                _ => None,
            })
            .min()
            .map(|(_, id)| id);
        let Some(fullest) = fullest else { return first_success(replies) };
        let mut replies = replies;
        replies[fullest].take().unwrap_or(Err(Errno::ENOTCONN.into()))
    }

    /// `trusted.glusterfs.pathinfo`: every child's part, wrapped in this layer's `kind` and name (`afr/afr-inode-read.c`).
    pub async fn pathinfo(
        &self,
        ctx: &Context,
        (kind, key): (&str, &'static str),
        request: &Request,
    ) -> Outcome<Reply> {
        let up = self.up();
        let replies = self.broadcast(ctx, up, request).await;
        let mut text = BytesMut::new();
        text.put_slice(format!("(<{kind}:{}>", self.layer).as_bytes());
        let mut any = false;
        for (_, reply) in replies.iter() {
            let Some(Ok(Reply::DictReply(reply))) = reply else { continue };
            if let Some(part) = reply.dict.as_ref().and_then(|dict| dict.get_bytes(key)) {
                text.put_u8(b' ');
                text.put_slice(part);
                any = true;
            }
        }
        if !any {
            return first_success(replies);
        }
        text.put_u8(b')');
        let len = u32::try_from(text.len()).map_err(|_| Errno::ERANGE)?;
        let dict = Some(Dict::new().with(key, Value::Str(text.freeze())));
        Ok(DictReply { len, dict, xdata: None }.into())
    }

    /// Sends a request to all children that are up. One success is enough.
    pub async fn tell_all(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        first_success(self.broadcast(ctx, self.up(), request).await)
    }
}

/// The key under which the children answer, if `name` is one of the virtual pathinfo xattrs.
pub fn pathinfo_key(name: &Bytes) -> Option<&'static str> {
    match &name[..] {
        b"trusted.glusterfs.pathinfo" => Some(keys::PATHINFO),
        b"glusterfs.pathinfo" => Some("glusterfs.pathinfo"),
        _ => None,
    }
}

/// Returns the first success, else the most significant errno.
pub fn first_success(mut replies: Replies) -> Outcome<Reply> {
    let errnos: Vec<Errno> = replies
        .iter()
        .filter_map(|(_, reply)| match reply {
            Some(Err(failure)) => Some(failure.errno),
            _ => None,
        })
        .collect();
    replies
        .iter_mut()
        .find_map(|(_, reply)| reply.take().and_then(Result::ok))
        .ok_or_else(|| final_errno(errnos.into_iter()).into())
}

/// Converts the replies into the outcomes that [`verdict`] judges.
pub fn outcomes<T>(replies: &SubvolMap<Option<Outcome<T>>>) -> SubvolMap<verdict::Outcome> {
    replies.map(|_, reply| match reply {
        None => verdict::Outcome::NotTried,
        Some(Ok(_)) => verdict::Outcome::Done,
        Some(Err(failure)) => verdict::Outcome::Failed(failure.errno),
    })
}

/// The caller's reply. An error keeps the xdata of a child that failed with it.
pub fn answer<T>(mut replies: SubvolMap<Option<Outcome<T>>>, answer: Answer) -> Outcome<T> {
    match answer {
        Answer::From(child) => replies[child].take().unwrap_or(Err(Errno::EIO.into())),
        Answer::Error(errno) => {
            let same = replies.iter_mut().find_map(|(_, reply)| match reply.take() {
                Some(Err(failure)) if failure.errno == errno => Some(failure),
                _ => None,
            });
            Err(same.unwrap_or_else(|| errno.into()))
        }
    }
}
