//! Bricks that do not serve, replica sets that lack too many of them, copies on one host.

use std::collections::BTreeMap;

use mortar_api::status::{BrickProcess, Finding, Severity};
use mortar_types::{ChildSet, SubvolId};
use uuid::Uuid;

use super::{Observation, Standing, at, disks, faults, finding, listed, remedy, remedy_on};
use crate::pool::{Brick, Volume, VolumeLayout, fence};
use crate::replicate::doubts::know_enough;
use crate::replicate::quorum::Quorum;

/// The bricks of a volume that starts are reported within this time of each other.
const START_TOGETHER_MS: u64 = 4000;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    observed.started().flat_map(|volume| of_volume(observed, volume)).collect()
}

fn of_volume(observed: &Observation<'_>, volume: &Volume) -> Vec<Finding> {
    let mut findings = Vec::new();
    for set in volume.sets() {
        // A brick of unknown state counts as serving here: the finding about its node covers it.
        let may_serve = |brick| matches!(observed.standing(volume, brick), Standing::Serves | Standing::Unknown);
        let there: Vec<bool> = set.iter().map(may_serve).collect();
        let effect = effect(observed, volume, set, &there);
        let down = set.iter().filter_map(|brick| down(observed, volume, brick, &effect));
        findings.extend(down);
        findings.extend(lost(observed, volume, set, &there));
        findings.extend(together(volume, set));
    }
    findings
}

/// The bricks whose sets cannot do without them yet, unless a finding about a disk or a heal has `explained` that.
pub(super) fn needed(observed: &Observation<'_>, explained: &[Finding]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for volume in observed.started() {
        let (name, mut causes) = (&*volume.name, explained.iter().filter(|it| it.severity > Severity::Note));
        if causes.any(|finding| finding.volume.as_ref().is_none_or(|of| of == name)) {
            continue;
        }
        let fenced: Vec<&str> = fence::fenced(observed.state, volume).collect();
        // While a brick of the set is away, the finding about that brick says more.
        let runs = |brick| observed.standing(volume, brick) == Standing::Serves || is_starting(observed, volume, brick);
        for set in volume.sets().filter(|set| set.iter().all(runs)) {
            let all = ChildSet::all(set.len());
            let is_needed = |id: SubvolId| {
                let others = all.minus(ChildSet::only(id));
                others.iter().any(|other| fenced.contains(&&*set[other.0].brick_id))
                    || are_doubted(observed, volume, set, others)
                    || may_have_only_copy(observed, volume, set, &set[id.0])
            };
            findings.extend(all.filter(is_needed).iter().map(|id| at(&set[id.0]).to_string()).map(|brick| Finding {
                volume: Some(name.to_owned()),
                effect: Some("If it stops now, applications wait or miss changes until it is back".to_owned()),
                remedies: vec![remedy(&["mortar", "volume", "heal", name, "info"], "shows what is left to heal")],
                ..finding(&faults::BRICK_NEEDED, &brick, format!("Volume {name} cannot do without brick {brick} yet"))
            }));
        }
    }
    findings
}

/// Whether the brick's node answers, but has not checked the brick yet.
fn is_starting(observed: &Observation<'_>, volume: &Volume, brick: &Brick) -> bool {
    observed.standing(volume, brick) == Standing::Unknown && observed.report(brick.node).is_some()
}

/// Whether `brick` is one of two with contents, and the other one is behind or only just starting.
fn may_have_only_copy(observed: &Observation<'_>, volume: &Volume, set: &[Brick], brick: &Brick) -> bool {
    let with_contents = || set.iter().filter(|brick| !brick.arbiter);
    let Some(report) = observed.brick_report(volume, brick) else { return false };
    let was_there_before = matches!(report.process, BrickProcess::Running { for_ms } if for_ms >= START_TOGETHER_MS);
    let is_ahead =
        report.accuses || was_there_before && with_contents().any(|other| is_starting(observed, volume, other));
    !brick.arbiter && with_contents().count() == 2 && is_ahead
}

