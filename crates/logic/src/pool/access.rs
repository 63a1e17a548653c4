//! The part of the configuration that says who gets in: the members' keys, the volumes' doors, clients and invitations.
//!
//! A volume is *secured* if it has a door. Volumes are named by their ids, so that a new volume of an old name
//! inherits nothing.

use std::collections::{BTreeMap, BTreeSet};

use mortar_api::access::{Credential, PublicKey, Rights};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command::Applied;
use super::refusal::Refusal;
use super::rotation::Rotation;
use super::v1::{Member, PoolConfig, Volume};
use crate::guard::{Guard, Opening};
use crate::values::is_on;

/// The pool version that has keys.
pub const VERSION: u32 = 3;
/// The most clients of a pool, and the most invitations. Every brick holds a list of its volume's clients.
pub const CLIENTS_MAX: usize = 4096;
/// Hosts come in without a yes only up to this number of clients, so that one host with many keys leaves room.
pub const NEWCOMERS_MAX: usize = 1024;
/// The longest name of a client.
pub const NAME_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    pub member_keys: BTreeMap<Uuid, PublicKey>,
    /// Members whose key no longer counts.
    pub revoked_members: BTreeSet<Uuid>,
    /// The secured volumes, each with the opening of its door; `None`: the door is shut.
    pub doors: BTreeMap<Uuid, Option<Opening>>,
    /// By name.
    pub clients: BTreeMap<String, ClientRecord>,
    /// By the hash of their secret.
    pub invitations: BTreeMap<String, InvitationRecord>,
    #[serde(skip_serializing_if = "Rotation::is_empty")]
    pub rotation: Rotation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    pub credential: Credential,
    /// By volume.
    pub rights: BTreeMap<Uuid, Rights>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationRecord {
    pub name: String,
    pub volume: Uuid,
    pub rights: Rights,
    /// Milliseconds since 1970.
    pub until_ms: u64,
}

/// A change of [`Access`]. Part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum AccessChange {
    /// Sets the key of a member, or of a node that is about to become one.
    KeyMember {
        uuid: Uuid,
        key: PublicKey,
    },
    RevokeMember {
        uuid: Uuid,
    },
    /// Secures the volume, or opens or shuts its door.
    SetDoor {
        volume: String,
        opening: Option<Opening>,
    },
    RemoveDoor {
        volume: String,
    },
    /// Records a host that has come through an open door, under a name like `wish`. Rights that it has stay.
    Welcome {
        wish: String,
        credential: Credential,
        volume: String,
    },
    /// An admin lets a host in, or changes its rights.
    Grant {
        name: String,
        credential: Credential,
        volume: String,
        rights: Rights,
    },
    /// Also shuts the doors of the client's volumes, through which it would come back.
    Revoke {
        name: String,
        volume: Option<String>,
    },
    Invite {
        hash: String,
        name: String,
        volume: String,
        rights: Rights,
        now_ms: u64,
        until_ms: u64,
    },
    Redeem {
        hash: String,
        key: PublicKey,
        now_ms: u64,
    },
}

/// Why a change of access is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessRefusal {
    #[error("Volume {0} is not secured, so every host may use it. Secure it first: mortar pool secure {0}")]
    NotSecured(String),
    #[error("The pool does not have the key of {0} yet. Start its daemon, and try again")]
    KeylessMember(String),
    #[error("{0:?} cannot be the name of a client: use up to {NAME_BYTES_MAX} letters, digits, '.', ':', '-' and '_'")]
    BadName(String),
    #[error("Another host is called {0}. Choose another name, or first run: mortar client revoke {0}")]
    NameTaken(String),
    #[error("The pool knows this host as {0}. Use that name")]
    OtherName(String),
    #[error("The pool has no client {0}. 'mortar client list' shows them")]
    NoSuchClient(String),
    #[error("The pool has {0} clients or invitations, and takes no more in this way. Revoke some")]
    TooMany(usize),
    #[error("The invitation is unknown, used up or older than an hour")]
    NoInvitation,
    #[error("A client cannot be kept in a folder of a sharded volume such as {0}: shards of files lie outside it")]
    FolderOfSharded(String),
    #[error("{0} is no list of rights that a brick could read")]
    BadRights(String),
    #[error("The key is replaced or revoked already, or its successor cannot be taken")]
    NoSuccession,
}

impl Access {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_secured(&self, volume: &Volume) -> bool {
        self.doors.contains_key(&volume.id)
    }

    /// The member's key, unless it is revoked.
    pub fn valid_key(&self, member: Uuid) -> Option<PublicKey> {
        self.member_keys.get(&member).copied().filter(|_| !self.revoked_members.contains(&member))
    }

    /// The name of the client that has this credential.
    pub fn name_of(&self, credential: Credential) -> Option<&str> {
        self.clients.iter().find(|(_, client)| client.credential == credential).map(|(name, _)| name.as_str())
    }

    pub(super) fn forget_member(&mut self, member: Uuid) {
        self.member_keys.remove(&member);
        self.revoked_members.remove(&member);
    }

