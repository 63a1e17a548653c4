//! The answers of `volume geo-replication`.

use mortar_api::mirror::{
    ListMirrors, ListedMirror, MirrorAction, MirrorRole, MirrorState, MirrorSummary, SteerMirror, TransferReport,
};
use mortar_logic::calendar::CivilTime;

use super::table::{row, table};
use super::units::{bytes, seconds};
use super::xml_element::{Element, leaf, node};
use super::{Output, snapshot};
use crate::execute::Answer;
use crate::mirror::{BANDWIDTH, CHECKPOINT, INTERVAL, MirrorCommand};

pub(super) const FAILED: &str = "geo-replication command failed";
const UNKNOWN: &str = "N/A";
/// GlusterFS's columns, with their names in XML. `status` without `detail` has the first nine.
const COLUMNS: [(&str, &str); 16] = [
    ("PRIMARY NODE", "primary_node"),
    ("PRIMARY VOL", ""),
    ("PRIMARY BRICK", "primary_brick"),
    ("SECONDARY USER", "secondary_user"),
    ("SECONDARY", "secondary"),
    ("SECONDARY NODE", "secondary_node"),
    ("STATUS", "status"),
    ("CRAWL STATUS", "crawl_status"),
    ("LAST_SYNCED", "last_synced"),
    ("ENTRY", "entry"),
    ("DATA", "data"),
    ("META", "meta"),
    ("FAILURES", "failures"),
    ("CHECKPOINT TIME", "checkpoint_time"),
    ("CHECKPOINT COMPLETED", "checkpoint_completed"),
    ("CHECKPOINT COMPLETION TIME", "checkpoint_completion_time"),
];
const BRIEF_COLUMNS: usize = 9;
const SECONDARY: usize = 4;

fn listed(answer: &Answer) -> &[ListedMirror] {
    if let Answer::Mirrors(mirrors) = answer { mirrors } else { &[] }
}

/// GlusterFS knows a session only at its primary.
fn sessions(answer: &Answer) -> Vec<&ListedMirror> {
    listed(answer).iter().filter(|it| matches!(it.summary.role, MirrorRole::Primary | MirrorRole::Yielding)).collect()
}

fn time(ms: u64) -> String {
    CivilTime::from_seconds(ms / 1000).to_string()
}

pub(crate) fn lag(mirror: &MirrorSummary) -> String {
    mirror.lag_ms.map_or_else(|| "-".to_owned(), |ms| seconds(ms / 1000))
}

/// The values of [`COLUMNS`] for the brick at `index`. The first brick of each replica set is the active one.
fn cells(ListedMirror { volume, bricks, set_len, summary: mirror }: &ListedMirror, index: usize) -> [String; 16] {
    let is_first = index.is_multiple_of((*set_len).max(1));
    let (status, crawl) = match mirror.state {
        MirrorState::Created => ("Created", None),
        MirrorState::Faulty => ("Faulty", None),
        MirrorState::Paused => ("Paused", None),
        MirrorState::Stopped => ("Stopped", None),
        MirrorState::Initializing if mirror.work.running.is_none() => ("Initializing...", None),
        MirrorState::Initializing if is_first => ("Active", Some("Hybrid Crawl")),
        MirrorState::Active if is_first => ("Active", Some("Changelog Crawl")),
        _ => ("Passive", None),
    };
    let active = |value: Option<String>| value.filter(|_| crawl.is_some()).unwrap_or_else(|| UNKNOWN.to_owned());
    let (left, checkpoint) = (mirror.work.running.map_or(0, |it| it.done.names_left), mirror.checkpoint);
    [
        bricks[index].0.host.clone(),
        volume.clone(),
        bricks[index].0.path.clone(),
        "root".to_owned(),
        mirror.other.to_string(),
        mirror.work.receiver.clone().unwrap_or_else(|| UNKNOWN.to_owned()),
        status.to_owned(),
        active(crawl.map(str::to_owned)),
        active(mirror.synced.map(|it| time(it.taken_ms))),
        active(Some(if index == 0 { left } else { 0 }.to_string())),
        active(Some(0.to_string())),
        active(Some(0.to_string())),
        active(Some(0.to_string())),
        active(checkpoint.map(|it| time(it.at_ms))),
        active(checkpoint.map(|it| if it.reached_ms.is_some() { "Yes" } else { "No" }.to_owned())),
        active(checkpoint.and_then(|it| it.reached_ms).map(time)),
    ]
}

