//! Who is let into a secured volume. Bricks and the volfile server decide by the same [`Guard`].
//!
//! `auth.allow` and `auth.reject` apply as well: a guard never admits a host that they refuse.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use mortar_api::access::{Credential, PublicKey, Rights};
use serde::{Deserialize, Serialize};

/// The options of a brick's `protocol/server` that hold a guard.
const MEMBER_KEYS: &str = "guard.member-keys";
const MEMBER_HOSTS: &str = "guard.member-hosts";
const OPEN_UNTIL: &str = "guard.open-until";
const OPEN_TO: &str = "guard.open-to";
const BY_LIST: &str = "guard.by-list";
const CLIENT: &str = "guard.client.";
const SUCCESSOR: &str = "guard.successor.";

/// A brick's answer to a client that its guard does not know.
pub const NOT_LET_IN: &str = "This host is not let in; 'mortar client list' on a server shows who is";

/// In a client's volfile: the keys of which a server must have one. In a brick's and in a client's volfile for a
/// member's own processes: the file with the member's key.
pub const SERVER_KEYS: &str = "server-keys";
pub const KEY_FILE: &str = "key-file";
/// In a client's volfile: the server's former keys, whose connections may stay; and a number whose change has the
/// client connect anew.
pub const FORMER_KEYS: &str = "former-server-keys";
pub const RECONNECTS: &str = "reconnects";

/// What a volume's servers need in order to judge a client.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Guard {
    pub member_keys: BTreeSet<PublicKey>,
    /// The members' names and addresses.
    pub member_hosts: Vec<String>,
    pub grants: BTreeMap<Credential, Rights>,
    /// Former keys, each with the key that its host has now.
    pub successors: BTreeMap<PublicKey, PublicKey>,
    pub opening: Option<Opening>,
    /// `auth.allow` names hosts, or `server.ssl` asks for certificates. Either counts as the admin's yes to those that fit.
    pub admits_by_list: bool,
}

/// A time during which a door lets unknown hosts in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opening {
    /// Milliseconds since 1970.
    pub until_ms: u64,
    /// The hosts that may come in. `None`: all in private networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<BTreeSet<IpAddr>>,
}

impl Opening {
    /// Whether the opening lets in a connection from `address` to `server_address` that is made at `at_ms`.
    pub fn lets_in(&self, address: IpAddr, server_address: IpAddr, at_ms: u64) -> bool {
        at_ms < self.until_ms
            && match &self.to {
                Some(hosts) => hosts.contains(&address),
                None => !is_public(address) && !is_public(server_address),
            }
    }
}

/// The other end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Visitor {
    /// The key that it has proved by TLS, and then those that this has replaced. Each counts for it.
    pub keys: Vec<PublicKey>,
    pub address: IpAddr,
    /// The address that it has connected to.
    pub server_address: IpAddr,
    /// When it connected, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Visitor {
    pub fn key(&self) -> Option<PublicKey> {
        self.keys.first().copied()
    }

    pub fn credential(&self) -> Credential {
        self.key().map_or(Credential::Address(self.address), Credential::Key)
    }

    /// Whether the connection comes from the server's own machine.
    pub fn is_local(&self) -> bool {
        self.address == self.server_address || self.address.is_loopback()
    }
}

/// Why a visitor is let in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Pass {
    Member,
    Granted(Rights),
    /// The visitor is unknown, but the door is open or `auth.allow` decides.
    Newcomer,
}

impl Pass {
    pub fn rights(&self) -> Rights {
        match self {
            Self::Granted(rights) => rights.clone(),
            Self::Member | Self::Newcomer => Rights::default(),
        }
    }
}

/// An option of a guard that cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("option {0} of the volume's guard cannot be read")]
pub struct BadGuardOption(pub String);

impl Guard {
    /// Judges a visitor; `None`: it is refused. An admitted address counts for a visitor with an unknown key too,
    /// because that host could as well come without a key.
    pub fn judge(&self, visitor: &Visitor) -> Option<Pass> {
        if self.is_member(visitor) {
            return Some(Pass::Member);
        }
        let mut credentials =
            visitor.keys.iter().copied().map(Credential::Key).chain([Credential::Address(visitor.address)]);
        if let Some(rights) = credentials.find_map(|credential| self.grants.get(&credential)) {
            return Some(Pass::Granted(rights.clone()));
        }
        let is_open = |opening: &Opening| opening.lets_in(visitor.address, visitor.server_address, visitor.at_ms);
        (self.admits_by_list || self.opening.as_ref().is_some_and(is_open)).then_some(Pass::Newcomer)
    }

