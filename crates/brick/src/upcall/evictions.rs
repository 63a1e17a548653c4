//! Clients that the brick has lost touch with, because they do not answer or are not connected. The other clients
//! continue without them.
//!
//! A silent client is *evicted*: it loses its promises, its claims and the locks that it took for its own use. Its
//! changes are refused ([`Belief::EVICTED`]) until they carry the number of the eviction. The client then resends the
//! changes that it had answered early, marked as such. The brick performs each unless another client has changed the
//! same part since ([`Belief::OVERTAKEN`]).
//!
//! Each replica judges a late change for itself. One that performs it has not had the newer change yet, and the heal
//! brings that order to all.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use mortar_logic::locks::MountId;
use mortar_logic::overtaken::{ChangedPart, Overtaken};
use mortar_types::fop::Lookup;
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{
    Belief, ClientId, Context, Dict, Errno, FopKind, Gfid, Outcome, Pid, RecallGuard, Recalled, Request, Upcall, Value,
    keys,
};
use parking_lot::Mutex;

use super::PromiseLayer;
use super::effects::{Effect, Effects};
use super::flags::{MODE, NLINK, OWN, PERM, RENAME, SIZE, XATTR, XATTR_REMOVED};

/// The most disconnected or silent mounts remembered. A forgotten mount counts as out of touch since the brick's start.
const BEHIND_MAX: usize = 4096;

/// What clients change, and with which of them the brick has lost touch.
#[derive(Default)]
pub(super) struct Evictions {
    state: Mutex<EvictionTable>,
    /// Locked while clients are asked whether they are there.
    pub(super) asking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct EvictionTable {
    changes: Overtaken,
    /// By mount: how many changes had been done when the brick was last in touch with it.
    behind: HashMap<MountId, u64>,
}

/// Whether and how often a client was evicted.
#[derive(Debug)]
pub(super) struct ClientEviction {
    /// The mount, the same for all of its connections.
    mount: MountId,
    /// The client understands evictions.
    is_evictable: bool,
    /// The number of the last eviction; 0: none.
    eviction: AtomicU64,
    /// No request with the current eviction number has arrived since the client was evicted or connected.
    is_behind: AtomicBool,
}

impl Evictions {
    /// Registers a new connection. Also returns how many changes were done when the brick was last in touch with its
    /// mount.
    pub(super) fn connect(&self, mount: MountId, is_evictable: bool) -> (ClientEviction, u64) {
        let since = if is_evictable { self.state.lock().lose_touch(mount, 0) } else { 0 };
        (
            ClientEviction {
                mount,
                is_evictable,
                eviction: AtomicU64::new(0),
                is_behind: AtomicBool::new(is_evictable),
            },
            since,
        )
    }

    pub(super) fn disconnect(&self, touch: &ClientEviction) {
        if touch.is_evictable {
            let mut state = self.state.lock();
            let done = state.changes.done();
            state.lose_touch(touch.mount, done);
        }
    }

    /// Evicts a silent client. Returns the number of the eviction; `None` if the client does not understand evictions.
    fn evict(&self, touch: &ClientEviction) -> Option<u64> {
        if !touch.is_evictable {
            return None;
        }
        let mut state = self.state.lock();
        // Each eviction has a number of its own, above those of all changes so far.
        state.changes.skip();
        let eviction = state.changes.done();
        debug_assert!(
            eviction > touch.eviction.load(Ordering::SeqCst),
            "a new eviction has a higher number than the client's last one"
        );
        state.lose_touch(touch.mount, eviction);
        touch.is_behind.store(true, Ordering::SeqCst);
        touch.eviction.store(eviction, Ordering::SeqCst);
        Some(eviction)
    }

    /// Refuses what an evicted client sent before it learned of the eviction.
    fn admit(&self, touch: &ClientEviction, belief: Belief, request: &Request) -> Result<(), Errno> {
        if belief.eviction != touch.eviction.load(Ordering::SeqCst) {
            return if rests_on_belief(request) { Err(Belief::EVICTED) } else { Ok(()) };
        }
        if touch.is_behind.load(Ordering::Relaxed) && touch.is_behind.swap(false, Ordering::SeqCst) {
            self.state.lock().behind.remove(&touch.mount);
        }
        Ok(())
    }

    pub(super) fn note(&self, touch: &ClientEviction, effects: &[Effect]) {
        let mut state = self.state.lock();
        effects.iter().filter_map(part).for_each(|part| state.changes.note(part, touch.mount.0));
    }

