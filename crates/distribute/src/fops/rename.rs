//! RENAME of anything but directories (`dht-rename.c`).
//!
//! A rename locks both names, looks them up again, and then changes them by the steps of
//! [`mortar_logic::distribute::rename`]. After every step, a lookup finds the file under one of its names.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::rename::{Name, Places, RenameStep, steps};
use mortar_logic::distribute::{linkto, merge};
use mortar_types::fop::{ChangeReply, EntryReply, Link, Lookup, LookupReply, Rename, RenameReply};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Outcome, Reply, SubvolId, Value, keys};

use crate::fops::attempts::Attempts;
use crate::fops::directory_changes::DirectoryChanges;
use crate::fops::old_sources::OldSources;
use crate::fops::remove;
use crate::fops::replaced_files::{Replaced, Replacements};
use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::memory::{Dir, Entry, Memories};
use crate::state::subvols::{Subvol, Subvols};
use crate::steps::ask::{ask, gfid_of, look_at, nameless, surely_leads_to};
use crate::steps::links;
use crate::steps::lock::{LockRequest, Locker};
use crate::steps::own_requests::{internal, outdated};
use crate::steps::replaced::{Mark, is_unfinished, marked};
use crate::steps::sync::{sync_directory, sync_replacement};

/// Both names of a rename, resolved.
struct RenameNames {
    old: (Gfid, Bytes),
    new: (Gfid, Bytes),
    old_dir: Arc<Dir>,
    new_dir: Arc<Dir>,
}

/// The files of both names, as looked up under the locks.
struct RenameFiles {
    source: LookupReply,
    source_cached: Arc<Subvol>,
    /// The file that the rename replaces, and its subvolume. `None`: the new name is free.
    target: Option<(LookupReply, Arc<Subvol>)>,
}

/// Renames files.
pub(crate) struct Renames {
    pub(crate) memories: Arc<Memories>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) directory_changes: Arc<DirectoryChanges>,
    pub(crate) replacements: Arc<Replacements>,
    pub(crate) old_sources: Arc<OldSources>,
}

impl Renames {
    pub(crate) fn new(
        lookups: &Arc<Lookups>,
        directory_changes: &Arc<DirectoryChanges>,
        old_sources: &Arc<OldSources>,
        runtime: &tokio::runtime::Handle,
    ) -> Self {
        Self {
            memories: Arc::clone(&lookups.memories),
            locker: Arc::clone(&lookups.locker),
            lookups: Arc::clone(lookups),
            directories: Arc::clone(&lookups.directories),
            directory_changes: Arc::clone(directory_changes),
            replacements: Arc::new(Replacements::new(lookups, runtime)),
            old_sources: Arc::clone(old_sources),
        }
    }

    pub(crate) async fn rename(&self, ctx: &Context, request: Rename) -> Outcome<Reply> {
        let mut last = Failure::from(Errno::EIO);
        let mut attempts = Attempts::default();
        while let Some(attempt) = attempts.next().await {
            let fresh = attempt > 0;
            let old = (request.old_parent, request.old_name.clone());
            let new = (request.new_parent, request.new_name.clone());
            let source = self.glance(ctx, &old, fresh).await?.ok_or(Errno::ENOENT)?;
            // On a retry, search every subvolume, also the ones where the name does not belong.
            let target =
                if fresh { self.lookups.find_anywhere(ctx, &new).await? } else { self.glance(ctx, &new, true).await? };
            let Some(cached) = source.1 else {
                let is_new_name = target.is_none();
                match Box::pin(self.directory_changes.rename(ctx, request.clone(), source.0, target)).await {
                    Err(failure) if failure.errno == Errno::ESTALE => last = failure,
                    // A link file that leads nowhere may have the new name. The retry's search removes it.
                    Err(failure) if failure.errno == Errno::ENOTDIR && is_new_name && !fresh => last = failure,
                    outcome => return outcome,
                }
                for gfid in [old.0, new.0, source.0] {
                    self.memories.inodes.remove(&gfid);
                }
                continue;
            };
            if matches!(target, Some((_, None))) {
                return Err(Errno::EISDIR.into());
            }
            let old_dir = self.directories.get(ctx, old.0).await?;
            let new_dir = self.directories.get(ctx, new.0).await?;
            if !Arc::ptr_eq(&old_dir.set, &new_dir.set) {
                self.memories.inodes.remove(&old.0);
                self.memories.inodes.remove(&new.0);
                continue;
            }
            let pair = RenameNames { old, new, old_dir, new_dir };
            match self.rename_file(ctx, &request, &pair, (source.0, cached), target).await {
                Ok(Some(reply)) => return Ok(reply.into()),
                // Another client was faster. Look again.
                Ok(None) => last = Errno::EIO.into(),
                Err(failure)
                    if failure.errno == Errno::ESTALE || (outdated(&failure) && failure.errno == Errno::EIO) =>
                {
                    self.memories.inodes.remove(&pair.old.0);
                    self.memories.inodes.remove(&pair.new.0);
                    last = failure;
                }
                Err(failure) => return Err(failure),
            }
        }
        Err(last)
    }