/// The started volumes with bricks on `node`, in two lists: the volumes that work with the bricks known to serve, and
/// the volumes of which a part does not work.
pub(super) fn volumes_on<'a>(observed: &'a Observation<'_>, node: Uuid) -> (Vec<&'a str>, Vec<&'a str>) {
    let is_on_node = |bricks: &[Brick]| bricks.iter().any(|brick| brick.node == node);
    let (mut working, mut stopped) = (Vec::new(), Vec::new());
    for volume in observed.started().filter(|volume| is_on_node(&volume.bricks)) {
        let works = |set: &[Brick]| {
            let there: Vec<bool> =
                set.iter().map(|brick| observed.standing(volume, brick) == Standing::Serves).collect();
            is_usable(observed, volume, set, &there)
        };
        let list = if volume.sets().filter(|set| is_on_node(set)).all(works) { &mut working } else { &mut stopped };
        list.push(&*volume.name);
    }
    (working, stopped)
}

/// The finding for a brick that its node reports as not serving. `None` if it runs, or if its disk is the reason.
fn down(observed: &Observation<'_>, volume: &Volume, brick: &Brick, effect: &str) -> Option<Finding> {
    if brick.reset {
        return Some(taken_out(volume, brick, effect));
    }
    let report = observed.brick_report(volume, brick)?;
    if report.disk.as_ref().is_some_and(disks::explains) {
        return None;
    }
    let again = Some("Its node starts it again, at the latest every 10 s".to_owned());
    let (why, doing) = match &report.process {
        BrickProcess::Running { .. } => return None,
        BrickProcess::Silent => ("its process does not answer".to_owned(), None),
        BrickProcess::Starting => ("its process has ended or is starting".to_owned(), again),
        BrickProcess::Failed { why } => (format!("it ends at its start: {why}"), again),
        BrickProcess::AtRest => ("somebody ended its process".to_owned(), None),
    };
    let log = format!("/var/log/mortar/bricks/{}.log", brick.path.trim_start_matches('/').replace('/', "-"));
    let brick = at(brick);
    Some(Finding {
        volume: Some(volume.name.clone()),
        effect: Some(effect.to_owned()),
        doing,
        remedies: vec![
            remedy(&["mortar", "volume", "start", &volume.name, "force"], "starts what is missing now"),
            remedy_on(&brick.host, &["tail", "-n", "20", &log], "says why it ended"),
        ],
        ..finding(
            &faults::BRICK_DOWN,
            brick.to_string(),
            format!("Brick {brick} of volume {} is down: {why}", volume.name),
        )
    })
}

/// The finding for a brick between `reset-brick start` and `commit`, or after an interrupted `replace-brick`: the
/// volume lacks a copy until the admin acts.
fn taken_out(volume: &Volume, brick: &Brick, effect: &str) -> Finding {
    let brick = at(brick).to_string();
    let commit = ["mortar", "volume", "reset-brick", &volume.name, &brick, &brick, "commit"];
    let stop = ["mortar", "volume", "reset-brick", &volume.name, &brick, "stop"];
    let summary =
        format!("Brick {brick} of volume {} is down: it was taken out by reset-brick or replace-brick", volume.name);
    Finding {
        volume: Some(volume.name.clone()),
        effect: Some(effect.to_owned()),
        remedies: vec![
            remedy(&commit, "erases it and has it healed, when its new disk is mounted"),
            remedy(&stop, "brings it back with its contents"),
        ],
        ..finding(&faults::BRICK_DOWN, brick.clone(), summary)
    }
}

/// How many copies or fragments of a file are among the bricks that are `there`.
fn copies_there(set: &[Brick], there: &[bool]) -> usize {
    set.iter().zip(there).filter(|(brick, there)| !brick.arbiter && **there).count()
}

