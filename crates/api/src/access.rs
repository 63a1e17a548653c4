//! Who may use a volume: keys, rights, doors, invitations, and the audit log.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::operation;

/// Why a text is no key, credential or list of rights.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadText {
    #[error("a key has 64 hexadecimal digits")]
    Key,
    #[error("{0:?} is neither a key nor an address")]
    Credential(String),
    #[error("{0:?} is no right; rights are ro, rw, squash=root and squash=all")]
    Right(String),
    #[error("{0:?} is no folder of a volume: it must begin with /, and have no '..', backtick or control character")]
    Folder(String),
}

/// Stores a type as its text.
macro_rules! as_text {
    ($name:ident) => {
        impl TryFrom<String> for $name {
            type Error = BadText;

            fn try_from(text: String) -> Result<Self, BadText> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    };
}

/// The public half of a host's Ed25519 key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(pub [u8; 32]);
as_text!(PublicKey);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for PublicKey {
    type Err = BadText;

    fn from_str(text: &str) -> Result<Self, BadText> {
        let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|digits| digits.len() == 64).ok_or(BadText::Key)?;
        Ok(Self(std::array::from_fn(|at| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8)))
    }
}

/// What a host is recognised by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Credential {
    Key(PublicKey),
    /// For programs without a key, such as GlusterFS's clients. Their traffic is not encrypted.
    Address(IpAddr),
}
as_text!(Credential);

impl Credential {
    pub const fn key(self) -> Option<PublicKey> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => key.fmt(f),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl FromStr for Credential {
    type Err = BadText;

    fn from_str(text: &str) -> Result<Self, BadText> {
        let address = text.parse().map(|address: IpAddr| Self::Address(address.to_canonical()));
        address.or_else(|_| text.parse().map(Self::Key)).map_err(|_| BadText::Credential(text.to_owned()))
    }
}

/// The users of a client that the bricks replace by `nobody`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SquashedUsers {
    #[default]
    None,
    Root,
    All,
}

/// What a client may do in one volume. The default is everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// The client may mount only this folder and those below it. `None`: the whole volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub squash: SquashedUsers,
}

impl Rights {
    /// The rights to `folder` that words such as `ro` and `squash=root` name.
    pub fn of_words<'a>(folder: &str, words: impl IntoIterator<Item = &'a str>) -> Result<Self, BadText> {
        let is_odd = |letter: char| letter.is_control() || letter == '`';
        let names = names_of(folder).filter(|_| folder.starts_with('/') && !folder.contains(is_odd));
        let names = names.ok_or_else(|| BadText::Folder(folder.to_owned()))?;
        let mut rights =
            Self { folder: (!names.is_empty()).then(|| format!("/{}", names.join("/"))), ..Self::default() };
        for word in words {
            match word {
                "ro" => rights.read_only = true,
                "rw" => rights.read_only = false,
                "squash=root" => rights.squash = SquashedUsers::Root,
                "squash=all" => rights.squash = SquashedUsers::All,
                other => return Err(BadText::Right(other.to_owned())),
            }
        }
        Ok(rights)
    }

    /// Whether the client may mount the directory at `path`.
    pub fn cover(&self, path: &str) -> bool {
        let Some(folder) = &self.folder else { return true };
        names_of(path).zip(names_of(folder)).is_some_and(|(path, folder)| path.starts_with(&folder))
    }

    pub fn are_all(&self) -> bool {
        *self == Self::default()
    }
}

/// The names along a path; `None` if one of them leads upwards.
fn names_of(path: &str) -> Option<Vec<&str>> {
    path.split('/').filter(|name| !matches!(*name, "" | ".")).map(|name| (name != "..").then_some(name)).collect()
}

impl fmt::Display for Rights {
    /// `rw /`, or `ro squash=root /spool`. The folder comes last, because it may have blanks.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = if self.read_only { "ro" } else { "rw" };
        let squash = match self.squash {
            SquashedUsers::None => "",
            SquashedUsers::Root => " squash=root",
            SquashedUsers::All => " squash=all",
        };
        write!(f, "{mode}{squash} {}", self.folder.as_deref().unwrap_or("/"))
    }
}

impl FromStr for Rights {
    type Err = BadText;

    fn from_str(text: &str) -> Result<Self, BadText> {
        let (words, folder) = text.split_at(text.find('/').ok_or_else(|| BadText::Folder(text.to_owned()))?);
        Self::of_words(folder, words.split_whitespace())
    }
}

/// The doors of all volumes, the hosts that are let in, and those that wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListClients {}
operation!(ListClients, "client/list" -> ClientList);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientList {
    pub volumes: BTreeMap<String, DoorState>,
    pub clients: Vec<AdmittedHost>,
    pub waiting: Vec<WaitingHost>,
    pub invitations: Vec<OpenInvitation>,
    #[serde(default)]
    pub due_keys: DueKeys,
}

/// The hosts that have not replaced their keys since that became due, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueKeys {
    pub members: Vec<String>,
    pub clients: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "door")]
