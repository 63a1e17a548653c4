//! The support report: versions, findings, options and the ends of logs. It has no file contents, keys, passwords or
//! names of users' files: anything in a log that looks like a path is left out, unless it is Mortar's own or a brick's.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mortar_api::pool::Versions;
use mortar_api::status::PoolStatus;
use mortar_api::volume::Info;
use mortar_cli::client::Client;

use super::{Check, told};

const LOGS: &str = "/var/log/mortar";
/// How much of each log's end is included; most of what matters is there.
const LINES_MAX: usize = 300;
const BYTES_MAX: usize = 256 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Paths that every installation has.
const OWN_PATHS: [&str; 6] = ["/var/log/mortar", "/var/lib/mortar", "/run/mortar", "/usr/", "/dev/", "/proc/"];

pub(super) async fn text(checks: &[Check], status: Option<&PoolStatus>, socket: &Path) -> String {
    let client = Client::new(socket, TIMEOUT);
    let mut text = format!("# Mortar {}\n\n{}\n", env!("CARGO_PKG_VERSION"), told(checks));
    let mut section = |title: &str, body: &str| text.push_str(&format!("# {title}\n\n{}\n\n", body.trim_end()));
    let mut bricks = Vec::new();
    if let Some(status) = status {
        let findings = status.findings.iter().map(|finding| {
            let volume = finding.volume.as_deref().unwrap_or("-");
            format!("{} {} {volume} {}\n", finding.severity.as_str(), finding.code, finding.subject)
        });
        section("findings", &findings.collect::<String>());
        bricks.extend(status.volumes.iter().flat_map(|volume| &volume.bricks).map(|brick| brick.at.path.clone()));
    }
    if let Ok(versions) = client.call(&Versions {}).await {
        section("versions", &serde_json::to_string_pretty(&versions).unwrap_or_default());
    }
    if let Ok(info) = client.call(&Info { name: None }).await {
        // The API's replies contain no passwords.
        section("volumes", &serde_json::to_string_pretty(&info.volumes).unwrap_or_default());
    }
    for log in logs(Path::new(LOGS)) {
        let lines = last_lines(&log);
        let lines: Vec<String> = lines.iter().filter_map(|line| without_names(line, &bricks)).collect();
        section(&log.display().to_string(), &lines.join("\n"));
    }
    text
}

/// The logs of the daemon and of its processes. Mounts log to the same folder and are left out: they name users' files.
fn logs(folder: &Path) -> Vec<PathBuf> {
    let in_folder = |folder: &Path| {
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let is_of_the_server = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        matches!(&*name, "mortard.log" | "heald.log") || name.ends_with("-rebalance.log")
    };
    let mut logs: Vec<PathBuf> =
        in_folder(folder).into_iter().filter(is_of_the_server).chain(in_folder(&folder.join("bricks"))).collect();
    logs.retain(|path| path.extension().is_some_and(|end| end == "log") && path.is_file());
    logs.sort();
    logs
}

fn last_lines(log: &Path) -> Vec<String> {
    let bytes = std::fs::read(log).unwrap_or_default();
    let end = bytes.get(bytes.len().saturating_sub(BYTES_MAX)..).unwrap_or_default();
    let text = String::from_utf8_lossy(end);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES_MAX)..].iter().map(|line| (*line).to_owned()).collect()
}

/// Removes quoted text, and paths that are not Mortar's or a brick's. `None` if the line mentions a secret.
fn without_names(line: &str, bricks: &[String]) -> Option<String> {
    let lower = line.to_ascii_lowercase();
    if ["password", "secret", "private key", "username"].iter().any(|word| lower.contains(word)) {
        return None;
    }
    let mut out = String::with_capacity(line.len());
    for (at, part) in line.split('"').enumerate() {
        if at % 2 == 1 {
            out.push_str("\"…\"");
            continue;
        }
        // A file name may contain spaces, so drop everything after a path up to the next `key=value` field.
        let mut is_name = false;
        let words = part.split(' ').filter_map(|word| {
            is_name &= !word.contains('=');
            if is_name {
                return None;
            }
            let path = word.find('/').map(|slash| &word[slash..]);
            let is_known = |path: &str| {
                OWN_PATHS.iter().any(|own| path.starts_with(own))
                    || bricks.iter().any(|brick| path.trim_end_matches([':', ',', '.', ')']) == brick)
            };
            match path {
                Some(path) if path.len() > 1 && !is_known(path) => {
                    is_name = true;
                    Some(format!("{}…", &word[..word.len() - path.len()]))
                }
                _ => Some(word.to_owned()),
            }
        });
        out.push_str(&words.collect::<Vec<_>>().join(" "));
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_of_mounts_are_left_out() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("bricks")).unwrap();
        let names = ["bricks/srv-b.log", "heald.log", "mortard.log", "v-rebalance.log", "var-mail.log"];
        let paths = names.map(|name| folder.path().join(name));
        paths.iter().for_each(|path| std::fs::write(path, "").unwrap());
        assert_eq!(logs(folder.path()), paths[..4]);
    }

    #[test]
    fn names_of_files_and_secrets_stay_here() {
        let bricks = ["/srv/gfs/brick".to_owned()];
        let shown = |line: &str| without_names(line, &bricks);
        assert_eq!(shown("brick gfs1:/srv/gfs/brick: down").as_deref(), Some("brick gfs1:/srv/gfs/brick: down"));
        assert_eq!(shown("not healed path=/mail/love letter gfid=7").as_deref(), Some("not healed path=… gfid=7"));
        assert_eq!(shown("name \"my diary\" is gone").as_deref(), Some("name \"…\" is gone"));
        assert_eq!(shown("below /srv/gfs/brick/mail").as_deref(), Some("below …"));
        assert_eq!(shown("option password 1234"), None);
    }
}
