//! Requests that are not answered early. Each waits for the changes that it depends on, and then goes to the layer below.

use bytes::Bytes;
use mortar_logic::changes::{Change, Watch};
use mortar_logic::quota::Notice;
use mortar_logic::turns::Use;
use mortar_types::fop::{AckReply, ChangeReply, Ftruncate, Truncate};
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{Context, Errno, Exclusivity, Fd, Gfid, Iatt, Outcome, Reply, Request};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::dependencies::{InodeOrName, Wait};
use super::early_fds::{closes, ends_locks};
use super::forecast::Lesson;
use super::numbers::Epoch;
use super::{Core, WriteBehindState};

/// What has to be recorded when the reply to a request has come.
struct Effects {
    change: Option<Change>,
    opens: Option<Opens>,
    lesson: Option<Lesson>,
    /// For a lookup, stat or listing with a lesson: the changes that end while it is under way.
    watch: Option<Watch>,
}

impl Core {
    /// Has the layer below do a request, and waits for its reply.
    pub(super) async fn pass(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let synced_along = self.wait_for_dependencies(&request).await?;
        if let Some(errno) = self.would_publish(&request).await {
            return Err(errno.into());
        }
        let effects = self.effects_of(ctx, &request);
        let (earlier_failure, epoch, overtakes, with_fd) = {
            let mut state = self.state.lock();
            state.forget_what_changes(&request, effects.change.as_ref());
            let earlier_failure = state.take_failure(&request);
            let with_fd = (state.files.goes_without(&request) == Some(true)).then(|| request.clone());
            if let Some(fd) = request.fd_mut().filter(|_| with_fd.is_some()) {
                *fd = Fd::ANONYMOUS;
            }
            match state.files.translate(&mut request) {
                // The bricks never opened the file, so there is nothing to close.
                Err(_) if closes(&request) => return Ok(AckReply { xdata: None }.into()),
                translated => translated?,
            }
            let mut parents = effects.change.iter().flat_map(|change| change.names.iter().flatten());
            let overtakes = parents.any(|(parent, _)| state.queue.is_changed(&InodeOrName::Inode(*parent)));
            (earlier_failure, state.known.epoch, overtakes, with_fd)
        };
        // The changes that carried the fsync are done by now, because the fsync has waited for them.
        if !synced_along.is_empty()
            && earlier_failure.is_none()
            && synced_along.into_iter().all(|mut synced| synced.try_recv() == Ok(true))
        {
            return Ok(ChangeReply { pre: Iatt::default(), post: Iatt::default(), xdata: None }.into());
        }
        let mut outcome = match &request {
            Request::Lookup(lookup) if !lookup.name.is_empty() => self.look(ctx, request).await,
            Request::Readdirp(_) => self.look(ctx, request).await,
            _ => self.call_with_freed_room(ctx, request).await,
        };
        if let (Some(request), Err(failure)) = (with_fd, &outcome)
            && matches!(failure.errno, Errno::EACCES | Errno::ENOENT | Errno::ESTALE)
        {
            outcome = Box::pin(self.again_with_fd(ctx, request)).await;
        }
        // Reported only now, so that an fsync still syncs the data that did arrive.
        if let Some(errno) = earlier_failure {
            return Err(errno.into());
        }
        self.record(effects, epoch, &outcome);
        if let (true, Ok(reply)) = (overtakes, &mut outcome) {
            hide_parents(reply);
        }
        outcome
    }

    /// Calls the layer below, and again if a limit refuses the request while changes are queued: they may remove files.
    async fn call_with_freed_room(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let may_gain = request.kind().is_change() && !self.state.lock().queue.is_empty();
        let again = may_gain.then(|| Box::new(request.clone()));
        match (self.child.call(ctx, request).await, again) {
            (Err(failure), Some(request)) if failure.errno == Errno::EDQUOT => {
                self.wait(Wait::All).await?;
                self.child.call(ctx, *request).await
            }
            (outcome, _) => outcome,
        }
    }

    /// Repeats a request that the anonymous fd did not serve, because a chmod or a removal has overtaken it.
    async fn again_with_fd(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        cov_mark::hit!(request_without_its_fd_is_repeated);
        self.wait(until_open(&request)).await?;
        self.state.lock().files.translate(&mut request)?;
        self.child.call(ctx, request).await
    }

    /// Waits for the queued changes that the request depends on. For an fsync that can travel with a CREATE or with
    /// WRITEs of its file, returns the channels that tell whether the bricks have synced the file.
    async fn wait_for_dependencies(&self, request: &Request) -> Outcome<Vec<oneshot::Receiver<bool>>> {
        // The lock stays on this host. Another host gets the queued changes when it asks for the file.
        if matches!(request, Request::Lk(lk) if self.child.has_delegation(lk.gfid) && self.state.lock().files.is_open_below(lk.fd))
        {
            return Ok(Vec::new());
        }
        // A brick would take a write that overtakes a much older one for another client's.
        let comes_last = matches!(request, Request::Write(write) if {
            let queue = &self.state.lock().queue;
            queue.overlaps(write) || queue.is_late(Instant::now())
        });
        let synced = match request {
            Request::Fsync(fsync) => {
                let state = &mut *self.state.lock();
                state.queue.sync_along(fsync, state.known.size(fsync.gfid), Instant::now())
            }
            Request::Write(write) => {
                self.state.lock().queue.synced_files.written(write);
                Vec::new()
            }
            _ => Vec::new(),
        };
        let needs_open = self.state.lock().files.goes_without(request) == Some(false);
        let waited = match Wait::of(request) {
            Wait::For(uses) if comes_last || needs_open => self.wait(Wait::alone(uses)).await,
            Wait::All => self.wait_apart(request).await,
            wait => self.wait(wait).await,
        };
        match waited {
            // A close or an unlock must reach the layers below even if the wait failed.
            Err(_) if ends_locks(request) || closes(request) => Ok(synced),
            waited => waited.map(|()| synced),
        }
    }