    /// The gfid of a name and, for a file, its subvolume; `None` if the name does not exist. Uses the cache unless
    /// `fresh`, which is safe because the name is looked up again under the locks.
    async fn glance(
        &self,
        ctx: &Context,
        name: &(Gfid, Bytes),
        fresh: bool,
    ) -> Outcome<Option<(Gfid, Option<Arc<Subvol>>)>> {
        if let Some(hint) = self.memories.names.get(name).filter(|_| !fresh) {
            return Ok(Some((hint.gfid, hint.cached)));
        }
        let lookup = Lookup { parent: name.0, name: name.1.clone(), ..nameless(Gfid::NULL) };
        match self.lookups.find(&internal(ctx), &lookup).await {
            Ok(Entry { reply, cached }) => Ok(Some((reply.stat.gfid, cached))),
            Err(failure) if failure.errno == Errno::ENOENT => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// One attempt to rename a file. `None`: the names or layouts changed before they were locked, so the caller
    /// retries.
    async fn rename_file(
        &self,
        ctx: &Context,
        request: &Rename,
        pair: &RenameNames,
        source: (Gfid, Arc<Subvol>),
        target: Option<(Gfid, Option<Arc<Subvol>>)>,
    ) -> Outcome<Option<RenameReply>> {
        let set = &pair.old_dir.set;
        let old_hashed = pair.old_dir.home_of(&pair.old.1)?;
        let new_hashed = pair.new_dir.home_of(&pair.new.1)?;
        let mut asks = vec![LockRequest::migrate(Arc::clone(&source.1), source.0)];
        if let Some((gfid, Some(cached))) = &target {
            asks.push(LockRequest::migrate(Arc::clone(cached), *gfid));
        }
        for (hashed, (parent, name)) in [(old_hashed, &pair.old), (new_hashed, &pair.new)] {
            asks.extend(LockRequest::namespace(set.get(hashed), *parent, name));
        }
        let held = match self.locker.lock(asks).await {
            // The file is not there any more.
            Err(failure) if matches!(failure.errno, Errno::ESTALE | Errno::ENOENT) => return Ok(None),
            held => held?,
        };
        let ctx = &held.context(ctx);
        let root = internal(ctx);
        let (sides, old_stays, new_stays) = tokio::join!(
            look_at_sides(&root, pair, &source, target.as_ref()),
            self.directories.stays_in_place(&root, &pair.old_dir, &pair.old.1),
            self.directories.stays_in_place(&root, &pair.new_dir, &pair.new.1),
        );
        let Some(sides) = sides?.filter(|_| matches!((&old_stays, &new_stays), (Ok(true), Ok(true)))) else {
            old_stays.and(new_stays)?;
            return Ok(None);
        };
        if let Some((target, _)) = sides.target.as_ref().filter(|(reply, _)| reply.stat.gfid == sides.source.stat.gfid)
        {
            if pair.old != pair.new && (sides.source.stat.nlink, target.stat.nlink) == (1, 1) {
                // After a power cut, each name is on another copy, and the heal may keep either.
                cov_mark::hit!(rename_waits_while_copies_disagree_on_the_name);
                return Ok(None);
            }
            // Two names of one file: rename(2) does nothing.
            return same_file(&root, pair, &sides).await.map(Some);
        }
        let id = |subvol: &Arc<Subvol>| set.id_of(subvol).ok_or(Errno::ESTALE);
        let places = Places {
            source_hashed: old_hashed,
            source_cached: id(&sides.source_cached)?,
            target_hashed: new_hashed,
            target_cached: sides.target.as_ref().map(|(_, cached)| id(cached)).transpose()?,
        };
        let mut outcome = self.run(ctx, request, pair, &sides, &places).await;
        if matches!(outcome, Ok(Some(_)))
            && let Err(failure) = self.remove_other_copies(&root, pair, &sides).await
        {
            outcome = Err(failure);
        }
        drop(held);
        self.memories.names.remove(&pair.old);
        self.memories.names.remove(&pair.new);
        let Some(mut reply) = outcome? else { return Ok(None) };
        self.memories.note_file(pair.new.0, &pair.new.1, sides.source.stat.gfid, &sides.source_cached);
        linkto::strip(&mut reply.stat);
        for parent in
            [&mut reply.preoldparent, &mut reply.postoldparent, &mut reply.prenewparent, &mut reply.postnewparent]
        {
            merge::shown(parent);
        }
        Ok(Some(reply))
    }

    /// A mover that died may have left either file at both ends of its move. None of the leftovers may bring the old
    /// state of a name back.
    async fn remove_other_copies(&self, root: &Context, pair: &RenameNames, sides: &RenameFiles) -> Outcome<()> {
        if !self.directories.may_be_moving(&pair.old_dir) && !self.directories.may_be_moving(&pair.new_dir) {
            return Ok(());
        }
        let renamed =
            remove::remove_copies(root, &pair.old_dir, &pair.old, &sides.source.stat, &self.old_sources).await;
        if let Some((replaced, _)) = &sides.target {
            remove::remove_copies(root, &pair.new_dir, &pair.new, &replaced.stat, &self.old_sources).await?;
        }
        renamed
    }

    async fn run(
        &self,
        ctx: &Context,
        request: &Rename,
        pair: &RenameNames,
        sides: &RenameFiles,
        places: &Places,
    ) -> Outcome<Option<RenameReply>> {
        let root = internal(ctx);
        let mut run =
            Run { ctx, root: &root, request, pair, sides, places, renamed: None, linked: None, unlinked: None };
        let mut done: Vec<RenameStep> = Vec::new();
        for step in steps(places) {
            let outcome = run.perform(step).await;
            let is_old_data = run.removes_old_data(step);
            let fatal = run.renamed.is_none() && !matches!(step, RenameStep::Unlink { .. });
            match outcome {
                Ok(()) => done.push(step),
                // Both names may exist now, so the caller must not be told that the old one is gone.
                Err(failure) if is_old_data && !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                    return Err(failure);
                }
                Err(failure) if fatal => {
                    undo(&root, pair, sides.source.stat.gfid, &done, &failure).await;
                    // A file that the lookup did not see has one of the names. Either it is new, or it has no link file
                    // because an unlink is running or was interrupted.
                    if matches!(failure.errno, Errno::EEXIST | Errno::EBUSY) {
                        cov_mark::hit!(rename_meets_another_file);
                        return Ok(None);
                    }
                    return Err(failure);
                }
                Err(failure) => {
                    tracing::debug!(?step, errno = %failure.errno, "a step of a rename is left to a later lookup");
                    // A file with other names may get this one back.
                    if let Some((file, at)) = run.replaced_by(step).filter(|(file, _)| file.stat.nlink == 1) {
                        let (parent, name) = pair.new.clone();
                        let (gfid, at) = (file.stat.gfid, Arc::clone(at));
                        self.replacements.remove_later(&root, Replaced { parent, name, gfid, at });
                    }
                }
            }
        }
        if run.linked.is_some() {
            Mark::clear(&root, &sides.source_cached, sides.source.stat.gfid).await;
        }
        run.answer().await.map(Some)
    }
}

/// The steps of one rename while they are carried out, with the replies that make its answer.
struct Run<'a> {
    ctx: &'a Context,
    root: &'a Context,
    request: &'a Rename,
    pair: &'a RenameNames,
    sides: &'a RenameFiles,
    places: &'a Places,
    renamed: Option<RenameReply>,
    linked: Option<EntryReply>,
    unlinked: Option<ChangeReply>,
}

