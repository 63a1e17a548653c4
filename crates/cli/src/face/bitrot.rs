//! The answers of `volume bitrot`.

use mortar_api::bitrot::{
    BitrotChange, BrickScrub, ChangeBitrot, DamagedFile, Scrub, ScrubPass, ScrubReport, ScrubSettings, ScrubStatus,
};
use mortar_logic::calendar::CivilTime;

use super::table::{row, table};
use super::units::{bytes, seconds};

const RULE: &str = "=========================================================";

pub(super) fn gluster_change(ChangeBitrot { volume, change }: &ChangeBitrot) -> String {
    let said = match change {
        BitrotChange::Enable => "success bitrot enabled".to_owned(),
        BitrotChange::Disable => "success bitrot disabled".to_owned(),
        BitrotChange::Pause => "scrubber paused".to_owned(),
        BitrotChange::Resume => "scrubber resumed".to_owned(),
        BitrotChange::Throttle(to) => format!("scrub-throttle is set to {} successfully", to.word()),
        BitrotChange::Frequency(to) => format!("scrub-frequency is set to {} successfully", to.word()),
        BitrotChange::SigningTime(_) | BitrotChange::SignerThreads(_) => return "volume bitrot: success\n".to_owned(),
    };
    format!("volume bitrot: {said} for volume {volume}\n")
}

pub(super) fn plain_change(ChangeBitrot { volume, change }: &ChangeBitrot) -> String {
    match change {
        BitrotChange::Enable => format!(
            "{volume} has checksums. A first scrub makes those of its present files: mortar volume bitrot {volume} scrub status\n"
        ),
        BitrotChange::Disable => format!("{volume} has no checksums any more.\n"),
        BitrotChange::Pause => format!("The scrub of {volume} is paused. Reads are still checked.\n"),
        BitrotChange::Resume => format!("The scrub of {volume} goes on.\n"),
        BitrotChange::Throttle(to) => format!("The scrub of {volume} is {} now.\n", to.word()),
        BitrotChange::Frequency(to) => format!("{volume} is scrubbed {}.\n", to.word()),
        BitrotChange::SigningTime(_) | BitrotChange::SignerThreads(_) => String::new(),
    }
}

pub(super) fn gluster_scrub(Scrub { volume, starts }: &Scrub, status: &ScrubStatus) -> String {
    if *starts {
        return format!("volume bitrot: scrubber started ondemand for volume {volume}\n");
    }
    let ScrubSettings { throttle, frequency, is_paused } = status.settings;
    let state = match status.bricks.iter().filter_map(|it| it.report.as_ref()).any(|it| it.running.is_some()) {
        _ if is_paused => "pause",
        true => "Active (In Progress)",
        false => "Active (Idle)",
    };
    let mut lines = vec![
        format!("\nVolume name : {volume}\n"),
        format!("State of scrub: {state}\n"),
        format!("Scrub impact: {}\n", throttle.word()),
        format!("Scrub frequency: {}\n", frequency.word()),
        format!("Bitrot error log location: {}\n", status.logs),
        format!("Scrubber error log location: {}\n", status.logs),
    ];
    let mut bricks: Vec<&BrickScrub> = status.bricks.iter().filter(|it| it.report.is_some()).collect();
    bricks.sort_by_key(|it| (!it.is_local, it.node));
    lines.extend(bricks.chunk_by(|one, other| one.node == other.node).flat_map(gluster_node));
    lines.join("\n") + "\n" + RULE + "\n\n"
}

