//! Lookup on all children, and caching which copies of the inode are good.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use mortar_client::unbroken::Unbroken;
use mortar_logic::distribute::crashed::Crashed;
use mortar_logic::distribute::linkto;
use mortar_logic::replicate::changelog::Slot;
use mortar_logic::replicate::lookup::{self as rules, LookupDecision};
use mortar_set::children::Children;
use mortar_set::locks::gate::Name;
use mortar_set::locks::is_gone;
use mortar_types::fop::{Lookup, LookupReply, Stat, StatReply};
use mortar_types::{
    ChildSet, Context, Dict, Errno, Failure, FileType, Gfid, Iatt, Outcome, Pid, Remarks, Reply, SubvolId, SubvolMap,
    Value, keys,
};

use tokio::time::Instant;

use super::copies::{BELIEVED_FOR, Copies, NameInParent};
use super::hints::{Hint, Hints};
use super::known_names::KnownNames;
use super::{Reader, unmarked};
use crate::changelogs::strip_counters;
use crate::inode::{Inode, LastLookup};
use crate::scheme::{KeptLocks, NameLock};
use mortar_set::all_children;

pub(crate) type LookupReplies = all_children::Replies<LookupReply>;

/// What the children have said to one lookup.
struct Survey {
    /// The children that are asked; `bearers` holds those that are also asked for the contents.
    up: ChildSet,
    bearers: ChildSet,
    generation: u64,
    /// When the first request was sent.
    asked: Instant,
    replies: LookupReplies,
    reports: SubvolMap<rules::LookupReport>,
    /// The informed copies of the parent, whose replies about the name count. `None` if they are unknown.
    parent_readable: Option<ChildSet>,
}

/// What a lookup has met that a heal should mend before the application goes on.
#[derive(Default)]
struct Flaws {
    /// Some copy has the name, but no gfid for its inode.
    lacks_gfid: bool,
    /// The copies differ about the name, and no change of it is under way.
    differs: bool,
    /// They are equally good, as after a client's death in a rename. Only the heal can tell what the name leads to.
    is_ambiguous: bool,
    /// The copies on which the name does not lead to the inode that was found.
    lacking: ChildSet,
    /// The inode, if it has no good copy.
    split: Option<Gfid>,
}

pub(crate) struct Lookups {
    pub(crate) children: Arc<Children>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) locks: Arc<KeptLocks>,
    pub(crate) known_names: KnownNames,
    pub(crate) hints: Arc<Hints>,
    /// See [`crate::Options::awaits_name_heals`].
    pub(crate) awaits_name_heals: bool,
}

impl Lookups {
    pub(crate) async fn lookup(&self, ctx: &Context, mut request: Lookup) -> Outcome<Reply> {
        let fresh = request.xdata.as_mut().and_then(|xdata| xdata.remove(keys::GFID_REQ));
        let mut flaws = Flaws::default();
        let mut found = self.look(ctx, &mut request, &mut flaws).await;
        if found.as_ref().is_err_and(|failure| failure.errno == Errno::ENODATA) {
            match fresh.filter(|_| !request.name.is_empty()) {
                Some(Value::Gfid(gfid)) if self.adopt(ctx, &request, gfid).await => {
                    found = self.look(ctx, &mut request, &mut flaws).await;
                }
                _ => self.copies.healer.suspect(request.gfid, request.parent, &request.name),
            }
        }
        if ctx.pid == Pid::REBALANCE
            && !request.name.is_empty()
            && let Ok(Reply::LookupReply(reply)) = &found
            && Box::pin(self.may_have_other_name(ctx, &reply.stat, &flaws)).await
        {
            cov_mark::hit!(mover_waits_for_the_heal_of_a_name);
            self.copies.changelogs.doubt_name(request.parent, &request.name).await;
            return Err(Errno::EAGAIN.into());
        }
        if !ctx.pid.is_internal() && self.mend(&request, &flaws, found.is_ok()).await? {
            return self.look(ctx, &mut request, &mut flaws).await;
        }
        found
    }

