//! LOOKUP: at the hashed subvolume first, elsewhere only when that does not settle it (`dht-common.c` dht_lookup and
//! what follows from its replies).

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::layout::LayoutSlot;
use mortar_logic::distribute::linkto;
use mortar_logic::distribute::lookup::{NameKind, Pointer, SubvolAnswer, everywhere};
use mortar_logic::distribute::merge;
use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Iatt, Outcome, Reply, SubvolId, Value, keys};
use tokio::time::Instant;

use crate::namespace::directory::{Directories, Heals, place_for_heal};
use crate::namespace::interrupted::Finished;
use crate::namespace::view::View;
use crate::namespace::{interrupted, rivals};
use crate::state::members::Members;
use crate::state::memory::{Dir, Entry, Hint, Location, Memories, Name};
use crate::state::subvols::{Replies, Subvol, Subvols, failures, worst};
use crate::steps::ask::{ask, lacks_quorum, look_everywhere, nameless};
use crate::steps::lock::{LockRequest, Locker};
use crate::steps::own_requests::{internal, strip_own_keys};
use crate::steps::{former_names, links, replaced};

/// Whether an old client of GlusterFS on ARM has made the name at another subvolume than its hashed one. A subvolume
/// that is away counts as without the name, so that the others can still make it.
async fn is_at_unsigned_hash(ctx: &Context, request: &Lookup, dir: &Dir) -> bool {
    let Some(at) = dir.hashed_unsigned(&request.name) else { return false };
    dir.set.get(at).fop(ctx, Lookup { xdata: None, ..request.clone() }).await.is_ok()
}

/// Finds names and inodes.
pub(crate) struct Lookups {
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) directories: Arc<Directories>,
}

impl Lookups {
    pub(crate) async fn call(&self, ctx: &Context, request: Lookup) -> Outcome<Reply> {
        let entry = if request.name.is_empty() {
            self.discover(ctx, &request).await?
        } else {
            self.find(ctx, &request).await?
        };
        let mut reply = entry.reply;
        linkto::strip(&mut reply.stat);
        merge::shown(&mut reply.stat);
        merge::shown(&mut reply.postparent);
        strip_own_keys(&mut reply.xdata);
        Ok(reply.into())
    }

    /// Looks up a name on the subvolumes, and caches the result.
    pub(crate) async fn find(&self, ctx: &Context, request: &Lookup) -> Outcome<Entry> {
        let dir = self.directories.get(ctx, request.parent).await?;
        let name: Name = (request.parent, request.name.clone());
        let outcome = match self.find_in(ctx, request, &dir).await {
            // The directory is missing on the name's subvolume, or was replaced by another one.
            Err(failure) if failure.errno == Errno::ESTALE => {
                let dir = self.directories.read(ctx, request.parent).await?;
                self.find_in(ctx, request, &dir).await
            }
            Ok(found) => match self.finish_rename(ctx, &found).await {
                Finished::NoRename => Ok(found),
                Finished::Tried => Box::pin(self.find_in(ctx, request, &dir)).await,
                Finished::Spared { hidden } => {
                    // Without a hint, a change of the name looks it up, and so finishes the rename first.
                    self.memories.names.remove(&name);
                    return if hidden == Some(name) { Err(Errno::ENOENT.into()) } else { Ok(found) };
                }
            },
            outcome => outcome,
        };
        match &outcome {
            Ok(entry) => {
                let hint = Hint { gfid: entry.reply.stat.gfid, cached: entry.cached.clone() };
                self.memories.names.insert(name, hint);
            }
            Err(failure) => {
                self.memories.names.remove(&name);
                if failure.errno == Errno::ENOENT {
                    self.memories.misplaced.remove(&name);
                }
            }
        }
        outcome
    }