/// Whether clients work with the bricks of a set that are `there`.
fn is_usable(observed: &Observation<'_>, volume: &Volume, set: &[Brick], there: &[bool]) -> bool {
    if copies_there(set, there) < volume.layout.bricks_to_read() {
        return false;
    }
    if fence::is_used(volume)
        && let Some(away) = there.iter().position(|there| !there)
    {
        let is_fenced = |brick: &Brick| fence::fenced(observed.state, volume).any(|fenced| fenced == brick.brick_id);
        // The pool must be able to agree on a fence, and gives none while the brick that is left has one.
        return is_fenced(&set[away]) || (observed.has_quorum && !set.iter().any(is_fenced));
    }
    match volume.layout {
        VolumeLayout::Distribute | VolumeLayout::Disperse { .. } => true,
        VolumeLayout::Replicate { .. } => {
            let members: ChildSet = there.iter().copied().collect();
            quorum(volume).is_met(members, there.len()) && !are_doubted(observed, volume, set, members)
        }
    }
}

/// Whether clients refuse the quorum `members` because of a new brick's [`crate::replicate::doubts`].
fn are_doubted(observed: &Observation<'_>, volume: &Volume, set: &[Brick], members: ChildSet) -> bool {
    let doubts = |at: SubvolId| observed.brick_report(volume, &set[at.0]).map_or(&[][..], |report| &report.doubts);
    let all = ChildSet::all(set.len());
    let doubted = all.filter(|at| members.iter().any(|new| doubts(new).contains(&set[at.0].brick_id)));
    !know_enough(members, all, all.filter(|at| !doubts(at).is_empty()), doubted)
}

/// What the loss of these bricks means to applications.
fn effect(observed: &Observation<'_>, volume: &Volume, set: &[Brick], there: &[bool]) -> String {
    if !is_usable(observed, volume, set, there) {
        let others =
            if volume.subvolumes() > 1 { format!(", others of volume {} can", volume.name) } else { String::new() };
        return format!("The files on it cannot be used{others}");
    }
    let (left, copies) = (copies_there(set, there), set.iter().filter(|brick| !brick.arbiter).count());
    format!("Applications go on with {left} of {copies} copies; what changes meanwhile is healed when it returns")
}

/// The finding for a replica set that has lost its quorum or all its copies. `None` if the set is usable.
fn lost(observed: &Observation<'_>, volume: &Volume, set: &[Brick], there: &[bool]) -> Option<Finding> {
    let away: Vec<&Brick> = set.iter().zip(there).filter(|(_, there)| !**there).map(|(brick, _)| brick).collect();
    if away.is_empty() || is_usable(observed, volume, set, there) {
        return None;
    }
    let bricks = listed(&away.iter().map(|brick| at(brick).to_string()).collect::<Vec<_>>());
    let verb = if away.len() == 1 { "is" } else { "are" };
    let (fault, what) = if copies_there(set, there) < volume.layout.bricks_to_read() {
        // In a volume without copies, the brick's own finding reports the loss of its files, if its node answers.
        if matches!(set, [only] if observed.report(only.node).is_some()) {
            return None;
        }
        (
            &faults::DATA_UNREACHABLE,
            format!("No copy of a part of volume {} can be reached: {bricks} {verb} away", volume.name),
        )
    } else {
        (&faults::WRITE_QUORUM, format!("Volume {} cannot be used without {bricks}, which {verb} away", volume.name))
    };
    let (subject, volume) = (at(&set[0]).to_string(), volume.name.clone());
    Some(Finding {
        severity: Severity::Error,
        effect: Some("Applications get errors, or wait, for every file of this part".to_owned()),
        doing: Some("It goes on by itself as soon as enough bricks are back".to_owned()),
        remedies: vec![remedy(&["mortar", "volume", "start", &volume, "force"], "when the hosts are up")],
        volume: Some(volume),
        ..finding(fault, subject, what)
    })
}

/// The quorum that clients of the volume use.
pub(super) fn quorum(volume: &Volume) -> Quorum {
    let bricks = volume.layout.set_len();
    let count = volume.option("cluster.quorum-count").and_then(|count| count.parse().ok());
    match volume.option("cluster.quorum-type") {
        Some("auto") => Quorum::Auto,
        Some("fixed") => Quorum::Fixed(count.unwrap_or(bricks)),
        Some(fence::WITNESS) if bricks > 2 => Quorum::default_for(bricks),
        Some(_) => Quorum::None,
        None => Quorum::default_for(bricks),
    }
}

