//! Clients that the brick has lost touch with, because they do not answer or are not connected. Others go on without them.
//!
//! A silent client is *fenced*: what it believed, claimed and locked for itself is over, and its changes are refused
//! ([`Belief::FENCED`]) until they show that it has heard so. What it had answered before, it sends again and says so: the brick does that
//! unless another client has changed the same since ([`Belief::OVERTAKEN`]).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mortar_logic::overtaken::{Overtaken, Part};
use mortar_types::fop::Ipc;
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{
    Belief, ClientId, Context, Errno, FopKind, Outcome, Pid, RecallGuard, Recalled, Reply, Request, Upcall, keys,
};
use parking_lot::Mutex;

use super::CacheInvalidation;
use super::effects::{Effect, Effects};
use super::flags::{MODE, OWN, PERM, SIZE, XATTR, XATTR_REMOVED};

/// Mounts remembered that are gone or silent. Of a forgotten one, nobody knows since when.
const BEHIND_MAX: usize = 4096;
/// A lock that is waited for so long may be that of a silent client.
const SUSPICIOUS_AFTER: Duration = Duration::from_millis(100);
/// And as long as it is waited for, its holder may fall silent.
const SUSPICIOUS_EVERY: Duration = Duration::from_secs(1);

/// Identifies a mount, with the same number on all of its connections.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct MountId(pub(super) u64);

/// What clients change, and with which of them the brick has lost touch.
#[derive(Default)]
pub(super) struct Fences {
    state: Mutex<State>,
    /// Locked while clients are asked whether they are there.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    changes: Overtaken,
    /// By mount: how many changes had been done when the brick was last in touch with it.
    behind: HashMap<MountId, u64>,
}

/// A client's side of it.
#[derive(Debug)]
pub(super) struct Touch {
    /// The mount, the same for all of its connections.
    mount: MountId,
    /// It understands fences.
    is_fenceable: bool,
    /// The number of the last fence; 0: none.
    fence: AtomicU64,
    /// Nothing has come from it since it was fenced, or connected.
    is_behind: AtomicBool,
}

impl Fences {
    /// A client connects. With how many changes done the brick was last in touch with its mount.
    pub(super) fn connect(&self, mount: MountId, is_fenceable: bool) -> (Touch, u64) {
        let since = if is_fenceable { self.state.lock().lose_touch(mount, 0) } else { 0 };
        (Touch { mount, is_fenceable, fence: AtomicU64::new(0), is_behind: AtomicBool::new(is_fenceable) }, since)
    }

    pub(super) fn disconnect(&self, touch: &Touch) {
        if touch.is_fenceable {
            let mut state = self.state.lock();
            let done = state.changes.done();
            state.lose_touch(touch.mount, done);
        }
    }

    /// The client does not answer. The number of its fence, if it will understand that.
    fn fence(&self, touch: &Touch) -> Option<u64> {
        if !touch.is_fenceable {
            return None;
        }
        let mut state = self.state.lock();
        // Each fence has a number of its own, above those of all changes so far.
        state.changes.skip();
        let fence = state.changes.done();
        debug_assert!(
            fence > touch.fence.load(Ordering::SeqCst),
            "a new fence has a higher number than the client's last one"
        );
        state.lose_touch(touch.mount, fence);
        touch.is_behind.store(true, Ordering::SeqCst);
        touch.fence.store(fence, Ordering::SeqCst);
        Some(fence)
    }

    /// Refuses what a fenced client sent before it had heard of that.
    fn admit(&self, touch: &Touch, belief: Belief, request: &Request) -> Result<(), Errno> {
        if belief.fence != touch.fence.load(Ordering::SeqCst) {
            return if rests_on_belief(request) { Err(Belief::FENCED) } else { Ok(()) };
        }
        if touch.is_behind.load(Ordering::Relaxed) && touch.is_behind.swap(false, Ordering::SeqCst) {
            self.state.lock().behind.remove(&touch.mount);
        }
        Ok(())
    }