pub enum DoorState {
    /// The volume is not secured: only `auth.allow` keeps hosts out, and nothing is encrypted.
    None,
    Open {
        left_s: u64,
    },
    Shut,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmittedHost {
    pub name: String,
    pub credential: Credential,
    /// What the host may do, by volume.
    pub rights: BTreeMap<String, Rights>,
}

/// A host that has asked for a volume and was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingHost {
    /// The name that the host gives itself. It proves nothing.
    pub name: String,
    pub address: IpAddr,
    pub volume: String,
    pub credential: Credential,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenInvitation {
    pub name: String,
    pub volume: String,
    pub rights: Rights,
    pub left_s: u64,
}

/// Lets a host in. The answer has notes for the admin, as have those of the next two operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admit {
    pub name: String,
    /// The code that the waiting mount shows, or the address of a host without a key.
    pub code: String,
    /// `None`: the volumes that the host waits for.
    #[serde(default)]
    pub volume: Option<String>,
    #[serde(default)]
    pub rights: Rights,
}
operation!(Admit, "client/admit" -> Vec<String>);

/// Sets what a known host may do in a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allow {
    pub name: String,
    pub volume: String,
    #[serde(default)]
    pub rights: Rights,
}
operation!(Allow, "client/allow" -> Vec<String>);

/// Takes a host's rights and invitations away, and ends its connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    pub name: String,
    /// `None`: all volumes, and the host is forgotten.
    #[serde(default)]
    pub volume: Option<String>,
}
operation!(Revoke, "client/revoke" -> Vec<String>);

/// Makes an invitation that lets one host in, within an hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    pub name: String,
    pub volume: String,
    #[serde(default)]
    pub rights: Rights,
}
operation!(Invite, "client/invite" -> Invited);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invited {
    /// The member that the host is to ask.
    pub server: String,
    pub port: u16,
    pub volume: String,
    /// The secret, and the key of that member.
    pub token: String,
}

/// Gives a volume a door and shuts it. The hosts that use the volume at that moment stay in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secure {
    pub volume: String,
    /// Only tell which hosts would stay in.
    #[serde(default)]
    pub check: bool,
}
operation!(Secure, "pool/secure" -> Vec<ServedHost>);

/// A host that is connected to a brick.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServedHost {
    pub address: IpAddr,
    /// The name that the host gives itself. It proves nothing.
    pub name: String,
    /// The key that the connection is encrypted with, or the one of the same host that the pool lists.
    pub key: Option<PublicKey>,
    /// The client's program has a key, and uses it once the volume is secured.
    pub has_key: bool,
    /// The host is a member of the pool.
    pub is_member: bool,
}

/// Asks a brick for its [`ServedHost`]s.
#[derive(Debug, Clone, Copy)]
pub struct AskServedHosts;

/// Takes a volume's door away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsecure {
    pub volume: String,
}
operation!(Unsecure, "pool/open" -> ());

/// Lets a host take this node into its pool, for an hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptProbe {
    pub host: String,
}
operation!(AcceptProbe, "peer/accept" -> ());

/// Shuts a member out, whose machine was stolen or broken into. Its bricks count as down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeMember {
    pub host: String,
}
operation!(RevokeMember, "peer/revoke" -> ());

/// Has all members and clients replace their keys, of which somebody may have copies, and cancels the invitations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotate {}
operation!(Rotate, "pool/rotate" -> DueKeys);

/// The last entries of all members' audit logs, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAudit {
    pub limit: usize,
}
operation!(GetAudit, "pool/audit" -> AuditTrail);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditTrail {
    pub entries: Vec<AuditEntry>,
    /// The members whose entries are missing, because they do not answer.
    pub missing: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The member that wrote the entry.
    pub node: String,
    /// A user of that member, another host, or `mortard`.
    pub by: String,
    pub what: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_and_rights_are_read_as_they_are_written() {
        let key = Credential::Key(PublicKey(std::array::from_fn(|at| at as u8 * 8)));
        for credential in [key, Credential::Address("fd00::1".parse().unwrap())] {
            assert_eq!(credential.to_string().parse(), Ok(credential));
        }
        assert_eq!("::ffff:10.0.0.1".parse(), Ok(Credential::Address([10, 0, 0, 1].into())));
        assert!("é".repeat(32).parse::<PublicKey>().is_err() && "a".repeat(63).parse::<PublicKey>().is_err());
        for text in ["rw /", "ro squash=root /mail spool/ro", "rw squash=all /a"] {
            assert_eq!(text.parse::<Rights>().unwrap().to_string(), text);
        }
        assert_eq!(Rights::of_words("//a/./b/", []).unwrap().folder.as_deref(), Some("/a/b"));
        for folder in ["a", "/a/../b", "/a`", "/a\n"] {
            assert_eq!(Rights::of_words(folder, []), Err(BadText::Folder(folder.to_owned())));
        }
    }

    #[test]
    fn a_folder_covers_itself_and_what_is_below_it() {
        let rights = Rights::of_words("/spool/a", []).unwrap();
        for (path, is_covered) in [
            ("/spool/a", true),
            ("spool//a/b/", true),
            ("/spool/ab", false),
            ("/spool", false),
            ("/", false),
            ("/spool/a/../b", false),
        ] {
            assert_eq!(rights.cover(path), is_covered, "{path}");
        }
    }
}
