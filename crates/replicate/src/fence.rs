//! Working without a brick, with a witness (`cluster.quorum-type witness`).
//!
//! A client has the pool fence one brick of a pair before it changes the other one alone, believes the other one's answer
//! alone, or accuses the brick. The pool fences only one of the two. So the brick that is not fenced has every
//! acknowledged change, and is never accused. A fence is believed for a short time without asking again; lifting one takes
//! longer than that.
//!
//! Without a witness, a client asks at the same places whether a new brick doubts the copies that are left
//! ([`crate::Newcomers`]). And work that no user has asked for must not split the copies: neither a mover's
//! ([`WithinReach`]) nor a reader's repair ([`Context::only_reads`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use mortar_logic::replicate::changelog::Keys;
use mortar_logic::replicate::quorum::Quorum;
use mortar_logic::replicate::verdict::{Answer, Mark, Verdict};
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_types::fop::{LockType, Statfs};
use mortar_types::{ChildSet, Context, Errno, Fops, Gfid, Outcome, Pid, Request, SubvolId, SubvolMap, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Newcomers, Options};

/// How long a fence is believed without asking again. Lifting a fence waits longer than this between its two steps.
pub const BELIEVED_FOR: Duration = Duration::from_secs(2);
/// How long a refusal stands, so that requests do not wait for an absent pool one after the other.
const REFUSED_FOR: Duration = Duration::from_millis(100);

/// Decides which brick of a pair clients may work without.
#[async_trait]
pub trait Witness: Send + Sync {
    /// Fences a child: from now on no client may work with it alone. Fails with EROFS when it has changes that the other child
    /// misses.
    async fn fence(&self, child: SubvolId) -> Result<(), Errno>;

    /// When the child's own fence was last lifted, as of the last time that the other child was fenced.
    fn lifted_at(&self, _child: SubvolId) -> Option<Instant> {
        None
    }

    /// Whether it leaves the decision to others, so that a refusal says nothing about the copies.
    fn abstains(&self) -> bool {
        false
    }

    /// How long a fence holds without asking again.
    fn believed_for(&self) -> Duration {
        BELIEVED_FOR
    }
}

/// Stands in for a witness where the copies can split: it leaves out no brick that other clients may be using alone.
///
/// A mover runs on a server, and still reaches that server's bricks when the server is cut off. It would move their old
/// files while the mounts change the other copies.
pub struct WithinReach {
    bricks: Vec<Arc<dyn Fops>>,
}

impl WithinReach {
    /// `None` if the set cannot split.
    pub fn new(options: &Options, bricks: &[Arc<dyn Fops>]) -> Option<Self> {
        options.can_split().then(|| Self { bricks: bricks.to_vec() })
    }
}

#[async_trait]
impl Witness for WithinReach {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        let brick = &self.bricks[child.0];
        if brick.is_stopped() {
            return Ok(());
        }
        // A brick that is full or sick still answers. `is_up` cannot tell that: calls fail before their connection's end is noted.
        match brick.fop(&Context::internal(Pid::REBALANCE), Statfs { gfid: Gfid::ROOT, xdata: None }).await {
            Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::ETIMEDOUT) => Err(Errno::ENOTCONN),
            _ => Ok(()),
        }
    }

    /// Nothing keeps a brick within reach.
    fn believed_for(&self) -> Duration {
        Duration::ZERO
    }
}

/// What the witness has last said about a child.
#[derive(Clone, Copy)]
struct Ruling {
    answer: Result<(), Errno>,
    until: Instant,
}

pub(crate) struct Fences {
    children: Arc<Children>,
    bricks: SubvolMap<Arc<dyn Fops>>,
    marks: Keys,
    newcomers: Newcomers,
    witness: OnceLock<Arc<dyn Witness>>,
    /// The pool is the witness.
    is_witnessed: bool,
    /// Decides about the repairs of readers.
    for_readers: Option<WithinReach>,
    rulings: Mutex<SubvolMap<Option<Ruling>>>,
    /// Held while the witness is asked.
    asking: tokio::sync::Mutex<()>,
    is_retired: AtomicBool,
}

impl Fences {
    pub(crate) fn new(children: Arc<Children>, options: &Options) -> Self {
        let bricks = SubvolMap::from_fn(children.len(), |id| Arc::clone(children.get(id)));
        let rulings = Mutex::new(SubvolMap::filled(children.len(), None));
        let (newcomers, witness, asking, is_retired) = Default::default();
        let all: Vec<_> = bricks.iter().map(|(_, brick)| Arc::clone(brick)).collect();
        let for_readers = WithinReach::new(options, &all);
        let (marks, is_witnessed) = (options.keys.clone(), options.witness);
        Self { children, bricks, marks, newcomers, witness, is_witnessed, for_readers, rulings, asking, is_retired }
    }

    /// The children that are not known to have been filled.
    pub(crate) fn filling(&self) -> ChildSet {
        self.newcomers.filling(&self.bricks)
    }

