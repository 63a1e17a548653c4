//! Bricks that have joined the set empty, and that a request cannot do without.
//!
//! Until the heal reaches an inode, a quorum with such a brick lacks it. It would count as removed, and could be neither
//! opened nor changed. So a request first has the heal make the inodes that it names. They may stay empty: the copies with
//! the contents accuse them.

use std::sync::Arc;

use bytes::Bytes;
use mortar_client::path;
use mortar_types::fop::{LockType, Lookup};
use mortar_types::{ChildSet, Context, Errno, Failure, Gfid, Pid, Request, SubvolId};

use crate::read::copies::Copies;
use crate::read::lookup::typed;

pub(crate) struct Filling {
    copies: Arc<Copies>,
}

/// A request that needs inodes.
#[derive(Clone, Copy)]
pub(crate) struct Begun {
    /// The children that were up, if too few of them were whole and the others were given the inodes.
    prepared_for: Option<ChildSet>,
    is_lock: bool,
    /// Its ENOENT means that a child lacks the inode, not a name.
    is_nameless: bool,
}

impl Filling {
    pub(crate) fn new(copies: &Arc<Copies>) -> Self {
        Self { copies: Arc::clone(copies) }
    }

    /// Whether the request needs no more children than `having`. A POSIX lock needs all new ones: once an old brick has
    /// failed, a new one could not tell that the lock has had no other owner.
    fn are_enough(&self, having: ChildSet, is_lock: bool) -> bool {
        let children = &self.copies.children;
        let lacking = || children.up().and(self.copies.changelogs.fences.filling()).minus(having);
        children.is_quorum(having) && (!is_lock || lacking().is_empty())
    }

    /// The whole children among `up`, if the request needs others that are being filled or that a new one doubts.
    fn too_few(&self, up: ChildSet, is_lock: bool) -> Option<ChildSet> {
        let children = &self.copies.children;
        if !children.quorum.is_configured() && !is_lock {
            return None;
        }
        let fences = &self.copies.changelogs.fences;
        let whole = up.minus(fences.filling()).minus(fences.doubted());
        (children.is_quorum(up) && !self.are_enough(whole, is_lock)).then_some(whole)
    }

    /// Gives enough children the inodes that a change, an open or a POSIX lock needs. A failure is left to that request.
    pub(crate) async fn prepare(&self, ctx: &Context, request: &mut Request) -> Option<Begun> {
        if !needs_inodes(ctx, request) {
            return None;
        }
        let is_lock = matches!(request, Request::Lk(_));
        let prepared_for = Some(self.copies.children.up()).filter(|up| self.too_few(*up, is_lock).is_some());
        if prepared_for.is_some() {
            Box::pin(self.spread_all(request, is_lock)).await;
        }
        let is_nameless = request.made_and_removed() == (None, None) && !matches!(request, Request::Lookup(_));
        Some(Begun { prepared_for, is_lock, is_nameless })
    }

    /// The failure of a request that may have lost whole children on its way, or while it was prepared. A new child's
    /// word that the inode is gone then counts for nothing: after ENOTCONN the request is repeated, and prepared.
    pub(crate) fn explain(&self, failure: Failure, Begun { prepared_for, is_lock, is_nameless }: Begun) -> Failure {
        if failure.errno != Errno::ESTALE && !(is_nameless && failure.errno == Errno::ENOENT) {
            return failure;
        }
        let children = &self.copies.children;
        let up = children.connected();
        let is_prepared = prepared_for.is_some_and(|before| before.minus(up).is_empty());
        if is_prepared || children.is_quorum(up) && self.too_few(up, is_lock).is_none() {
            return failure;
        }
        cov_mark::hit!(new_brick_does_not_call_a_file_gone);
        Errno::ENOTCONN.into()
    }

    async fn spread_all(&self, request: &mut Request, is_lock: bool) {
        // A child that was filled long ago counts as new until it has been asked.
        self.copies.changelogs.fences.ask_newcomers().await;
        let (Copies { children, fds, changelogs, .. }, mut inodes) = (&*self.copies, Vec::new());
        let old = children.up().minus(changelogs.fences.filling());
        let Some(model) = self.too_few(children.up(), is_lock).and_then(|whole| whole.first().or_else(|| old.first()))
        else {
            return;
        };
        request.for_each_gfid(|gfid| inodes.push(*gfid));
        let open = fds.of(request).ok().flatten();
        if let Some(open) = open.as_ref().filter(|open| self.are_enough(open.open_at().and(children.up()), is_lock)) {
            inodes.retain(|gfid| *gfid != open.inode.gfid);
        }
        let (made, removed) = request.made_and_removed();
        for (parent, name) in made.into_iter().chain(removed) {
            let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
            inodes.extend(children.get(model).fop(&root(), lookup).await.map(|found| found.stat.gfid));
        }
        for gfid in inodes.into_iter().filter(|gfid| !gfid.is_root() && !gfid.is_null()) {
            self.spread(model, gfid, is_lock).await;
        }
        if let Some(open) = open {
            open.forget_refusals();
        }
    }

    /// Heals all names on the ways to an inode, unless enough children have it with as many names as `model`.
    pub(crate) async fn spread(&self, model: SubvolId, gfid: Gfid, is_lock: bool) {
        let (Copies { children, healer, changelogs, .. }, ctx) = (&*self.copies, &root());
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        let replies = typed(children.broadcast(ctx, children.up(), &lookup.into()).await);
        let names = |id: SubvolId| {
            let stat = &replies[id].as_ref()?.as_ref().ok()?.stat;
            Some(if stat.is_dir() { 1 } else { stat.nlink })
        };
        // A child that is behind may have the inode under a former name.
        let trusted = children.up().minus(changelogs.fences.doubted()).or(ChildSet::only(model));
        if names(model).is_none() || self.are_enough(trusted.filter(|id| names(id) == names(model)), is_lock) {
            return;
        }
        let whole = &**children.get(model);
        for path in path::paths(ctx, whole, gfid).await {
            let steps = path::steps(ctx, whole, gfid, &path).await.ok().flatten().unwrap_or_default();
            for (at, (parent, name)) in steps.iter().enumerate() {
                // A heal locks the name, so all files below a directory would queue there.
                if let Some((directory, _)) = steps.get(at + 1)
                    && self.is_everywhere(*parent, name, *directory).await
                {
                    continue;
                }
                if healer.heal_name(*parent, name).await.is_err() {
                    break;
                }
            }
        }
        self.copies.inodes.get(gfid).forget();
    }

    /// Whether the name leads to `gfid` on all children that are up.
    async fn is_everywhere(&self, parent: Gfid, name: &Bytes, gfid: Gfid) -> bool {
        let (children, up) = (&self.copies.children, self.copies.children.up());
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let replies = typed(children.broadcast(&root(), up, &lookup.into()).await);
        replies.select(|_, reply| matches!(reply, Some(Ok(found)) if found.stat.gfid == gfid)) == up
    }
}

fn root() -> Context {
    Context::internal(Pid(0))
}

/// The locks of layers above need only one copy, and a heal may wait for what a release or an unlock ends.
fn needs_inodes(ctx: &Context, request: &Request) -> bool {
    match request {
        Request::Lk(lk) => lk.kind != LockType::Unlock,
        // Its answer is recorded on the directory, like a change.
        Request::Lookup(_) => ctx.confirms,
        Request::Open(_) | Request::Opendir(_) | Request::Fsync(_) | Request::Fsyncdir(_) => true,
        _ => request.kind().is_change(),
    }
}