    /// Whether a heal may yet give the file a name that it has on another copy only. A move would leave that one behind.
    async fn may_have_other_name(&self, ctx: &Context, file: &Iatt, flaws: &Flaws) -> bool {
        if !file.is_regular() || linkto::may_be_link(file) {
            return false;
        }
        if flaws.is_ambiguous || flaws.lacking.is_empty() {
            return flaws.is_ambiguous;
        }
        let nameless = Lookup { gfid: file.gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        let replies = self.children.broadcast(ctx, flaws.lacking, &nameless.into()).await;
        replies.iter().any(|(_, reply)| matches!(reply, Some(Ok(_))))
    }

    /// Waits for the heal of what a lookup has met. A copy without the gfid would fail every operation on the inode, and
    /// so would an inode without a good copy. Returns whether the copies may have changed.
    async fn mend(&self, request: &Lookup, flaws: &Flaws, is_found: bool) -> Outcome<bool> {
        let must_wait = is_found && flaws.lacks_gfid || self.awaits_name_heals && flaws.differs || flaws.is_ambiguous;
        if must_wait && !request.name.is_empty() {
            self.copies.healer.heal_name(request.parent, &request.name).await?;
            return Ok(true);
        }
        let Some(gfid) = flaws.split.filter(|_| is_found) else { return Ok(false) };
        Ok(self.copies.healer.apply_policy(gfid).await)
    }

    /// Assigns `gfid` to an inode that has none on any copy: a file that was in the brick's directory before the volume
    /// was created, or the remains of a crashed creation. Returns whether some copy has the gfid now.
    async fn adopt(&self, ctx: &Context, request: &Lookup, gfid: Gfid) -> bool {
        let everybody = self.children.everybody();
        let (parent, name) = (self.copies.inodes.get(request.parent), &request.name);
        let _order = parent.names.enter(Name::One(name.clone())).await;
        let Ok(_lock) = self.lock_name(&parent, name).await else { return false };
        let ctx = Context::internal(ctx.pid);
        let look = |xdata| Lookup { name: name.clone(), xdata: Some(xdata), ..*request };
        let shown = look(Dict::new().with(keys::GFIDLESS_LOOKUP, Value::Int(1)));
        // All copies must be up: one that is away may have a gfid for the inode.
        let shown = typed(self.children.broadcast(&ctx, self.children.up(), &shown.into()).await);
        let nameless = rules::without_gfid(&shown.map(|_, reply| report(reply.as_ref())));
        if nameless.is_empty() || self.children.up() != everybody {
            return false;
        }
        let named = look(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
        let named = typed(self.children.broadcast(&ctx, nameless, &named.into()).await);
        named.iter().any(|(_, reply)| matches!(reply, Some(Ok(reply)) if reply.stat.gfid == gfid))
    }

    /// Locks a name, also if the lookup is dropped meanwhile: a lock that was left half taken would hold up every later
    /// change of the directory.
    async fn lock_name(&self, parent: &Arc<Inode>, name: &Bytes) -> Outcome<NameLock> {
        let (locks, parent, name) = (Arc::clone(&self.locks), Arc::clone(parent), name.clone());
        let taking = async move { locks.hold_name(&parent, Some(name), &locks.locker.new_owner(), None).await };
        Unbroken::new(&self.locks.runtime, taking).await
    }

    async fn look(&self, ctx: &Context, request: &mut Lookup, flaws: &mut Flaws) -> Outcome<Reply> {
        let named = !request.name.is_empty();
        if named && is_hidden(request.parent, &request.name) && !ctx.pid.is_internal() {
            return Err(Errno::ENOENT.into());
        }
        let up = self.children.up_quorum()?;
        let parent = named.then(|| self.copies.inodes.get(request.parent));
        if let Some(parent) = &parent
            && !ctx.pid.is_internal()
            && (self.known_names.is_absent(parent, &request.name)
                || self.is_absent_on_first(ctx, parent, request).await)
        {
            return Err(Errno::ENOENT.into());
        }
        let mut survey = self.ask_copies(ctx, request, parent.as_ref(), up).await;
        self.clear_up_doubts(ctx, request, parent.as_ref(), &mut survey).await?;
        self.copies.changelogs.fences.fence_silent(&survey.replies).await?;
        flaws.lacks_gfid |= survey.reports.iter().any(|(_, it)| *it == rules::LookupReport::Failed(Errno::ENODATA));
        // This client's own kept lock does not mean that a change is under way.
        let entry_locked =
            parent.as_ref().is_none_or(|parent| parent.entry.is_free()) && is_any_entry_locked(&survey.replies);
        let judged = rules::judge(&survey.reports, survey.parent_readable, self.children.quorum, entry_locked);
        // Do not report an inode without a gfid (ENODATA): it cannot be healed until it gets one.
        if judged.suspect && judged.decision != LookupDecision::Fail(Errno::ENODATA) {
            self.copies.healer.suspect(request.gfid, request.parent, &request.name);
            flaws.differs = !entry_locked;
            flaws.is_ambiguous = flaws.differs && survey.parent_readable == Some(self.children.everybody());
        }
        match judged.decision {
            LookupDecision::Found { among } => {
                flaws.lacking =
                    survey.up.filter(|id| among.iter().all(|has| survey.reports[has] != survey.reports[id]));
                let having = survey.up.minus(flaws.lacking);
                // The directory's marks tell who knows the name, and only the file's own who has its contents.
                let is_file = identity(&survey.reports, among).is_some_and(|(_, kind)| kind == FileType::Regular);
                let among = if named && is_file { among.or(having) } else { among };
                let mut reply =
                    self.answer_from_good_copy(ctx, request, &mut survey, among, judged.suspect, flaws).await?;
                if !self.children.quorum.is_met(having, self.children.len()) {
                    Remarks::of_mut(reply.xdata_mut()).lacks_quorum = true;
                }
                Ok(reply)
            }
            // A rename was given up half-way beside a stale copy. The heal compares the others when that one is done.
            LookupDecision::Fail(Errno::EIO)
                if named
                    && survey
                        .parent_readable
                        .is_some_and(|informed| (2..self.children.len()).contains(&informed.len())) =>
            {
                self.hints.forget(request.parent, &request.name);
                Err(Failure::without_good_copy())
            }
            LookupDecision::Fail(errno) => {
                if let Some(parent) = &parent {
                    self.hints.forget(request.parent, &request.name);
                    if errno == Errno::ENOENT {
                        self.known_names.missed(parent);
                    }
                }
                let mut failure = failure_with(survey.replies, errno);
                if is_gone(errno) && survey.up != self.children.everybody() && self.children.lost_power_lately() {
                    Remarks::of_mut(&mut failure.xdata).is_unconfirmed = true;
                }
                Err(failure)
            }
        }
    }

    /// Sends the lookup, with this layer's questions, to all children in `up`. `parent` is `None` for a lookup by gfid.
    async fn ask_copies(
        &self,
        ctx: &Context,
        request: &mut Lookup,
        parent: Option<&Arc<Inode>>,
        up: ChildSet,
    ) -> Survey {
        let generation = self.children.generation();
        self.copies.ask(request.xdata.get_or_insert_default(), parent.is_some());
        let bearers = self.content_bearers(ctx, request, up, generation);
        let asked = Instant::now();
        let replies = self.ask_all(ctx, up, request, bearers).await;
        self.copies.pending.learn(generation, asked, up, &replies);
        let reports = replies.map(|_, reply| report(reply.as_ref()));
        let parent_readable = parent.and_then(|parent| parent.known(generation)).map(|known| known.readable.informed);
        Survey { up, bearers, generation, asked, replies, reports, parent_readable }
    }

    /// Finds out which copies to believe, if they contradict each other or only doubted ones have answered.
    async fn clear_up_doubts(
        &self,
        ctx: &Context,
        request: &Lookup,
        parent: Option<&Arc<Inode>>,
        survey: &mut Survey,
    ) -> Outcome<()> {
        let is_contradictory = rules::is_contradictory(&survey.reports);
        match parent {
            Some(parent) if is_contradictory => self.ask_between_changes(ctx, request, parent, survey).await?,
            Some(parent) => {
                if survey.parent_readable.is_some_and(|trusted| rules::only_doubted_answer(&survey.reports, trusted))
                    && let Ok(known) = self.copies.refresh(ctx, parent, None).await
                {
                    survey.parent_readable = Some(known.readable.informed);
                }
            }
            None if is_contradictory => {
                // The copies that lack the inode may have removed it while a copy that still has it was away.
                let said = self.copies.changelogs.reports(&survey.replies);
                let informed = self.copies.changelogs.find_informed(request.gfid, &said).await;
                survey.parent_readable = Some(informed).filter(|informed| !informed.is_empty());
                // A heal may have removed the inode meanwhile, and with it the evidence that its copy was stale.
                if informed.is_empty() || informed.iter().any(|id| matches!(survey.replies[id], Some(Ok(_)))) {
                    survey.replies = self.ask_all(ctx, survey.up, request, survey.bearers).await;
                    survey.reports = survey.replies.map(|_, reply| report(reply.as_ref()));
                    if !survey.replies.iter().any(|(_, reply)| matches!(reply, Some(Ok(_)))) {
                        cov_mark::hit!(stale_copy_has_gone_during_a_lookup);
                    }
                }
            }
            None => {}
        }
        Ok(())
    }

    /// Repeats a lookup whose replies contradict each other, which may only be due to a change in progress. This
    /// client's own changes of the name wait meanwhile. If another client's change is visible, or the name leads to two
    /// inodes, the name is also locked on the bricks.
    async fn ask_between_changes(
        &self,
        ctx: &Context,
        request: &Lookup,
        parent: &Arc<Inode>,
        survey: &mut Survey,
    ) -> Outcome<()> {
        let _order = parent.names.enter(Name::One(request.name.clone())).await;
        loop {
            let locked = rules::is_gfid_mismatch(&survey.reports) || is_any_entry_locked(&survey.replies);
            let _lock = if locked { self.lock_name(parent, &request.name).await.ok() } else { None };
            // First learn which copies to believe, then ask them again. In the other order, a copy that is healed in
            // between would be believed for what it said before its heal, and bring back what was removed.
            survey.parent_readable = Some(self.copies.refresh(ctx, parent, None).await?.readable.informed);
            survey.replies = self.ask_all(ctx, survey.up, request, survey.bearers).await;
            survey.reports = survey.replies.map(|_, reply| report(reply.as_ref()));
            // Without the lock, the second lookup may have met another change. Then repeat it with the lock.
            if locked || !rules::is_gfid_mismatch(&survey.reports) {
                return Ok(());
            }
        }
    }

    /// The reply of a good copy `among` those that have the inode. Remembers which copies are good, unless the replies are
    /// `suspect`: they disagree, if only for a moment.
    async fn answer_from_good_copy(
        &self,
        ctx: &Context,
        request: &Lookup,
        survey: &mut Survey,
        among: ChildSet,
        suspect: bool,
        flaws: &mut Flaws,
    ) -> Outcome<Reply> {
        let Survey { bearers, generation, asked, parent_readable, ref mut replies, ref reports, .. } = *survey;
        let Some((gfid, kind)) = identity(reports, among) else { return Err(Errno::EIO.into()) };
        let place = NameInParent { parent: request.parent, name: &request.name };
        let known = self.copies.interpret(replies, among, generation, (gfid, kind), place);
        let mut known = LastLookup { learnt: asked, ..known };
        self.copies.settle_names(gfid, replies, &mut known).await;
        let mut good = known.readable.both().and(among);
        if good.is_empty() {
            good = self.copies.chosen(gfid).and(among);
            flaws.split = good.is_empty().then_some(gfid);
        }
        if good.is_empty() {
            self.check_size_is_known(ctx, replies, among)?;
        }
        good = linkto::most_advanced(good, |id| Some(replies[id].as_ref()?.as_ref().ok()?.stat.mode));
        let inode = self.copies.inodes.get(gfid);
        if unmarked::stay_unequal(&inode, replies, good) {
            self.copies.healer.suspect(gfid, Gfid::NULL, &Bytes::new());
        }
        let told = inode.told_size.get();
        let long = replies.select(|_, reply| matches!(reply, Some(Ok(reply)) if reply.stat.size >= told));
        if !good.and(long).and(known.readable.latest).is_empty() {
            good = good.and(long);
        }
        // Take the attributes from the child that was asked for the contents, if it is a good copy: they belong together.
        let suits = |id: &SubvolId| good[*id] && known.readable.latest[*id];
        let bearer = if bearers.len() == 1 { bearers.first().filter(suits) } else { None };
        let from = bearer.or_else(|| self.reader.choose_latest(good, gfid, ctx, &known));
        // A lookup also succeeds in a split-brain. It uses the longest copy, because the kernel ends a read at that size
        // without asking.
        let size =
            |id: SubvolId| Some(replies[id].as_ref()?.as_ref().ok().filter(|it| it.stat.is_regular())?.stat.size);
        let from = from.or_else(|| among.iter().min_by_key(|id| Reverse(size(*id)))).ok_or(Errno::EIO)?;
        if !request.name.is_empty() {
            self.hints.note(request.parent, &request.name, Hint { gfid, kind });
        }
        // The layers above cache the contents, so drop them if no copy is good or the copies disagree, however briefly.
        let contents_doubtful = good.is_empty() || suspect;
        let links = known.links;
        if suspect {
            // Do not cache a disagreement: it may last only until another client's change has reached all copies.
            inode.forget();
        } else {
            inode.learn(known);
        }
        let postparent = parent_readable
            .and_then(|readable| self.reader.choose(readable, request.parent, ctx, FileType::Directory))
            .and_then(|id| replies[id].as_ref()?.as_ref().ok().map(|reply| reply.postparent));
        let crashed = if kind == FileType::Directory { self.crashed(request, replies) } else { Crashed::No };
        let mut reply = replies[from].take().unwrap_or(Err(Errno::EIO.into()))?;
        if let Some(links) = links {
            links.correct(&mut reply.stat.nlink);
        }
        if crashed != Crashed::No {
            reply.xdata = crashed.added_to(reply.xdata);
        }
        // Only record growth. A smaller size may be older than `told`, which could be read only after the replies had
        // given the gfid.
        if kind == FileType::Regular && reply.stat.size > told {
            inode.told_size.tell(reply.stat.size, told);
        }
        if let Some(postparent) = postparent.filter(|stat| !stat.is_empty()) {
            reply.postparent = postparent;
        }
        if contents_doubtful && let Some(xdata) = &mut reply.xdata {
            xdata.remove(keys::CONTENT);
        }
        strip_counters(&mut reply.xdata);
        Ok(reply.into())
    }

    /// What any copy of a directory knows of a crash, if the request asks for that.
    fn crashed(&self, request: &Lookup, replies: &LookupReplies) -> Crashed {
        let is_asked = request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::XATTR_DHT_CRASHED));
        let of_copy = |xdata| match self.copies.changelogs.keys.parse(xdata).dirty.get(Slot::Data) {
            0 => Crashed::of(xdata),
            _ => Crashed::Unhealed,
        };
        let copies = replies.iter().filter(|_| is_asked).filter_map(|(_, reply)| reply.as_ref()?.as_ref().ok());
        copies.map(|reply| of_copy(reply.xdata.as_ref())).max().unwrap_or_default()
    }