    pub fn is_member(&self, visitor: &Visitor) -> bool {
        visitor.keys.iter().any(|key| self.member_keys.contains(key))
    }

    /// A visitor that is in already. Its connection outlasts the rotation of its key, so the host's present key counts.
    pub fn carried_over(&self, visitor: &Visitor) -> Visitor {
        let present = visitor.keys.iter().find_map(|key| self.successors.get(key));
        Visitor { keys: present.into_iter().chain(&visitor.keys).copied().collect(), ..*visitor }
    }

    /// The visitor's key as the guard lists it, or else the one that it has shown.
    pub fn key_of(&self, visitor: &Visitor) -> Option<PublicKey> {
        let is_listed =
            |key: &PublicKey| self.member_keys.contains(key) || self.grants.contains_key(&Credential::Key(*key));
        visitor.keys.iter().copied().find(is_listed).or_else(|| visitor.key())
    }

    /// The guard as options of a volfile.
    pub fn options(&self) -> Vec<(String, String)> {
        let mut options = vec![
            (MEMBER_KEYS.to_owned(), list(&self.member_keys)),
            (MEMBER_HOSTS.to_owned(), list(&self.member_hosts)),
            (BY_LIST.to_owned(), self.admits_by_list.to_string()),
        ];
        if let Some(opening) = &self.opening {
            options.push((OPEN_UNTIL.to_owned(), opening.until_ms.to_string()));
            options.extend(opening.to.as_ref().map(|hosts| (OPEN_TO.to_owned(), list(hosts))));
        }
        options.extend(self.grants.iter().map(|(client, rights)| (format!("{CLIENT}{client}"), rights.to_string())));
        options.extend(
            self.successors.iter().map(|(key, successor)| (format!("{SUCCESSOR}{key}"), successor.to_string())),
        );
        options
    }

    /// Reads what [`Self::options`] has written. `None`: the options hold no guard.
    pub fn of_options(options: &[(String, String)]) -> Result<Option<Self>, BadGuardOption> {
        let (mut guard, mut until_ms, mut to) = (None::<Self>, None, None);
        for (key, value) in options.iter().filter(|(key, _)| key.starts_with("guard.")) {
            let (guard, bad) = (guard.get_or_insert_default(), || BadGuardOption(key.clone()));
            match key.as_str() {
                MEMBER_KEYS => guard.member_keys = of_list(value).ok_or_else(bad)?,
                MEMBER_HOSTS => guard.member_hosts = of_list(value).ok_or_else(bad)?,
                BY_LIST => guard.admits_by_list = value.parse().map_err(|_| bad())?,
                OPEN_UNTIL => until_ms = Some(value.parse().map_err(|_| bad())?),
                OPEN_TO => to = Some(of_list(value).ok_or_else(bad)?),
                _ if key.starts_with(SUCCESSOR) => {
                    let former = key[SUCCESSOR.len()..].parse().map_err(|_| bad())?;
                    guard.successors.insert(former, value.parse().map_err(|_| bad())?);
                }
                _ => {
                    let client = key.strip_prefix(CLIENT).and_then(|client| client.parse().ok()).ok_or_else(bad)?;
                    guard.grants.insert(client, value.parse().map_err(|_| bad())?);
                }
            }
        }
        Ok(guard.map(|guard| Self { opening: until_ms.map(|until_ms| Opening { until_ms, to }), ..guard }))
    }
}

/// Items as the value of an option.
pub fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Reads a [`list`]; `None` if an item cannot be read.
pub fn of_list<T: std::str::FromStr, C: FromIterator<T>>(text: &str) -> Option<C> {
    text.split(',').filter(|item| !item.is_empty()).map(|item| item.parse().ok()).collect()
}