fn settings(answer: &Answer, key: Option<&str>) -> Vec<(&'static str, String)> {
    let of = |ListedMirror { summary: it, .. }: &ListedMirror| {
        [
            (BANDWIDTH, it.settings.bytes_per_s.unwrap_or(0).to_string()),
            (CHECKPOINT, it.checkpoint.map_or(0, |checkpoint| checkpoint.at_ms / 1000).to_string()),
            (INTERVAL, it.settings.interval_s.to_string()),
        ]
    };
    listed(answer).iter().flat_map(of).filter(|(name, _)| key.is_none_or(|key| key == *name)).collect()
}

fn shown_settings(answer: &Answer, key: Option<&str>) -> Output {
    let line = |(name, value)| if key.is_some() { format!("{value}\n") } else { format!("{name}:{value}\n") };
    Output::out(settings(answer, key).into_iter().map(line).collect::<String>())
}

fn ignored(key: &str) -> String {
    format!("Note: {key} has no effect, because a mirror uses no change log, rsync or ssh.\n")
}

fn other_of(request: &SteerMirror) -> String {
    request.other.as_ref().map_or_else(|| "the other site".to_owned(), ToString::to_string)
}

pub(super) fn gluster(command: &MirrorCommand, answer: &Answer) -> Output {
    const UPDATED: &str = "geo-replication config updated successfully\n";
    let request = match command {
        MirrorCommand::Status { of, is_detailed } => return gluster_status(of, *is_detailed, answer),
        MirrorCommand::Show { key, .. } => return shown_settings(answer, *key),
        MirrorCommand::Ignore { key, .. } => return Output { stderr: ignored(key), ..Output::out(UPDATED) },
        MirrorCommand::MakeKeys => return plain(command, answer),
        MirrorCommand::Steer(request) => request,
    };
    let verb = match request.action {
        MirrorAction::Create => "Creating",
        MirrorAction::Start => "Starting",
        MirrorAction::Stop => "Stopping",
        MirrorAction::Pause => "Pausing",
        MirrorAction::Resume => "Resuming",
        MirrorAction::Delete => "Deleting",
        MirrorAction::Configure(_) | MirrorAction::SetCheckpoint => return Output::out(UPDATED),
        _ => return plain(command, answer),
    };
    let (volume, other) = (&request.volume, other_of(request));
    Output::out(format!("{verb} geo-replication session between {volume} & {other} has been successful\n"))
}

fn gluster_status(of: &ListMirrors, is_detailed: bool, answer: &Answer) -> Output {
    let of_session = |it: &&ListedMirror| (0..it.bricks.len()).map(|index| cells(it, index)).collect::<Vec<_>>();
    let rows: Vec<[String; 16]> = sessions(answer).iter().flat_map(of_session).collect();
    if rows.is_empty() {
        let stdout = match (&of.volume, &of.other) {
            (Some(volume), Some(other)) => format!("No active geo-replication sessions between {volume} and {other}\n"),
            (Some(volume), None) => format!("No active geo-replication sessions for {volume}\n"),
            _ => "No active geo-replication sessions\n".to_owned(),
        };
        return Output { stdout, ..Output::fail(FAILED, 1) };
    }
    let (head, shown) =
        (COLUMNS.map(|(title, _)| title.to_owned()), if is_detailed { COLUMNS.len() } else { BRIEF_COLUMNS });
    let width = |at: usize| {
        if at < shown { 3 + rows.iter().chain([&head]).map(|it| it[at].len()).max().unwrap_or(0) } else { 0 }
    };
    let line = |cells: &[String; 16]| {
        let cell = |at: usize| format!("{:1$}", if at < shown { &cells[at] } else { "" }, width(at));
        (0..COLUMNS.len()).map(cell).collect::<Vec<_>>().join(" ") + "\n"
    };
    let rule = "-".repeat(4 + (0..shown).map(width).sum::<usize>());
    Output::out(format!(" \n{}{rule}\n{}", line(&head), rows.iter().map(line).collect::<String>()))
}

