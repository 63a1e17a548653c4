//! The daemon's notifications to systemd (sd_notify(3)): readiness and watchdog.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::time::Duration;

use mortar_api::peer::List;
use mortar_cli::client::Client;

/// The service manager of a unit with `Type=notify`.
#[derive(Debug)]
pub(crate) struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    watchdog: Option<Duration>,
}

impl Manager {
    /// `None` if `NOTIFY_SOCKET` is not set or cannot be used.
    pub(crate) fn of_environment() -> Option<Self> {
        let variable = |name| std::env::var(name).ok();
        let name = std::env::var_os("NOTIFY_SOCKET")?;
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(&name),
        };
        let watchdog = watchdog(variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"), std::process::id());
        Some(Self { socket: UnixDatagram::unbound().ok()?, address: address.ok()?, watchdog })
    }

    pub(crate) fn tell(&self, state: &str) -> io::Result<()> {
        self.socket.send_to_addr(state.as_bytes(), &self.address).map(drop)
    }

    /// Feeds the unit's watchdog as long as the daemon answers on its own socket. systemd restarts a daemon that does
    /// not; its bricks keep running.
    pub(crate) async fn feed_watchdog(self, api: PathBuf) {
        let Some(limit) = self.watchdog else { return };
        let client = Client::new(&api, limit / 2);
        loop {
            match client.call(&List {}).await {
                Ok(_) => drop(self.tell("WATCHDOG=1")),
                Err(error) => tracing::warn!(%error, "the daemon does not answer itself"),
            }
            tokio::time::sleep(limit / 4).await;
        }
    }
}

/// The watchdog timeout for process `own`; `None` if the watchdog is off or meant for another process.
fn watchdog(microseconds: Option<String>, pid: Option<String>, own: u32) -> Option<Duration> {
    let is_ours = pid.is_none_or(|pid| pid.parse() == Ok(own));
    let limit = Duration::from_micros(microseconds?.parse().ok()?);
    (is_ours && !limit.is_zero()).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_is_for_one_process() {
        let of = |limit: &str, pid: Option<&str>| watchdog(Some(limit.to_owned()), pid.map(str::to_owned), 7);
        assert_eq!(of("3000000", None), Some(Duration::from_secs(3)));
        assert_eq!(of("3000000", Some("7")), Some(Duration::from_secs(3)));
        assert_eq!((of("3000000", Some("8")), of("0", None), of("soon", None)), (None, None, None));
    }
}