/// Whether the address can be reached from the internet, as far as the address alone tells.
pub const fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let is_shared = first == 100 && second & 0xc0 == 64;
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || v4.is_unspecified() || is_shared)
        }
        IpAddr::V6(v6) => {
            !(v6.is_loopback() || v6.is_unspecified() || v6.is_unique_local() || v6.is_unicast_link_local())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: PublicKey = PublicKey([1; 32]);
    const READER: PublicKey = PublicKey([2; 32]);
    const UNKNOWN: PublicKey = PublicKey([3; 32]);
    const FORMER: PublicKey = PublicKey([4; 32]);

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn guard() -> Guard {
        let grants = [
            (Credential::Key(READER), "ro /a b".parse().unwrap()),
            (Credential::Address(address("10.0.0.7")), Rights::default()),
        ];
        let member_hosts = vec!["gfs1".to_owned()];
        Guard {
            member_keys: [MEMBER].into(),
            member_hosts,
            grants: grants.into(),
            successors: [(FORMER, READER)].into(),
            ..Guard::default()
        }
    }

    fn visitor(key: Option<PublicKey>, from: &str) -> Visitor {
        Visitor {
            keys: key.into_iter().collect(),
            address: address(from),
            server_address: address("10.0.0.1"),
            at_ms: 1000,
        }
    }

    #[test]
    fn a_shut_door_admits_only_known_keys_and_addresses() {
        let judge = |key, from| guard().judge(&visitor(key, from));
        assert_eq!(judge(Some(MEMBER), "8.8.8.8"), Some(Pass::Member));
        assert_eq!(judge(Some(READER), "10.0.0.7"), Some(Pass::Granted("ro /a b".parse().unwrap())));
        for key in [None, Some(UNKNOWN)] {
            assert_eq!(judge(key, "10.0.0.7"), Some(Pass::Granted(Rights::default())));
            assert_eq!(judge(key, "10.0.0.8"), None);
        }
    }

    #[test]
    fn a_successor_gets_in_and_a_former_key_only_stays_in() {
        let (guard, reader) = (guard(), Some(Pass::Granted("ro /a b".parse().unwrap())));
        let successor = Visitor { keys: vec![UNKNOWN, READER, FORMER], ..visitor(None, "10.0.0.8") };
        assert_eq!((guard.judge(&successor), guard.key_of(&successor)), (reader.clone(), Some(READER)));
        let former = visitor(Some(FORMER), "10.0.0.8");
        assert_eq!([guard.judge(&former), guard.judge(&guard.carried_over(&former))], [None, reader]);
    }

    #[test]
    fn an_open_door_admits_private_hosts_to_the_last_millisecond() {
        let open = |until_ms| Guard { opening: Some(Opening { until_ms, to: None }), ..guard() };
        let private = visitor(Some(UNKNOWN), "192.168.0.8");
        assert_eq!(open(1001).judge(&private), Some(Pass::Newcomer));
        assert_eq!(open(1000).judge(&private), None);
        assert_eq!(open(1001).judge(&visitor(None, "8.8.8.8")), None);
        assert_eq!(open(1001).judge(&Visitor { server_address: address("8.8.8.8"), ..private }), None);
        let reader = open(1001).judge(&visitor(Some(READER), "10.0.0.8"));
        assert!(reader.unwrap().rights().read_only, "an open door widens nobody's rights");
    }

    #[test]
    fn a_door_that_is_open_to_some_hosts_admits_no_others() {
        let opening = Opening { until_ms: 2000, to: Some([address("8.8.8.8")].into()) };
        let guard = Guard { opening: Some(opening), ..guard() };
        assert_eq!(guard.judge(&visitor(None, "8.8.8.8")), Some(Pass::Newcomer));
        assert_eq!(guard.judge(&visitor(None, "10.0.0.8")), None);
    }

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        for (address, public) in [
            ("10.0.0.1", false),
            ("100.64.0.1", false),
            ("127.77.0.1", false),
            ("192.0.2.7", true),
            ("fd00::1", false),
            ("2001:db8::1", true),
        ] {
            assert_eq!(is_public(address.parse().expect("an address")), public, "{address}");
        }
    }

    #[test]
    fn a_guard_is_read_as_it_is_written_or_not_at_all() {
        for to in [None, Some(BTreeSet::new()), Some([address("fd00::1"), address("10.0.0.2")].into())] {
            let guard = Guard { opening: Some(Opening { until_ms: 5, to }), admits_by_list: true, ..guard() };
            assert_eq!(Guard::of_options(&guard.options()), Ok(Some(guard)));
        }
        let option = |key: &str| [(key.to_owned(), "x".to_owned())];
        assert_eq!(Guard::of_options(&option("auth-path")), Ok(None));
        assert!(Guard::of_options(&option("guard.newer")).is_err());
    }
}
