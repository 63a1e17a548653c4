//! An admin changes options of the volume, and sets them back.

use anyhow::Result;
use rand::RngExt as _;

use super::Stage;
use crate::clock::{self, Clock};

/// An option, another value, and the default.
type Choice = (&'static str, &'static str, &'static str);

const OF_MOUNTS: &[Choice] = &[
    ("performance.write-behind", "off", "on"),
    ("performance.quick-read", "off", "on"),
    ("performance.open-behind", "off", "on"),
    ("cluster.lookup-optimize", "off", "on"),
];
const OF_REPLICAS: &[Choice] =
    &[("cluster.eager-lock", "off", "on"), ("cluster.read-hash-mode", "2", "1"), ("cluster.choose-local", "off", "on")];
const OF_MOVERS: Choice = ("cluster.rebal-throttle", "lazy", "normal");
const OF_HEALERS: Choice = ("cluster.shd-max-threads", "4", "1");

fn has_replicas(stage: &Stage) -> bool {
    stage.cluster.setup.layout.copies() > 1
}

pub(super) fn of_mounts(stage: &Stage) -> Result<()> {
    let choices = [OF_MOUNTS, if has_replicas(stage) { OF_REPLICAS } else { &[] }].concat();
    let mut chance = stage.chance();
    toggle(stage, || vec![choices[chance.random_range(0..choices.len())]])
}

pub(super) fn of_jobs(stage: &Stage) -> Result<()> {
    let mut limits = ["500TB", "1PB"].into_iter().cycle();
    toggle(stage, || {
        if stage.cluster.setup.quota {
            // A lower limit voids all shares. The command is refused while a whole replica set is away.
            drop(stage.cluster.volume("quota", &format!("limit-usage / {}", limits.next().unwrap_or_default())));
        }
        if has_replicas(stage) { vec![OF_MOVERS, OF_HEALERS] } else { vec![OF_MOVERS] }
    })
}

pub(super) fn squash(stage: &Stage) -> Result<()> {
    set_during(stage, &[("server.all-squash", "on", "off")], || stage.hold())
}

/// Changes options back and forth for the event's span.
fn toggle(stage: &Stage, mut next: impl FnMut() -> Vec<Choice>) -> Result<()> {
    let clock = Clock::start();
    stage.under_way();
    while clock.now() < stage.aim.span {
        set_during(stage, &next(), || clock::sleep(0.7))?;
        clock::sleep(0.7);
    }
    Ok(())
}

fn set_during(stage: &Stage, choices: &[Choice], wait: impl FnOnce()) -> Result<()> {
    let (others, defaults): (Vec<_>, Vec<_>) = choices
        .iter()
        .map(|(option, other, default)| (format!("{option} {other}"), format!("{option} {default}")))
        .unzip();
    stage.demand("set", &others.join(" "))?;
    wait();
    stage.demand("set", &defaults.join(" "))
}
