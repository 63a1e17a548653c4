//! Split-brain, and heals that make no progress.

use std::collections::BTreeSet;

use mortar_api::status::{Finding, HealReport, Remedy};

use super::{Observation, Standing, faults, finding, remedy};
use crate::pool::{Member, Volume};
use crate::shard;
use crate::values::is_on;

/// A heal without progress for this long counts as stalled. Heal daemons read the indexes every 5 s and retry after 1
/// s.
const STALLED_MS: u64 = 8000;
/// How many files in split-brain get a remedy command of their own.
const FILES_SHOWN: usize = 3;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let volumes = observed.started().filter(|volume| volume.layout.heals());
    volumes.flat_map(|volume| [split_brain(observed, volume), stalled(observed, volume)]).flatten().collect()
}

fn reports<'a>(
    observed: &'a Observation<'_>,
    volume: &'a Volume,
) -> impl Iterator<Item = (&'a Member, &'a HealReport)> {
    observed.reports().flat_map(|(member, report)| {
        report.heals.iter().filter(|heal| heal.volume == volume.name).map(move |heal| (member, heal))
    })
}

fn split_brain(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    // Every brick of a set reports the same files, so take the maximum and not the sum.
    let count =
        reports(observed, volume).map(|(_, report)| report.heal.split_brain).max().filter(|count| *count > 0)?;
    let split = reports(observed, volume).flat_map(|(_, report)| &report.split);
    let files: BTreeSet<String> = split.filter(|path| *path != "/.shard").map(|path| whole_file(path)).collect();
    let name = &*volume.name;
    let settle = |file: &String| {
        remedy(
            &["mortar", "volume", "heal", name, "split-brain", "latest-mtime", file],
            "keeps the copy that was changed last",
        )
    };
    let mut remedies: Vec<Remedy> = files.iter().take(FILES_SHOWN).map(settle).collect();
    remedies.push(remedy(&["mortar", "volume", "heal", name, "info"], "lists all, with the choices for each"));
    let what = if count == 1 { "1 file".to_owned() } else { format!("{count} files") };
    let (verb, it) = if count == 1 { ("is", "it") } else { ("are", "they") };
    Some(Finding {
        volume: Some(name.to_owned()),
        effect: Some("Applications get EIO for such a file; both versions are kept".to_owned()),
        remedies,
        ..finding(
            &faults::SPLIT_BRAIN,
            name,
            format!(
                "{what} of volume {name} {verb} in split-brain: {it} differ{} between copies",
                if count == 1 { "s" } else { "" }
            ),
        )
    })
}

/// What commands call the file at `path`, or the sharded file that has a piece there.
fn whole_file(path: &str) -> String {
    shard::base_of_path(path.as_bytes()).map_or_else(|| path.to_owned(), |base| format!("gfid:{base}"))
}

fn stalled(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    // Heals wait for an absent brick to return. The finding about the brick covers that.
    if volume.bricks.iter().any(|brick| observed.standing(volume, brick) != Standing::Serves) {
        return None;
    }
    let name = &*volume.name;
    let told = |what: String, remedies: Vec<Remedy>| Finding {
        volume: Some(name.to_owned()),
        effect: Some("These files have fewer good copies than the volume promises".to_owned()),
        remedies,
        ..finding(&faults::HEAL_STALLED, name, what)
    };
    let waiting: u64 = observed
        .reports()
        .flat_map(|(_, report)| &report.bricks)
        .filter(|brick| brick.volume == name)
        .map(|brick| brick.waiting)
        .max()
        .unwrap_or(0);
    if waiting > 0 && !volume.option("cluster.self-heal-daemon").is_none_or(is_on) {
        let enable = remedy(&["mortar", "volume", "heal", name, "enable"], "switches it on");
        return Some(told(
            format!("{waiting} entries of volume {name} wait for a heal, and its heal daemon is switched off"),
            vec![enable],
        ));
    }
    if waiting > 0
        && let Some((member, _)) = reports(observed, volume).find(|(_, report)| !report.runs)
    {
        let again = Remedy {
            command: "kill -KILL $(cat /run/mortar/heald.pid)".to_owned(),
            host: Some(member.hostname.clone()),
            note: Some("the node's daemon starts it anew".to_owned()),
        };
        let what = format!(
            "{waiting} entries of volume {name} wait for a heal, and the heal daemon of {} does not answer",
            member.hostname
        );
        return Some(told(what, vec![again]));
    }
    let (_, stuck) = reports(observed, volume).find(|(_, report)| report.stuck > 0 && report.stuck_ms >= STALLED_MS)?;
    let why = stuck.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let info = remedy(&["mortar", "volume", "heal", name, "info"], "has a reason for each");
    Some(told(format!("{} entries of volume {name} do not heal{why}", stuck.stuck), vec![info]))
}

#[cfg(test)]
mod tests {
    use mortar_api::status::{BrickProcess, NodeReport};

    use super::super::fixture::Pool;

    #[test]
    fn files_in_split_brain_come_with_a_command_that_a_shell_takes_as_one_word() {
        let split = |report: &mut NodeReport| {
            report.heals[0].heal.split_brain = 1;
            report.heals[0].split = vec!["/it's mine".to_owned()];
        };
        let pool = Pool::replica_2().guarded().told(1, split).told(2, split);
        assert_eq!(pool.found(), ["split-brain imap0"]);
        let command = &pool.findings()[0].remedies[0].command;
        assert_eq!(command, r"mortar volume heal imap0 split-brain latest-mtime '/it'\''s mine'");
    }

    #[test]
    fn the_pieces_of_a_file_share_one_command() {
        let base = mortar_types::Gfid([7; 16]);
        let pool = Pool::replica_2().guarded().told(1, |report| {
            report.heals[0].heal.split_brain = 3;
            report.heals[0].split =
                vec!["/.shard".to_owned(), format!("/.shard/{base}.1"), format!("/.shard/{base}.2")];
        });
        let remedies = &pool.findings()[0].remedies;
        assert!(
            remedies.len() == 2 && remedies[0].command.ends_with(&format!("latest-mtime gfid:{base}")),
            "{remedies:?}"
        );
    }

    #[test]
    fn a_heal_is_stalled_when_everybody_is_there_and_nothing_moves() {
        let stuck = |ms| move |report: &mut NodeReport| (report.heals[0].stuck, report.heals[0].stuck_ms) = (3, ms);
        let pool = Pool::replica_2().guarded();
        assert_eq!(pool.clone().told(1, stuck(9000)).found(), ["heal-stalled imap0"]);
        assert_eq!(pool.clone().told(1, stuck(1000)).found(), Vec::<String>::new());
        let without_a_brick =
            pool.told(1, stuck(9000)).told(2, |report| report.bricks[0].process = BrickProcess::Starting);
        assert_eq!(without_a_brick.found(), ["brick-down gfs2:/srv/gfs/brick"]);
    }

    #[test]
    fn a_healer_that_is_off_or_away_is_named_when_something_waits() {
        let waits = |report: &mut NodeReport| report.bricks[0].waiting = 2;
        let pool = Pool::replica_2().guarded();
        assert_eq!(pool.clone().option("cluster.self-heal-daemon", "off").found(), Vec::<String>::new());
        let off = pool.clone().option("cluster.self-heal-daemon", "off").told(1, waits);
        assert_eq!(off.findings()[0].remedies[0].command, "mortar volume heal imap0 enable");
        let away = pool.told(1, waits).told(2, |report| report.heals[0].runs = false);
        assert!(away.findings()[0].what.contains("heal daemon of gfs2"), "{:?}", away.findings());
    }
}
