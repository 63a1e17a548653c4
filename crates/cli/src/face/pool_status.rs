//! The output of `mortar status` and `mortar explain`, meant to be read quickly during an outage.

use std::fmt::Write as _;

use mortar_api::pool::PoolVersions;
use mortar_api::snapshot::SnapshotSummary;
use mortar_api::status::{Finding, HealSummary, PoolStatus, Severity, VolumeSummary};
use mortar_api::volume::VolumePhase;
use mortar_logic::health::faults::{self, Fault};
use mortar_logic::terminal_text::visible;

use super::Output;
use super::table::{row, table};
use super::units::{bytes, micros, seconds, short};

/// The exit code for the most severe finding, as monitoring programs expect it.
pub fn exit_code(status: &PoolStatus) -> u8 {
    match status.worst() {
        Some(Severity::Error) => 2,
        Some(Severity::Warning) => 1,
        Some(Severity::Note) | None => 0,
    }
}

pub(super) fn render(status: &PoolStatus) -> Output {
    let mut text = verdict(status);
    for finding in &status.findings {
        text.push('\n');
        text.push_str(&told(finding, status.taken_ms));
    }
    text.push('\n');
    text.push_str(&(volumes(&status.volumes) + &snapshots(status)));
    if status.volumes.iter().any(|volume| !volume.mirrors.is_empty()) {
        let mirrors = status.volumes.iter().flat_map(|volume| volume.mirrors.iter().map(|it| (&volume.name[..], it)));
        text.push_str(&format!("\n{}", super::mirror::rows(mirrors)));
    }
    text.push('\n');
    text.push_str(&nodes(status));
    if !status.spares.spares.is_empty() {
        text.push_str(&format!("\n{}", super::spares::rows(&status.spares)));
    }
    Output { stdout: text, stderr: String::new(), code: exit_code(status) }
}

fn verdict(status: &PoolStatus) -> String {
    let count = |severity| status.findings.iter().filter(|finding| finding.severity == severity).count();
    let many = |count: usize, word: &str| match count {
        0 => None,
        1 => Some(format!("1 {word}")),
        count => Some(format!("{count} {word}s")),
    };
    let parts = [many(count(Severity::Error), "error"), many(count(Severity::Warning), "warning")];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let verdict = if parts.is_empty() { "All is well.".to_owned() } else { format!("{}.", parts.join(", ")) };
    format!("{verdict} (as {} sees it)\n", visible(&status.by))
}

/// A finding as text: what is wrong, its effect, what is being done, and each remedy's command on its own line.
fn told(finding: &Finding, now_ms: u64) -> String {
    let Finding { code, severity, what, effect, doing, remedies, since_ms, .. } = finding;
    let since = since_ms.map(|since| now_ms.saturating_sub(since) / 1000);
    let since = since.map(|since| format!(", for {}", seconds(since))).unwrap_or_default();
    let mut text = format!("{} {code}{since}\n  {}\n", severity.as_str().to_uppercase(), visible(what));
    for more in [effect, doing].into_iter().flatten() {
        let _ = writeln!(text, "  {}.", visible(more));
    }
    for remedy in remedies {
        let host = remedy.host.as_ref().map(|host| format!("on {host}"));
        let about: Vec<&str> = [host.as_deref(), remedy.note.as_deref()].into_iter().flatten().collect();
        if !about.is_empty() {
            let _ = writeln!(text, "    # {}", visible(&about.join(": ")));
        }
        let _ = writeln!(text, "    {}", visible(&remedy.command));
    }
    text
}

fn volumes(volumes: &[VolumeSummary]) -> String {
    if volumes.is_empty() {
        return "No volumes. Create one: mortar volume create NAME replica 2 HOST:/PATH HOST2:/PATH\n\
                If this host has volumes of GlusterFS, take them over instead: mortar adopt\n"
            .to_owned();
    }
    let mut rows = vec![row(&["VOLUME", "BRICKS", "FREE", "READ", "WRITTEN", "OPS/S", "99 % IN", "CLIENTS", "WORK"])];
    for volume in volumes {
        rows.push(match volume.state {
            VolumePhase::Started => started(volume),
            VolumePhase::Created | VolumePhase::Stopped => row(&[&volume.name, "not started"]),
        });
    }
    table(&rows)
}

