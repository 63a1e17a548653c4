//! `mortar doctor`: checks what this host lacks to serve or mount volumes and whether it reaches other hosts, and
//! writes a support report.

mod file_system;
mod host;
mod reach;
mod report;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mortar_api::status::{GetPoolStatus, PoolStatus};
use mortar_cli::Output;
use mortar_cli::client::Client;
use mortar_cli::grammar::Doctor;
use mortar_logic::terminal_text::{visible, visible_json};

/// Timeout for this host's daemon, which may itself be the problem.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Check {
    /// `kernel`, `clock`, …
    what: &'static str,
    state: CheckStatus,
    /// What was found.
    found: String,
    /// How to fix the problem: a command or a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckStatus {
    Good,
    /// It works now, but is likely to cause trouble.
    Doubtful,
    Bad,
}

impl Check {
    fn good(what: &'static str, found: impl Into<String>) -> Self {
        Self { what, state: CheckStatus::Good, found: found.into(), remedy: None }
    }

    fn doubtful(what: &'static str, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what, state: CheckStatus::Doubtful, found: found.into(), remedy: Some(remedy.into()) }
    }

    fn bad(what: &'static str, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { state: CheckStatus::Bad, ..Self::doubtful(what, found, remedy) }
    }
}

/// Runs the checks, and writes the report if one was requested.
pub(crate) async fn run(options: &Doctor) -> Result<Output> {
    let socket = options.socket.clone().unwrap_or_else(mortar_cli::globals::default_socket);
    let status = Client::new(&socket, DAEMON_TIMEOUT).call(&GetPoolStatus {}).await.ok();
    let mut checks = host::checks(status.as_ref());
    checks.extend(status.iter().flat_map(own_disks).flat_map(file_system::checks));
    for name in &options.hosts {
        checks.extend(reach::checks(name).await);
    }
    if let Some(file) = &options.report {
        let text = report::text(&checks, status.as_ref(), &socket).await;
        write_private(file, &text).with_context(|| format!("the report cannot be written to {}", file.display()))?;
    }
    let worst = checks.iter().map(|check| check.state).max().unwrap_or(CheckStatus::Good);
    let mut stdout =
        if options.json { visible_json(&serde_json::to_string_pretty(&checks)?) + "\n" } else { told(&checks) };
    if let (Some(file), false) = (&options.report, options.json) {
        stdout.push_str(&format!("The report is in {}. Read it before you give it away.\n", file.display()));
    }
    Ok(Output { stdout, stderr: String::new(), code: worst as u8 })
}

fn write_private(file: &PathBuf, text: &str) -> std::io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut out = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    out.write_all(text.as_bytes())
}

fn told(checks: &[Check]) -> String {
    let width = checks.iter().map(|check| check.what.len()).max().unwrap_or(0);
    let mut text = String::new();
    for Check { what, state, found, remedy } in checks {
        let mark = match state {
            CheckStatus::Good => "ok ",
            CheckStatus::Doubtful => "?? ",
            CheckStatus::Bad => "NO ",
        };
        text.push_str(&format!("{mark} {what:<width$}  {}\n", visible(found)));
        if let Some(remedy) = remedy {
            text.push_str(&format!("    {:<width$}  {}\n", "", visible(remedy)));
        }
    }
    text
}

/// This host's bricks with their disks, as the daemon reports them.
fn own_disks(
    status: &PoolStatus,
) -> impl Iterator<Item = (&mortar_api::status::BrickSummary, &mortar_api::status::Disk)> {
    let own = status.nodes.iter().find(|node| node.name == status.by).map(|node| node.uuid);
    let bricks = status.volumes.iter().flat_map(|volume| &volume.bricks);
    bricks.filter(move |brick| Some(brick.node) == own).filter_map(|brick| Some((brick, brick.disk.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_told_one_a_line_with_their_remedies() {
        let checks = [Check::good("kernel", "6.1"), Check::bad("fuse", "/dev/fuse is missing", "modprobe fuse")];
        assert_eq!(told(&checks), "ok  kernel  6.1\nNO  fuse    /dev/fuse is missing\n            modprobe fuse\n");
    }
}
