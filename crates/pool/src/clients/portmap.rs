//! Which port each local brick listens on: asked by clients on 24007, filled by the supervisor and by bricks that sign
//! in themselves.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use mortar_types::ClientId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a client's request for a port waits for the brick's first start. Clients learn of a new brick immediately,
/// and GlusterFS's clients retry only after 3 seconds; meanwhile they would use the volume without that brick's files.
pub(crate) const FIRST_START: Duration = Duration::from_secs(3);

/// How long a request waits for a brick that is not in this node's configuration yet: the client may have its volfile
/// from a member that applied the change earlier.
pub(crate) const FIRST_HEARD: Duration = Duration::from_secs(1);

/// Where a brick is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Registration {
    pub port: u16,
    pub pid: u32,
    /// The connection that signed in; its end ends the registration.
    pub by: Option<ClientId>,
}

/// The ports of this node's bricks, by brick path, which is what clients ask for (`remote-subvolume`).
#[derive(Debug, Default)]
pub(crate) struct Portmap {
    /// A value of `None`: the brick was registered earlier and does not run now.
    bricks: Mutex<HashMap<String, Option<Registration>>>,
    /// The bricks whose process has been launched, and does not listen yet.
    starting: Mutex<HashSet<String>>,
    registered: Notify,
}

impl Portmap {
    pub(crate) fn register(&self, path: &str, registration: Registration) {
        self.bricks.lock().insert(path.to_owned(), Some(registration));
        self.registered.notify_waiters();
    }

    pub(crate) fn set_starting(&self, path: &str, is_starting: bool) {
        let mut starting = self.starting.lock();
        if is_starting {
            starting.insert(path.to_owned())
        } else {
            starting.remove(path)
        };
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

    /// The port of a brick; `None` if it does not run. Waits up to `patience` for a brick that has never run, and
    /// longer while it is starting.
    pub(crate) async fn port_of(&self, path: &str, patience: Duration) -> Option<u16> {
        let mut until = Instant::now() + patience;
        loop {
            // Subscribe before reading the table, so that no registration is missed.
            let registered = self.registered.notified();
            if let Some(brick) = self.bricks.lock().get(path) {
                return brick.map(|known| known.port);
            }
            if tokio::time::timeout_at(until, registered).await.is_err() {
                self.starting.lock().get(path)?;
                until += FIRST_HEARD;
            }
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
    async fn a_client_waits_for_the_end_of_a_slow_start() {
        for port in [Some(49152), None] {
            let map = Portmap::default();
            map.set_starting("/b", true);
            let start = async {
                tokio::time::sleep(3 * FIRST_START).await;
                port.into_iter().for_each(|port| map.register("/b", Registration { port, pid: 1, by: None }));
                map.set_starting("/b", false);
            };
            assert_eq!(tokio::join!(map.port_of("/b", FIRST_START), start).0, port);
        }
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