    pub(super) fn note(&self, touch: &Touch, effects: &[Effect]) {
        let mut state = self.state.lock();
        effects.iter().filter_map(part).for_each(|part| state.changes.note(part, touch.mount.0));
    }

    /// Whether another client has changed any of this after the first `since` changes.
    fn is_overtaken(&self, touch: &Touch, parts: &[Part<'_>], since: u64) -> bool {
        let state = self.state.lock();
        parts.iter().any(|part| state.changes.is_overtaken(*part, touch.mount.0, since))
    }
}

impl Touch {
    pub(super) const fn is_fenceable(&self) -> bool {
        self.is_fenceable
    }
}

impl State {
    /// The earliest loss counts until the mount is heard of again.
    fn lose_touch(&mut self, mount: MountId, done: u64) -> u64 {
        if self.behind.len() >= BEHIND_MAX && !self.behind.contains_key(&mount) {
            self.behind.clear();
        }
        *self.behind.entry(mount).or_insert(done)
    }
}

/// Whether a request may be sent only by a client that knows what others do: it changes something, or is to have it for the client itself.
const fn rests_on_belief(request: &Request) -> bool {
    use FopKind as K;
    match request {
        Request::Open(open) => open.flags & O_TRUNC != 0,
        Request::Ipc(ipc) => matches!(ipc.op, keys::IPC_SOLE | keys::IPC_CLAIM),
        request => {
            let kind = request.kind();
            kind.is_change() || matches!(kind, K::Inodelk | K::Finodelk | K::Entrylk | K::Fentrylk)
        }
    }
}

/// What a change replaces.
fn part(effect: &Effect) -> Option<Part<'_>> {
    match &effect.name {
        Some(name) => Some(Part::Name(effect.gfid, name)),
        None if effect.flags & SIZE != 0 => Some(Part::Contents(effect.gfid)),
        None if effect.flags & (MODE | OWN | PERM | XATTR | XATTR_REMOVED) != 0 => Some(Part::Attributes(effect.gfid)),
        None => None,
    }
}

impl CacheInvalidation {
    /// Refuses what a client must not do without knowing what others have done while it was silent or away.
    pub(super) async fn check_belief(&self, ctx: &Context, request: &Request) -> Outcome<()> {
        let touch = {
            let clients = self.clients.read();
            let Some(client) = clients.get(&ctx.client) else { return Ok(()) };
            self.fences.admit(&client.touch, ctx.belief, request)?;
            if ctx.belief.since.is_none() {
                return Ok(());
            }
            Arc::clone(&client.touch)
        };
        let (Some(since), true) = (ctx.belief.since, request.kind().is_change()) else { return Ok(()) };
        let victim = self.victim(request).await;
        let effects = Effects::of(request, None);
        let mut parts: Vec<Part<'_>> = effects.changes.iter().filter_map(part).collect();
        // A file that is removed or replaced goes with what others have written to it.
        parts.extend(victim.map(Part::Contents));
        if self.fences.is_overtaken(&touch, &parts, since) {
            let (fop, client) = (request.kind().label(), ctx.client.0);
            tracing::warn!(
                client,
                fop,
                "refused a change that another client has overtaken while its client was silent or away"
            );
            return Err(Belief::OVERTAKEN.into());
        }
        Ok(())
    }

    /// The client says nothing. What it believes, has claimed and has locked for itself holds up nobody any more, and it is told so.
    pub(super) async fn fence(&self, client: ClientId) {
        let Some(known) = self.clients.read().get(&client).cloned() else { return };
        tracing::warn!(
            client = client.0,
            "a client does not answer a recall, nor anything else; others go on without it"
        );
        // First, so that nothing comes from it between what follows.
        let fence = self.fences.fence(&known.touch);
        self.lose(client);
        self.lockers.forget_client(client);
        self.claims.forget_client(client);
        self.sole.end(client);
        if fence.is_some() {
            let revoke = Ipc { op: keys::IPC_REVOKE, xdata: None };
            if let Err(failure) = self.inner.fop(&Context { client, ..Context::internal(Pid(0)) }, revoke).await {
                tracing::warn!(client = client.0, errno = %failure.errno, "the locks of a silent client stay");
            }
        }
        let recalled = if fence.is_some() { Recalled::fenced() } else { Recalled::everything() };
        let (id, what) = (fence.unwrap_or(0), [recalled].into());
        known.sink.upcall(Upcall::Recall { id, what, release: RecallGuard::default() });
    }