    /// Whether another client has changed any of this after the first `since` changes.
    fn is_overtaken(&self, touch: &ClientEviction, parts: &[ChangedPart<'_>], since: u64) -> bool {
        let state = self.state.lock();
        parts.iter().any(|part| state.changes.is_overtaken(*part, touch.mount.0, since))
    }

    /// Whether another client has changed anything of an inode after the first `since` changes.
    fn is_touched(&self, touch: &ClientEviction, gfid: Gfid, since: u64) -> bool {
        self.state.lock().changes.is_touched(gfid, touch.mount.0, since)
    }
}

impl ClientEviction {
    pub(super) const fn is_evictable(&self) -> bool {
        self.is_evictable
    }

    /// Whether the client was evicted, and has not been heard from since.
    pub(super) fn is_evicted(&self) -> bool {
        self.eviction.load(Ordering::SeqCst) != 0 && self.is_behind.load(Ordering::SeqCst)
    }
}

impl EvictionTable {
    /// Notes that the brick lost touch with a mount after `done` changes, and returns the count in force: the earliest
    /// one stays until the mount is heard from again.
    fn lose_touch(&mut self, mount: MountId, done: u64) -> u64 {
        if self.behind.len() >= BEHIND_MAX && !self.behind.contains_key(&mount) {
            self.behind.clear();
        }
        *self.behind.entry(mount).or_insert(done)
    }
}

/// Whether an evicted client must not send this request: it changes something, takes an inodelk or entrylk, makes a
/// claim, or asks to be the sole client.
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

/// The part of an inode that a change overwrites; `None` if it changes only times or marks.
fn part(effect: &Effect) -> Option<ChangedPart<'_>> {
    match &effect.name {
        Some(name) => Some(ChangedPart::Name(effect.gfid, name)),
        None if effect.flags & SIZE != 0 => Some(ChangedPart::Contents(effect.gfid)),
        None if effect.flags & (MODE | OWN | PERM | XATTR | XATTR_REMOVED) != 0 => {
            Some(ChangedPart::Attributes(effect.gfid))
        }
        None if effect.flags & (NLINK | RENAME) != 0 => Some(ChangedPart::Links(effect.gfid)),
        None => None,
    }
}

impl PromiseLayer {
    /// Refuses what a client must not do without knowing what others have done while it was silent or away.
    pub(super) async fn check_belief(&self, ctx: &Context, request: &Request) -> Outcome<()> {
        let touch = {
            let clients = self.clients.read();
            let Some(client) = clients.get(&ctx.client) else { return Ok(()) };
            self.evictions.admit(&client.touch, ctx.belief, request)?;
            if ctx.belief.since.is_none() {
                return Ok(());
            }
            Arc::clone(&client.touch)
        };
        let (Some(since), true) = (ctx.belief.since, request.kind().is_change()) else { return Ok(()) };
        let victim = self.victim(request).await;
        let effects = Effects::of(request, None);
        let mut parts: Vec<ChangedPart<'_>> = effects.changes.iter().filter_map(part).collect();
        // Removing or replacing a file also destroys what other clients have written to it.
        parts.extend(victim.map(ChangedPart::Contents));
        // A MKDIR replaces nothing, and others may already use the directory that its first attempt has made.
        let may_replace = request.kind() != FopKind::Mkdir;
        if self.evictions.is_overtaken(&touch, &parts, since)
            || may_replace && self.has_newer(ctx, &touch, &parts, since).await
        {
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

    /// Whether the stored times show a change after this one. Only those count that clients have stamped: the disk's own
    /// also move with marks and heals.
    async fn has_newer(&self, ctx: &Context, touch: &ClientEviction, parts: &[ChangedPart<'_>], since: u64) -> bool {
        let Some(time) = ctx.time else { return false };
        for part in parts {
            let (gfid, parent, name) = match *part {
                ChangedPart::Contents(gfid) | ChangedPart::Attributes(gfid) | ChangedPart::Links(gfid) => {
                    (gfid, Gfid::NULL, Bytes::new())
                }
                ChangedPart::Name(parent, name) => (Gfid::NULL, parent, Bytes::copy_from_slice(name)),
            };
            let xdata = Some(Dict::new().with(keys::XATTR_MDATA, Value::Uint(64)));
            let lookup = Lookup { gfid, parent, flags: 0, name, xdata };
            if let Ok(found) = self.inner.fop(&Context::internal(Pid::SELF_HEAL_DAEMON), lookup).await
                && found.xdata.is_some_and(|xdata| xdata.contains(keys::XATTR_MDATA))
                && part.is_newer(&found.stat, time, self.evictions.is_touched(touch, found.stat.gfid, since))
            {
                return true;
            }
        }
        false
    }

    /// Refuses what a client that is evicted or gone by now must not do.
    pub(super) fn check_touch(&self, ctx: &Context, request: &Request) -> Result<(), Errno> {
        if !rests_on_belief(request) {
            return Ok(());
        }
        let clients = self.clients.read();
        self.evictions.admit(&clients.get(&ctx.client).ok_or(Errno::ENOTCONN)?.touch, ctx.belief, request)
    }

    /// Evicts a silent client: ends its promises, claims and own locks so that they delay no other client, and tells it
    /// so.
    pub(super) fn evict(&self, client: ClientId) {
        let Some(known) = self.clients.read().get(&client).cloned() else { return };
        tracing::warn!(
            client = client.0,
            "a client does not answer a recall, nor anything else; others go on without it"
        );
        if known.is_expendable {
            // It has nothing to lose but its locks, and begins its work again on the next connection.
            return known.sink.disconnect();
        }
        // Evict first, so that no change of the client is admitted between the following steps.
        let eviction = self.evictions.evict(&known.touch);
        self.orphans.give_up(client);
        self.lose(client);
        self.claims.forget_client(client);
        self.sole.end(client);
        if eviction.is_some() {
            self.locks.revoke(client);
        }
        // Other requests need not wait for their own recalls to run out.
        self.recalls.give_up(client);
        let recalled = if eviction.is_some() { Recalled::evicted() } else { Recalled::everything() };
        let (id, what) = (eviction.unwrap_or(0), [recalled].into());
        known.sink.upcall(Upcall::Recall { id, what, release: RecallGuard::default() });
    }
}

/// The id of a mount that gives no name common to its connections.
pub(super) fn unnamed(client: ClientId) -> MountId {
    // The ids of named mounts are hashes, which are very unlikely to be this small.
    MountId(client.0)
}

#[cfg(test)]
mod tests {
    use mortar_types::Fd;
    use mortar_types::fop::{Read, Write};

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);

    fn write() -> Request {
        Write::new(FILE, Fd(1), 0, Bytes::new()).into()
    }

    #[test]
    fn an_evicted_client_changes_nothing_until_it_knows() {
        let evictions = Evictions::default();
        let (touch, _) = evictions.connect(MountId(1), true);
        let old = Belief::default();
        assert_eq!(evictions.admit(&touch, old, &write()), Ok(()));
        let eviction = evictions.evict(&touch).expect("it understands evictions");
        let read = Read { gfid: FILE, fd: Fd(1), offset: 0, size: 1, flags: 0, xdata: None }.into();
        assert_eq!(evictions.admit(&touch, old, &write()), Err(Belief::EVICTED));
        assert_eq!(evictions.admit(&touch, old, &read), Ok(()));
        assert_eq!(evictions.admit(&touch, Belief { eviction, since: None }, &write()), Ok(()));
        assert!(evictions.evict(&touch) > Some(eviction), "each has its own number");
    }

    #[test]
    fn a_mount_hears_since_when_it_was_away() {
        let (evictions, contents) = (Evictions::default(), [Effect::new(FILE, SIZE)]);
        let (other, _) = evictions.connect(MountId(2), true);
        let (touch, since) = evictions.connect(MountId(1), true);
        assert_eq!(since, 0, "nobody knows since when");
        evictions.note(&other, &contents);
        evictions.admit(&touch, Belief::default(), &write()).expect("it is in touch");
        evictions.disconnect(&touch);
        evictions.note(&other, &contents);
        // The answer is lost, and it connects once more.
        let (lost, first) = evictions.connect(MountId(1), true);
        evictions.disconnect(&lost);
        evictions.note(&other, &contents);
        let (touch, since) = evictions.connect(MountId(1), true);
        assert_eq!((first, since), (1, 1));
        assert!(evictions.is_overtaken(&touch, &[ChangedPart::Contents(FILE)], since));
        assert!(!evictions.is_overtaken(&touch, &[ChangedPart::Contents(Gfid::ROOT)], since));
    }
}