impl Run<'_> {
    /// Whether the step removes the old name where the file's data is.
    fn removes_old_data(&self, step: RenameStep) -> bool {
        step == RenameStep::Unlink { name: Name::Old, at: self.places.source_cached }
    }

    /// The file that had the new name, if the step removes it.
    fn replaced_by(&self, step: RenameStep) -> Option<&(LookupReply, Arc<Subvol>)> {
        let RenameStep::Unlink { name: Name::New, at: from } = step else { return None };
        self.sides.target.as_ref().filter(|(_, at)| Arc::ptr_eq(at, self.pair.old_dir.set.get(from)))
    }

    async fn perform(&mut self, step: RenameStep) -> Outcome<()> {
        let Self { ctx, root, request, pair, sides, .. } = *self;
        let set = &pair.old_dir.set;
        let name = |name: Name| if name == Name::Old { &pair.old } else { &pair.new };
        match step {
            RenameStep::Unlink { name: which, at } => {
                let (parent, name) = name(which);
                if self.removes_old_data(step) {
                    let gfid = sides.source.stat.gfid;
                    sync_replacement(root, set.get(self.places.target_hashed), gfid).await?;
                    self.unlinked = Some(links::unlink_part(root, set.get(at), (*parent, name), gfid).await?);
                } else if let Some((replaced, _)) = self.replaced_by(step) {
                    if self.linked.is_none() {
                        self.sync_new_name().await?;
                    }
                    links::unlink_part(root, set.get(at), (*parent, name), replaced.stat.gfid).await?;
                } else {
                    links::unlink_link(root, set.get(at), *parent, name, false).await?;
                }
            }
            RenameStep::MakeLink { name: which, at } => {
                let (parent, name) = name(which);
                links::force_link(root, set.get(at), (*parent, name), &sides.source.stat, &sides.source_cached).await?;
            }
            RenameStep::HardLink { at } => {
                self.mark(at, Some(pair.old.clone()), self.places.target_hashed).await?;
                let xdata = Dict::new()
                    .with(keys::FORCE_REPLACE, Value::str("yes"))
                    .with(keys::INTERNAL_FOP, Value::str("yes"))
                    .with("glusters.marker.dont-account", Value::str("yes"));
                let (new_parent, new_name) = pair.new.clone();
                let link = Link { gfid: sides.source.stat.gfid, new_parent, new_name, xdata: Some(xdata) };
                let mut linked = set.get(at).fop(ctx, link.clone()).await;
                if linked.as_ref().is_err_and(|failure| failure.errno == Errno::EEXIST)
                    && self.remove_hidden(set.get(at)).await?
                {
                    linked = set.get(at).fop(ctx, link).await;
                }
                self.linked = Some(linked?);
            }
            RenameStep::Rename { at } => {
                let Places { target_cached, source_cached, .. } = *self.places;
                if let Some(apart) = target_cached.filter(|cached| ![at, source_cached].contains(cached)) {
                    // A lookup needs only the proof, which lies where the rename is sent.
                    drop(self.mark(at, None, apart).await);
                }
                if self.linked.is_some() {
                    self.sync_new_name().await?;
                }
                let reply = rename_at(ctx, set.get(at), request, sides).await?;
                // The first reply counts: it comes from where the data is.
                self.renamed.get_or_insert(reply);
            }
        }
        Ok(())
    }

    /// Brings the file's new name to its disks, before another subvolume gives up the replaced file. If a power cut undid
    /// only the first, the name would lead to neither file.
    async fn sync_new_name(&self) -> Outcome<()> {
        cov_mark::hit!(new_name_is_synced_before_the_replaced_file_goes);
        sync_directory(self.root, &self.sides.source_cached, self.pair.new.0).await
    }

    /// Removes the new name from a third file, which the replaced one hides: an earlier rename could not remove it.
    async fn remove_hidden(&self, at: &Arc<Subvol>) -> Outcome<bool> {
        let Self { root, pair, sides, .. } = *self;
        let Some((target, _)) = &sides.target else { return Ok(false) };
        let found = gfid_of(root, at, &pair.new).await?;
        let Some(hidden) = found.filter(|gfid| ![target.stat.gfid, sides.source.stat.gfid].contains(gfid)) else {
            return Ok(false);
        };
        cov_mark::hit!(rename_replaces_a_hidden_file);
        links::unlink_part(root, at, (pair.new.0, &pair.new.1), hidden).await.map(|_| true)
    }

    /// Marks the renamed file and the replaced one, or their link files.
    async fn mark(&self, renamed_at: SubvolId, old: Option<(Gfid, Bytes)>, replaced_at: SubvolId) -> Outcome<()> {
        let Self { root, pair, sides, .. } = *self;
        let Some((target, _)) = &sides.target else { return Ok(()) };
        let (set, replaced) = (&pair.old_dir.set, target.stat.gfid);
        let [proof, doubt] = [old, None].map(|old| Mark { replaced, new: pair.new.clone(), old });
        let proof = proof.put(root, set.get(renamed_at), sides.source.stat.gfid);
        let (proof, doubt) = futures::future::join(proof, doubt.put(root, set.get(replaced_at), replaced)).await;
        // A link file may be missing. A file that takes no mark is gone or on too few copies, so the rename begins again.
        let check = |put: Outcome<()>, is_file: bool| match put {
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                if is_file {
                    Err(Errno::ESTALE.into())
                } else {
                    Ok(())
                }
            }
            put => put,
        };
        check(proof, renamed_at == self.places.source_cached)
            .and_then(|()| check(doubt, Some(replaced_at) == self.places.target_cached))
    }

    /// The file's attributes as they are now, with those of the directories from the steps.
    async fn answer(&mut self) -> Outcome<RenameReply> {
        let Self { root, pair, sides, places, .. } = *self;
        let at = pair.old_dir.set.get(places.source_cached);
        let stat = look_at(root, at, sides.source.stat.gfid).await.map_or(sides.source.stat, |reply| reply.stat);
        let parents = match (self.renamed.take(), &self.linked, &self.unlinked) {
            (Some(reply), ..) => reply,
            (None, Some(linked), Some(unlinked)) => as_renamed(linked, unlinked),
            _ => same_file(root, pair, sides).await?,
        };
        Ok(RenameReply { stat, ..parents })
    }
}

