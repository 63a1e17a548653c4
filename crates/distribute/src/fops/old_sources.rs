//! Names that this client has taken from a file while a subvolume did not answer, in a directory whose files may be moving.
//!
//! That subvolume may have the source of the file's move: the mover has died, or a power cut has undone its last steps. The
//! source would bring the name back. So it is removed when the subvolume returns: at the latest before this client looks for
//! the name, or syncs the directory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{Lookup, Readdir, Readdirp};
use mortar_types::{Context, Errno, Gfid, Iatt, Outcome, Request};
use parking_lot::Mutex;

use crate::state::members::Members;
use crate::state::memory::Name;
use crate::steps::ask::{look_everywhere, nameless};
use crate::steps::links;

/// How often to check whether all subvolumes are up again.
const EVERY: Duration = Duration::from_millis(200);
/// Further names are not remembered.
const NAMES_MAX: usize = 65_536;

#[derive(Default)]
struct TakenNames {
    /// Each with the file that had it.
    names: BTreeSet<(Name, Gfid)>,
    /// The files that have lost their last name while some of `names` were left.
    removed: BTreeSet<Gfid>,
    has_task: bool,
}

pub(crate) struct OldSources {
    members: Arc<Members>,
    runtime: tokio::runtime::Handle,
    taken: Mutex<TakenNames>,
    /// Held while a source is removed: a second removal could hit the next file of that name.
    removing: tokio::sync::Mutex<()>,
}

impl OldSources {
    pub(crate) fn new(members: &Arc<Members>, runtime: &tokio::runtime::Handle) -> Arc<Self> {
        Arc::new(Self {
            members: Arc::clone(members),
            runtime: runtime.clone(),
            taken: Mutex::default(),
            removing: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn inherit(self: &Arc<Self>, before: &Self) {
        let TakenNames { names, mut removed, .. } = std::mem::take(&mut *before.taken.lock());
        self.taken.lock().removed.append(&mut removed);
        names.iter().for_each(|(name, gfid)| self.remove_later(name, *gfid));
    }

    /// Notes the removal of a name of `file`, which has the attributes from before.
    pub(crate) fn note_removed(&self, file: &Iatt) {
        let mut taken = self.taken.lock();
        if file.nlink <= 1 && !taken.names.is_empty() && taken.removed.len() < NAMES_MAX {
            taken.removed.insert(file.gfid);
        }
    }

    pub(crate) fn remove_later(self: &Arc<Self>, name: &Name, gfid: Gfid) {
        let mut taken = self.taken.lock();
        if taken.names.len() < NAMES_MAX {
            taken.names.insert((name.clone(), gfid));
        }
        if std::mem::replace(&mut taken.has_task, true) {
            return;
        }
        let sources = Arc::downgrade(self);
        self.runtime.spawn(async move {
            loop {
                tokio::time::sleep(EVERY).await;
                let Some(sources) = sources.upgrade() else { return };
                if sources.members.set().all_up() && sources.remove_in(None).await.is_ok() {
                    let mut taken = sources.taken.lock();
                    taken.has_task = !taken.names.is_empty();
                    if !taken.has_task {
                        taken.removed.clear();
                        return;
                    }
                }
            }
        });
    }

    /// Removes the sources in one directory, or in all. Fails while a subvolume does not answer.
    pub(crate) async fn remove_in(&self, dir: Option<Gfid>) -> Outcome<()> {
        self.remove_from((dir.unwrap_or(Gfid::NULL), Bytes::new()), |name| dir.is_none_or(|dir| dir == name.0)).await
    }

    /// Removes the sources that the reply to `request` could show. Failures are left to the background task.
    pub(crate) async fn remove_before(&self, request: &Request) {
        let (dir, name) = match request {
            Request::Lookup(lookup) => (lookup.parent, Some(&lookup.name)),
            Request::Readdir(Readdir { gfid, .. }) | Request::Readdirp(Readdirp { gfid, .. }) => (*gfid, None),
            _ => return,
        };
        if !self.taken.lock().names.is_empty() && self.members.set().all_up() {
            let is_asked = |next: &Name| next.0 == dir && name.is_none_or(|name| next.1 == name);
            drop(Box::pin(self.remove_from((dir, name.cloned().unwrap_or_default()), is_asked)).await);
        }
    }

    async fn remove_from(&self, first: Name, goes_on: impl Fn(&Name) -> bool) -> Outcome<()> {
        let first = (first, Gfid::NULL);
        loop {
            let next = self.taken.lock().names.range(&first..).next().cloned();
            let Some(next) = next.filter(|(name, _)| goes_on(name)) else { return Ok(()) };
            let _turn = self.removing.lock().await;
            if !self.taken.lock().names.contains(&next) {
                continue;
            }
            match Box::pin(self.remove(&next.0, next.1)).await {
                Err(failure) if failure.errno == Errno::ENOTCONN => return Err(failure),
                _ => self.taken.lock().names.remove(&next),
            };
        }
    }

    async fn remove(&self, (parent, name): &Name, gfid: Gfid) -> Outcome<()> {
        let (root, set) = (Context { confirms: true, ..Context::default() }, self.members.set());
        let lookup = Lookup { parent: *parent, name: name.clone(), ..nameless(Gfid::NULL) };
        for (at, reply) in look_everywhere(&root, &set, &lookup, None).await.iter() {
            let source = match reply.as_ref().ok_or(Errno::ENOTCONN)? {
                Ok(found) if found.stat.gfid == gfid => found,
                Err(failure) if failure.errno == Errno::ENOTCONN => return Err(failure.clone()),
                _ => continue,
            };
            // A rebalance may have found the source first, and have moved it again or taken its marks.
            if self.taken.lock().removed.contains(&gfid) {
                cov_mark::hit!(source_of_a_removed_file_is_removed_later);
                links::unlink_part(&root, set.get(at), (*parent, name), gfid).await?;
                continue;
            }
            // A link file must go too: after a shrink to one subvolume, it would be shown as the file.
            let (stat, xdata) = (&source.stat, source.xdata.as_ref());
            let target = linkto::target(stat, xdata).or_else(|| linkto::copied_to(stat, xdata));
            let Some(target) = target.and_then(|name| set.by_name(name)) else { continue };
            // The file may have got the name again, and be in a new move. Then the target has the name too.
            match set.get(target).fop(&root, lookup.clone()).await {
                Ok(there) if there.stat.gfid == gfid => continue,
                Err(failure) if failure.errno != Errno::ENOENT => return Err(failure),
                _ => {}
            }
            cov_mark::hit!(old_source_is_removed_later);
            links::unlink_part(&root, set.get(at), (*parent, name), gfid).await?;
        }
        Ok(())
    }
}
