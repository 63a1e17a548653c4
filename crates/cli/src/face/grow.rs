//! The text of `volume grow`: its plan and its progress.

use mortar_api::growth::{GrowthPlan, GrowthReport, GrowthState, GrowthStep, PlannedDisk};
use mortar_api::rebalance::SkipReason;

use super::table::{row, table};
use super::units::bytes;
use super::{plain_growth, pool_status};

pub(crate) fn plan(volume: &str, plan: &GrowthPlan) -> String {
    let [before, after, written] =
        [plan.bytes_before, plan.bytes_after, plan.bytes_to_write].map(|it| bytes(it as f64));
    let line = |disk: &PlannedDisk| {
        let percent = |used: u64| 100.0 * used as f64 / disk.bytes_total.max(1) as f64;
        let bricks = format!("{} -> {}", disk.bricks_before, disk.bricks_after);
        let used = format!("{:.0} % -> {:.0} %", percent(disk.used_before), percent(disk.used_after));
        row(&[&disk.at.to_string(), &bytes(disk.bytes_total as f64), &bricks, &used])
    };
    let rows: Vec<_> =
        [row(&["DISK", "SIZE", "BRICKS", "USED"])].into_iter().chain(plan.disks.iter().map(line)).collect();
    let steps: String = (1..).zip(&plan.steps).map(|(number, step)| format!("{number}. {}\n", worded(step))).collect();
    format!(
        "Volume {volume} grows from {before} to {after}. About {written} are written, if its disks hold nothing else.\n\n{}\n{steps}\n",
        table(&rows)
    )
}

pub(crate) fn begun(volume: &str) -> String {
    format!("The growth has begun. Watch: mortar volume grow {volume} watch\n")
}

fn worded(step: &GrowthStep) -> String {
    match step {
        GrowthStep::Move { from, to } => format!("Move brick {from} to {to}"),
        GrowthStep::Add { sets } => {
            let lines = sets.iter().map(|set| set.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
            lines.fold("Add bricks:".to_owned(), |text, line| format!("{text}\n     {line}"))
        }
        GrowthStep::Rebalance => "Spread the files over all bricks".to_owned(),
    }
}

pub(super) fn report(report: &GrowthReport) -> String {
    let line = |(index, step): (usize, &GrowthStep)| {
        let state = match index {
            _ if report.left_out.contains(&index) => "left out",
            _ if index < report.done => "done",
            _ if index == report.done && !report.state.is_final() => "now",
            _ => "not done",
        };
        format!("{}. [{state}] {}\n", index + 1, worded(step))
    };
    let steps: String = report.steps.iter().enumerate().map(line).collect();
    let job = report.rebalance.as_ref().map(|job| format!("\n{}", plain_growth::progress(job))).unwrap_or_default();
    let heal = report.heal.as_ref().map(|heal| format!(" ({})", pool_status::healing(heal))).unwrap_or_default();
    let mut parts = report.rebalance.iter().flat_map(|job| &job.nodes);
    let lacked_room = parts.any(|part| part.progress.skipped_by_reason.contains_key(&SkipReason::NoSpace));
    let end = match (report.state, &report.waits, report.steps.get(report.done)) {
        (GrowthState::Completed, ..) if lacked_room => {
            "The growth is completed, but files have found no room. Remove some, and run 'volume rebalance VOLUME start force'.".to_owned()
        }
        (GrowthState::Completed, ..) if !report.left_out.is_empty() => {
            "The growth is completed without the steps that a replaced brick has overtaken. Repeat the command to plan the rest.".to_owned()
        }
        (GrowthState::Completed, ..) => "The growth is completed.".to_owned(),
        (GrowthState::Stopped, _, Some(GrowthStep::Move { from, .. })) => format!(
            "The growth is stopped. If 'volume info' no longer lists {from}, remove that folder when the heal has ended.\n\
             To go on, give the first command again."
        ),
        (GrowthState::Stopped, _, Some(GrowthStep::Rebalance)) => {
            "The growth is stopped. To spread the files over the new bricks, run 'volume rebalance VOLUME start force'.".to_owned()
        }
        (GrowthState::Stopped, ..) => "The growth is stopped. To go on, give the first command again.".to_owned(),
        (GrowthState::Paused, ..) => "The growth is paused. A heal that has begun goes on.".to_owned(),
        (GrowthState::InProgress, Some(waits), _) => format!("Now: {}{heal}.", waits.trim_end_matches('.')),
        (GrowthState::InProgress, None, _) => "The step is being taken.".to_owned(),
    };
    format!("{steps}{job}\n{end}\n")
}
