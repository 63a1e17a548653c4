//! `mortar volume heal` and `verify` in text: what is pending, what was settled, what differs, and what to do.

use std::time::Duration;

use mortar_api::heal::{BrickPending, EntryState, NodeProgress, SettleFailureKind, Settled, Verified};
use mortar_logic::terminal_text::visible;

use super::Output;
use super::gluster_heal::entry_name;
use super::plain_growth::clock;
use super::table::{row, table};
use super::volume_words::human_size;

/// Lists each name as settled, or with the reason why not and what to try. `is_named`: the admin named one file.
pub(super) fn settled(volume: &str, settled: &[Settled], is_named: bool) -> Output {
    let mut text = String::new();
    let mut failed = false;
    for entry in settled {
        let Some(failure) = &entry.failure else {
            text.push_str(&format!("{}: settled\n", visible(&entry.name)));
            continue;
        };
        // When all entries of a brick are settled, skip those not in split-brain: they heal by themselves.
        if !is_named && failure.kind == SettleFailureKind::NotInSplitBrain {
            continue;
        }
        failed = true;
        let advice = match failure.kind {
            SettleFailureKind::Lookup => format!("see what is: mortar volume heal {volume} info split-brain"),
            SettleFailureKind::NotInSplitBrain => {
                "nothing is to be chosen here; what is pending heals by itself".to_owned()
            }
            SettleFailureKind::NoChoice => {
                format!(
                    "name the copy by its brick: mortar volume heal {volume} split-brain source-brick HOST:BRICK FILE"
                )
            }
            SettleFailureKind::Failed => {
                format!("see whether all bricks are up, then try again: mortar volume status {volume}")
            }
        };
        text.push_str(&format!("{}: not settled: {}; {advice}\n", visible(&entry.name), failure.message));
    }
    if text.is_empty() {
        text.push_str("Nothing is in split-brain.\n");
    }
    Output { stdout: text, stderr: String::new(), code: u8::from(failed) }
}

pub(super) fn verified(volume: &str, verified: &Verified) -> Output {
    let (names, size) = (verified.names, human_size(verified.bytes));
    if verified.differences.is_empty() {
        return Output::out(format!("{names} names and {size} of content compared: the replicas are equal.\n"));
    }
    let mut text = String::new();
    for difference in &verified.differences {
        let on: Vec<String> = difference.on.iter().map(ToString::to_string).collect();
        let known = if difference.pending { "  (pending: heals, or see heal info)" } else { "" };
        let what = difference.what.strip_suffix(" on").unwrap_or(&difference.what);
        text.push_str(&format!("{}  {what} on {}{known}\n", visible(&difference.path), on.join(", ")));
    }
    let more = if verified.more { " There are more." } else { "" };
    let count = verified.differences.len();
    text.push_str(&format!("{names} names and {size} of content compared: {count} differences.{more}\n"));
    if verified.differences.iter().any(|difference| !difference.pending) {
        text.push_str(&format!(
            "What is not pending was changed behind the bricks' backs or left by an old heal. Keep what is right: remove \
             a leftover\nthrough a mount, or bring what is missing to all bricks with: mortar volume heal {volume} full\n\
             Contents are compared with the first brick's, which may be the wrong one. Write the right version through a mount.\n"
        ));
    }
    Output { stdout: text, stderr: String::new(), code: 1 }
}

/// The progress of the heal: by node, by brick, and for each large file that is being healed.
pub(super) fn progress(nodes: &[NodeProgress]) -> String {
    let mut rows =
        vec![row(&["NODE", "STATE", "HEALED", "COPIED", "LEFT", "SIZE", "NOT HEALED", "RATE", "RUN", "ETA"])];
    for node in nodes {
        let rate = format!("{}/s {}/s", node.entries_per_s, human_size(node.bytes_per_s));
        rows.push(vec![
            node.host.clone(),
            if node.running { "healing" } else { "idle" }.to_owned(),
            node.healed_entries.to_string(),
            human_size(node.bytes_copied),
            node.pending_entries.to_string(),
            human_size(node.bytes_left),
            node.failed_entries.to_string(),
            if node.running { rate } else { String::new() },
            clock(Duration::from_millis(node.elapsed_ms)),
            node.eta_s.map_or_else(String::new, |seconds| clock(Duration::from_secs(seconds))),
        ]);
    }
    let mut text = table(&rows);
    for brick in nodes.iter().flat_map(|node| &node.bricks) {
        text.push_str(&format!("{}: knows {} that others miss\n", brick.brick, brick.pending_entries));
    }
    for file in nodes.iter().flat_map(|node| &node.files) {
        let name = file.path.clone().unwrap_or_else(|| format!("<gfid:{}>", file.gfid));
        let percent = file.bytes_done * 100 / file.bytes.max(1);
        text.push_str(&format!("{}: {percent} % of {}\n", visible(&name), human_size(file.bytes)));
    }
    text
}

pub(super) fn pending(bricks: &[BrickPending]) -> String {
    let mut text = String::new();
    for brick in bricks {
        if !brick.connected {
            text.push_str(&format!("{}: does not answer; heals when it is back\n", brick.brick));
            continue;
        }
        text.push_str(&format!("{}: {} to heal\n", brick.brick, brick.entries.len()));
        for entry in &brick.entries {
            let state = match entry.state {
                EntryState::Pending => "",
                EntryState::SplitBrain => "  SPLIT-BRAIN",
                EntryState::PossiblyHealing => "  healing now",
            };
            text.push_str(&format!("  {}{state}\n", entry_name(entry)));
            if let Some(why) = &entry.why {
                text.push_str(&format!("    {}\n", visible(why)));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use mortar_api::heal::{BrickProgress, FileProgress};

    use super::*;

    #[test]
    fn a_heal_says_how_far_it_is_and_how_long_it_takes() {
        let node = NodeProgress {
            host: "gfs1".to_owned(),
            running: true,
            healed_entries: 40,
            pending_entries: 60,
            bytes_copied: 5 << 20,
            elapsed_ms: 4000,
            entries_per_s: 10,
            bytes_per_s: 1 << 20,
            bytes_left: 90 << 20,
            eta_s: Some(90),
            bricks: vec![BrickProgress { brick: "gfs1:/b".to_owned(), pending_entries: 60 }],
            files: vec![FileProgress {
                gfid: "0".to_owned(),
                path: Some("/big".to_owned()),
                bytes_done: 1 << 20,
                bytes: 4 << 20,
            }],
            ..NodeProgress::default()
        };
        let text = progress(&[node]);
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        let wanted = "gfs1 healing 40 5.0MB 60 90.0MB 0 10/s 1.0MB/s 0:00:04 0:01:30";
        assert_eq!(lines[1], wanted.split(' ').collect::<Vec<_>>());
        assert!(text.ends_with("gfs1:/b: knows 60 that others miss\n/big: 25 % of 4.0MB\n"), "{text}");
    }
}
