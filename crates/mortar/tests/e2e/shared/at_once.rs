//! Hosts use the same files at the same moment, and every rule holds that a local file system keeps.

use std::time::Duration;

use anyhow::{Context as _, Result};
use mortar_testkit::lab::Lab;

use super::{HOSTS, PLACE};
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

/// Checks each of `rules`. `round` names the folders. `meanwhile` runs for each rule while the hosts are working.
pub(super) fn hold(lab: &Lab, round: &str, rules: &[&str], meanwhile: impl Fn() -> Result<()>) -> Result<()> {
    for rule in rules {
        one_holds(lab, round, rule, &meanwhile).with_context(|| format!("{round}: {rule}"))?;
    }
    Ok(())
}

fn one_holds(lab: &Lab, round: &str, rule: &str, meanwhile: impl Fn() -> Result<()>) -> Result<()> {
    let (name, folder) = (format!("{round}-{rule}"), format!("{PLACE}/{round}-{rule}"));
    let run = |host: &str, who: &str, more: &str| {
        let arguments = format!("{rule} {folder} {who} {SECONDS} {more}");
        Script::start(lab, host, &format!("{name}-{who}"), PROGRAM, &arguments)
    };
    lab.host(HOSTS[0]).ok(&format!("mkdir {folder}"))?;
    run(HOSTS[0], "begin", "")?.finish(LIMIT)?;
    let scripts = [run(HOSTS[0], HOSTS[0], "")?, run(HOSTS[1], HOSTS[1], "")?];
    std::thread::sleep(Duration::from_secs(1));
    meanwhile()?;
    for script in scripts {
        script.finish(LIMIT)?;
    }
    let printed = HOSTS.map(|host| lab.dir().join(format!("{name}-{host}.out")).display().to_string());
    run(HOSTS[1], "result", &printed.join(" "))?.finish(LIMIT)?;
    Ok(())
}