fn together(volume: &Volume, set: &[Brick]) -> Option<Finding> {
    let mut by_node: BTreeMap<Uuid, Vec<&Brick>> = BTreeMap::new();
    for brick in set {
        by_node.entry(brick.node).or_default().push(brick);
    }
    let bricks = by_node.into_values().find(|bricks| bricks.len() > 1)?;
    let (host, old) = (&*bricks[0].host, at(bricks[1]).to_string());
    let new = format!("OTHER-HOST:{}", bricks[1].path);
    let named = listed(&bricks.iter().map(|brick| at(brick).to_string()).collect::<Vec<_>>());
    let words = ["mortar", "volume", "replace-brick", &volume.name, &old, &new, "commit", "force"];
    Some(Finding {
        volume: Some(volume.name.clone()),
        effect: Some(format!("When {host} fails, these copies are away together")),
        remedies: vec![remedy(&words, "moves one of them")],
        ..finding(&faults::REPLICAS_TOGETHER, old.clone(), format!("{named} hold copies of the same files on one host"))
    })
}

#[cfg(test)]
mod tests {
    use mortar_api::status::{BrickProcess, NodeReport, Trouble};

    use super::super::fixture::Pool;

    fn process(process: BrickProcess) -> impl Fn(&mut NodeReport) {
        move |report| report.bricks[0].process = process.clone()
    }

    #[test]
    fn a_brick_that_does_not_serve_is_down_whatever_the_reason() {
        for state in [
            BrickProcess::Silent,
            BrickProcess::Starting,
            BrickProcess::AtRest,
            BrickProcess::Failed { why: "no volume-id".to_owned() },
        ] {
            let pool = Pool::replica_2().guarded().told(2, process(state));
            assert_eq!(pool.found(), ["brick-down gfs2:/srv/gfs/brick"]);
            assert_eq!(pool.findings()[0].remedies[0].command, "mortar volume start imap0 force");
        }
    }

    #[test]
    fn a_brick_that_was_taken_out_is_down_until_it_is_brought_back() {
        let pool = Pool::replica_2().guarded().taken_out(1);
        assert_eq!(pool.found(), ["brick-down gfs2:/srv/gfs/brick"]);
        assert!(pool.findings()[0].remedies[0].command.ends_with("gfs2:/srv/gfs/brick commit"));
    }

    #[test]
    fn a_disk_that_fails_is_told_instead_of_its_brick() {
        let pool = Pool::replica_2().guarded().told(2, |report| {
            report.bricks[0].process = BrickProcess::Starting;
            report.bricks[0].disk.as_mut().expect("has a disk").read_only = true;
        });
        assert_eq!(pool.found(), ["disk-read-only gfs2:/srv/gfs"]);
    }

    #[test]
    fn a_dispersed_set_needs_as_many_bricks_as_hold_data() {
        let pool = Pool::replica_3().guarded().dispersed().told(3, process(BrickProcess::Starting));
        assert_eq!(pool.found(), ["brick-down gfs3:/srv/gfs/brick"]);
        let found = pool.told(2, process(BrickProcess::Starting)).found();
        assert!(found.contains(&"data-unreachable gfs1:/srv/gfs/brick".to_owned()), "{found:?}");
    }

    #[test]
    fn three_copies_need_two_and_two_need_one() {
        let down = |pool: Pool, nodes: &[u128]| {
            nodes.iter().fold(pool.guarded(), |pool, node| pool.told(*node, process(BrickProcess::Starting))).found()
        };
        assert_eq!(down(Pool::replica_3(), &[3]), ["brick-down gfs3:/srv/gfs/brick"]);
        assert!(down(Pool::replica_3(), &[2, 3]).contains(&"write-quorum gfs1:/srv/gfs/brick".to_owned()));
        assert!(!down(Pool::replica_2(), &[2]).iter().any(|found| found.starts_with("write-quorum")));
        assert!(down(Pool::replica_2(), &[1, 2]).contains(&"data-unreachable gfs1:/srv/gfs/brick".to_owned()));
    }