    /// The children that may have been behind when a new one joined.
    pub(crate) fn doubted(&self) -> ChildSet {
        self.newcomers.doubted(&self.bricks, self.children.up())
    }

    pub(crate) async fn ask_newcomers(&self) {
        self.newcomers.ask(&self.bricks, &self.marks).await;
    }

    pub(crate) fn set_witness(&self, witness: Arc<dyn Witness>) {
        // The first witness stays: a layer belongs to one pool.
        let _ = self.witness.set(witness);
    }

    /// Asks for no more fences. A layer that has a successor does not hear of children that return, and a wait for a lock
    /// may end in it at any later time.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// See [`Witness::abstains`].
    pub(crate) fn abstains(&self) -> bool {
        self.witness.get().is_some_and(|witness| witness.abstains())
    }

    /// Before an operation: fences the children that cannot take part.
    pub(crate) async fn fence_missing(&self, ctx: &Context, request: &Request) -> Outcome<()> {
        if ends_something(request) {
            return Ok(());
        }
        if request.kind().is_change() {
            self.check_repair(ctx, self.children.everybody().minus(self.children.up())).await?;
        }
        self.fence_all_but(self.children.up()).await
    }

    /// As [`Children::check_locks`]. With a witness, a connection that has lasted proves too little: while its brick was
    /// fenced, the other one may have passed a POSIX lock on. If that one has returned, or the fence was lifted while
    /// the change waited, the lock must be reclaimed first.
    pub(crate) fn check_locks(&self, ctx: &Context) -> Outcome<()> {
        let was_lifted = ctx.locked_at.is_some() && !self.lifted_since_locks(ctx, self.children.up()).is_empty();
        if self.is_witnessed && (was_lifted || has_returned_since_locks(&self.children, ctx)) {
            return Err(Errno::ENOTCONN.into());
        }
        self.children.check_locks(ctx)
    }

    /// Fences the other child, so that `vouching` alone decides about the caller's POSIX locks. Returns `vouching` if it
    /// is fenced itself, or was since the locks were known to be held.
    pub(crate) async fn outdated(&self, ctx: &Context, vouching: ChildSet) -> Outcome<ChildSet> {
        let Some(witness) = self.witness.get().filter(|_| self.is_witnessed) else { return Ok(ChildSet::NONE) };
        for id in self.children.everybody().minus(vouching).iter() {
            match self.ruling(&**witness, id).await {
                Ok(()) => {}
                Err(Errno::EROFS | Errno::EPERM) => return Ok(vouching),
                Err(_) => return Err(Quorum::ERRNO.into()),
            }
        }
        Ok(self.lifted_since_locks(ctx, vouching))
    }

    fn lifted_since_locks(&self, ctx: &Context, children: ChildSet) -> ChildSet {
        let lifted_at = |id| self.witness.get()?.lifted_at(id).map(Instant::into_std);
        children.filter(|id| lifted_at(id) > ctx.locks_safe_until)
    }

    /// Before a request is sent to `members` alone. A request to no child needs no fence: it fails anyway.
    pub(crate) async fn fence_all_but(&self, members: ChildSet) -> Outcome<()> {
        if members.is_empty() { Ok(()) } else { self.fence(self.children.everybody().minus(members)).await }
    }

    /// Before `replies` are believed: fences the children that were not asked, or could not tell what they have.
    pub(crate) async fn fence_silent<T: Sync>(&self, replies: &Replies<T>) -> Outcome<()> {
        let (heard, everybody) = (answered(replies), self.children.everybody());
        let needs_ruling = self.witness.get().is_some() && !heard.is_empty() && heard != everybody;
        if needs_ruling && heard.and(self.children.up()).is_empty() {
            // This client has lost all children, which speaks against none of them.
            cov_mark::hit!(last_answer_fences_nobody);
            return Err(Errno::ENOTCONN.into());
        }
        self.fence_all_but(heard).await
    }

    /// Returns the verdict on a change, once the children that it leaves out are fenced. If one must not be fenced, the
    /// change is in doubt, and no copy is accused. `gone`: the children from which another client has removed the inode.
    pub(crate) async fn confirm(&self, ctx: &Context, verdict: Verdict, replies: &Replies, gone: ChildSet) -> Verdict {
        let fenced = match verdict.mark {
            Mark::Accuse(missed) => match self.check_repair(ctx, missed.minus(gone)).await {
                Ok(()) => self.fence(missed.minus(gone)).await,
                refused => refused,
            },
            Mark::Clean | Mark::StayDirty => self.fence_all_but(answered(replies).or(gone)).await,
        };
        match fenced {
            Ok(()) => verdict,
            // The lead's client makes the change itself after this error, and may go on without a full copy.
            Err(refusal) if self.abstains() => {
                Verdict { answer: Answer::Error(refusal.errno), mark: Mark::StayDirty, ..verdict }
            }
            Err(refusal) => {
                // The copy that must not be left out may be there, and full.
                let mut errnos = replies.iter().filter_map(|(_, reply)| Some(reply.as_ref()?.as_ref().err()?.errno));
                let errno =
                    errnos.find(|errno| matches!(*errno, Errno::ENOSPC | Errno::EDQUOT)).unwrap_or(refusal.errno);
                Verdict { answer: Answer::Error(errno), mark: Mark::StayDirty, ..verdict }
            }
        }
    }

