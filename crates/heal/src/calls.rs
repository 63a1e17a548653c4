//! The calls of one heal to the bricks of its set.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use mortar_client::path;
use mortar_types::fop::{Lookup, Releasedir};
use mortar_types::{
    ChildSet, Context, Dict, Errno, Fd, Fop, FopKind, Fops, Gfid, Iatt, LkOwner, Outcome, Pid, Reply, Request,
    SubvolId, SubvolMap, Value, keys,
};
use mortar_wire::fop::Sequence;

use crate::{Error, Healable};

/// The bricks, and the identity that they see. Every heal has a lock owner of its own, so that two heals of one process
/// exclude each other like those of two processes.
pub struct Calls<'a> {
    pub children: &'a SubvolMap<Arc<dyn Fops>>,
    pub ctx: Context,
    /// The children that take part from its beginning to its end. Nothing is asked of the others, and their accusations stand.
    pub there: ChildSet,
    /// The [`Fops::connection`] of each child at its beginning.
    connections: SubvolMap<u64>,
}

static OWNERS: AtomicU64 = AtomicU64::new(1);

impl<'a> Calls<'a> {
    /// To the bricks that are up. If they are too few, the calls fail.
    pub fn new(set: &'a dyn Healable) -> Self {
        Self { there: set.healable().unwrap_or_else(|| set.all()), ..Self::with_pid(set, Pid::SELF_HEAL_DAEMON) }
    }

    /// To all bricks, whether they are up or not.
    pub fn with_pid(set: &'a dyn Healable, pid: Pid) -> Self {
        // A brick distinguishes owners by connection and bytes, so a counter is enough within a process.
        let ctx = Context::internal(pid).with_owner(LkOwner::from_u64(OWNERS.fetch_add(1, Ordering::Relaxed)));
        let children = set.children();
        Self { children, connections: children.map(|_, child| child.connection()), ctx, there: set.all() }
    }

    pub fn all(&self) -> ChildSet {
        ChildSet::all(self.children.len())
    }

    /// Whether every brick of the set takes part.
    pub fn is_complete(&self) -> bool {
        self.there == self.all()
    }

    /// The child, unless it has reconnected. The heal's locks there are then gone, clients may have changed what it
    /// has read, and a power cut may have taken what it has written.
    fn child(&self, child: SubvolId) -> Outcome<&Arc<dyn Fops>> {
        let brick = &self.children[child];
        if brick.connection() == self.connections[child] { Ok(brick) } else { Err(Errno::ENOTCONN.into()) }
    }

    /// One call to one child.
    pub async fn call<F: Fop>(&self, child: SubvolId, request: F) -> Outcome<F::Reply> {
        self.child(child)?.fop(&self.ctx, request).await
    }

    /// Closes a directory, also on a child that was lost: its connection would open it again. A failure does not matter.
    pub(super) async fn close_directory(&self, child: SubvolId, gfid: Gfid, fd: Fd) {
        drop(self.children[child].fop(&self.ctx, Releasedir { gfid, fd, xdata: None }).await);
    }

    /// Sends a request with a sequence of others before and after it, in one message. Only for Mortar's bricks.
    pub(super) async fn send(&self, child: SubvolId, sequence: Sequence, mut request: Request) -> Outcome<Reply> {
        request.xdata_mut().get_or_insert_default().set(keys::SEQUENCE, sequence.encode());
        self.child(child)?.call(&self.ctx, request).await
    }

    /// Sends `requests` to one of Mortar's bricks in one message. The brick performs them in order until one fails.
    /// Returns true if all succeeded.
    pub(super) async fn perform_all(&self, child: SubvolId, mut requests: Vec<Request>) -> bool {
        let Some(last) = requests.pop() else { return true };
        self.send(child, Sequence::before(requests), last).await.is_ok()
    }

    /// As [`Self::call`], but returns a failure as an [`Error`].
    pub async fn must<F: Fop>(&self, child: SubvolId, request: F) -> Result<F::Reply, Error> {
        self.call(child, request).await.map_err(|failure| Error::fop(child, F::KIND, failure.errno))
    }

    /// As [`Self::must`], but with the context `ctx`, whose time new inodes get.
    pub async fn must_as<F: Fop>(&self, ctx: &Context, child: SubvolId, request: F) -> Result<F::Reply, Error> {
        let answer = async { self.child(child)?.fop(ctx, request).await }.await;
        answer.map_err(|failure| Error::fop(child, F::KIND, failure.errno))
    }

    /// Whether the inode exists on a child, with its attributes.
    pub async fn exists(&self, child: SubvolId, gfid: Gfid) -> Result<Option<Iatt>, Error> {
        match self.call(child, nameless(gfid, None)).await {
            Ok(reply) => Ok(Some(reply.stat)),
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(None),
            Err(failure) => Err(Error::fop(child, FopKind::Lookup, failure.errno)),
        }
    }

    /// Whether the child lacks an inode, and has a tombstone of this `kind` for it: [`keys::TOMBSTONE`] or
    /// [`keys::UNASKED_TOMBSTONE`].
    pub(super) async fn has_removed(&self, child: SubvolId, gfid: Gfid, kind: &str) -> bool {
        let asked = Dict::new().with(keys::TOMBSTONE, Value::Int(1));
        let found = self.call(child, nameless(gfid, Some(asked))).await;
        found.is_err_and(|failure| failure.xdata.is_some_and(|xdata| xdata.contains(kind)))
    }

    /// As [`path::path`], from one child.
    pub(super) async fn path(&self, child: SubvolId, gfid: Gfid) -> Option<Bytes> {
        path::path(&self.ctx, &*self.children[child], gfid).await
    }

    /// The parent and name by which the child has an inode now; `None` if it cannot tell.
    pub(super) async fn place(&self, child: SubvolId, gfid: Gfid) -> Result<Option<(Gfid, Bytes)>, Error> {
        let Some(path) = self.path(child, gfid).await else { return Ok(None) };
        let steps = path::steps(&self.ctx, &*self.children[child], gfid, &path).await;
        let steps = steps.map_err(|failure| Error::fop(child, FopKind::Lookup, failure.errno))?;
        Ok(steps.and_then(|mut steps| steps.pop()))
    }

    /// Sends one kind of request to several children concurrently. The result has `None` for the other children.
    pub async fn each<F: Fop>(
        &self,
        children: ChildSet,
        request: impl Fn(SubvolId) -> F,
    ) -> SubvolMap<Option<Outcome<F::Reply>>> {
        let calls = children.iter().map(|child| {
            let request = request(child);
            async move { (child, self.call(child, request).await) }
        });
        let mut answers = SubvolMap::from_fn(self.children.len(), |_| None);
        for (child, outcome) in join_all(calls).await {
            answers[child] = Some(outcome);
        }
        answers
    }

    /// As [`Self::each`]; the children that failed, each with the reason of its failure.
    pub async fn failures<F: Fop>(
        &self,
        children: ChildSet,
        request: impl Fn(SubvolId) -> F,
    ) -> Vec<(SubvolId, Error)> {
        let answers = self.each(children, request).await;
        let failed = answers.iter().filter_map(|(child, answer)| match answer {
            Some(Err(failure)) => Some((child, Error::fop(child, F::KIND, failure.errno))),
            _ => None,
        });
        failed.collect()
    }
}

pub(crate) fn nameless(gfid: Gfid, xdata: Option<Dict>) -> Lookup {
    Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata }
}