    /// Looks up a name that an earlier attempt of the caller's change may have made on some copies.
    ///
    /// # Errors
    /// Never ENOENT, which would promise that the name is not made. Never [`Failure::is_outdated`]: the change would be
    /// repeated as a new one, and take its own inode for another's.
    pub(crate) async fn find_own(&self, ctx: &Context, parent: Gfid, name: &Bytes) -> Outcome<Entry> {
        let ctx = Context { takes_volfiles: false, ..ctx.clone() };
        let found = self.find(&ctx, &Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) }).await;
        found.map_err(|failure| if failure.errno == Errno::ENOENT { Errno::EIO.into() } else { failure })
    }

    async fn find_in(&self, ctx: &Context, request: &Lookup, dir: &Arc<Dir>) -> Outcome<Entry> {
        let set = Arc::clone(&dir.set);
        let (place, hashed) = ((request.parent, &request.name), dir.hashed(&request.name));
        let hint = self.memories.names.get(&(request.parent, request.name.clone()));
        let (Some(at), false) = (hashed, hint.is_some_and(|hint| hint.cached.is_none())) else {
            // The name was a directory last time, or has no hashed subvolume: ask all subvolumes concurrently.
            return self.find_everywhere(ctx, request, dir, None).await;
        };
        let asked = Lookup { xdata: ask(request.xdata.clone()), ..request.clone() };
        let mut found = set.get(at).fop(ctx, asked).await;
        if found.as_ref().is_ok_and(|reply| replaced::marked(reply.xdata.as_ref(), place).is_some()) {
            let mut replies = Box::pin(look_everywhere(ctx, &set, request, Some((at, found)))).await;
            if replaced::left_at(&replies, place).is_some() {
                return Box::pin(self.tidy(ctx, request, dir)).await;
            }
            found = replies[at].take().ok_or(Errno::EIO)?;
        }
        match found {
            Ok(reply) if reply.stat.is_dir() => self.find_everywhere(ctx, request, dir, Some((at, Ok(reply)))).await,
            Ok(reply) => match linkto::target(&reply.stat, reply.xdata.as_ref()).map(str::to_owned) {
                None => match linkto::copied_to(&reply.stat, reply.xdata.as_ref()).map(str::to_owned) {
                    None => Ok(self.memories.found_file(reply, set.get(at))),
                    // A mover that died may have left both the file and its copy, and the copy may be the current one.
                    Some(target) => match self.follow_link(ctx, request, &set, &reply, &target).await? {
                        Some(copy) => Ok(copy),
                        None if former_names::is_former_name(ctx, &set, place, &reply.stat, reply.xdata.as_ref())
                            .await =>
                        {
                            let nothing = Err(Errno::ENOENT.into());
                            self.find_everywhere(ctx, request, dir, Some((at, nothing))).await
                        }
                        None => Ok(self.memories.found_file(reply, set.get(at))),
                    },
                },
                Some(target) => {
                    if let Some(entry) = self.follow_link(ctx, request, &set, &reply, &target).await? {
                        return Ok(entry);
                    }
                    self.find_everywhere(ctx, request, dir, Some((at, Ok(reply)))).await
                }
            },
            Err(failure) if failure.errno == Errno::ENOENT => {
                let (elsewhere, now) = self.directories.may_be_elsewhere(ctx, Arc::clone(dir)).await?;
                if now.hashed(&request.name) != hashed || now.set.len() != set.len() {
                    return Box::pin(self.find_everywhere(ctx, request, &now, None)).await;
                }
                let was_listed = self.memories.misplaced.get(&(request.parent, request.name.clone())).is_some();
                if elsewhere || was_listed || is_at_unsigned_hash(ctx, request, &now).await {
                    return self.find_everywhere(ctx, request, &now, Some((at, Err(failure)))).await;
                }
                // The directory may have been settled only after that answer.
                if !Arc::ptr_eq(dir, &now) && self.may_have_arrived(ctx, request, dir).await {
                    return Box::pin(self.tidy(ctx, request, &now)).await;
                }
                Err(failure)
            }
            Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::ENODATA) => {
                self.find_everywhere(ctx, request, dir, Some((at, Err(failure)))).await
            }
            Err(failure) => Err(failure),
        }
    }

    /// Whether a name that no subvolume had may be there now. A rebalance may have moved the file after its target
    /// answered, and before its source did. The target is the hashed subvolume, or any where the layout has a hole.
    async fn may_have_arrived(&self, ctx: &Context, request: &Lookup, dir: &Dir) -> bool {
        let hashed = dir.hashed(&request.name);
        if dir.set.len() == 1 || hashed.is_some() && !self.directories.may_be_moving(dir) {
            return false;
        }
        let asked = Lookup { xdata: None, ..request.clone() };
        let replies = dir.set.broadcast(ctx, |id| hashed.is_none_or(|at| at == id), &asked).await;
        let mut outcomes = replies.iter().filter_map(|(_, reply)| reply.as_ref());
        outcomes.any(|outcome| !outcome.as_ref().is_err_and(|failure| is_absence(failure.errno)))
    }

    /// The file that a link file, or a file being copied, points to; `None` when it is not there.
    async fn follow_link(
        &self,
        ctx: &Context,
        request: &Lookup,
        set: &Subvols,
        link: &LookupReply,
        target: &str,
    ) -> Outcome<Option<Entry>> {
        let Some(target) = set.by_name(target) else { return Ok(None) };
        let asked = Lookup { xdata: ask(request.xdata.clone()), ..request.clone() };
        match set.get(target).fop(ctx, asked).await {
            Ok(reply) => {
                let is_link = linkto::target(&reply.stat, reply.xdata.as_ref()).is_some();
                let same = reply.stat.gfid == link.stat.gfid && !reply.stat.is_dir();
                Ok((same && !is_link).then(|| self.memories.found_file(reply, set.get(target))))
            }
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Asks all subvolumes and judges their replies. `known`: a reply that has arrived already.
    pub(crate) async fn find_everywhere(
        &self,
        ctx: &Context,
        request: &Lookup,
        dir: &Arc<Dir>,
        known: Option<(SubvolId, Outcome<LookupReply>)>,
    ) -> Outcome<Entry> {
        let set = Arc::clone(&dir.set);
        let hashed = dir.hashed(&request.name);
        let (begun, generation) = (Instant::now(), self.members.generation());
        let replies = look_everywhere(ctx, &set, request, known).await;
        let replies = self.adopt(ctx, request, dir, replies).await;
        let mut replies = former_names::without_former_names(ctx, &set, (request.parent, &request.name), replies).await;
        let is_shared = |home| {
            replaced::left_at(&replies, (request.parent, &request.name)).is_some()
                || rivals::hidden_file(&replies, home).is_some()
        };
        if hashed.is_some_and(is_shared) {
            return self.tidy(ctx, request, dir).await;
        }
        // The layout was read while the hashed subvolume was away, so there is no lock for a repair.
        if let Some(at) = replaced::left_at(&replies, (request.parent, &request.name)) {
            cov_mark::hit!(replaced_file_is_hidden_without_a_hashed_subvolume);
            replaced::hide_one(&mut replies, at);
        }
        if replaced::may_be_replaced(&replies, hashed, (request.parent, &request.name)) {
            cov_mark::hit!(file_that_may_be_replaced_waits_for_the_hashed_subvolume);
            return Err(failure_of(replies, Errno::ENOTCONN));
        }
        let findings = everywhere(&answers(&set, &replies), hashed);
        match findings.found {
            NameKind::Directory if findings.stale.is_empty() || hashed.is_none() => {
                if ctx.takes_volfiles && rivals::is_on_leaving_subvolume(&set, &replies) {
                    // That subvolume may have left the volume, and have a directory that was removed since.
                    cov_mark::hit!(rival_on_a_leaving_subvolume_asks_for_the_volfile);
                    return Err(Failure::outdated());
                }
                let place = (request.parent, request.name.clone());
                let replies = match hashed {
                    Some(home) if !set.spares_repairs(ctx) => {
                        let root = internal(ctx);
                        self.directories.without_rivals(&root, &set, home, (place.0, &place.1), replies).await
                    }
                    _ => replies,
                };
                self.found_directory(ctx, (set, hashed), generation, begun, Some(place), replies).await
            }
            NameKind::File { at } if findings.pointer == Pointer::Right && findings.stale.is_empty() => {
                take(replies, at).map(|reply| self.memories.found_file(reply, set.get(at)))
            }
            NameKind::Nothing if findings.stale.is_empty() && !self.may_have_arrived(ctx, request, dir).await => {
                self.directories.remember_absence(dir, &request.name, begun);
                Err(Errno::ENOENT.into())
            }
            NameKind::Nothing if findings.stale.is_empty() && hashed.is_none() => {
                cov_mark::hit!(file_arrives_without_a_hashed_subvolume);
                Box::pin(self.find_everywhere(ctx, request, dir, None)).await
            }
            NameKind::Unknown(errno) => Err(failure_of(replies, errno)),
            // Link files are wrong, or seem wrong because a file is moving; or another client is replacing a file by a
            // directory. Look again under the name's lock.
            NameKind::File { .. } | NameKind::Directory | NameKind::Nothing | NameKind::FileAndDirectory => {
                self.tidy(ctx, request, dir).await
            }
        }
    }

    /// Gives a gfid to an inode that was on the bricks before the volume was made: the gfid of the directory of that
    /// name on another subvolume, or else the one in the request. Returns `replies`, updated if a gfid was assigned.
    async fn adopt(
        &self,
        ctx: &Context,
        request: &Lookup,
        dir: &Arc<Dir>,
        replies: Replies<LookupReply>,
    ) -> Replies<LookupReply> {
        let is_nameless = |reply: &Option<Outcome<LookupReply>>| matches!(reply, Some(Err(failure)) if failure.errno == Errno::ENODATA);
        let fresh = request.xdata.as_ref().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ));
        let (Some(fresh), true) = (fresh, replies.iter().any(|(_, reply)| is_nameless(reply))) else { return replies };
        let (set, root) = (&dir.set, internal(ctx));
        let Ok(home) = dir.home_of(&request.name) else { return replies };
        // Without the lock, two clients could assign different gfids.
        let lock = LockRequest::namespace(set.get(home), request.parent, &request.name);
        let Ok(_held) = self.locker.lock(lock).await else { return replies };
        let mut replies = look_everywhere(ctx, set, request, None).await;
        let found = replies.iter().find_map(|(_, reply)| Some(reply.as_ref()?.as_ref().ok()?.stat));
        let gfid = match found {
            None => fresh,
            Some(stat) if stat.is_dir() => stat.gfid,
            Some(_) => return replies,
        };
        let xdata = ask(None).map(|xdata| xdata.with(keys::GFID_REQ, Value::Gfid(gfid)));
        let named = Lookup { xdata, ..request.clone() };
        let nameless = replies.map(|_, reply| is_nameless(reply));
        for (id, reply) in set.broadcast(&root, |id| nameless[id], &named).await.iter_mut() {
            if reply.is_some() {
                replies[id] = reply.take();
            }
        }
        replies
    }

    async fn tidy(&self, ctx: &Context, request: &Lookup, dir: &Arc<Dir>) -> Outcome<Entry> {
        let (set, parent, name) = (&dir.set, request.parent, &request.name);
        let hashed = dir.home_of(name)?;
        // Without the lock nothing is repaired, but what is found is still served.
        let mut held = self.locker.lock(LockRequest::namespace(set.get(hashed), parent, name)).await.ok();
        let root = held.as_ref().map_or_else(|| internal(ctx), |held| held.context(&internal(ctx)));
        // If the layout has changed, these link files may be right, so repair nothing.
        if held.is_some() && !self.directories.stays_in_place(&root, dir, name).await.unwrap_or(false) {
            held = None;
        }
        let replies = look_everywhere(ctx, set, request, None).await;
        if set.spares_repairs(ctx) {
            held = None;
        }
        let mut replies = former_names::without_former_names(ctx, set, (request.parent, &request.name), replies).await;
        if let Some(at) = replaced::left_at(&replies, (parent, name)) {
            if held.is_some()
                && !replaced::may_be_undone(replies[at.1].as_ref())
                && Box::pin(interrupted::remove_replaced(&root, dir, name, &replies, at)).await.is_ok()
            {
                replies = look_everywhere(ctx, set, request, None).await;
            } else {
                // The link file with the proof must stay as it is.
                held = None;
                replaced::hide_one(&mut replies, at);
            }
        }
        if let Some((at, stat)) = rivals::hidden_file(&replies, hashed).filter(|_| held.is_some()) {
            cov_mark::hit!(hidden_file_gets_its_own_name);
            Box::pin(rivals::name_file_apart(&root, dir, name, at, &stat)).await;
            self.members.recall(parent, name);
            replies = look_everywhere(ctx, set, request, None).await;
        }
        let mut findings = everywhere(&answers(set, &replies), Some(hashed));
        if held.is_some() && findings.found == NameKind::FileAndDirectory {
            let moved = rivals::part(&root, dir, name, &replies).await;
            self.members.recall(parent, name);
            held = None;
            for (gfid, name) in moved {
                self.directories.complete(&root, set, (parent, &name), gfid).await;
            }
            replies = look_everywhere(ctx, set, request, None).await;
            findings = everywhere(&answers(set, &replies), Some(hashed));
        }
        if held.is_some() {
            for stale in &findings.stale {
                if links::unlink_link(&root, set.get(*stale), parent, name, true).await.is_ok() {
                    replies[*stale] = Some(Err(Errno::ENOENT.into()));
                }
            }
        }
        match findings.found {
            NameKind::File { at } => {
                let linked = replies[hashed].as_ref().and_then(|reply| Some(reply.as_ref().ok()?.stat.gfid));
                let reply = take(replies, at)?;
                if held.is_some() && findings.pointer == Pointer::Replace && linked == Some(reply.stat.gfid) {
                    // In place: while a settled directory lacks the link file, other lookups do not find the file.
                    drop(links::point_to(&root, set.get(hashed), reply.stat.gfid, set.get(at)).await);
                } else if held.is_some() && !has_moved_to(&root, set, &reply, hashed).await {
                    mend_pointer(&root, set.get(hashed), (parent, name), findings.pointer, &reply.stat, set.get(at))
                        .await;
                }
                Ok(self.memories.found_file(reply, set.get(at)))
            }
            NameKind::Directory => {
                drop(held);
                let generation = self.members.generation();
                let place = (parent, name.clone());
                self.found_directory(
                    ctx,
                    (Arc::clone(set), Some(hashed)),
                    generation,
                    Instant::now(),
                    Some(place),
                    replies,
                )
                .await
            }
            NameKind::Nothing => Err(Errno::ENOENT.into()),
            NameKind::FileAndDirectory => {
                tracing::warn!(%parent, name = %name.escape_ascii(), "a file and a directory have one name");
                Err(Errno::EIO.into())
            }
            NameKind::Unknown(errno) => Err(failure_of(replies, errno)),
        }
    }

    async fn found_directory(
        &self,
        ctx: &Context,
        (set, home): (Arc<Subvols>, Option<SubvolId>),
        generation: u64,
        begun: Instant,
        place: Option<(Gfid, Bytes)>,
        replies: Replies<LookupReply>,
    ) -> Outcome<Entry> {
        let Some(view) = View::new(replies, home) else { return Err(Errno::ESTALE.into()) };
        let place = place_for_heal(ctx, &set, &view, place).await;
        let is_missing_at_home = home.is_some_and(|home| view.layout.slots()[home] == LayoutSlot::Missing);
        if let Some(home) = home.filter(|_| is_missing_at_home && set.spares_repairs(ctx))
            && Box::pin(self.directories.has_other_name(&internal(ctx), set.get(home), &view)).await
        {
            return Err(Errno::ENOENT.into());
        }
        let view = self.directories.heal(ctx, &set, place.as_ref(), view, Heals::WithParents).await?;
        // The heal may have finished a rename that a dead client had begun, and so have taken this name away.
        if let Some((parent, name)) = place.clone().filter(|_| is_missing_at_home) {
            let replies = look_everywhere(ctx, &set, &Lookup { parent, name, ..nameless(Gfid::NULL) }, None).await;
            if everywhere(&answers(&set, &replies), home).found == NameKind::Nothing {
                return Err(Errno::ENOENT.into());
            }
        }
        let reply = view.answer()?;
        self.directories.remember(set, generation, begun, place, &view);
        Ok(Entry { reply, cached: None })
    }

    /// Looks up a gfid: first on the subvolume where the file is cached to be, then on all subvolumes.
    pub(crate) async fn discover(&self, ctx: &Context, request: &Lookup) -> Outcome<Entry> {
        let gfid = request.gfid;
        let set = self.members.set();
        if let Some(Location::File(at)) = self.memories.inodes.get(&gfid) {
            let asked = Lookup { xdata: ask(request.xdata.clone()), ..request.clone() };
            if let Ok(reply) = at.fop(ctx, asked).await
                && linkto::target(&reply.stat, reply.xdata.as_ref()).is_none()
            {
                return Ok(self.memories.found_file(reply, &at));
            }
        }
        let place = match self.memories.inodes.get(&gfid) {
            Some(Location::Dir(dir)) => dir.place.clone(),
            _ => None,
        };
        let (begun, generation) = (Instant::now(), self.members.generation());
        let replies = look_everywhere(ctx, &set, request, None).await;
        let answers = answers(&set, &replies);
        match everywhere(&answers, None).found {
            NameKind::Directory => self.found_directory(ctx, (set, None), generation, begun, place, replies).await,
            NameKind::File { at } => {
                // A brick that has missed the file's move still shows it, but no quorum does.
                let is_sure = |id: &SubvolId| {
                    matches!(answers[*id], SubvolAnswer::File { is_leaving: false, .. })
                        && matches!(&replies[*id], Some(Ok(reply)) if !lacks_quorum(reply))
                };
                let sure = answers.iter().map(|(id, _)| id).find(is_sure).unwrap_or(at);
                if sure != at {
                    cov_mark::hit!(copy_that_has_missed_a_move_is_passed_over);
                }
                take(replies, sure).map(|reply| self.memories.found_file(reply, set.get(sure)))
            }
            NameKind::Nothing => {
                self.memories.inodes.remove(&gfid);
                Err(failure_of(replies, Errno::ENOENT))
            }
            NameKind::FileAndDirectory => Err(Errno::EIO.into()),
            NameKind::Unknown(errno) => Err(failure_of(replies, errno)),
        }
    }

    /// Where an inode is, from the cache or by a lookup. Also finds a file that has lost its last name and that the
    /// bricks still keep: a process that found it by that name can go on using it.
    pub(crate) async fn whereabouts(&self, ctx: &Context, gfid: Gfid) -> Outcome<Location> {
        let failure = match self.whereabouts_of_named(ctx, gfid).await {
            Err(failure) if failure.errno == Errno::ESTALE => failure,
            found => return found,
        };
        let (set, xdata) = (self.members.set(), Some(Dict::new().with(keys::UNLINKED_LOOKUP, Value::Int(1))));
        let replies = look_everywhere(&internal(ctx), &set, &Lookup { xdata, ..nameless(gfid) }, None).await;
        let NameKind::File { at } = everywhere(&answers(&set, &replies), None).found else { return Err(failure) };
        if take(replies, at)?.stat.is_regular() { Ok(Location::File(Arc::clone(set.get(at)))) } else { Err(failure) }
    }

    /// Where an inode is, from the cache or by a lookup. Unlike [`Self::whereabouts`], does not search for removed
    /// files.
    pub(crate) async fn whereabouts_of_named(&self, ctx: &Context, gfid: Gfid) -> Outcome<Location> {
        let generation = self.members.generation();
        match self.memories.inodes.get(&gfid) {
            Some(Location::Dir(dir)) if dir.generation != generation => {}
            Some(known) => return Ok(known),
            None => {}
        }
        let entry = self.discover(&internal(ctx), &nameless(gfid)).await.map_err(|failure| match failure.errno {
            Errno::ENOENT => Errno::ESTALE.into(),
            _ => failure,
        })?;
        entry.cached.map(Location::File).or_else(|| self.memories.inodes.get(&gfid)).ok_or_else(|| Errno::ESTALE.into())
    }

    /// Whether a name that is about to be made exists on another subvolume than its hashed one, which would refuse a
    /// second one: a rebalance has not brought the file to its place yet. No subvolume is asked where the layout excludes
    /// such files, or when a lookup has just found the name nowhere. Callers guard what they make by the layout: while
    /// that stays, every client makes the name at the same subvolume.
    pub(crate) async fn is_elsewhere(&self, ctx: &Context, dir: &Arc<Dir>, name: &Bytes) -> Outcome<bool> {
        if !self.directories.may_be_misplaced(dir) || self.directories.was_absent(dir, name) {
            return Ok(false);
        }
        let lookup = Lookup { parent: dir.gfid, name: name.clone(), ..nameless(Gfid::NULL) };
        match self.find_everywhere(&internal(ctx), &lookup, dir, None).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.errno == Errno::ENOENT => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// What a name leads to, on whichever subvolume it is: the gfid and, unless it is a directory, where the data is.
    pub(crate) async fn find_anywhere(
        &self,
        ctx: &Context,
        name: &(Gfid, Bytes),
    ) -> Outcome<Option<(Gfid, Option<Arc<Subvol>>)>> {
        let dir = self.directories.read(ctx, name.0).await?;
        let lookup = Lookup { parent: name.0, name: name.1.clone(), ..nameless(Gfid::NULL) };
        match self.find_everywhere(&internal(ctx), &lookup, &dir, None).await {
            Ok(Entry { reply, cached }) => Ok(Some((reply.stat.gfid, cached))),
            Err(failure) if failure.errno == Errno::ENOENT => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

/// Converts lookup replies to the input of [`everywhere`].
pub(crate) fn answers(set: &Subvols, replies: &Replies<LookupReply>) -> mortar_types::SubvolMap<SubvolAnswer> {
    replies.map(|_, reply| match reply {
        Some(Ok(reply)) if reply.stat.is_dir() => SubvolAnswer::Directory { gfid: reply.stat.gfid },
        Some(Ok(reply)) => match linkto::target(&reply.stat, reply.xdata.as_ref()) {
            Some(target) => SubvolAnswer::Link {
                gfid: reply.stat.gfid,
                target: set.by_name(target),
                is_open: reply.xdata.as_ref().and_then(|x| x.get_u64(keys::OPEN_FD_COUNT)).unwrap_or(0) > 0,
            },
            None => {
                // A copy that has come back during the move may have a link file's mode without its xattr.
                let is_leaving =
                    linkto::copied_to(&reply.stat, reply.xdata.as_ref()).is_some() || linkto::may_be_link(&reply.stat);
                SubvolAnswer::File { gfid: reply.stat.gfid, is_leaving }
            }
        },
        Some(Err(failure)) if is_absence(failure.errno) => SubvolAnswer::Absent,
        Some(Err(failure)) => SubvolAnswer::Failed(failure.errno),
        None => SubvolAnswer::Failed(Errno::ENOTCONN),
    })
}

/// Whether a failed lookup shows that the subvolume lacks the name. An inode without a gfid cannot be used, and a missing
/// parent has no names.
pub(crate) const fn is_absence(errno: Errno) -> bool {
    matches!(errno, Errno::ENOENT | Errno::ESTALE | Errno::ENODATA)
}

fn take(mut replies: Replies<LookupReply>, at: SubvolId) -> Outcome<LookupReply> {
    replies[at].take().unwrap_or_else(|| Err(Errno::ENOTCONN.into()))
}

fn failure_of(mut replies: Replies<LookupReply>, errno: Errno) -> mortar_types::Failure {
    if errno == Errno::ENOENT {
        let errno = worst(failures(&replies)).errno;
        return if errno == Errno::ENOTCONN { Errno::ENOENT.into() } else { errno.into() };
    }
    replies
        .iter_mut()
        .find_map(|(_, reply)| match reply.take() {
            Some(Err(failure)) if failure.errno == errno => Some(failure),
            _ => None,
        })
        .unwrap_or_else(|| errno.into())
}

/// Whether `source` is what a move to `hashed` has left. A link file there would be a new name of the moved file, which a
/// client may just have removed. [`links::restore_link`] covers a move that ends later, but only on today's bricks.
async fn has_moved_to(root: &Context, set: &Subvols, source: &LookupReply, hashed: SubvolId) -> bool {
    let has_moved = former_names::has_come_to(root, set, &source.stat, source.xdata.as_ref()).await == Some(hashed);
    if has_moved {
        cov_mark::hit!(source_of_a_finished_move_gets_no_link_file);
    }
    has_moved
}

/// Makes or replaces the link file at `hashed`, so that it leads to the file at `target`. The caller holds the name's lock.
async fn mend_pointer(
    root: &Context,
    hashed: &Arc<Subvol>,
    (parent, name): (Gfid, &Bytes),
    pointer: Pointer,
    stat: &Iatt,
    target: &Arc<Subvol>,
) {
    if pointer == Pointer::Replace {
        drop(links::unlink_link(root, hashed, parent, name, true).await);
    }
    if pointer != Pointer::Right
        && let Err(failure) = links::restore_link(root, hashed, (parent, name), stat, target).await
    {
        tracing::debug!(gfid = %stat.gfid, errno = %failure.errno, "no link file was made");
    }
}
