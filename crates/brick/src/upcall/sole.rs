//! The sole client: as long as no other client works on the brick, one client may answer changes itself and send them
//! on later.
//!
//! Before the brick serves another client, it asks the sole client to send the changes that it has answered early
//! ([`Recalled::SOLE`]).
//!
//! [`Recalled::SOLE`]: mortar_types::Recalled::SOLE

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use mortar_types::fop::Statfs;
use mortar_types::{ClientId, Context, Exclusivity, FopKind, Gfid, Pid, Recalled};

use super::PromiseLayer;
use super::effects::Effect;

/// With less free space than this, or than 1/`ROOM_PART` of a small disk, clients may not answer changes early: such a
/// change must not fail with ENOSPC. It is more than a client writes between two questions whether it is the sole
/// client.
const ROOM_BYTES: u64 = 512 << 20;
const ROOM_PART: u64 = 16;
const ROOM_INODES: u64 = 10_000;

/// Which client is the sole client of the brick.
#[derive(Default)]
pub(super) struct SoleClient {
    /// The sole client's id; 0: none.
    client: AtomicU64,
    /// Held while the sole client is recalled, so that of several requests only the first sends the recall.
    pub(super) asking: tokio::sync::Mutex<()>,
    /// The sole client for which all other clients have dropped their caches. Locked while they do so.
    pub(super) confirmed: tokio::sync::Mutex<Option<ClientId>>,
    /// Options are being changed, so no client may become a sole client: what it learned now would soon be stale.
    rules_changes: AtomicUsize,
}

/// The rules by which the brick judges changes may be replaced until this is dropped.
pub struct RulesChange<'a>(&'a SoleClient);

impl Drop for RulesChange<'_> {
    fn drop(&mut self) {
        self.0.rules_changes.fetch_sub(1, Ordering::SeqCst);
    }
}

impl SoleClient {
    pub(super) fn is(&self, client: ClientId) -> bool {
        self.client.load(Ordering::SeqCst) == client.0
    }

    pub(super) fn other_than(&self, client: ClientId) -> Option<ClientId> {
        let sole = self.client.load(Ordering::SeqCst);
        (sole != 0 && sole != client.0).then_some(ClientId(sole))
    }