    /// Forgets a deleted volume, and the clients that had no other.
    pub(super) fn forget_volume(&mut self, volume: Uuid) {
        self.doors.remove(&volume);
        self.invitations.retain(|_, invitation| invitation.volume != volume);
        self.clients.retain(|_, client| client.rights.remove(&volume).is_none() || !client.rights.is_empty());
    }

    /// Whether some client of the volume is kept in a folder.
    pub(super) fn has_folders(&self, volume: Uuid) -> bool {
        let granted = self.clients.values().filter_map(|client| client.rights.get(&volume));
        let invited = self.invitations.values().filter(|invitation| invitation.volume == volume);
        granted.chain(invited.map(|invitation| &invitation.rights)).any(|rights| rights.folder.is_some())
    }

    /// Checks that `name` may stand for the host with this credential.
    fn check_name(&self, name: &str, credential: Credential) -> Result<(), AccessRefusal> {
        match (self.name_of(credential), self.clients.contains_key(name)) {
            (Some(known), _) if known == name => Ok(()),
            (Some(known), _) => Err(AccessRefusal::OtherName(known.to_owned())),
            (None, true) => Err(AccessRefusal::NameTaken(name.to_owned())),
            (None, false) if self.clients.len() >= CLIENTS_MAX => Err(AccessRefusal::TooMany(CLIENTS_MAX)),
            (None, false) => check_name(name),
        }
    }

    /// The name of a known host, or a free name like `wish`.
    pub fn name_for(&self, wish: &str, credential: Credential) -> String {
        if let Some(known) = self.name_of(credential) {
            return known.to_owned();
        }
        let wish = plain_name(wish);
        let numbered = (2..=CLIENTS_MAX + 1).map(|number| format!("{wish}-{number}"));
        let mut names = std::iter::once(wish.clone()).chain(numbered);
        names.find(|name| !self.clients.contains_key(name)).expect("there are more numbers than clients")
    }

    fn rights_mut(&mut self, name: String, credential: Credential) -> &mut BTreeMap<Uuid, Rights> {
        &mut self.clients.entry(name).or_insert_with(|| ClientRecord { credential, rights: BTreeMap::new() }).rights
    }
}

const fn is_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '.' | ':' | '-' | '_')
}

fn check_name(name: &str) -> Result<(), AccessRefusal> {
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_of_name) && !name.starts_with('-');
    if is_name { Ok(()) } else { Err(AccessRefusal::BadName(name.to_owned())) }
}

/// A stranger's name for itself, made fit to be shown and typed. It leaves room for a number.
pub fn plain_name(wish: &str) -> String {
    let letters = wish.chars().filter(|letter| is_of_name(*letter)).skip_while(|letter| *letter == '-');
    let name: String = letters.take(NAME_BYTES_MAX - 5).collect();
    if name.is_empty() { "client".to_owned() } else { name }
}

impl Volume {
    /// Whether the bricks admit only clients with a certificate (`server.ssl`).
    pub fn wants_certificates(&self) -> bool {
        self.option("server.ssl").is_some_and(is_on)
    }
}

impl PoolConfig {
    /// The keys of the members that count.
    pub fn member_keys(&self) -> BTreeMap<Uuid, PublicKey> {
        self.members.keys().filter_map(|uuid| Some((*uuid, self.access.valid_key(*uuid)?))).collect()
    }

    /// The guard of a volume; `None` if the volume is not secured.
    pub fn guard(&self, volume: &Volume) -> Option<Guard> {
        let opening = self.access.doors.get(&volume.id)?.clone();
        let members = self.members.values().filter(|member| !self.access.revoked_members.contains(&member.uuid));
        let granted = |client: &ClientRecord| Some((client.credential, client.rights.get(&volume.id)?.clone()));
        Some(Guard {
            member_keys: self.member_keys().into_values().collect(),
            member_hosts: members.flat_map(Member::names).map(str::to_owned).collect(),
            grants: self.access.clients.values().filter_map(granted).collect(),
            successors: self.access.rotation.former.iter().map(|(key, former)| (*key, former.successor)).collect(),
            opening,
            admits_by_list: volume.option("auth.allow").is_some_and(|allowed| allowed.trim() != "*")
                || volume.wants_certificates(),
        })
    }

    /// Whether a new volume is secured without being asked. Pools from before keys, and adopted ones, have scripts that
    /// expect open volumes, until their admin has secured one.
    pub fn secures_new_volumes(&self) -> bool {
        let is_adopted = self.volumes.values().any(|volume| volume.created_ms == 0)
            || self.global_options.iter().any(|(key, _)| key == "cluster.op-version");
        self.born >= VERSION && !is_adopted || !self.access.doors.is_empty()
    }
}

