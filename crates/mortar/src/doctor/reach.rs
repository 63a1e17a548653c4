//! Checks the connection to another host: whether its name resolves, and whether Mortar's ports answer there.

use std::io::ErrorKind;
use std::time::Duration;

use mortar_logic::terminal_text::visible;
use mortar_pool::{PEER_PORT, PORT};
use tokio::net::TcpStream;

use super::Check;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The ports to try, each with its purpose. 49152 is the first port that a node gives to a brick.
const PORTS: [(u16, &str); 3] = [(PORT, "volfiles"), (PEER_PORT, "members"), (49152, "bricks")];

pub(super) async fn checks(host: &str) -> Vec<Check> {
    let shown = visible(host);
    match tokio::net::lookup_host((host, 0)).await {
        Ok(mut addresses) => match addresses.next() {
            Some(address) => {
                let mut checks = vec![Check::good("name", format!("{shown} is {}", address.ip()))];
                for (port, used_for) in PORTS {
                    let tried = tokio::time::timeout(TIMEOUT, TcpStream::connect((address.ip(), port))).await;
                    checks.push(judge(&shown, port, used_for, tried.map(|tried| tried.map(drop)).ok()));
                }
                checks
            }
            None => vec![unknown(&shown)],
        },
        Err(_) => vec![unknown(&shown)],
    }
}

fn unknown(host: &str) -> Check {
    Check::bad("name", format!("{host} leads nowhere on this host"), format!("getent hosts {host}"))
}

/// `tried` is the result of connecting; `None` means a timeout.
fn judge(host: &str, port: u16, used_for: &str, tried: Option<std::io::Result<()>>) -> Check {
    match tried {
        Some(Ok(())) => Check::good("way", format!("{host} answers on port {port} ({used_for})")),
        // A refusal shows that the host is reachable and no firewall drops the packets.
        Some(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Check::doubtful(
            "way",
            format!("{host} is reached, and nothing listens on port {port} ({used_for})"),
            "Does mortard run there, and its volumes?",
        ),
        _ => Check::bad(
            "way",
            format!("nothing comes back from port {port} of {host} ({used_for})"),
            "A firewall or a route is in the way: let TCP 24007, 24008 and 49152 to 60999 through.",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::CheckStatus;
    use super::*;

    #[test]
    fn a_firewall_is_told_from_a_daemon_that_does_not_run() {
        let judge = |tried| judge("gfs1", 24007, "volfiles", tried).state;
        assert_eq!(judge(Some(Ok(()))), CheckStatus::Good);
        assert_eq!(judge(Some(Err(ErrorKind::ConnectionRefused.into()))), CheckStatus::Doubtful);
        assert_eq!(judge(Some(Err(ErrorKind::HostUnreachable.into()))), CheckStatus::Bad);
        assert_eq!(judge(None), CheckStatus::Bad);
    }
}