fn gluster_node(bricks: &[&BrickScrub]) -> Vec<String> {
    let reports = || bricks.iter().filter_map(|it| it.report.as_ref());
    let passes = || reports().filter_map(|it| it.running.filter(|pass| !pass.only_sums).or(it.last));
    let last: Vec<ScrubPass> = reports().map(|it| it.last).collect::<Option<_>>().unwrap_or_default();
    let ended = last.iter().map(|it| it.at_ms).max().map(|at_ms| CivilTime::from_seconds(at_ms / 1000).to_string());
    let took = last.iter().map(|it| it.took_ms / 1000).max().unwrap_or(0);
    let mut lines = vec![
        format!("\n{RULE}\n"),
        format!("Node: {}\n", if bricks[0].is_local { "localhost" } else { &bricks[0].at.host }),
        format!("Number of Scrubbed files: {}\n", passes().map(|it| it.files).sum::<u64>()),
        format!("Number of Skipped files: {}\n", passes().map(|it| it.skipped).sum::<u64>()),
        format!("Last completed scrub time: {}\n", ended.as_deref().unwrap_or("Scrubber pending to complete.")),
        format!(
            "Duration of last scrub (D:M:H:M:S): {}:{}:{}:{}\n",
            took / 86_400,
            took / 3600 % 24,
            took / 60 % 60,
            took % 60
        ),
        format!("Error count: {}\n", reports().map(|it| it.damage.damaged_files).sum::<u64>()),
    ];
    if damaged(bricks.iter().copied()).next().is_some() {
        lines.push("Corrupted object's [GFID]:\n".to_owned());
    }
    let named = |(brick, file): (&BrickScrub, &DamagedFile)| {
        format!("{} ==> BRICK: {}\n path: {}\n", file.gfid, brick.at.path, file.path)
    };
    lines.extend(damaged(bricks.iter().copied()).map(named));
    lines
}

fn damaged<'a>(
    bricks: impl Iterator<Item = &'a BrickScrub>,
) -> impl Iterator<Item = (&'a BrickScrub, &'a DamagedFile)> {
    bricks.flat_map(|brick| brick.report.iter().flat_map(|it| &it.damaged).map(move |file| (brick, file)))
}

pub(super) fn plain_scrub(Scrub { volume, starts }: &Scrub, status: &ScrubStatus) -> String {
    if *starts {
        return format!("The scrub of {volume} has begun: mortar volume bitrot {volume} scrub status\n");
    }
    let ScrubSettings { throttle, frequency, is_paused } = status.settings;
    let mut rows = vec![row(&[
        "BRICK",
        "SCRUB",
        "FILES",
        "SIZE",
        "RATE",
        "LEFT",
        "LAST (UTC)",
        "REPAIRED BLOCKS",
        "DAMAGED FILES",
    ])];
    rows.extend(status.bricks.iter().map(|brick| {
        let cells = brick.report.as_ref().map_or_else(|| row(&["unknown"]), |report| cells(report, is_paused));
        [vec![brick.at.to_string()], cells].concat()
    }));
    let mut text = format!(
        "{volume} is scrubbed {}, with the throttle {}.\n\n{}",
        frequency.word(),
        throttle.word(),
        table(&rows)
    );
    let mut files = vec![row(&["DAMAGED FILE", "BRICK", "BYTES"])];
    files.extend(damaged(status.bricks.iter()).map(|(brick, file)| {
        let ranges: Vec<String> = file.ranges.iter().map(|it| format!("{}-{}", it.start, it.end - 1)).collect();
        let name = if file.path.is_empty() { format!("<gfid:{}>", file.gfid) } else { file.path.clone() };
        vec![name, brick.at.to_string(), ranges.join(", ")]
    }));
    if files.len() > 1 {
        text += &format!("\n{}", table(&files));
    }
    text
}

fn cells(ScrubReport { running, last, damage, .. }: &ScrubReport, is_paused: bool) -> Vec<String> {
    let (pass, none) = (running.or(*last).unwrap_or_default(), || "-".to_owned());
    let state = match running {
        Some(_) if is_paused => format!("paused at {}%", pass.millionths / 10_000),
        Some(_) => format!("{} {}%", if pass.only_sums { "summing" } else { "running" }, pass.millionths / 10_000),
        None => if is_paused { "paused" } else { "idle" }.to_owned(),
    };
    vec![
        state,
        pass.files.to_string(),
        bytes(pass.bytes as f64),
        format!("{}/s", bytes(pass.bytes_per_second())),
        running.and_then(|it| it.seconds_left()).map_or_else(none, seconds),
        last.map_or_else(none, |it| CivilTime::from_seconds(it.at_ms / 1000).to_string()),
        damage.repaired_blocks.to_string(),
        damage.damaged_files.to_string(),
    ]
}