    /// Fails for a file without a good copy `among` those that have answered, if a quorum may have changed it with another
    /// one. The kernel and a mover would believe the stale size, and take a file of size 0 for empty without reading it.
    fn check_size_is_known(&self, ctx: &Context, replies: &LookupReplies, among: ChildSet) -> Outcome<()> {
        let is_file = |id| matches!(&replies[id], Some(Ok(reply)) if reply.stat.is_regular() && !linkto::may_be_link(&reply.stat));
        let has_not_answered = |is_silence: fn(Errno) -> bool| {
            replies
                .iter()
                .any(|(_, reply)| reply.as_ref().is_none_or(|it| it.as_ref().is_err_and(|it| is_silence(it.errno))))
        };
        if !self.children.quorum.is_configured() || !among.iter().all(is_file) {
            Ok(())
        } else if ctx.pid == Pid::REBALANCE && has_not_answered(|errno| !is_gone(errno)) {
            Err(Errno::ENOTCONN.into())
        } else if !ctx.pid.is_internal() && has_not_answered(|errno| errno == Errno::ENOTCONN) {
            Err(Errno::EIO.into())
        } else {
            Ok(())
        }
    }

    /// Whether the first copy alone shows that a name is absent. Tried for a name that is probably about to be created
    /// in a shared directory, if no copy is accused of missing names there. All directories use the same copy, so that
    /// a file which is being moved is found in one of them.
    async fn is_absent_on_first(&self, ctx: &Context, parent: &Arc<Inode>, request: &Lookup) -> bool {
        let everybody = self.children.everybody();
        let is_new = request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::UNCACHED_NAME))
