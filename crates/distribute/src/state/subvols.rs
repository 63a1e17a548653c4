//! A set of subvolumes: which are up, how full they are, and how to send requests to several concurrently.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use mortar_logic::distribute::space::Usage;
use mortar_types::fop::Statfs;
use mortar_types::{Context, Errno, Failure, Fop, Fops, Gfid, Outcome, Reply, Request, Statvfs, SubvolId, SubvolMap};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::options::Options;

/// How long a subvolume's free space is believed (`dht-diskusage.c` dht_get_du_info).
const USAGE_AGE_MAX: Duration = Duration::from_secs(1);

/// A subvolume. Survives changes of the set that it is in.
pub(crate) struct Subvol {
    pub(crate) fops: Arc<dyn Fops>,
    pub(crate) name: String,
    up: AtomicBool,
    /// The subvolume's last STATFS reply, and its time.
    space: Mutex<Option<(Instant, Statvfs)>>,
    /// If it was added under this mount: until when other mounts may not know it.
    pub(crate) new_until: OnceLock<Instant>,
}

impl Subvol {
    pub(crate) fn new(fops: Arc<dyn Fops>) -> Arc<Self> {
        let up = AtomicBool::new(fops.is_up());
        Arc::new(Self { name: fops.name().to_owned(), up, space: Mutex::new(None), new_until: OnceLock::new(), fops })
    }

    /// Whether other mounts may not know the subvolume yet. They would miss a name on it, and leave a directory there
    /// when they remove it.
    pub(crate) fn is_new(&self) -> bool {
        self.new_until.get().is_some_and(|until| Instant::now() < *until)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.up.load(Ordering::Acquire)
    }

    /// Records whether the subvolume is up. Returns true if that is a change.
    pub(crate) fn set_up(&self, up: bool) -> bool {
        self.up.swap(up, Ordering::AcqRel) != up
    }

    pub(crate) async fn fop<F: Fop>(&self, ctx: &Context, request: F) -> Outcome<F::Reply> {
        self.fops.fop(ctx, request).await
    }

    pub(crate) async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.fops.call(ctx, request).await
    }

    /// The subvolume's free space, cached for a second. If STATFS fails, the last known value; `None` if there is none.
    pub(crate) async fn usage(&self) -> Option<Usage> {
        let known = *self.space.lock();
        if let Some((at, statfs)) = known
            && at.elapsed() < USAGE_AGE_MAX
        {
            return Some(Usage::of(&statfs));
        }
        let statfs = Statfs { gfid: Gfid::ROOT, xdata: None };
        match self.fop(&Context::default(), statfs).await {
            Ok(reply) => Some(Usage::of(&self.note_space(reply.statfs))),
            Err(_) => known.map(|(_, statfs)| Usage::of(&statfs)),
        }
    }

    pub(crate) fn note_space(&self, statfs: Statvfs) -> Statvfs {
        *self.space.lock() = Some((Instant::now(), statfs));
        statfs
    }

    /// Records that the subvolume is full, after it has refused a new file with ENOSPC.
    pub(crate) fn note_full(&self) {
        if let Some((at, statfs)) = &mut *self.space.lock() {
            *at = Instant::now();
            (statfs.bfree, statfs.bavail) = (0, 0);
        }
    }

    /// The space to report while the subvolume is down: its last known size, with nothing free. `None` if none is
    /// known.
    pub(crate) fn space_while_away(&self) -> Option<Statvfs> {
        let (_, statfs) = (*self.space.lock())?;
        Some(Statvfs { bfree: 0, bavail: 0, ffree: 0, favail: 0, ..statfs })
    }
}

/// The layer's subvolumes and options from one change of its graph to the next.
pub(crate) struct Subvols {
    all: SubvolMap<Arc<Subvol>>,
    pub(crate) options: Options,
}

pub(crate) type Replies<T> = SubvolMap<Option<Outcome<T>>>;

impl Subvols {
    pub(crate) fn new(all: Vec<Arc<Subvol>>, options: Options) -> Self {
        Self { all: all.into(), options }
    }

    pub(crate) const fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = SubvolId> + use<> {
        (0..self.all.len()).map(SubvolId)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SubvolId, &Arc<Subvol>)> {
        self.all.iter()
    }