pub(super) fn xml(command: &MirrorCommand, answer: &Answer) -> Element {
    let children = match command {
        MirrorCommand::Status { .. } => {
            let of_volume = |of: &[&ListedMirror]| {
                let sessions = of.iter().map(|it| xml_session(it)).collect();
                node("volume", vec![leaf("name", &of[0].volume), node("sessions", sessions)])
            };
            sessions(answer).chunk_by(|one, other| one.volume == other.volume).map(of_volume).collect()
        }
        MirrorCommand::Show { key, .. } => {
            vec![node("config", settings(answer, *key).into_iter().map(|(name, value)| leaf(name, value)).collect())]
        }
        MirrorCommand::Steer(request) => vec![leaf("primary", &request.volume), leaf("secondary", other_of(request))],
        MirrorCommand::Ignore { .. } | MirrorCommand::MakeKeys => Vec::new(),
    };
    node("geoRep", children)
}

fn xml_session(mirror: &ListedMirror) -> Element {
    /// The order of GlusterFS's elements. The node's id comes before the last three.
    const ORDER: [usize; 15] = [0, 2, 3, 4, 5, 6, 7, 9, 10, 11, 12, 14, 8, 13, 15];
    let pair = |index: usize| {
        let mut cells = cells(mirror, index);
        cells[SECONDARY].insert_str(0, "ssh://");
        let mut children: Vec<_> = ORDER.iter().map(|at| leaf(COLUMNS[*at].1, &cells[*at])).collect();
        children.insert(ORDER.len() - 3, leaf("primary_node_uuid", mirror.bricks[index].1));
        node("pair", children)
    };
    let creator = mirror.bricks.first().map(|(_, node)| *node).unwrap_or_default();
    let name =
        leaf("session_secondary", format!("{creator}:ssh://{}:{}", mirror.summary.other, mirror.summary.other_id));
    node("session", [name].into_iter().chain((0..mirror.bricks.len()).map(pair)).collect())
}

pub(super) fn plain(command: &MirrorCommand, answer: &Answer) -> Output {
    let request = match command {
        MirrorCommand::Status { .. } => return Output::out(plain_status(listed(answer))),
        MirrorCommand::Show { key, .. } => return shown_settings(answer, *key),
        MirrorCommand::Ignore { key, .. } => return Output { stderr: ignored(key), ..Output::default() },
        MirrorCommand::MakeKeys => return Output::remark("Note: A mirror uses the hosts' own keys, and no ssh."),
        MirrorCommand::Steer(request) => request,
    };
    let (volume, other) = (&request.volume, other_of(request));
    let words = format!("mortar volume geo-replication {volume}");
    let said = match request.action {
        MirrorAction::Create => {
            format!("{other} is the secondary of {volume}. Start the mirror, unless it runs: {words} {other} start")
        }
        MirrorAction::Accept(_) => format!("That site may make {volume} its secondary. Repeat its 'create' now."),
        MirrorAction::Start | MirrorAction::Resume => format!("The mirror of {volume} runs. Follow it: {words} status"),
        MirrorAction::Stop | MirrorAction::Pause => format!("The mirror of {volume} sends nothing now."),
        MirrorAction::Delete => format!("{volume} has no mirror with {other} any more."),
        MirrorAction::Configure(_) => format!("The mirror of {volume} has the new setting."),
        MirrorAction::SetCheckpoint => format!("The checkpoint is set. To see when it is reached: {words} status"),
        MirrorAction::Promote => format!("{volume} is a primary now, and takes changes."),
        MirrorAction::Demote => format!("{volume} is the secondary of {other} now, and read-only."),
        MirrorAction::FailBack => {
            format!("{volume} is the primary now, with all changes of {other}, which follows it.")
        }
    };
    Output::out(said + "\n")
}

