//! `mortar pool upgrade`: leads a pool through an upgrade, one process after the other, while its volumes are in use.
//!
//! The admin installs the packages node by node, while bricks and healers keep running the old program. This command
//! restarts each of these processes. It restarts a brick only when its volume has nothing to heal, so that another copy
//! is complete. It can be interrupted and repeated at any point.

use std::io::{Write as _, stderr, stdin, stdout};
use std::time::Duration;

use mortar_api::heal::GetHealInfo;
use mortar_api::pool::{NodeVersion, Outdated, PoolVersions, Raise, Renew, Versions};
use mortar_api::volume::{Info as VolumeInfo, Layout, Volume};

use crate::client::{CallError, Client};
use crate::face::{Output, pool_status};
use crate::prompt::{self, Reply};

const PAUSE: Duration = Duration::from_secs(1);
/// How long a restarted process may take to come back.
const START_LIMIT: Duration = Duration::from_secs(60);

/// How long clients get to connect to a restarted brick before its replica stops. GlusterFS's clients try every 3 s.
const RECONNECT: Duration = Duration::from_secs(4);

/// What an upgrade does next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    /// The admin has to act; holds the instruction.
    Install(String),
    Renew {
        node: NodeVersion,
        process: Outdated,
    },
    /// Raise the pool's version to this one.
    Raise(u32),
    Done,
}

/// The next step, given the nodes' versions. Healers restart before bricks, so that the new program heals what a brick
/// misses during its restart.
fn next(versions: &PoolVersions) -> Step {
    let newest = versions.nodes.iter().map(|node| node.knows).max().unwrap_or(versions.pool);
    for node in &versions.nodes {
        let host = &node.hostname;
        if !node.connected {
            return Step::Install(format!("{host} does not answer. Start its daemon, then run this command again."));
        }
        if node.program.is_none() || node.knows < newest {
            return Step::Install(format!(
                "{host} runs an older Mortar. Install the new packages there; its bricks go on meanwhile. Then run this command again."
            ));
        }
        if node.outdated.iter().any(|outdated| outdated.process == "mortard") {
            return Step::Install(format!(
                "{host} has a newer Mortar installed than its daemon runs: systemctl restart mortard. Then run this command again."
            ));
        }
    }
    let outdated = versions.nodes.iter().flat_map(|node| node.outdated.iter().map(move |process| (node, process)));
    match outdated.min_by_key(|(_, process)| process.process.starts_with("brick ")) {
        Some((node, process)) => Step::Renew { node: node.clone(), process: process.clone() },
        None if newest > versions.pool => Step::Raise(newest),
        None => Step::Done,
    }
}

fn say(text: &str) {
    let text = mortar_logic::terminal_text::visible_lines(text);
    // Progress is for people who watch; the result is what counts.
    let _ = writeln!(stderr(), "{text}");
}

/// Takes steps until the pool is upgraded or the admin has to do something.
pub(crate) async fn run(client: &Client, unasked: bool) -> Output {
    match take_steps(client, unasked).await {
        Ok(output) => output,
        Err(error) => Output::fail(format!("mortar: {error}"), 1),
    }
}

async fn take_steps(client: &Client, unasked: bool) -> Result<Output, CallError> {
    loop {
        let versions = client.call(&Versions {}).await?;
        match next(&versions) {
            Step::Install(advice) => {
                return Ok(Output {
                    stdout: pool_status::pool_versions(&versions),
                    stderr: format!("{advice}\n"),
                    code: 1,
                });
            }
            Step::Renew { node, process } => {
                if let Some(volume) = &process.volume {
                    wait_healed(client, volume).await?;
                }
                say(&format!("{}: {} is started anew", node.hostname, process.process));
                client.call(&Renew { node: node.uuid, process: process.process.clone() }).await?;
                if !is_renewed(client, &node, &process).await? {
                    let hint =
                        format!("{} did not come back on {}; see its log there.", process.process, node.hostname);
                    return Ok(Output::fail(hint, 1));
                }
                if process.process.starts_with("brick ") {
                    tokio::time::sleep(RECONNECT).await;
                }
            }
            Step::Raise(to) => {
                let question = format!(
                    "All nodes know version {to}, the pool has {}. Older programs cannot be members afterwards. Raise it?",
                    versions.pool
                );
                let is_wanted = unasked
                    || matches!(prompt::ask(&question, &mut stdin().lock(), &mut stdout().lock()), Ok(Reply::Yes));
                if !is_wanted {
                    return Ok(Output::out(format!("The pool stays at version {}.\n", versions.pool)));
                }
                client.call(&Raise {}).await?;
            }
            Step::Done => return Ok(Output::out(pool_status::pool_versions(&versions))),
        }
    }
}