/// Nothing if no volume has snapshots or a schedule.
fn snapshots(status: &PoolStatus) -> String {
    let line = |volume: &VolumeSummary| {
        let SnapshotSummary { count, newest_ms, bytes: taken, schedule } = volume.snapshots.clone()?;
        let age =
            newest_ms.map_or_else(|| "-".to_owned(), |at| seconds(status.taken_ms.saturating_sub(at) / 1000) + " ago");
        let periods = [("hourly", schedule.hourly), ("daily", schedule.daily), ("weekly", schedule.weekly)];
        let periods =
            periods.into_iter().filter(|(_, count)| *count > 0).map(|(period, count)| format!("{count} {period}"));
        let periods = periods.reduce(|all, next| all + ", " + &next).unwrap_or_else(|| "-".to_owned());
        Some(row(&[&volume.name, &count.to_string(), &age, &bytes(taken as f64), &periods]))
    };
    let head = row(&["VOLUME", "SNAPSHOTS", "NEWEST", "SPACE", "SCHEDULE"]);
    let rows: Vec<_> = [head].into_iter().chain(status.volumes.iter().filter_map(line)).collect();
    if rows.len() > 1 { format!("\n{}", table(&rows)) } else { String::new() }
}

fn started(volume: &VolumeSummary) -> Vec<String> {
    let online = volume.bricks.iter().filter(|brick| brick.online).count();
    let unknown = match volume.bricks.iter().filter(|brick| brick.unknown).count() {
        0 => String::new(),
        count => format!(", {count} unknown"),
    };
    let free = volume.room.map_or_else(
        || "?".to_owned(),
        |room| format!("{} of {}", bytes(room.bytes_free as f64), bytes(room.bytes_total as f64)),
    );
    let rates = &volume.rates;
    vec![
        volume.name.clone(),
        format!("{online} of {}{unknown}", volume.bricks.len()),
        free,
        format!("{}/s", bytes(rates.read_bytes_per_s)),
        format!("{}/s", bytes(rates.written_bytes_per_s)),
        short(rates.operations_per_s.round()),
        rates.p99_us.map_or_else(|| "-".to_owned(), micros),
        volume.clients.len().to_string(),
        work(volume),
    ]
}

pub(super) fn healing(heal: &HealSummary) -> String {
    let rate = if heal.entries_per_s > 0 { format!(" at {}/s", heal.entries_per_s) } else { String::new() };
    let left = heal.eta_s.map(|eta| format!(", {} left", seconds(eta))).unwrap_or_default();
    format!("heals {}{rate}{left}", heal.pending)
}

/// Heal and rebalance, with their rate and time to go.
fn work(volume: &VolumeSummary) -> String {
    let mut work: Vec<String> = volume.heal.iter().filter(|heal| heal.pending > 0).map(healing).collect();
    if let Some(job) = &volume.job {
        let how = if job.paused {
            " (paused)".to_owned()
        } else {
            let left = job.eta_s.map(|eta| format!(", {} left", seconds(eta))).unwrap_or_default();
            format!(" at {}/s{left}", short(job.files_per_s.round()))
        };
        work.push(format!("{}: {} files moved{how}", job.kind, job.files));
    }
    if work.is_empty() { "-".to_owned() } else { work.join("; ") }
}

fn nodes(status: &PoolStatus) -> String {
    let mut rows = vec![row(&["NODE", "ANSWERS", "MORTAR"])];
    for node in &status.nodes {
        let answers = if node.connected { "yes" } else { "NO" };
        let program = node.program.as_deref().unwrap_or(if node.connected { "older" } else { "" });
        rows.push(row(&[&visible(&node.name), answers, program]));
    }
    table(&rows)
}

