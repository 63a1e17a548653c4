//! Keeps clients served, and keeps them from timing out, while calls block the server.
//!
//! A call runs on the task of its connection. A call that blocks on a slow disk keeps that task from answering pings,
//! and several such calls block all threads of the runtime. A separate watchdog thread notices this. It wakes an idle
//! thread to watch the sockets ([`handoff`]), and sends `GF_CBK_NULL` callbacks, because a client takes any byte as a
//! sign of life. Only connections that asked for them get the callbacks: GlusterFS's client logs a warning for each.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mortar_types::ClientId;
use mortar_wire::header::Procedure;
use mortar_wire::programs;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::connection::Connection;
use super::handoff;

/// How often the watchdog checks while clients are active. This limits how long one call can delay other clients.
const BUSY_PERIOD: Duration = Duration::from_millis(10);
/// How often the watchdog checks otherwise, and sends signs of life. A fraction of the one-second ping timeout of the
/// `client` crate.
const PERIOD: Duration = Duration::from_millis(200);
/// A call that has not ended after this long may never end. From then on it is no reason to send signs of life.
const BUSY_MAX: Duration = Duration::from_secs(10);

const NOTHING: Procedure =
    Procedure::new(programs::CALLBACK.number, programs::CALLBACK.version, programs::callback::NULL);

pub(super) type Connections = Mutex<HashMap<ClientId, Weak<Connection>>>;

/// Starts the watchdog thread for `connections`, whose tasks run on `runtime`. It ends when `connections` is dropped.
pub(super) fn start(connections: &Arc<Connections>, runtime: Handle) {
    let connections = Arc::downgrade(connections);
    let watch = move || {
        let mut signs_due = Instant::now();
        while let Some(connections) = connections.upgrade() {
            let now = Instant::now();
            let open: Vec<Arc<Connection>> = connections.lock().values().filter_map(Weak::upgrade).collect();
            drop(connections);
            let work = Work::of(open.iter().map(|connection| connection.work(now)));
            if work.is_long {
                handoff::from_outside(&runtime);
            }
            if work.is_slow && now >= signs_due {
                open.iter().filter(|connection| connection.wants_pulse()).for_each(|connection| give_sign(connection));
                signs_due = now + PERIOD;
            }
            drop(open);
            std::thread::sleep(if work.is_recent { BUSY_PERIOD } else { PERIOD });
        }
    };
    if let Err(error) = std::thread::Builder::new().name("pulse".to_owned()).spawn(watch) {
        tracing::warn!(%error, "clients will take this process for dead when its disk is slow");
    }
}

fn give_sign(connection: &Connection) {
    connection.callback(NOTHING, BytesMut::new());
}

/// What the connections' tasks do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Work {
    /// Some task is working, or began to within the last [`PERIOD`].
    is_recent: bool,
    /// Some task has worked without yielding for [`BUSY_PERIOD`] or longer.
    is_long: bool,
    /// Some task seems to be blocked on the disk.
    is_slow: bool,
}

impl Work {
    /// Summarizes `tasks`. Each item says how long ago a task began to work, and whether it is still working.
    fn of(tasks: impl Iterator<Item = (Duration, bool)>) -> Self {
        tasks.fold(Self::default(), |work, (begun, goes_on)| Self {
            is_recent: work.is_recent || begun < PERIOD || goes_on,
            is_long: work.is_long || goes_on && begun >= BUSY_PERIOD,
            is_slow: work.is_slow || goes_on && (PERIOD..BUSY_MAX).contains(&begun),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(begun_ms: u64, goes_on: bool) -> [bool; 3] {
        let tasks = [(Duration::from_secs(60), false), (Duration::from_millis(begun_ms), goes_on)];
        let Work { is_recent, is_long, is_slow } = Work::of(tasks.into_iter());
        [is_recent, is_long, is_slow]
    }

    #[test]
    fn neither_the_quick_nor_the_hanging_vouch_for_the_server() {
        assert_eq!(work(20, true), [true, true, false]);
        assert_eq!((work(900, true), work(9000, true)), ([true; 3], [true; 3]));
        assert_eq!(work(11_000, true), [true, true, false]);
    }

    #[test]
    fn a_pause_ends_a_stretch() {
        assert_eq!((work(5, true), work(20, false)), ([true, false, false], [true, false, false]));
        assert_eq!(work(300, false), [false; 3]);
    }
}