/// Waits until every brick of the volume answers and nothing is pending.
async fn wait_healed(client: &Client, name: &str) -> Result<(), CallError> {
    let volumes = client.call(&VolumeInfo { name: Some(name.to_owned()) }).await?.volumes;
    if !volumes.iter().all(has_copies) {
        say(&format!("{name} has no second copy: its files cannot be used for a moment"));
        return Ok(());
    }
    let mut said = None;
    loop {
        let bricks = client.call(&GetHealInfo { volume: name.to_owned() }).await?;
        let away = bricks.iter().filter(|brick| !brick.connected).count();
        let pending: usize = bricks.iter().map(|brick| brick.entries.len()).sum();
        if away + pending == 0 {
            return Ok(());
        }
        if said != Some((away, pending)) {
            let away_now = if away == 0 { String::new() } else { format!("{away} bricks are away, ") };
            say(&format!("waiting until {name} is healed: {away_now}{pending} left"));
            said = Some((away, pending));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn has_copies(volume: &Volume) -> bool {
    matches!(volume.layout, Layout::Replicate { .. })
}

/// Waits until the node no longer lists the process as outdated. Returns false after [`START_LIMIT`].
async fn is_renewed(client: &Client, node: &NodeVersion, process: &Outdated) -> Result<bool, CallError> {
    let begun = std::time::Instant::now();
    while begun.elapsed() < START_LIMIT {
        tokio::time::sleep(PAUSE).await;
        let versions = client.call(&Versions {}).await?;
        let is_outdated = |now: &NodeVersion| now.uuid == node.uuid && now.outdated.contains(process);
        if !versions.nodes.iter().any(is_outdated) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn node(number: u128, knows: u32, outdated: &[&str]) -> NodeVersion {
        let outdated =
            outdated.iter().map(|process| Outdated { process: (*process).to_owned(), volume: None }).collect();
        let (uuid, hostname, program) = (Uuid::from_u128(number), format!("gfs{number}"), Some("0.2.0".to_owned()));
        NodeVersion { uuid, hostname, connected: true, program, knows, outdated }
    }

    fn step(nodes: Vec<NodeVersion>) -> Step {
        next(&PoolVersions { pool: 1, nodes })
    }

    #[test]
    fn packages_come_first_then_healers_then_bricks_then_the_version() {
        assert!(
            matches!(step(vec![node(1, 2, &["heald"]), node(2, 1, &[])]), Step::Install(text) if text.starts_with("gfs2 runs"))
        );
        assert!(
            matches!(step(vec![node(1, 2, &["mortard"])]), Step::Install(text) if text.contains("restart mortard"))
        );
        let renewed = |nodes| match step(nodes) {
            Step::Renew { node, process } => format!("{} {}", node.hostname, process.process),
            other => panic!("{other:?}"),
        };
        assert_eq!(renewed(vec![node(1, 2, &["brick a", "heald"]), node(2, 2, &["heald"])]), "gfs1 heald");
        assert_eq!(renewed(vec![node(1, 2, &["brick a"]), node(2, 2, &["heald"])]), "gfs2 heald");
        assert_eq!(step(vec![node(1, 2, &[]), node(2, 2, &[])]), Step::Raise(2));
        assert_eq!(step(vec![node(1, 1, &[])]), Step::Done);
    }

    #[test]
    fn a_node_that_is_away_stops_the_upgrade() {
        let away = NodeVersion { connected: false, program: None, ..node(2, 1, &[]) };
        assert!(
            matches!(step(vec![node(1, 2, &["brick a"]), away]), Step::Install(text) if text.starts_with("gfs2 does not answer"))
        );
    }
}