&& parent.led.lock().is_some_and(|at| at.elapsed() < BELIEVED_FOR)
&& self.hints.get(request.parent, &request.name).is_none()
// A recent listing from another copy may have shown a name that has not reached the first copy yet.
&& parent.listed.lock().is_none_or(|at| at.elapsed() >= BELIEVED_FOR);
        if !is_new || self.children.up() != everybody {
            return false;
        }
        if !self.copies.known(ctx, parent, None).await.is_ok_and(|known| known.readable.informed == everybody) {
            return false;
        }
        let xdata = Some(Dict::new().with(keys::UNCACHED_NAME, Value::Int(1)));
        let found =
            self.children.get(SubvolId(0)).fop(ctx, Lookup { name: request.name.clone(), xdata, ..*request }).await;
        found.is_err_and(|failure| failure.errno == Errno::ENOENT)
    }

    /// STAT. When the bricks must be asked about the copies anyway, that answer has the attributes already.
    pub(crate) async fn stat(&self, ctx: &Context, request: Stat) -> Outcome<Reply> {
        let gfid = request.gfid;
        let inode = self.copies.inodes.get(gfid);
        let known = || inode.known(self.children.generation());
        // A directory in split-brain can still be stat'ed, as it can be looked up. Otherwise everything below it would
        // be unreachable.
        let is_dir = |known: &LastLookup| known.kind == FileType::Directory;
        let is_good = |known: &LastLookup| !known.readable.both().is_empty();
        if known().is_none_or(|known| known.learnt.elapsed() >= BELIEVED_FOR || is_dir(&known) && !is_good(&known)) {
            let (parent, name, xdata) = (Gfid::NULL, bytes::Bytes::new(), request.xdata.clone());
            let found = self.lookup(ctx, Lookup { gfid, parent, flags: 0, name, xdata }).await;
            match found {
                // A lookup also succeeds when no copy is good, so check that one is.
                Ok(Reply::LookupReply(found)) if known().is_some_and(|known| is_good(&known) || is_dir(&known)) => {
                    return Ok(StatReply { stat: found.stat, xdata: found.xdata }.into());
                }
                // A lookup does not find a removed directory that a process still has open or uses as its working
                // directory. Bricks answer STAT for such a directory for a while.
                Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                    if let Ok(Reply::StatReply(reply)) = self.children.tell_all(ctx, &request.clone().into()).await
                        && reply.stat.is_dir()
                    {
                        return Ok(Reply::StatReply(reply));
                    }
                }
                _ => {}
            }
        }
        self.reader.read(ctx, request.into()).await
    }

    /// The children that are asked for the contents, when a layer above wants them: the one that will be read from, as far as that
    /// can be told before the lookup, else all that have contents.
    fn content_bearers(&self, ctx: &Context, request: &Lookup, up: ChildSet, generation: u64) -> ChildSet {
        if !request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::CONTENT)) {
            return ChildSet::NONE;
        }
        let with_contents = self.children.with_contents(up);
        let gfid = if request.name.is_empty() {
            Some(request.gfid)
        } else {
            self.hints.get(request.parent, &request.name).map(|hint| hint.gfid)
        };
        let Some(gfid) = gfid else { return with_contents };
        let known = self.copies.inodes.peek(gfid).and_then(|inode| inode.known(generation));
        let good = known.map_or_else(|| with_contents, |known| known.readable.both().and(with_contents));
        match self.reader.choose(good, gfid, ctx, FileType::Regular) {
            Some(child) => ChildSet::only(child),
            None => with_contents,
        }
    }

    /// Sends a lookup to all in `up`. Only `bearers` are asked for the contents.
    async fn ask_all(&self, ctx: &Context, up: ChildSet, request: &Lookup, bearers: ChildSet) -> LookupReplies {
        let mut plain = request.clone();
        if let Some(xdata) = &mut plain.xdata {
            xdata.remove(keys::CONTENT);
        }
        let ask = |id| {
            let request = if bearers[id] { request } else { &plain };
            self.children.get(id).call(ctx, request.clone().into())
        };
        let replies = typed(self.children.each(up, ask).await);
        if request.name.is_empty() { without_displaced(replies) } else { replies }
    }
}