/// What a code means, or all codes.
pub fn explain(code: Option<&str>) -> Output {
    match code {
        None => {
            let mut rows = vec![row(&["CODE", "MEANS"])];
            rows.extend(faults::ALL.iter().map(|fault| row(&[fault.code, fault.title])));
            Output::out(table(&rows))
        }
        Some(code) => match Fault::by_code(code) {
            Some(fault) => {
                let (severity, about) = (fault.severity.as_str(), wrapped(fault.about));
                Output::out(format!(
                    "{} ({severity}, alert {})\n\n{}\n\n{about}",
                    fault.code,
                    fault.alert(),
                    fault.title
                ))
            }
            None => Output::fail(
                format!("mortar: there is no fault with the code {}. `mortar explain` lists them.", visible(code)),
                1,
            ),
        },
    }
}

/// Wraps paragraphs for a terminal.
fn wrapped(text: &str) -> String {
    const WIDTH: usize = 100;
    let mut out = String::new();
    for paragraph in text.lines() {
        let mut length = 0;
        for word in paragraph.split(' ') {
            let needed = word.chars().count();
            if length > 0 && length + 1 + needed > WIDTH {
                out.push('\n');
                length = 0;
            }
            if length > 0 {
                out.push(' ');
                length += 1;
            }
            out.push_str(word);
            length += needed;
        }
        out.push('\n');
    }
    out
}

/// A table of the nodes with their program versions and outdated processes, and the pool's version.
pub fn pool_versions(versions: &PoolVersions) -> String {
    let mut rows = vec![row(&["HOST", "MORTAR", "KNOWS", "STILL RUN AN OLDER ONE"])];
    for node in &versions.nodes {
        let program = match (&node.program, node.connected) {
            (Some(program), _) => program,
            (None, true) => "older",
            (None, false) => "does not answer",
        };
        let outdated: Vec<&str> = node.outdated.iter().map(|outdated| &*outdated.process).collect();
        rows.push(row(&[&node.hostname, program, &format!("version {}", node.knows), &outdated.join(", ")]));
    }
    format!("{}The pool has version {}.\n", table(&rows), versions.pool)
}

#[cfg(test)]
mod tests {
    use mortar_api::status::Remedy;

    use super::*;

    fn finding(severity: Severity) -> Finding {
        Finding {
            code: "brick-down".to_owned(),
            severity,
            subject: "gfs2:/b".to_owned(),
            volume: Some("imap0".to_owned()),
            what: "Brick gfs2:/b\u{1b}[2J is down".to_owned(),
            effect: Some("Applications go on".to_owned()),
            doing: None,
            remedies: vec![Remedy {
                command: "systemctl start mortard".to_owned(),
                host: Some("gfs2".to_owned()),
                note: None,
            }],
            since_ms: Some(5000),
        }
    }

    #[test]
    fn exit_codes_are_those_of_monitoring() {
        let code = |severities: &[Severity]| {
            let findings = severities.iter().map(|severity| finding(*severity)).collect();
            exit_code(&PoolStatus { findings, ..PoolStatus::default() })
        };
        assert_eq!(
            [code(&[]), code(&[Severity::Note]), code(&[Severity::Warning]), code(&[Severity::Error])],
            [0, 0, 1, 2]
        );
    }

    #[test]
    fn commands_stand_alone_on_their_lines_and_names_give_no_orders() {
        let text = told(&finding(Severity::Warning), 65_000);
        let expected = "WARNING brick-down, for 60 s
  Brick gfs2:/b\\u{1b}[2J is down
  Applications go on.
    # on gfs2
    systemctl start mortard
";
        assert_eq!(text, expected);
    }

    #[test]
    fn explanations_need_no_daemon_and_fit_a_terminal() {
        for fault in faults::ALL {
            let told = explain(Some(fault.code));
            assert!(told.stdout.starts_with(fault.code) && told.stdout.lines().all(|line| line.chars().count() <= 110));
        }
        assert_eq!(explain(Some("nonsense")).code, 1);
        assert!(explain(None).stdout.contains("split-brain"));
    }
}
