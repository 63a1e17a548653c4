//! `server.manage-gids`: the brick finds a user's groups itself. A credential of GlusterFS has room for about 90 of them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// With more users than this, the expired entries are dropped, or all if none has expired.
const USERS_MAX: usize = 16 << 10;

/// A cache of the groups of users, from this host's user database.
#[derive(Default)]
pub(super) struct Gids {
    known: Mutex<HashMap<u32, CachedGroups>>,
}

#[derive(Clone)]
struct CachedGroups {
    /// `None`: this host has no such user.
    groups: Option<Arc<[u32]>>,
    at: Instant,
}

impl Gids {
    /// The groups of a user; `None` when this host does not know it. An answer is cached for `timeout`.
    pub(super) async fn of(&self, uid: u32, timeout: Duration) -> Option<Arc<[u32]>> {
        if let Some(known) = self.known.lock().get(&uid)
            && known.at.elapsed() < timeout
        {
            return known.groups.clone();
        }
        // The lookup may block: the user database may be on another server.
        let found = tokio::task::spawn_blocking(move || mortar_sys::groups::of_user(uid)).await.ok().flatten();
        let known = CachedGroups { groups: found.map(Into::into), at: Instant::now() };
        let mut table = self.known.lock();
        if table.len() >= USERS_MAX {
            table.retain(|_, known| known.at.elapsed() < timeout);
            if table.len() >= USERS_MAX {
                table.clear();
            }
        }
        table.insert(uid, known.clone());
        known.groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_user_is_looked_up_once_in_a_while() {
        let gids = Gids::default();
        let hour = Duration::from_secs(3600);
        assert!(gids.of(0, hour).await.is_some_and(|groups| groups.contains(&0)));
        assert_eq!(gids.of(0x7fff_fff0, hour).await, None);
        let seen = gids.known.lock()[&0].at;
        gids.of(0, hour).await;
        assert_eq!(gids.known.lock()[&0].at, seen);
        gids.of(0, Duration::ZERO).await;
        assert!(gids.known.lock()[&0].at > seen);
    }
}
