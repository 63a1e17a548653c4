//! Grants and recalls delegations: the POSIX locks under which a mount answers its applications itself
//! (`docs/adr/0028-a-lock-is-reclaimed-or-lost.md`). A delegation gives way to every other request.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::locks::{Action, Contention, OnConflict, Posixlk};
use mortar_types::fop::{Flock, LockType};
use mortar_types::{Context, Errno, Fd, Gfid, keys};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{LockAnswer, Locks, caller};

/// After a start, mounts reclaim their locks within this time. A delegation would take them away.
const OFFERED_AFTER: Duration = Duration::from_secs(2);
/// A delegation that is not returned within this time counts as any other lock: its mount may have granted all of it.
const RETURNED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Delegations {
    /// For each file, the number of requests that no delegation may get ahead of. Lock this after a table.
    wanted: Mutex<HashMap<Gfid, usize>>,
    pub(super) returned: Notify,
}

/// Keeps delegations from a file until it is dropped.
pub(super) struct Undelegated<'a>(&'a Delegations, Gfid);

impl Drop for Undelegated<'_> {
    fn drop(&mut self) {
        let mut wanted = self.0.wanted.lock();
        if let Some(count @ 2..) = wanted.remove(&self.1) {
            wanted.insert(self.1, count - 1);
        }
    }
}

impl Locks {
    pub(super) fn offers_delegations(&self) -> bool {
        self.started.elapsed() >= OFFERED_AFTER
    }

    pub(super) async fn delegate(&self, request: &Posixlk) -> LockAnswer {
        self.ask(request.gfid, |table, ticket, now| match self.delegations.wanted.lock().contains_key(&request.gfid) {
            true => vec![Action::Deny(ticket, Errno::EAGAIN)],
            false => table.handle_posixlk(request.clone(), OnConflict::Fail, ticket, now),
        })
        .await
    }

    /// A mover leaves a locked file where it is, so it must count only the locks that applications have.
    pub(super) async fn recall_for_mover(&self, ctx: &Context, gfid: Gfid) {
        let flock = Flock { kind: LockType::Write, whence: 0, start: 0, len: 0, pid: 0, owner: ctx.lk_owner.clone() };
        self.recall_delegations(&Posixlk { gfid, caller: caller(ctx), fd: Fd::ANONYMOUS, flock }).await;
    }

    /// Recalls the delegations that the request conflicts with, and waits for them.
    pub(super) async fn recall_delegations(&self, request: &Posixlk) -> Undelegated<'_> {
        let gfid = request.gfid;
        *self.delegations.wanted.lock().entry(gfid).or_default() += 1;
        let (undelegated, mut deadline) = (Undelegated(&self.delegations, gfid), None);
        loop {
            let returned = self.delegations.returned.notified();
            let mut in_way = self.shard(gfid).lock().table.posix_in_way(request);
            in_way.retain(|holder| holder.owner.is_delegation());
            if in_way.is_empty() {
                return undelegated;
            }
            let deadline = *deadline.get_or_insert_with(|| {
                for holder in in_way {
                    let domain = Bytes::from_static(keys::DELEGATIONS.as_bytes());
                    self.notify(holder.client, Contention::Inodelk { gfid, flock: request.flock.clone(), domain });
                }
                Instant::now() + RETURNED_WITHIN
            });
            if tokio::time::timeout_at(deadline, returned).await.is_err() {
                return undelegated;
            }
        }
    }
}