pub(crate) fn is_hidden(parent: Gfid, name: &[u8]) -> bool {
    parent.is_root() && name.starts_with(keys::PARKING_PREFIX.as_bytes())
}

/// Takes a copy that has only the link file of a symlink, fifo or device for one that lacks the inode.
pub(crate) fn without_displaced(mut replies: LookupReplies) -> LookupReplies {
    let kind = |id: SubvolId| replies[id].as_ref()?.as_ref().ok()?.stat.file_type();
    for id in linkto::displaced(ChildSet::all(replies.len()), kind).iter() {
        replies[id] = Some(Err(Errno::ESTALE.into()));
    }
    replies
}

pub(crate) fn typed(replies: all_children::Replies) -> LookupReplies {
    let mut replies = replies;
    let count = replies.len();
    SubvolMap::from_fn(count, |id| {
        replies[id].take().map(|reply| reply.and_then(|reply| Ok(LookupReply::try_from(reply)?)))
    })
}

pub(crate) fn report(reply: Option<&Outcome<LookupReply>>) -> rules::LookupReport {
    match reply {
        None => rules::LookupReport::NotAsked,
        Some(Err(failure)) => rules::LookupReport::Failed(failure.errno),
        Some(Ok(reply)) => reply.stat.file_type().map_or(rules::LookupReport::Failed(Errno::EIO), |kind| {
            rules::LookupReport::Found { gfid: reply.stat.gfid, kind }
        }),
    }
}