    #[test]
    fn bricks_may_have_outlived_their_daemon() {
        let pool = Pool::replica_2()
            .option("auth.allow", "10.0.0.*")
            .option("cluster.quorum-type", "auto")
            .without(1, Trouble::Refused);
        assert_eq!(pool.seen_from(2).found(), ["node-down gfs1"]);
    }

    #[test]
    fn files_without_copies_are_unreachable_with_their_host() {
        let pool = Pool::replica_3().guarded().distributed().without(2, Trouble::Silent);
        assert_eq!(pool.found(), ["data-unreachable gfs2:/srv/gfs/brick", "node-silent gfs2"]);
    }

    #[test]
    fn one_of_a_pair_is_enough_only_if_the_witness_agrees() {
        let alone = Pool::replica_2().guarded().without(2, Trouble::Silent);
        let is_stopped = |pool: Pool| pool.found().contains(&"write-quorum gfs1:/srv/gfs/brick".to_owned());
        assert!(!is_stopped(alone.clone()));
        assert!(is_stopped(alone.clone().fenced(1)), "the brick that is left has missed changes");
        assert!(is_stopped(alone.clone().without_quorum()), "nobody can agree on a fence");
        assert!(!is_stopped(alone.fenced(2).without_quorum()), "it is agreed already");
    }

    #[test]
    fn a_new_brick_is_no_quorum_with_one_that_it_doubts() {
        let is_stopped = |away| {
            let doubts = |report: &mut NodeReport| report.bricks[0].doubts = vec!["imap0-client-1".to_owned()];
            let pool = Pool::replica_3().guarded().told(3, doubts).without(away, Trouble::Silent);
            pool.found().contains(&"write-quorum gfs1:/srv/gfs/brick".to_owned())
        };
        assert_eq!([1, 2, 3].map(is_stopped), [true, false, false]);
    }

    #[test]
    fn a_brick_is_needed_while_the_others_are_fenced_or_doubted() {
        let needed = ["brick-needed gfs1:/srv/gfs/brick"];
        assert_eq!(Pool::replica_2().guarded().fenced(2).found(), needed);
        let doubts = |report: &mut NodeReport| report.bricks[0].doubts = vec!["imap0-client-1".to_owned()];
        assert_eq!(Pool::replica_3().guarded().told(3, doubts).found(), needed);
        let split = Pool::replica_2().guarded().fenced(2).told(1, |report| report.heals[0].heal.split_brain = 1);
        assert_eq!(split.found(), ["split-brain imap0"], "the cause alone");
    }

    #[test]
    fn one_of_two_copies_is_needed_while_the_other_is_behind_or_starting() {
        let needed = ["brick-needed gfs1:/srv/gfs/brick"];
        let accuses = |report: &mut NodeReport| report.bricks[0].accuses = true;
        assert_eq!(Pool::replica_2().guarded().told(1, accuses).found(), needed);
        assert_eq!(Pool::replica_3().guarded().told(1, accuses).found(), Vec::<String>::new());
        let starting = || Pool::replica_2().guarded().told(2, |report| report.bricks.clear());
        assert_eq!(starting().found(), needed);
        assert_eq!(starting().told(1, process(BrickProcess::Running { for_ms: 0 })).found(), Vec::<String>::new());
    }

    #[test]
    fn applications_are_not_said_to_go_on_without_a_quorum() {
        let pool = Pool::replica_3().guarded().told(2, process(BrickProcess::Starting)).without(3, Trouble::Silent);
        for finding in pool.findings() {
            assert!(!finding.effect.as_ref().expect("has one").contains(" on with "), "{finding:?}");
        }
    }

    #[test]
    fn copies_on_one_host_are_named() {
        assert_eq!(Pool::replica_2().guarded().on_one_host().found(), ["replicas-together gfs1:/srv/gfs/other"]);
    }
}