    /// Performs a request for a lock. While another client has the lock, all others are asked whether they are there.
    pub(super) async fn lock_inode(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let mut call = std::pin::pin!(self.watched(ctx, request, true));
        let mut patience = SUSPICIOUS_AFTER;
        loop {
            match tokio::time::timeout(patience, &mut call).await {
                Ok(Err(failure)) if failure.errno == Errno::EAGAIN => {
                    if let Some(upcall) = self.me.upgrade() {
                        let client = ctx.client;
                        tokio::spawn(async move { upcall.look_for_silent(client).await });
                    }
                    return Err(failure);
                }
                Ok(outcome) => return outcome,
                Err(_) => {
                    tokio::select! {
                        outcome = &mut call => return outcome,
                        () = self.look_for_silent(ctx.client) => patience = SUSPICIOUS_EVERY,
                    }
                }
            }
        }
    }

    /// Asks all clients but one whether they are there, and gives up those that do not answer.
    async fn look_for_silent(&self, but: ClientId) {
        // Somebody else asks already.
        let Ok(_asking) = self.fences.asking.try_lock() else { return };
        let clients: Vec<ClientId> = {
            let clients = self.clients.read();
            let others = clients.iter().filter(|(id, client)| **id != but && client.touch.is_fenceable);
            others.map(|(id, _)| *id).collect()
        };
        self.tell_clients(&clients, &[]).await;
    }
}

/// By what a mount is known whose connections say nothing in common.
pub(super) fn unnamed(client: ClientId) -> MountId {
    // Names become hashes, of which hardly any is as small.
    MountId(client.0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortar_types::fop::{Read, Write};
    use mortar_types::{Fd, Gfid};

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);

    fn write() -> Request {
        Write { gfid: FILE, fd: Fd(1), offset: 0, flags: 0, data: Bytes::new(), xdata: None }.into()
    }

    #[test]
    fn a_fenced_client_changes_nothing_until_it_knows() {
        let fences = Fences::default();
        let (touch, _) = fences.connect(MountId(1), true);
        let old = Belief::default();
        assert_eq!(fences.admit(&touch, old, &write()), Ok(()));
        let fence = fences.fence(&touch).expect("it understands fences");
        let read = Read { gfid: FILE, fd: Fd(1), offset: 0, size: 1, flags: 0, xdata: None }.into();
        assert_eq!(fences.admit(&touch, old, &write()), Err(Belief::FENCED));
        assert_eq!(fences.admit(&touch, old, &read), Ok(()));
        assert_eq!(fences.admit(&touch, Belief { fence, since: None }, &write()), Ok(()));
        assert!(fences.fence(&touch) > Some(fence), "each has its own number");
    }

    #[test]
    fn a_mount_hears_since_when_it_was_away() {
        let (fences, contents) = (Fences::default(), [Effect::new(FILE, SIZE)]);
        let (other, _) = fences.connect(MountId(2), true);
        let (touch, since) = fences.connect(MountId(1), true);
        assert_eq!(since, 0, "nobody knows since when");
        fences.note(&other, &contents);
        fences.admit(&touch, Belief::default(), &write()).expect("it is in touch");
        fences.disconnect(&touch);
        fences.note(&other, &contents);
        // The answer is lost, and it connects once more.
        let (lost, first) = fences.connect(MountId(1), true);
        fences.disconnect(&lost);
        fences.note(&other, &contents);
        let (touch, since) = fences.connect(MountId(1), true);
        assert_eq!((first, since), (1, 1));
        assert!(fences.is_overtaken(&touch, &[Part::Contents(FILE)], since));
        assert!(!fences.is_overtaken(&touch, &[Part::Contents(Gfid::ROOT)], since));
    }
}
