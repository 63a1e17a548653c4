//! Which port each local brick listens on: asked by clients on 24007, filled by the supervisor and by bricks that sign
//! in themselves.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::ClientId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a client that asks for a brick waits for its first start. Clients hear of a new brick at once, and GlusterFS's
/// ask again only after 3 seconds; meanwhile they would use the volume without what is on it.
pub(crate) const FIRST_START: Duration = Duration::from_secs(3);

/// The same for a brick that this node has not heard of: the client may have its volfile from a member that was quicker.
pub(crate) const FIRST_HEARD: Duration = Duration::from_secs(1);

/// Where a brick is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Registration {
    pub port: u16,
    pub pid: u32,
    /// The connection that signed in; its end ends the registration.
    pub by: Option<ClientId>,
}

/// By brick path, which is what clients ask for (`remote-subvolume`).
#[derive(Debug, Default)]
pub(crate) struct Portmap {
    /// `None`: it has run and does not now.
    bricks: Mutex<HashMap<String, Option<Registration>>>,
    registered: Notify,
}

impl Portmap {
    pub(crate) fn register(&self, path: &str, registration: Registration) {
        self.bricks.lock().insert(path.to_owned(), Some(registration));
        self.registered.notify_waiters();
    }

    /// Forgets a brick, unless another process has registered it meanwhile.
    pub(crate) fn forget(&self, path: &str, port: u16) {
        if let Some(brick) = self.bricks.lock().get_mut(path) {
            brick.take_if(|known| known.port == port);
        }
    }

    pub(crate) fn disconnected(&self, client: ClientId) {
        for brick in self.bricks.lock().values_mut() {
            brick.take_if(|known| known.by == Some(client));
        }
    }

    /// The port of a brick; one that has never run is waited for, for as long as `patience`.
    pub(crate) async fn port_of(&self, path: &str, patience: Duration) -> Option<u16> {
        let until = Instant::now() + patience;
        loop {
            // Before the look: hears of whatever is registered after it.
            let registered = self.registered.notified();
            if let Some(brick) = self.bricks.lock().get(path) {
                return brick.map(|known| known.port);
            }
            tokio::time::timeout_at(until, registered).await.ok()?;
        }
    }

    pub(crate) fn brick_at(&self, port: u16) -> Option<String> {
        let bricks = self.bricks.lock();
        bricks.iter().find(|(_, known)| known.is_some_and(|known| known.port == port)).map(|(path, _)| path.clone())
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::ClientId;

    use super::{FIRST_START, Portmap, Registration};

    #[tokio::test]
    async fn bricks_come_and_go() {
        let map = Portmap::default();
        map.register("/b", Registration { port: 49152, pid: 1, by: None });
        map.register("/c", Registration { port: 49153, pid: 2, by: Some(ClientId(7)) });
        assert_eq!((map.port_of("/b", FIRST_START).await, map.brick_at(49153).as_deref()), (Some(49152), Some("/c")));
        map.disconnected(ClientId(7));
        assert_eq!(map.port_of("/c", FIRST_START).await, None);
        map.forget("/b", 1);
        assert_eq!(map.port_of("/b", FIRST_START).await, Some(49152), "another registration is not forgotten");
        map.forget("/b", 49152);
        assert_eq!(map.port_of("/b", FIRST_START).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_waits_for_the_first_start_of_a_brick_only() {
        let map = Portmap::default();
        let registration = Registration { port: 49152, pid: 1, by: None };
        let start = async {
            tokio::time::sleep(FIRST_START / 2).await;
            map.register("/other", registration);
            map.register("/b", registration);
        };
        assert_eq!(tokio::join!(map.port_of("/b", FIRST_START), start).0, Some(49152));
        map.forget("/b", 49152);
        let begun = tokio::time::Instant::now();
        assert_eq!(map.port_of("/b", FIRST_START).await, None, "it has died: the client will ask again");
        assert_eq!(begun.elapsed(), std::time::Duration::ZERO);
        assert_eq!(map.port_of("/none", FIRST_START).await, None);
        assert_eq!(begun.elapsed(), FIRST_START);
    }
}
