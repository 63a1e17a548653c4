//! Rebalances and removals of bricks that make no progress.

use mortar_api::status::Finding;

use super::{Observation, faults, finding, listed, remedy};
use crate::pool::{Task, TaskMode, TaskState, Volume};

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    observed.started().filter_map(|volume| waits(observed, volume, volume.task.as_ref()?)).collect()
}

fn waits(observed: &Observation<'_>, volume: &Volume, task: &Task) -> Option<Finding> {
    let name = &*volume.name;
    let removes = task.mode == TaskMode::Decommission;
    let job = if removes { "removal of bricks" } else { "rebalance" };
    let failed = task.state == TaskState::Failed && (!removes || volume.is_removing());
    let away: Vec<String> = task
        .nodes
        .iter()
        .filter(|(node, part)| !part.state.is_final() && observed.report(**node).is_none())
        .map(|(node, _)| observed.name_of(*node))
        .collect();
    let (why, doing, remedy) = if failed {
        let why = observed.reports().find_map(|(member, report)| {
            let message = report.jobs.get(name)?.message.as_ref()?;
            Some(format!("has failed on {}: {message}", member.hostname))
        });
        let again = if removes {
            remedy(
                &["mortar", "volume", "heal", name, "info"],
                "what keeps files from moving? Then start the removal again",
            )
        } else {
            remedy(&["mortar", "volume", "rebalance", name, "start"], "goes on where it has stopped")
        };
        (why.unwrap_or_else(|| "has failed".to_owned()), None, again)
    } else if task.state != TaskState::InProgress {
        return None;
    } else if task.paused {
        ("is paused".to_owned(), None, remedy(&["mortar", "volume", "rebalance", name, "resume"], "lets it go on"))
    } else if !away.is_empty() {
        let doing = Some("It goes on by itself when they are back".to_owned());
        let status = remedy(&["mortar", "volume", "rebalance", name, "status"], "how far are the others?");
        (format!("waits for {}", listed(&away)), doing, status)
    } else {
        return None;
    };
    // Whether files can be used depends on the bricks, which have findings of their own.
    let effect = if removes {
        "The bricks that are to leave may still hold files"
    } else {
        "Files that have yet to move stay where they are"
    };
    Some(Finding {
        volume: Some(name.to_owned()),
        effect: Some(effect.to_owned()),
        doing,
        remedies: vec![remedy],
        ..finding(&faults::REBALANCE_WAITS, name, format!("The {job} of volume {name} {why}"))
    })
}

#[cfg(test)]
mod tests {
    use mortar_api::status::Trouble;

    use super::super::fixture::Pool;
    use crate::pool::TaskState;

    #[test]
    fn a_job_waits_when_it_is_paused_has_failed_or_lacks_a_node() {
        let pool = Pool::replica_2().guarded().rebalancing();
        assert_eq!(pool.found(), Vec::<String>::new());
        assert_eq!(pool.clone().task(|task| task.paused = true).found(), ["rebalance-waits imap0"]);
        assert_eq!(pool.clone().task(|task| task.state = TaskState::Failed).found(), ["rebalance-waits imap0"]);
        assert_eq!(pool.clone().task(|task| task.state = TaskState::Completed).found(), Vec::<String>::new());
        assert_eq!(pool.without(2, Trouble::Silent).found(), ["node-silent gfs2", "rebalance-waits imap0"]);
    }

    #[test]
    fn a_job_that_waits_does_not_call_unreachable_files_usable() {
        let findings = Pool::replica_2().distributed().rebalancing().without(2, Trouble::Silent).findings();
        let with_code = |code: &str| findings.iter().find(|finding| finding.code == code).expect("is found");
        assert!(with_code("data-unreachable").what.starts_with("No copy"));
        assert_eq!(
            with_code("rebalance-waits").effect.as_deref(),
            Some("Files that have yet to move stay where they are")
        );
    }
}
