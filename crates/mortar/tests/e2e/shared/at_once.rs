//! Hosts use the same files at the same moment, and every rule holds that a local file system keeps.

use std::time::Duration;

use anyhow::{Context as _, Result};
use mortar_testkit::lab::Lab;

use super::PLACE;
use crate::script::Script;

const PROGRAM: &str = include_str!("at_once.py");
pub(super) const RULES: [&str; 12] = [
    "append",
    "replace",
    "mail",
    "lock",
    "flock",
    "dotlock",
    "crowd",
    "exclusive",
    "overwrite",
    "listing",
    "busy",
    "grow",
];
/// The rules that are also checked while a brick is killed: one each for contents, names and locks.
pub(super) const RULES_WITH_FAULTS: [&str; 3] = ["append", "mail", "lock"];
const SECONDS: u32 = 4;
/// Timeout for each program, so that an operation that hangs fails the test.
const LIMIT: Duration = Duration::from_secs(30);

/// Checks each of `rules` on `hosts`. `round` names the folders. `meanwhile` runs for each rule while they are working.
pub(super) fn hold(
    lab: &Lab,
    hosts: &[&str],
    round: &str,
    rules: &[&str],
    meanwhile: impl Fn() -> Result<()>,
) -> Result<()> {
    for rule in rules {
        one_holds(lab, hosts, round, rule, &meanwhile).with_context(|| format!("{round}: {rule}"))?;
    }
    Ok(())
}

fn one_holds(lab: &Lab, hosts: &[&str], round: &str, rule: &str, meanwhile: impl Fn() -> Result<()>) -> Result<()> {
    let (name, folder) = (format!("{round}-{rule}"), format!("{PLACE}/{round}-{rule}"));
    let run = |host: &str, who: &str, more: &str| {
        let arguments = format!("{rule} {folder} {who} {SECONDS} {more}");
        Script::start(lab, host, &format!("{name}-{who}"), PROGRAM, &arguments)
    };
    let (first, last) = (hosts[0], hosts[hosts.len() - 1]);
    lab.host(first).ok(&format!("mkdir {folder}"))?;
    run(first, "begin", "")?.finish(LIMIT)?;
    let scripts = hosts.iter().map(|host| run(host, host, "")).collect::<Result<Vec<_>>>()?;
    std::thread::sleep(Duration::from_secs(1));
    meanwhile()?;
    for script in scripts {
        script.finish(LIMIT)?;
    }
    let output = |host| lab.dir().join(format!("{name}-{host}.out")).display().to_string();
    let printed: Vec<String> = hosts.iter().map(output).collect();
    run(last, "result", &printed.join(" "))?.finish(LIMIT)?;
    Ok(())
}
