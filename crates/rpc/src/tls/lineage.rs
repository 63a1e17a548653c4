//! The proof that a key has replaced earlier ones. With it, a peer that knows only an earlier key knows the host.
//!
//! A lineage is a row of links, the newest first. Each is an earlier key and its signature of the key that followed it.

use mortar_api::access::PublicKey;
use ring::signature::{ED25519, UnparsedPublicKey};
use rustls::SignatureScheme;
use rustls::sign::SigningKey;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::key::public_key_of;

/// The most links. A peer that has missed more rotations than these no longer knows the host.
pub(super) const LINKS_MAX: usize = 32;
pub(super) const LINK_BYTES: usize = 32 + 64;
/// Names the extension of a member's certificate that holds the lineage; an identifier made from a UUID (X.667).
pub(super) const EXTENSION: [u64; 3] = [2, 25, 0x6d6f_7274_6172_0001];

/// What a key signs of its successor. Nothing that TLS or X.509 signs has this length and beginning.
fn statement(successor: PublicKey) -> Vec<u8> {
    [&b"mortar successor\0"[..], &successor.0].concat()
}

pub(super) fn sign(key: &dyn SigningKey, message: &[u8]) -> Vec<u8> {
    let signer = key.choose_scheme(&[SignatureScheme::ED25519]).expect("a host's key is of Ed25519");
    signer.sign(message).expect("Ed25519 signs every message")
}

/// The lineage of `successor`, which follows `key` with the lineage `earlier`.
pub(super) fn extended(key: PublicKey, signer: &dyn SigningKey, earlier: &[u8], successor: PublicKey) -> Vec<u8> {
    let signature = sign(signer, &statement(successor));
    [&key.0, &signature[..], &earlier[..earlier.len().min((LINKS_MAX - 1) * LINK_BYTES)]].concat()
}

/// `key` and the keys that it has replaced, the newest first. `None` if `lineage` is not that of `key`.
pub fn proved_keys(key: PublicKey, lineage: &[u8]) -> Option<Vec<PublicKey>> {
    let (links, []) = lineage.as_chunks::<LINK_BYTES>() else { return None };
    if links.len() > LINKS_MAX {
        return None;
    }
    let mut keys = vec![key];
    for link in links {
        let (earlier, signature) = link.split_first_chunk()?;
        UnparsedPublicKey::new(&ED25519, earlier).verify(&statement(*keys.last()?), signature).ok()?;
        keys.push(PublicKey(*earlier));
    }
    Some(keys)
}

/// As [`proved_keys`], for a member's certificate. Empty for that of an older program, whose key is not the host's.
pub fn keys_in_certificate(der: &[u8]) -> Vec<PublicKey> {
    let keys = X509Certificate::from_der(der).ok().and_then(|(_, certificate)| {
        let mut extensions = certificate.extensions().iter();
        let lineage = extensions.find(|extension| extension.oid.iter().is_some_and(|arcs| arcs.eq(EXTENSION)));
        proved_keys(public_key_of(certificate.public_key().raw)?, lineage.map_or(&[], |extension| extension.value))
    });
    keys.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::HostKey;

    #[test]
    fn only_the_holder_of_a_key_names_its_successor() {
        let first = HostKey::generate();
        let second = first.successor();
        let third = second.successor();
        assert_eq!(
            proved_keys(third.public(), third.lineage()).unwrap(),
            [&third, &second, &first].map(HostKey::public)
        );
        assert_eq!(proved_keys(HostKey::generate().public(), third.lineage()), None, "a lineage that was overheard");
        let claimed = extended(first.public(), &*third.signer.key, &[], third.public());
        assert_eq!(proved_keys(third.public(), &claimed), None, "a link that its key has not signed");
        assert_eq!(proved_keys(third.public(), &third.lineage()[..LINK_BYTES + 1]), None);
    }

    #[test]
    fn a_lineage_forgets_its_oldest_key_at_the_limit_and_a_longer_one_is_refused() {
        let keys: Vec<_> =
            std::iter::successors(Some(HostKey::generate()), |key| Some(key.successor())).take(LINKS_MAX + 2).collect();
        let (full, past) = (&keys[LINKS_MAX], &keys[LINKS_MAX + 1]);
        assert_eq!([full.keys().last(), past.keys().last()], [Some(&keys[0].public()), Some(&keys[1].public())]);
        assert_eq!(proved_keys(past.public(), &[&past.lineage()[..LINK_BYTES], full.lineage()].concat()), None);
    }
}