    /// Fails unless the pool, and the new bricks of a quorum, allow work without `children`.
    pub(crate) async fn fence(&self, children: ChildSet) -> Outcome<()> {
        let Some(witness) = self.witness.get() else { return self.check_doubts(children).await };
        for id in children.iter() {
            self.ruling(&**witness, id).await.map_err(|_| Quorum::ERRNO)?;
        }
        Ok(())
    }

    /// Fails if the change is a reader's repair, and other clients may be using one of `left_out` alone.
    async fn check_repair(&self, ctx: &Context, left_out: ChildSet) -> Outcome<()> {
        let Some(reach) = self.for_readers.as_ref().filter(|_| ctx.only_reads) else { return Ok(()) };
        for id in left_out.iter() {
            reach.fence(id).await.map_err(|_| Quorum::ERRNO)?;
        }
        Ok(())
    }

    async fn check_doubts(&self, absent: ChildSet) -> Outcome<()> {
        let members = self.children.everybody().minus(absent);
        let is_allowed = || self.newcomers.allow(&self.bricks, members);
        // What is no quorum at all is refused elsewhere, with its own reason.
        if absent.is_empty() || !self.children.is_quorum(members) || is_allowed() {
            return Ok(());
        }
        Box::pin(self.ask_newcomers()).await;
        if is_allowed() {
            return Ok(());
        }
        tracing::warn!(layer = %self.children.layer, "only a new brick and one that may be behind are left");
        Err(Quorum::ERRNO.into())
    }

    /// The witness's answer to a request to fence the child.
    async fn ruling(&self, witness: &dyn Witness, id: SubvolId) -> Result<(), Errno> {
        match self.last_answer(id) {
            Some(answer) => answer,
            None if self.is_retired.load(Ordering::Relaxed) => Err(Errno::ENOTCONN),
            None => Box::pin(self.ask(witness, id)).await,
        }
    }

    async fn ask(&self, witness: &dyn Witness, id: SubvolId) -> Result<(), Errno> {
        let _asking = self.asking.lock().await;
        if let Some(answer) = self.last_answer(id) {
            return answer;
        }
        let asked = Instant::now();
        let ruling = match witness.fence(id).await {
            Ok(()) => Ruling { answer: Ok(()), until: asked + witness.believed_for() },
            Err(errno) => {
                tracing::warn!(child = id.0, %errno, layer = %self.children.layer, "work without this brick is not allowed");
                Ruling { answer: Err(errno), until: Instant::now() + REFUSED_FOR }
            }
        };
        self.rulings.lock()[id] = Some(ruling);
        ruling.answer
    }

    /// Whether all of `children` are known to be fenced, without asking.
    pub(crate) fn are_fenced(&self, children: ChildSet) -> bool {
        children.iter().all(|id| self.last_answer(id) == Some(Ok(())))
    }

    /// `None` if the witness must be asked.
    fn last_answer(&self, id: SubvolId) -> Option<Result<(), Errno>> {
        self.rulings.lock()[id].filter(|ruling| Instant::now() < ruling.until).map(|ruling| ruling.answer)
    }
}

/// Whether a child has come up since the caller's POSIX locks were known to be held.
pub(crate) fn has_returned_since_locks(children: &Children, ctx: &Context) -> bool {
    ctx.locked_at.is_some_and(|moment| children.up_since(moment) != children.up())
}

/// The children whose reply says something about their copy.
fn answered<T>(replies: &Replies<T>) -> ChildSet {
    replies.select(|_, reply| match reply {
        // The refusal of an outdated layout is an EIO too.
        Some(Err(failure)) if failure.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::PREOP_CHECK_FAILED)) => {
            cov_mark::hit!(refusal_of_a_layout_is_an_answer);
            true
        }
        Some(Err(failure)) => !matches!(failure.errno, Errno::ENOTCONN | Errno::ETIMEDOUT | Errno::EIO),
        reply => reply.is_some(),
    })
}

/// Whether the request gives something back. Such a request is never refused, or a lock or an open file would stay for ever.
const fn ends_something(request: &Request) -> bool {
    if let Request::Lk(lk) = request {
        return matches!(lk.kind, LockType::Unlock);
    }
    matches!(
        request,
        Request::Release(_)
            | Request::Releasedir(_)
            | Request::Flush(_)
            | Request::Inodelk(_)
            | Request::Finodelk(_)
            | Request::Entrylk(_)
            | Request::Fentrylk(_)
    )
}