/// Looks up both names again, under the locks. `None`: they no longer lead to the files that were locked.
async fn look_at_sides(
    root: &Context,
    pair: &RenameNames,
    source: &(Gfid, Arc<Subvol>),
    target: Option<&(Gfid, Option<Arc<Subvol>>)>,
) -> Outcome<Option<RenameFiles>> {
    let look = |name: &(Gfid, Bytes), at: &Arc<Subvol>| {
        let lookup = Lookup { parent: name.0, name: name.1.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
        let at = Arc::clone(at);
        async move {
            match at.fop(root, lookup).await {
                Ok(reply) => Ok(Some(reply)),
                Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(None),
                Err(failure) => Err(failure),
            }
        }
    };
    let set = &pair.new_dir.set;
    let new_hashed = set.get(pair.new_dir.home_of(&pair.new.1)?);
    let target_at = target.and_then(|(_, cached)| cached.clone()).unwrap_or_else(|| Arc::clone(new_hashed));
    let (old, new) = futures::future::join(look(&pair.old, &source.1), look(&pair.new, &target_at)).await;
    let (old, new) = (old?, new?);
    let is_data = |reply: &LookupReply, gfid: Gfid| {
        reply.stat.gfid == gfid && linkto::target(&reply.stat, reply.xdata.as_ref()).is_none()
    };
    let Some(old) = old.filter(|reply| is_data(reply, source.0)) else { return Ok(None) };
    // While these locks are held, no mover copies the file. One that had begun has died, and the copy may be the current
    // file.
    if let Some(copy) = linkto::copied_to(&old.stat, old.xdata.as_ref())
        && leads_to_data(root, set, &pair.old, copy).await?
    {
        return Ok(None);
    }
    let target = match (target, new) {
        (None, None) => None,
        // No file was found before the locks were taken. A link file that leads nowhere is overwritten. One that leads to
        // a file was made by a faster client, and overwriting it would hide that file.
        (None, Some(reply)) => match linkto::target(&reply.stat, reply.xdata.as_ref()) {
            Some(at) if !leads_to_data(root, set, &pair.new, at).await? => None,
            _ => return Ok(None),
        },
        (Some((gfid, _)), Some(reply)) if is_data(&reply, *gfid) => Some((reply, target_at)),
        _ => return Ok(None),
    };
    // The name may go back to the file that the target was to replace, and that file would then hide this one.
    if let Some((reply, _)) = &target
        && is_unfinished(reply)
        && marked(reply.xdata.as_ref(), (pair.new.0, &pair.new.1)).is_some()
        && !surely_leads_to(root, new_hashed, &pair.new, reply.stat.gfid).await?
    {
        cov_mark::hit!(rename_waits_for_the_end_of_an_earlier_one);
        return Err(Errno::ENOTCONN.into());
    }
    Ok(Some(RenameFiles { source: old, source_cached: Arc::clone(&source.1), target }))
}

/// Whether the subvolume `at` has a file of the name.
async fn leads_to_data(root: &Context, set: &Subvols, name: &(Gfid, Bytes), at: &str) -> Outcome<bool> {
    let Some(at) = set.by_name(at) else { return Ok(false) };
    let (parent, name) = name.clone();
    let lookup = Lookup { parent, name, xdata: ask(None), ..nameless(Gfid::NULL) };
    match set.get(at).fop(root, lookup).await {
        Ok(reply) => Ok(linkto::target(&reply.stat, reply.xdata.as_ref()).is_none()),
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(false),
        Err(failure) => Err(failure),
    }
}

async fn same_file(root: &Context, pair: &RenameNames, sides: &RenameFiles) -> Outcome<RenameReply> {
    let parent = |gfid| look_at(root, &sides.source_cached, gfid);
    let (old, new) = (parent(pair.old.0).await?.stat, parent(pair.new.0).await?.stat);
    Ok(RenameReply {
        stat: sides.source.stat,
        preoldparent: old,
        postoldparent: old,
        prenewparent: new,
        postnewparent: new,
        xdata: None,
    })
}

/// RENAME on one subvolume. On a subvolume without the data it renames the old name's link file, which replaces the new
/// name atomically. After a change of the layout that link file may be missing, and is made first.
///
/// # Errors
/// EBUSY: another client has removed the old name since it was looked up, and given it to another file.
async fn rename_at(ctx: &Context, at: &Arc<Subvol>, request: &Rename, sides: &RenameFiles) -> Outcome<RenameReply> {
    let mut request = request.clone();
    request.xdata.get_or_insert_default().set(keys::ONLY_INODE, Value::Gfid(sides.source.stat.gfid));
    let renamed = at.fop(ctx, request.clone()).await;
    let is_pointer = !Arc::ptr_eq(at, &sides.source_cached);
    if !is_pointer || renamed.as_ref().err().is_none_or(|failure| failure.errno != Errno::ENOENT) {
        return renamed;
    }
    cov_mark::hit!(rename_makes_its_missing_link_file);
    let old = (request.old_parent, &request.old_name);
    links::make_link(&internal(ctx), at, old, &sides.source.stat, &sides.source_cached).await?;
    at.fop(ctx, request).await
}

/// Undoes the steps in `done` after a later step of the rename has failed.
async fn undo(root: &Context, pair: &RenameNames, source: Gfid, done: &[RenameStep], failure: &Failure) {
    let set = &pair.old_dir.set;
    for step in done.iter().rev() {
        match *step {
            RenameStep::MakeLink { name, at } => {
                let (parent, name) = if name == Name::Old { &pair.old } else { &pair.new };
                links::take_back(root, set.get(at), *parent, name, failure).await;
            }
            RenameStep::HardLink { at } => {
                // The replaced file may be gone, or another client may have finished the rename.
                if !links::may_be_made(failure) && gfid_of(root, set.get(at), &pair.old).await == Ok(Some(source)) {
                    drop(links::unlink_part(root, set.get(at), (pair.new.0, &pair.new.1), source).await);
                }
            }
            // Only a link file was removed, and a lookup makes it again.
            RenameStep::Unlink { .. } | RenameStep::Rename { .. } => {}
        }
    }
}

/// Builds the reply of a rename that was done as a link and an unlink.
fn as_renamed(linked: &EntryReply, unlinked: &ChangeReply) -> RenameReply {
    RenameReply {
        stat: linked.stat,
        preoldparent: unlinked.pre,
        postoldparent: unlinked.post,
        prenewparent: linked.preparent,
        postnewparent: linked.postparent,
        xdata: linked.xdata.clone(),
    }
}
