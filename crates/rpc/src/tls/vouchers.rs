//! The proof that a server has joined a pool of which a client knows only earlier members (ADR 30).
//!
//! A member signs the key of each node that it takes in, and passes its own vouchers on. So the vouchers of every member
//! lead back to one who was a member at any earlier time.

use std::collections::BTreeSet;
use std::fmt;

use mortar_api::access::PublicKey;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::key::HostKey;
use super::lineage::{proved_keys, sign};

/// The most generations of servers that a client may have missed.
const VOUCHERS_MAX: usize = 16;

/// A point in the log of a pool. Its text is `POOL:INDEX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPosition {
    pub pool: Uuid,
    pub index: u64,
}

impl LogPosition {
    pub fn parse(text: &str) -> Option<Self> {
        let (pool, index) = text.split_once(':')?;
        Some(Self { pool: pool.parse().ok()?, index: index.parse().ok()? })
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.pool, self.index)
    }
}

/// The word of `signer` that `subject` was a member's key `at` that position.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Voucher {
    subject: PublicKey,
    at: LogPosition,
    signer: PublicKey,
    lineage: Vec<u8>,
    signature: Vec<u8>,
}

/// The vouchers for a member, for the one who took it in, and so on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Vouchers(Vec<Voucher>);

/// Nothing that TLS, X.509 or a lineage signs has this beginning.
fn statement(subject: PublicKey, at: LogPosition) -> String {
    format!("mortar member\0{subject} {at}")
}

impl Vouchers {
    /// Text that cannot be read proves nothing.
    pub fn from_json(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    /// The vouchers for a node that the owner of these has taken in.
    #[must_use]
    pub fn passed_on(self, own: &HostKey, subject: PublicKey, at: LogPosition) -> Self {
        let signature = sign(&*own.signer.key, statement(subject, at).as_bytes());
        let first = Voucher { subject, at, signer: own.public(), lineage: own.lineage().to_vec(), signature };
        Self(std::iter::once(first).chain(self.0).take(VOUCHERS_MAX).collect())
    }

    /// Whether they lead from a server that has proved `keys` to one of `members`, who were all members `as_of` a position.
    /// Older vouchers do not count: a server that has one and is not among `members` was detached or revoked.
    pub fn lead_to(&self, keys: &[PublicKey], members: &BTreeSet<PublicKey>, as_of: LogPosition) -> bool {
        let mut keys = keys.to_vec();
        for Voucher { subject, at, signer, lineage, signature } in self.0.iter().take(VOUCHERS_MAX) {
            let counts = keys.contains(subject)
                && at.pool == as_of.pool
                && at.index > as_of.index
                && UnparsedPublicKey::new(&ED25519, signer.0)
                    .verify(statement(*subject, *at).as_bytes(), signature)
                    .is_ok();
            let Some(of_signer) = counts.then(|| proved_keys(*signer, lineage)).flatten() else { return false };
            if of_signer.iter().any(|key| members.contains(key)) {
                return true;
            }
            keys = of_signer;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(index: u64) -> LogPosition {
        LogPosition { pool: Uuid::nil(), index }
    }

    #[test]
    fn a_client_follows_generations_of_servers_and_of_their_keys() {
        let [first, second, third] = [(); 3].map(|()| HostKey::generate());
        let of_second = Vouchers::default().passed_on(&first.successor(), second.public(), at(10));
        let vouchers = of_second.passed_on(&second.successor(), third.public(), at(20));
        let vouchers = Vouchers::from_json(&serde_json::to_string(&vouchers).unwrap());
        assert!(vouchers.lead_to(third.successor().keys(), &[first.public()].into(), at(9)));
        assert!(vouchers.lead_to(third.keys(), &[second.public()].into(), at(19)));
        assert!(!vouchers.lead_to(HostKey::generate().keys(), &[first.public()].into(), at(9)), "they are public");
        let elsewhere = LogPosition { pool: Uuid::max(), index: 0 };
        assert!(!vouchers.lead_to(third.keys(), &[first.public()].into(), elsewhere), "it has joined another pool");
    }

    #[test]
    fn a_revoked_server_gets_neither_itself_nor_another_one_trusted_again() {
        let [member, revoked, other] = [(); 3].map(|()| HostKey::generate());
        let members = [member.public()].into();
        let mut vouchers = Vouchers::default().passed_on(&member, revoked.public(), at(10));
        assert!(!vouchers.lead_to(revoked.keys(), &members, at(11)));
        assert!(!vouchers.clone().passed_on(&revoked, other.public(), at(99)).lead_to(other.keys(), &members, at(11)));
        vouchers.0[0].at = at(99);
        assert!(!vouchers.lead_to(revoked.keys(), &members, at(11)));
    }
}