fn is_any_entry_locked(replies: &LookupReplies) -> bool {
    replies.iter().any(|(_, reply)| is_entry_locked(reply.as_ref()))
}

fn is_entry_locked(reply: Option<&Outcome<LookupReply>>) -> bool {
    let xdata = match reply {
        Some(Ok(reply)) => reply.xdata.as_ref(),
        Some(Err(failure)) => failure.xdata.as_ref(),
        None => None,
    };
    xdata.and_then(|xdata| xdata.get_i64(keys::PARENT_ENTRYLK)).unwrap_or(0) > 0
}

pub(crate) fn identity(reports: &SubvolMap<rules::LookupReport>, among: ChildSet) -> Option<(Gfid, FileType)> {
    reports.iter().filter(|(id, _)| among[*id]).find_map(|(_, report)| match report {
        rules::LookupReport::Found { gfid, kind } => Some((*gfid, *kind)),
        _ => None,
    })
}

/// The failure of a child that failed with this errno: the layers above may need its xdata.
pub(crate) fn failure_with(mut replies: LookupReplies, errno: Errno) -> Failure {
    replies
        .iter_mut()
        .find_map(|(_, reply)| match reply.take() {
            Some(Err(failure)) if failure.errno == errno => Some(failure),
            _ => None,
        })
        .unwrap_or_else(|| errno.into())
}