    pub(crate) fn get(&self, id: SubvolId) -> &Arc<Subvol> {
        &self.all[id]
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<SubvolId> {
        self.all.iter().find(|(_, subvol)| subvol.name == name).map(|(id, _)| id)
    }

    pub(crate) fn id_of(&self, subvol: &Arc<Subvol>) -> Option<SubvolId> {
        self.all.iter().find(|(_, known)| Arc::ptr_eq(known, subvol)).map(|(id, _)| id)
    }

    /// Whether a request must leave optional repairs undone. A mount on a server that is cut off would make them on that
    /// server's copies alone, and the heal would bring back the names that others have removed meanwhile.
    pub(crate) fn spares_repairs(&self, ctx: &Context) -> bool {
        ctx.only_reads && self.iter().any(|(_, subvol)| subvol.fops.may_be_split())
    }

    pub(crate) fn is_decommissioned(&self, id: SubvolId) -> bool {
        self.options.decommissioned.contains(&self.all[id].name)
    }

    /// Whether new files and parts of layouts may go to the subvolume.
    pub(crate) fn takes_files(&self, id: SubvolId) -> bool {
        self.get(id).is_up() && !self.is_decommissioned(id) && !self.get(id).is_new()
    }

    pub(crate) fn any_up(&self) -> bool {
        self.all.iter().any(|(_, subvol)| subvol.is_up())
    }

    pub(crate) fn all_up(&self) -> bool {
        self.all.iter().all(|(_, subvol)| subvol.is_up())
    }

    pub(crate) fn first_up(&self) -> Option<SubvolId> {
        self.all.iter().find(|(_, subvol)| subvol.is_up()).map(|(id, _)| id)
    }

    /// Runs `ask` concurrently for all subvolumes that `wanted` selects.
    pub(crate) async fn each<T, F>(
        &self,
        wanted: impl Fn(SubvolId) -> bool,
        mut ask: impl FnMut(SubvolId, Arc<Subvol>) -> F,
    ) -> SubvolMap<Option<T>>
    where
        F: Future<Output = T>,
    {
        let asked =
            self.all.iter().map(|(id, subvol)| OptionFuture::from(wanted(id).then(|| ask(id, Arc::clone(subvol)))));
        join_all(asked.collect::<Vec<_>>()).await.into()
    }

    /// Sends the same request to all subvolumes that `wanted` selects.
    pub(crate) async fn broadcast<F: Fop + Clone>(
        &self,
        ctx: &Context,
        wanted: impl Fn(SubvolId) -> bool,
        request: &F,
    ) -> Replies<F::Reply> {
        self.each(wanted, |_, subvol| {
            let request = request.clone();
            async move { subvol.fop(ctx, request).await }
        })
        .await
    }
}

/// The most significant failure: an absent brick outranks a missing inode, and any other failure outranks both. ENOTCONN
/// if there is none.
pub(crate) fn worst<'a>(failures: impl IntoIterator<Item = &'a Failure>) -> Failure {
    let rank = |failure: &&Failure| match failure.errno {
        Errno::ENOENT | Errno::ESTALE => 1,
        Errno::ENOTCONN => 2,
        _ if failure.lacks_a_copy() => 3,
        // A loss is reported once, and a caller may repeat its request after another failure.
        Errno::EIO => 5,
        _ => 4,
    };
    match failures.into_iter().max_by_key(rank) {
        // Its xdata lets the caller wait for that copy.
        Some(failure) if failure.lacks_a_copy() => failure.clone(),
        other => other.map_or(Errno::ENOTCONN, |failure| failure.errno).into(),
    }
}

pub(crate) fn failures<T>(replies: &Replies<T>) -> impl Iterator<Item = &Failure> {
    replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().err())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_caller_waits_for_an_absent_copy_unless_another_subvolume_has_failed_for_good() {
        let away = Failure::without_good_copy();
        let [missing, cut_off, loss] = [Errno::ENOENT, Errno::ENOTCONN, Errno::EIO].map(Failure::from);
        assert!(worst([&missing, &away, &cut_off]).lacks_a_brick());
        assert!(!worst([&loss, &away]).lacks_a_brick() && !worst([&away, &loss]).lacks_a_brick());
    }

    #[test]
    fn a_refusal_does_not_hide_a_loss() {
        let [loss, refusal] = [Errno::EIO, Errno::EACCES].map(Failure::from);
        assert_eq!([worst([&loss, &refusal]).errno, worst([&refusal, &loss]).errno], [Errno::EIO; 2]);
    }
}