    /// Makes this client the sole one. Returns false if there is one already. Later requests of other clients see it
    /// here; the caller must then check for clients that were active earlier.
    pub(super) fn begin(&self, client: ClientId) -> bool {
        self.client.compare_exchange(0, client.0, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    pub(super) fn end(&self, client: ClientId) {
        // Another client may have become the sole client since.
        let _ = self.client.compare_exchange(client.0, 0, Ordering::SeqCst, Ordering::SeqCst);
    }
}

impl PromiseLayer {
    /// Notes that the client is active. If another client is the sole client, it must first send the changes that it
    /// has answered early. Returns `None` for an unknown client and for a background process.
    pub(super) async fn make_way(&self, client: ClientId) -> Option<Working> {
        let activity = self.clients.read().get(&client)?.activity.clone()?;
        // Note the activity before looking for a sole client: then this request sees a client that becomes the sole one
        // concurrently, or that client sees this request.
        let working = activity.begin(self.started.elapsed());
        while let Some(sole) = self.sole.other_than(client) {
            let _first = self.sole.asking.lock().await;
            if self.sole.other_than(client) == Some(sole) {
                self.tell_clients(&[sole], &[Effect::new(Gfid::NULL, Recalled::SOLE)]).await;
                self.sole.end(sole);
            }
        }
        Some(working)
    }

    /// Returns a guard to hold while options change that decide which changes are allowed. Clients answer changes early
    /// by what the brick has allowed so far, so they first send those changes and then learn the new rules.
    pub async fn change_rules(&self) -> RulesChange<'_> {
        self.sole.rules_changes.fetch_add(1, Ordering::SeqCst);
        let change = RulesChange(&self.sole);
        let mounts: Vec<ClientId> = {
            let clients = self.clients.read();
            clients.iter().filter(|(_, client)| client.promised.is_some()).map(|(id, _)| *id).collect()
        };
        self.tell_clients(&mounts, &[Effect::new(Gfid::NULL, Recalled::SOLE)]).await;
        change
    }

    /// Whether the client is the sole client of the whole brick, only of the inodes that it claims, or of nothing.
    pub(super) async fn standing(&self, client: ClientId) -> Exclusivity {
        let is_mount = self.clients.read().get(&client).is_some_and(|client| client.promised.is_some());
        if !is_mount || self.sole.rules_changes.load(Ordering::SeqCst) > 0 {
            return Exclusivity::Nowhere;
        }
        let is_alone = self.is_alone(client).await;
        // Even without free space the client stays registered and gets recalls, because it relies on its caches. Check
        // `sole` again: another client may have arrived meanwhile, and recalled the status before this reply grants it.
        match self.has_room().await {
            false => Exclusivity::Nowhere,
            true if is_alone && self.sole.is(client) => Exclusivity::Everywhere,
            true => Exclusivity::Claimed,
        }
    }

    async fn is_alone(&self, client: ClientId) -> bool {
        if !self.sole.is(client) && self.believing_at_rest(client).is_none() {
            return false;
        }
        let mut confirmed = self.sole.confirmed.lock().await;
        if self.sole.begin(client) {
            *confirmed = None;
            let is_unlocked = self.locked_by_others(client, None).is_empty();
            let Some(believing) = self.believing_at_rest(client).filter(|_| is_unlocked) else {
                self.sole.end(client);
                return false;
            };
            self.tell_clients(&believing, &[Effect::new(Gfid::NULL, 0)]).await;
            *confirmed = Some(client);
        }
        // As long as it is the sole client, no other client has had a reply since.
        *confirmed == Some(client)
    }

    /// The other clients that may still cache something. `None` if one of them was active within `alone_after`.
    fn believing_at_rest(&self, client: ClientId) -> Option<Vec<ClientId>> {
        let (now, time) = (self.started.elapsed(), self.options.read().alone_after);
        let mut believing = Vec::new();
        for (id, other) in self.clients.read().iter().filter(|(id, _)| **id != client) {
            let Some(activity) = &other.activity else { continue };
            if !activity.rests(now, time) {
                return None;
            }
            if other.promised.is_some_and(|promised| !activity.rests(now, promised)) {
                believing.push(*id);
            }
        }
        Some(believing)
    }

    async fn has_room(&self) -> bool {
        let request = Statfs { gfid: Gfid::ROOT, xdata: None };
        let ctx = Context { needs_spare_room: true, ..Context::internal(Pid(0)) };
        let Ok(reply) = self.inner.fop(&ctx, request).await else { return false };
        let free = reply.statfs;
        let bytes = |blocks: u64| blocks.saturating_mul(free.frsize);
        // File systems without a table of inodes report none at all.
        bytes(free.bavail) >= ROOM_BYTES.min(bytes(free.blocks) / ROOM_PART)
            && (free.files == 0 || free.ffree >= ROOM_INODES)
    }
}

/// A client's requests: how many are under way, and when the last one began.
#[derive(Default)]
pub(super) struct Activity {
    under_way: AtomicUsize,
    /// When the client's last request began: milliseconds since the brick's start. 0: never.
    last: AtomicU64,
}

impl Activity {
    pub(super) fn begin(self: Arc<Self>, now: Duration) -> Working {
        self.under_way.fetch_add(1, Ordering::SeqCst);
        self.last.store(milliseconds(now).max(1), Ordering::SeqCst);
        Working(self)
    }

    /// Whether the client has no request under way, and has begun none within `time`.
    pub(super) fn rests(&self, now: Duration, time: Duration) -> bool {
        let last = self.last.load(Ordering::SeqCst);
        self.under_way.load(Ordering::SeqCst) == 0 && (last == 0 || last + milliseconds(time) <= milliseconds(now))
    }
}

/// A request under way, until this is dropped.
pub(super) struct Working(Arc<Activity>);

impl Drop for Working {
    fn drop(&mut self) {
        let before = self.0.under_way.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(before > 0, "a request counts as under way until it ends");
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Whether a request shows or changes what the sole client may have changed.
pub(super) const fn counts(kind: FopKind) -> bool {
    use FopKind as K;
    !matches!(kind, K::Statfs | K::Ipc | K::Flush | K::Release | K::Releasedir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_is_it_at_a_time() {
        let (sole, one, other) = (SoleClient::default(), ClientId(1), ClientId(2));
        assert!(sole.begin(one) && !sole.begin(one) && !sole.begin(other));
        assert_eq!((sole.other_than(one), sole.other_than(other)), (None, Some(one)));
        sole.end(other);
        assert!(sole.is(one));
        sole.end(one);
        assert!(sole.begin(other));
    }

    #[test]
    fn a_client_rests_when_nothing_is_under_way_and_some_time_has_passed() {
        let (activity, second) = (Arc::new(Activity::default()), Duration::from_secs(1));
        assert!(activity.rests(second, 60 * second), "it has never done anything");
        let working = Arc::clone(&activity).begin(5 * second);
        assert!(!activity.rests(60 * second, second));
        drop(working);
        assert!(!activity.rests(5 * second, second) && activity.rests(6 * second, second));
    }
}
