//! Clients that were not admitted: an admin who wonders why a mount fails finds its address here.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Instant;

use mortar_api::status::RefusedClient;
use mortar_rpc::server::Peer;
use parking_lot::Mutex;

/// The most addresses remembered. Beyond that, the address with the oldest last attempt is forgotten.
const ADDRESSES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Refusals(Mutex<RefusalTable>);

#[derive(Default)]
struct RefusalTable {
    total: u64,
    by_address: HashMap<IpAddr, Refused>,
}

struct Refused {
    attempts: u64,
    last: Instant,
}

fn address(peer: &Peer) -> Option<IpAddr> {
    match peer {
        Peer::Tcp { remote, .. } => Some(remote.ip().to_canonical()),
        Peer::Unix { .. } => None,
    }
}

impl Refusals {
    pub(super) fn note(&self, peer: &Peer) {
        let mut inner = self.0.lock();
        inner.total += 1;
        let Some(address) = address(peer) else { return };
        if inner.by_address.len() >= ADDRESSES_MAX && !inner.by_address.contains_key(&address) {
            let oldest = inner.by_address.iter().min_by_key(|(_, refused)| refused.last).map(|(address, _)| *address);
            if let Some(oldest) = oldest {
                inner.by_address.remove(&oldest);
            }
        }
        let refused = inner.by_address.entry(address).or_insert_with(|| Refused { attempts: 0, last: Instant::now() });
        refused.attempts += 1;
        refused.last = Instant::now();
    }

    /// Forgets the refusals of an address, because a client from it has been admitted.
    pub(super) fn forget(&self, peer: &Peer) {
        if let Some(address) = address(peer) {
            self.0.lock().by_address.remove(&address);
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.0.lock().total
    }

    pub(super) fn recent(&self) -> Vec<RefusedClient> {
        let inner = self.0.lock();
        let told = inner.by_address.iter().map(|(address, refused)| RefusedClient {
            address: address.to_string(),
            attempts: refused.attempts,
            ago_ms: u64::try_from(refused.last.elapsed().as_millis()).unwrap_or(u64::MAX),
        });
        told.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(last: u16) -> Peer {
        let address = format!("10.0.{}.{}:1023", last / 250, last % 250);
        Peer::Tcp { remote: address.parse().unwrap(), local: "10.0.0.1:49152".parse().unwrap() }
    }

    #[test]
    fn who_is_refused_is_remembered_until_it_is_admitted() {
        let refusals = Refusals::default();
        refusals.note(&peer(9));
        refusals.note(&peer(9));
        let [refused] = &refusals.recent()[..] else { panic!("one address") };
        assert_eq!((refused.address.as_str(), refused.attempts), ("10.0.0.9", 2));
        refusals.forget(&peer(9));
        assert_eq!((refusals.recent().len(), refusals.total()), (0, 2));
    }

    #[test]
    fn many_strangers_do_not_fill_the_memory() {
        let refusals = Refusals::default();
        (0..1000).for_each(|number| refusals.note(&peer(number)));
        assert_eq!((refusals.recent().len(), refusals.total()), (ADDRESSES_MAX, 1000));
    }
}