pub(super) fn apply(state: &mut PoolConfig, change: AccessChange) -> Result<Applied, Refusal> {
    let before = state.access.clone();
    match change {
        AccessChange::KeyMember { uuid, key } => {
            state.access.member_keys.insert(uuid, key);
            state.access.revoked_members.remove(&uuid);
        }
        AccessChange::RevokeMember { uuid } => {
            check_member_keys(state)?;
            state.members.get(&uuid).ok_or_else(|| Refusal::NotAMember(uuid.to_string()))?;
            state.access.revoked_members.insert(uuid);
        }
        AccessChange::SetDoor { volume, opening } => {
            let id = find(state, &volume)?.id;
            if !state.access.doors.contains_key(&id) {
                check_member_keys(state)?;
            }
            state.access.doors.insert(id, opening);
        }
        AccessChange::RemoveDoor { volume } => {
            // The clients' rights stay, for the day when the volume is secured again.
            let id = find(state, &volume)?.id;
            state.access.doors.remove(&id);
        }
        AccessChange::Welcome { wish, credential, volume } => {
            let id = secured(state, &volume, &Rights::default())?;
            if state.access.name_of(credential).is_none() && state.access.clients.len() >= NEWCOMERS_MAX {
                return Err(AccessRefusal::TooMany(NEWCOMERS_MAX).into());
            }
            let name = state.access.name_for(&wish, credential);
            state.access.rights_mut(name, credential).entry(id).or_default();
        }
        AccessChange::Grant { name, credential, volume, rights } => {
            let id = secured(state, &volume, &rights)?;
            state.access.check_name(&name, credential)?;
            state.access.rights_mut(name, credential).insert(id, rights);
        }
        AccessChange::Revoke { name, volume } => revoke(state, name, volume.as_deref())?,
        AccessChange::Invite { hash, name, volume, rights, now_ms, until_ms } => {
            let volume = secured(state, &volume, &rights)?;
            check_name(&name)?;
            let is_valid = |invitation: &InvitationRecord| now_ms < invitation.until_ms;
            if state.access.invitations.values().filter(|invitation| is_valid(invitation)).count() >= CLIENTS_MAX {
                return Err(AccessRefusal::TooMany(CLIENTS_MAX).into());
            }
            state.access.invitations.retain(|_, invitation| is_valid(invitation));
            state.access.invitations.insert(hash, InvitationRecord { name, volume, rights, until_ms });
        }
        AccessChange::Redeem { hash, key, now_ms } => redeem(&mut state.access, &hash, Credential::Key(key), now_ms)?,
    }
    Ok(Applied { changed: state.access != before, ..Applied::default() })
}

fn find<'a>(state: &'a PoolConfig, name: &str) -> Result<&'a Volume, Refusal> {
    state.volumes.get(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))
}

/// The id of a secured volume whose bricks can enforce these rights.
fn secured(state: &PoolConfig, name: &str, rights: &Rights) -> Result<Uuid, Refusal> {
    let volume = find(state, name)?;
    if !state.access.is_secured(volume) {
        return Err(AccessRefusal::NotSecured(name.to_owned()).into());
    }
    if rights.to_string().parse().as_ref() != Ok(rights) {
        return Err(AccessRefusal::BadRights(format!("{:?}", rights.to_string())).into());
    }
    if rights.folder.is_some() && volume.option("features.shard").is_some_and(is_on) {
        return Err(AccessRefusal::FolderOfSharded(name.to_owned()).into());
    }
    Ok(volume.id)
}

fn check_member_keys(state: &PoolConfig) -> Result<(), AccessRefusal> {
    let keyless = state.members.values().find(|member| !state.access.member_keys.contains_key(&member.uuid));
    keyless.map_or(Ok(()), |member| Err(AccessRefusal::KeylessMember(member.hostname.clone())))
}

fn revoke(state: &mut PoolConfig, name: String, volume: Option<&str>) -> Result<(), Refusal> {
    let only = volume.map(|volume| find(state, volume).map(|volume| volume.id)).transpose()?;
    let is_meant = |volume: &Uuid| only.is_none_or(|only| only == *volume);
    let Access { clients, invitations, doors, .. } = &mut state.access;
    if !clients.contains_key(&name) && !invitations.values().any(|invitation| invitation.name == name) {
        return Err(AccessRefusal::NoSuchClient(name).into());
    }
    invitations.retain(|_, invitation| invitation.name != name || !is_meant(&invitation.volume));
    let Some(client) = clients.get_mut(&name) else { return Ok(()) };
    for (_, opening) in doors.iter_mut().filter(|(volume, _)| is_meant(volume) && client.rights.contains_key(volume)) {
        *opening = None;
    }
    client.rights.retain(|volume, _| !is_meant(volume));
    if only.is_none() {
        clients.remove(&name);
    }
    Ok(())
}

fn redeem(access: &mut Access, hash: &str, credential: Credential, now_ms: u64) -> Result<(), AccessRefusal> {
    let invitation = access.invitations.get(hash).filter(|invitation| now_ms < invitation.until_ms);
    let InvitationRecord { name, volume, rights, .. } = invitation.ok_or(AccessRefusal::NoInvitation)?.clone();
    if access.name_of(credential).is_none() && access.clients.len() >= CLIENTS_MAX {
        return Err(AccessRefusal::TooMany(CLIENTS_MAX));
    }
    let is_free = access.name_of(credential).is_none() && !access.clients.contains_key(&name);
    let name = if is_free { name } else { access.name_for(&name, credential) };
    access.invitations.remove(hash);
    access.rights_mut(name, credential).insert(volume, rights);
    Ok(())
}

#[cfg(test)]
mod tests;
