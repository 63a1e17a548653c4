//! The rotation of keys. The log marks keys as due; a host that hears so makes a successor, and the log takes that in
//! place of the old key. A due key goes on counting, so a host that is switched off is never locked out.

use std::collections::BTreeMap;

use mortar_api::access::{Credential, PublicKey};
use serde::{Deserialize, Serialize};

use super::access::{Access, AccessRefusal};
use super::command::Applied;
use super::refusal::Refusal;

/// The pool version that rotates keys.
pub const VERSION: u32 = 4;
/// How long connections outlast their key after an urgent rotation. Their hosts connect anew in that time.
pub const URGENT_GRACE_MS: u64 = 20_000;
/// How long they do after a routine one: longer than connections last, so that no application notices it.
const ROUTINE_GRACE_MS: u64 = 4 * 365 * 86_400_000;
/// The most former keys that are kept of one host. At this number, its key is replaced only when that is due, so that
/// no client can fill the log.
const FORMER_MAX: usize = 8;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// When keys last became due, in milliseconds since 1970; 0 before the first [`RotationChange::Tick`].
    pub began_ms: u64,
    pub due: BTreeMap<PublicKey, Urgency>,
    /// Keys that are replaced. They let no new connection in.
    pub former: BTreeMap<PublicKey, FormerKey>,
    /// Raised when mounts are to connect anew, because their connections' keys are about to end.
    pub reconnects: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Urgency {
    Routine,
    /// Somebody may have a copy of the key.
    Urgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerKey {
    /// The host's key in the log.
    pub successor: PublicKey,
    /// Until then, connections that were made with the former key stay.
    pub until_ms: u64,
}

/// Part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum RotationChange {
    /// Forgets former keys whose time is over, and makes all keys due if that was `every_ms` ago.
    Tick { now_ms: u64, every_ms: Option<u64> },
    /// Makes all keys due urgently, and cancels the invitations, whose secrets may be known as well.
    Begin { now_ms: u64 },
    /// `is_new`: the host has made the successor just now. An older one may have been copied too, and is due in its turn.
    Replace { key: PublicKey, successor: PublicKey, is_new: bool, now_ms: u64 },
}

impl Rotation {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a [`RotationChange::Tick`] would change anything.
    pub fn needs_tick(&self, now_ms: u64, every_ms: Option<u64>) -> bool {
        self.began_ms == 0 && every_ms.is_some()
            || self.is_time(now_ms, every_ms)
            || self.former.values().any(|former| former.until_ms <= now_ms)
    }

    /// A beginning far in the future comes from a wrong clock, and must not keep keys for ever.
    fn is_time(&self, now_ms: u64, every_ms: Option<u64>) -> bool {
        self.began_ms != 0 && every_ms.is_some_and(|every_ms| now_ms.abs_diff(self.began_ms) >= every_ms)
    }

    /// The former keys of the host that has `key`.
    pub fn former_of(&self, key: PublicKey) -> impl Iterator<Item = PublicKey> {
        self.former.iter().filter(move |(_, former)| former.successor == key).map(|(key, _)| *key)
    }
}

impl Access {
    /// The keys of the members that are not revoked, and of the clients.
    fn keys(&self) -> impl Iterator<Item = PublicKey> {
        let clients = self.clients.values().filter_map(|client| client.credential.key());
        self.member_keys.keys().filter_map(|member| self.valid_key(*member)).chain(clients)
    }

    /// The first of a host's keys that the log has.
    pub fn listed_key(&self, keys: &[PublicKey]) -> Option<PublicKey> {
        keys.iter().copied().find(|key| self.keys().any(|listed| listed == *key))
    }
}

pub(super) fn apply(access: &mut Access, change: &RotationChange) -> Result<Applied, Refusal> {
    let before = access.clone();
    match *change {
        RotationChange::Tick { now_ms, every_ms } => {
            access.rotation.former.retain(|_, former| now_ms < former.until_ms);
            if access.rotation.is_time(now_ms, every_ms) {
                let urgency = |key| before.rotation.due.get(&key).copied().unwrap_or(Urgency::Routine);
                access.rotation.due = before.keys().map(|key| (key, urgency(key))).collect();
                access.rotation.began_ms = now_ms;
            } else if access.rotation.began_ms == 0 {
                access.rotation.began_ms = now_ms;
            }
        }
        RotationChange::Begin { now_ms } => {
            let (rotation, until_ms) = (&mut access.rotation, now_ms.saturating_add(URGENT_GRACE_MS));
            rotation.due = before.keys().map(|key| (key, Urgency::Urgent)).collect();
            rotation.former.values_mut().for_each(|former| former.until_ms = former.until_ms.min(until_ms));
            rotation.began_ms = now_ms;
            rotation.reconnects += 1;
            access.invitations.clear();
        }
        RotationChange::Replace { key, successor, is_new, now_ms } => replace(access, key, successor, is_new, now_ms)?,
    }
    Ok(Applied { changed: *access != before, ..Applied::default() })
}