/// A table with a row for each mirror of a volume.
pub(super) fn rows<'a>(mirrors: impl Iterator<Item = (&'a str, &'a MirrorSummary)>) -> String {
    let line = |(volume, it): (&str, &MirrorSummary)| {
        let synced = it.synced.map_or_else(|| "-".to_owned(), |synced| time(synced.taken_ms));
        row(&[volume, it.role.word(), &it.other.to_string(), it.state.word(), &lag(it), &synced])
    };
    let head = row(&["VOLUME", "ROLE", "OTHER SITE", "MIRROR", "LAG", "WHOLE AS OF (UTC)"]);
    table(&[head].into_iter().chain(mirrors.map(line)).collect::<Vec<_>>())
}

fn plain_status(mirrors: &[ListedMirror]) -> String {
    if mirrors.is_empty() {
        return "No mirrors. Make one: mortar volume geo-replication VOLUME HOST::VOLUME create\n".to_owned();
    }
    let mut text = rows(mirrors.iter().map(|it| (&it.volume[..], &it.summary)));
    for ListedMirror { volume, summary: MirrorSummary { other, work, checkpoint, .. }, .. } in mirrors {
        let of = |what: &str, it: TransferReport| {
            let done = snapshot::progress(it.done, std::time::Duration::from_millis(it.took_ms.max(1)));
            format!("{what}: {done}; {} over the link in {}", bytes(it.link_bytes as f64), seconds(it.took_ms / 1000))
        };
        let reached =
            |at: Option<u64>| at.map_or_else(|| "not reached yet".to_owned(), |at| format!("reached {}", time(at)));
        let lines = [
            work.failure.as_ref().map(|why| format!("Fails: {why}")),
            work.running.map(|it| of("Sending", it)),
            work.last.map(|it| of("Last sent", it)),
            checkpoint.map(|it| format!("Checkpoint {}: {}", time(it.at_ms), reached(it.reached_ms))),
        ];
        let lines: String = lines.into_iter().flatten().map(|line| format!("  {line}\n")).collect();
        if !lines.is_empty() {
            text += &format!("\n{volume} with {other}\n{lines}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use mortar_api::mirror::{MirrorCheckpoint, MirrorSettings, MirrorWork, RemoteVolume, SyncedSnapshot};
    use mortar_api::volume::BrickRef;

    use super::*;

    #[test]
    fn the_status_is_laid_out_as_that_of_glusterfs() {
        let id = Default::default();
        let summary = MirrorSummary {
            other: RemoteVolume { host: "gfs2".to_owned(), volume: "c".to_owned() },
            other_id: id,
            role: MirrorRole::Primary,
            state: MirrorState::Active,
            settings: MirrorSettings::default(),
            synced: Some(SyncedSnapshot { id, taken_ms: 1_799_580_988_000 }),
            lag_ms: None,
            checkpoint: Some(MirrorCheckpoint { at_ms: 1_799_581_027_000, reached_ms: None }),
            work: MirrorWork { receiver: Some(String::new()), ..MirrorWork::default() },
        };
        let bricks = vec![(BrickRef { host: "gfs1".to_owned(), path: "/srv/gfs/a".to_owned() }, id)];
        let answer = Answer::Mirrors(vec![ListedMirror { volume: "v".to_owned(), bricks, set_len: 1, summary }]);
        let shown = gluster_status(&ListMirrors::default(), true, &answer);
        assert_eq!(shown.stdout, include_str!("../../tests/golden/geo-replication-status-detail.txt"));
        assert_eq!(gluster_status(&ListMirrors::default(), true, &Answer::Mirrors(Vec::new())).code, 1);
    }
}