    fn effects_of(&self, ctx: &Context, request: &Request) -> Effects {
        let lesson = if self.is_ever_alone() { Lesson::of(ctx, request) } else { None };
        let looks = matches!(lesson, Some(Lesson::Found { .. } | Lesson::Listed { .. } | Lesson::Seen { .. }));
        let watch = looks.then(|| self.changes.watch());
        Effects { change: Change::of(request), opens: Opens::of(request), lesson, watch }
    }

    /// Records the effects of a request after its reply. `epoch` is the epoch in which the request was sent.
    fn record(&self, effects: Effects, epoch: Epoch, outcome: &Outcome<Reply>) {
        let mut state = self.state.lock();
        if let Some(change) = effects.change {
            state.known.forget(&change);
            self.changes.note(change);
        }
        if outcome.as_ref().is_ok_and(|reply| Notice::of(reply.xdata()) == Notice::Crossed) {
            // What has moved may take no more writes.
            state.known.forget_all();
        }
        if let (Some(opens), Ok(reply)) = (effects.opens, outcome) {
            state.opened(opens, reply);
        }
        if let Some(lesson) = effects.lesson
            && state.known.epoch == epoch
            && self.child.sole() != Exclusivity::Nowhere
            && effects.watch.is_none_or(|watch| !state.has_overtaken(&lesson, outcome, &watch))
        {
            state.known.learn(lesson, outcome, Instant::now());
        }
    }
}

impl WriteBehindState {
    /// Whether this client may have changed what the reply to a lookup, stat or listing says since it was sent. The
    /// forecast must not learn from such a reply.
    fn has_overtaken(&self, lesson: &Lesson, outcome: &Outcome<Reply>, watch: &Watch) -> bool {
        let look = watch.look();
        if look.is_quiet() && self.queue.is_empty() {
            return false;
        }
        let is_changed = |directory: Gfid, name: &Bytes| {
            look.is_stale(directory, name, &Iatt::default())
                || self.queue.is_used(&InodeOrName::Name(directory, name.clone()))
        };
        match (lesson, outcome) {
            (Lesson::Found { parent, name }, _) => is_changed(*parent, name),
            (Lesson::Seen { gfid }, _) => !look.is_quiet() || self.queue.is_changed(&InodeOrName::Inode(*gfid)),
            (Lesson::Listed { directory }, Ok(Reply::ReaddirpReply(reply))) => {
                reply.entries.iter().any(|it| !it.stat.gfid.is_null() && is_changed(*directory, &it.entry.name))
            }
            _ => false,
        }
    }

    /// Drops from the forecast what a request is about to change.
    fn forget_what_changes(&mut self, request: &Request, change: Option<&Change>) {
        let Some(change) = change else { return };
        if let Request::Rename(rename) = request {
            self.known.moves(rename.old_parent, &rename.old_name);
        }
        self.known.forget(change);
    }

    /// The failure of an earlier change that this request has to report, if it is an fsync or a flush.
    fn take_failure(&mut self, request: &Request) -> Option<Errno> {
        match request {
            Request::Fsync(_) | Request::Fsyncdir(_) | Request::Flush(_) => {
                self.failures.hear(request.gfid()?, request.fd()?)
            }
            _ => None,
        }
    }

    /// Records that a request that was waited for has opened or emptied a file.
    fn opened(&mut self, opens: Opens, reply: &Reply) {
        let gfid = match reply {
            Reply::CreateReply(reply) => Some(reply.stat.gfid),
            _ => opens.gfid,
        };
        if let (Some(gfid), Some(fd)) = (gfid, opened_fd(reply)) {
            self.files.opened(fd, opens.flags);
            self.failures.opened(gfid, fd);
        }
        if let Some(gfid) = gfid.filter(|_| opens.flags & O_TRUNC != 0) {
            self.failures.emptied(gfid);
        }
    }
}

/// What a request opens, or empties.
struct Opens {
    /// `None` if the request names no inode. For a CREATE the gfid is taken from the reply.
    gfid: Option<Gfid>,
    /// The flags of open(2).
    flags: u32,
}

impl Opens {
    fn of(request: &Request) -> Option<Self> {
        let flags = match request {
            Request::Open(open) => open.flags,
            Request::Create(create) => create.flags,
            Request::Opendir(_) => 0,
            Request::Truncate(Truncate { offset: 0, .. }) | Request::Ftruncate(Ftruncate { offset: 0, .. }) => O_TRUNC,
            _ => return None,
        };
        Some(Self { gfid: request.gfid(), flags })
    }
}

fn until_open(request: &Request) -> Wait {
    request.gfid().map_or(Wait::All, |gfid| Wait::For(vec![(InodeOrName::Inode(gfid), Use::Alone)]))
}

/// Takes the directories' attributes out of the reply to a change of names. They lack the queued changes that it has
/// overtaken.
fn hide_parents(reply: &mut Reply) {
    match reply {
        Reply::CreateReply(reply) => reply.postparent = Iatt::default(),
        Reply::EntryReply(reply) => reply.postparent = Iatt::default(),
        Reply::ChangeReply(reply) => reply.post = Iatt::default(),
        Reply::RenameReply(reply) => (reply.postoldparent, reply.postnewparent) = Default::default(),
        _ => {}
    }
}

pub(super) fn opened_fd(reply: &Reply) -> Option<Fd> {
    match reply {
        Reply::OpenReply(reply) => Some(reply.fd),
        Reply::CreateReply(reply) => Some(reply.fd),
        _ => None,
    }
}