fn replace(
    access: &mut Access,
    key: PublicKey,
    successor: PublicKey,
    is_new: bool,
    now_ms: u64,
) -> Result<(), AccessRefusal> {
    let is_taken = access.listed_key(&[successor]).is_some()
        || access.member_keys.values().any(|member| *member == successor)
        || access.rotation.former.contains_key(&successor);
    let due = access.rotation.due.get(&key).copied();
    let is_full = access.rotation.former_of(key).count() >= FORMER_MAX;
    if access.listed_key(&[key]).is_none() || is_taken || is_full && due.is_none() {
        return Err(AccessRefusal::NoSuccession);
    }
    let Access { member_keys, clients, rotation, .. } = access;
    for member in member_keys.values_mut().filter(|member| **member == key) {
        *member = successor;
        rotation.reconnects += u64::from(due == Some(Urgency::Urgent));
    }
    for client in clients.values_mut().filter(|client| client.credential == Credential::Key(key)) {
        client.credential = Credential::Key(successor);
    }
    if let Some(oldest) = rotation.former_of(key).min_by_key(|key| rotation.former[key].until_ms).filter(|_| is_full) {
        rotation.former.remove(&oldest);
    }
    let grace_ms = if due == Some(Urgency::Urgent) { URGENT_GRACE_MS } else { ROUTINE_GRACE_MS };
    rotation.former.values_mut().filter(|former| former.successor == key).for_each(|it| it.successor = successor);
    rotation.former.insert(key, FormerKey { successor, until_ms: now_ms.saturating_add(grace_ms) });
    rotation.due.remove(&key);
    rotation.due.extend(due.filter(|_| !is_new && !is_full).map(|urgency| (successor, urgency)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::pool::access::ClientRecord;

    const YEAR: Option<u64> = Some(1000);
    const MEMBER: PublicKey = key(100);
    const REVOKED: PublicKey = key(101);

    const fn key(number: u8) -> PublicKey {
        PublicKey([number; 32])
    }

    /// A member, a revoked one, and a client with the key 0.
    fn access() -> Access {
        Access {
            member_keys: [(Uuid::from_u128(1), MEMBER), (Uuid::from_u128(2), REVOKED)].into(),
            revoked_members: [Uuid::from_u128(2)].into(),
            clients: [(
                "kolab".to_owned(),
                ClientRecord { credential: Credential::Key(key(0)), rights: BTreeMap::new() },
            )]
            .into(),
            ..Access::default()
        }
    }

    fn tick(access: &mut Access, now_ms: u64) {
        let is_needed = access.rotation.needs_tick(now_ms, YEAR);
        assert_eq!(apply(access, &RotationChange::Tick { now_ms, every_ms: YEAR }).unwrap().changed, is_needed);
    }

    fn replaces(access: &mut Access, key: PublicKey, successor: PublicKey, is_new: bool) -> bool {
        apply(access, &RotationChange::Replace { key, successor, is_new, now_ms: 2000 }).is_ok()
    }

    #[test]
    fn keys_are_due_after_a_year_and_count_until_they_are_replaced() {
        let mut access = access();
        for now_ms in [5, 1004] {
            tick(&mut access, now_ms);
            assert!(access.rotation.due.is_empty());
        }
        tick(&mut access, 1005);
        assert_eq!(access.rotation.due, [(key(0), Urgency::Routine), (MEMBER, Urgency::Routine)].into());
        assert_eq!(access.listed_key(&[key(1), key(0)]), Some(key(0)));
        assert!(replaces(&mut access, key(0), key(1), true) && replaces(&mut access, MEMBER, key(102), true));
        assert_eq!((access.listed_key(&[key(0)]), access.name_of(Credential::Key(key(1)))), (None, Some("kolab")));
        assert_eq!((access.rotation.due.len(), access.rotation.reconnects), (0, 0));
        assert!(!replaces(&mut access, key(0), key(2), true), "a copy of the old key has no successor");
        for (old, new) in [(REVOKED, key(2)), (key(1), REVOKED), (key(1), key(102)), (key(1), key(0))] {
            assert!(!replaces(&mut access, old, new, true), "{old} {new}");
        }
    }

    #[test]
    fn an_urgent_rotation_ends_all_earlier_keys_soon() {
        let mut access = access();
        assert!(replaces(&mut access, key(0), key(1), true));
        apply(&mut access, &RotationChange::Begin { now_ms: 2000 }).unwrap();
        tick(&mut access, 9000);
        assert!(replaces(&mut access, key(1), key(2), false));
        assert_eq!(access.rotation.due.get(&key(2)), Some(&Urgency::Urgent), "it may have been copied too");
        assert!(replaces(&mut access, key(2), key(3), true) && replaces(&mut access, MEMBER, key(102), true));
        assert_eq!((access.rotation.due.len(), access.rotation.reconnects), (0, 2));
        tick(&mut access, 1999 + URGENT_GRACE_MS);
        assert_eq!(access.rotation.former_of(key(3)).count(), 3);
        tick(&mut access, 2000 + URGENT_GRACE_MS);
        assert!(access.rotation.former.is_empty());
    }

    #[test]
    fn a_client_cannot_fill_the_log_with_keys() {
        let mut access = access();
        let rotations = |access: &mut Access, first: u8| {
            (first..99).take_while(|at| replaces(access, key(*at), key(at + 1), false)).count()
        };
        assert_eq!(rotations(&mut access, 0), FORMER_MAX);
        apply(&mut access, &RotationChange::Begin { now_ms: 1 }).unwrap();
        assert_eq!((rotations(&mut access, FORMER_MAX as u8), access.rotation.former.len()), (1, FORMER_MAX));
    }
}
