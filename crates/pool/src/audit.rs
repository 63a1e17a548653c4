//! The node's audit log: who has changed what here, and who was let in or refused. One JSON object a line.
//!
//! Refusals have a file of their own, which is bounded: strangers cause them, and must not push other entries out.

use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use mortar_api::access::AuditEntry;
use mortar_logic::pool::Command;
use mortar_logic::pool::access::AccessChange;
use mortar_logic::pool::mirror::MirrorChange;
use mortar_logic::pool::rotation::RotationChange;
use mortar_logic::pool::snapshot::SnapshotChange;
use mortar_sys::clock::now_ms;
use parking_lot::Mutex;

/// At this size the file of refusals takes the place of the previous one. So much of each file is read back.
const FILE_BYTES: u64 = 4 << 20;
/// The most refusals that are written in one minute. Further ones are counted.
const REFUSALS_A_MINUTE: u64 = 20;

tokio::task_local! {
    /// On whose behalf the task changes the pool.
    static ACTOR: String;
}

/// Runs `work` on behalf of `actor`, whom the entries of its changes name.
pub(crate) async fn on_behalf_of<T>(actor: String, work: impl Future<Output = T>) -> T {
    ACTOR.scope(actor, work).await
}

/// Spawns a task that works on behalf of this task's actor.
pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> tokio::task::JoinHandle<T> {
    tokio::spawn(on_behalf_of(actor(), work))
}

fn actor() -> String {
    ACTOR.try_with(String::clone).unwrap_or_else(|_| "mortard".to_owned())
}

#[derive(Debug)]
pub(crate) struct AuditLog {
    node: String,
    changes: PathBuf,
    refusals: PathBuf,
    /// Also keeps the lines of two writers apart.
    rate: Mutex<RefusalRate>,
}

#[derive(Debug, Default)]
struct RefusalRate {
    minute: u64,
    written: u64,
    left_out: u64,
}

impl AuditLog {
    pub(crate) fn new(node: String, log_dir: &Path) -> Self {
        let (changes, refusals) = (log_dir.join("audit.jsonl"), log_dir.join("refused.jsonl"));
        Self { node, changes, refusals, rate: Mutex::default() }
    }

    /// Records something that the task's actor has done.
    pub(crate) fn record(&self, what: String) {
        let _alone = self.rate.lock();
        self.append(&self.changes, actor(), what, now_ms());
    }

    /// Records a command that the pool has agreed on.
    pub(crate) fn record_command(&self, command: &Command) {
        if let Some(what) = described(command) {
            self.record(what);
        }
    }

    pub(crate) fn record_refusal(&self, by: String, what: String) {
        self.record_refusal_at(by, what, now_ms());
    }

    fn record_refusal_at(&self, by: String, what: String, at_ms: u64) {
        let mut rate = self.rate.lock();
        if rate.minute != at_ms / 60_000 {
            (rate.minute, rate.written) = (at_ms / 60_000, 0);
        }
        if rate.written == REFUSALS_A_MINUTE {
            rate.left_out += 1;
            return;
        }
        rate.written += 1;
        if std::fs::metadata(&self.refusals).is_ok_and(|file| file.len() >= FILE_BYTES) {
            // If this fails, the file grows by the bounded rate.
            let _ = std::fs::rename(&self.refusals, self.refusals.with_extension("jsonl.1"));
        }
        let what = match std::mem::take(&mut rate.left_out) {
            0 => what,
            count => format!("{what} ({count} refusals before it are not listed)"),
        };
        self.append(&self.refusals, by, what, at_ms);
    }

    /// A full log disk must not keep an admin from revoking a key, so a failure is only reported.
    fn append(&self, path: &Path, by: String, what: String, at_ms: u64) {
        let entry = AuditEntry { at_ms, node: self.node.clone(), by, what };
        let written = serde_json::to_string(&entry).map_err(io::Error::other).and_then(|line| {
            let mut file = std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
            file.write_all((line + "\n").as_bytes())
        });
        if let Err(error) = written {
            tracing::error!(file = %path.display(), %error, ?entry, "the audit log lacks an entry");
        }
    }

    /// The last `limit` entries, oldest first.
    pub(crate) fn last(&self, limit: usize) -> Vec<AuditEntry> {
        newest([&self.changes, &self.refusals].into_iter().flat_map(|path| tail(path).unwrap_or_default()), limit)
    }
}

/// The last `limit` of the entries, oldest first.
pub(crate) fn newest(entries: impl IntoIterator<Item = AuditEntry>, limit: usize) -> Vec<AuditEntry> {
    let mut entries: Vec<AuditEntry> = entries.into_iter().collect();
    entries.sort_by_key(|entry| entry.at_ms);
    entries.split_off(entries.len().saturating_sub(limit))
}

/// The whole entries among the last bytes of a file.
fn tail(path: &Path) -> io::Result<Vec<AuditEntry>> {
    let mut file = std::fs::File::open(path)?;
    file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(FILE_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect())
}

/// A command in words, without its secrets. `None` for those that the pool's own work causes all the time.
fn described(command: &Command) -> Option<String> {
    let change = match command {
        Command::ReportTask(_) | Command::Fence { .. } | Command::LiftFence { .. } => return None,
        Command::ChangeSnapshots { change: SnapshotChange::Prepare | SnapshotChange::Expire { .. }, .. } => {
            return None;
        }
        Command::ChangeSnapshots { change: SnapshotChange::Add { snapshot }, .. } if snapshot.origin.is_mirror() => {
            return None;
        }
        Command::ChangeMirrors { change: MirrorChange::Steer { step, .. }, .. } if step.is_routine() => return None,
        Command::RotateKeys(RotationChange::Tick { .. }) => return None,
        Command::RotateKeys(RotationChange::Begin { .. }) => {
            return Some("have all hosts replace their keys".to_owned());
        }
        Command::RotateKeys(RotationChange::Replace { key, successor, .. }) => {
            return Some(format!("replace the key {key} by {successor}"));
        }
        Command::ChangeAccess(change) => change,
        other => {
            let mut fields = serde_json::to_value(other).ok()?;
            let name = fields.as_object_mut()?.remove("command")?.as_str()?.replace('_', " ");
            fields.as_object_mut()?.retain(|key, _| !matches!(&key[..], "username" | "password" | "state"));
            return Some(format!("{name} {fields}"));
        }
    };
    Some(match change {
        AccessChange::KeyMember { uuid, key } => format!("record the key {key} of member {uuid}"),
        AccessChange::RevokeMember { uuid } => format!("revoke member {uuid}"),
        AccessChange::SetDoor { volume, opening: Some(_) } => format!("open the door of {volume}"),
        AccessChange::SetDoor { volume, opening: None } => format!("shut the door of {volume}"),
        AccessChange::RemoveDoor { volume } => format!("open {volume} to everybody"),
        AccessChange::Welcome { wish, credential, volume } => {
            format!("let {wish} ({credential}) into {volume} unasked")
        }
        AccessChange::Grant { name, credential, volume, rights } => {
            format!("let {name} ({credential}) into {volume}: {rights}")
        }
        AccessChange::Revoke { name, volume } => format!("revoke {name} from {}", volume.as_deref().unwrap_or("all")),
        AccessChange::Invite { name, volume, rights, .. } => format!("invite {name} to {volume}: {rights}"),
        AccessChange::Redeem { key, .. } => format!("let {key} in by an invitation"),
    })
}

#[cfg(test)]
mod tests {
    use mortar_logic::pool::{NewVolume, VolumeLayout};
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn a_change_names_its_actor_and_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        let (log, secret) = (AuditLog::new("gfs1".to_owned(), dir.path()), Uuid::new_v4());
        let command = Command::CreateVolume(NewVolume {
            name: "v\n{".to_owned(),
            id: Uuid::nil(),
            layout: VolumeLayout::Distribute,
            bricks: Vec::new(),
            force: false,
            username: secret,
            password: secret,
            created_ms: 0,
        });
        on_behalf_of("anna".to_owned(), async { log.record_command(&command) }).await;
        let [entry] = &log.last(9)[..] else { panic!("one entry") };
        assert_eq!((&entry.by[..], &entry.node[..]), ("anna", "gfs1"));
        assert!(entry.what.starts_with("create volume {") && !entry.what.contains(&secret.to_string()), "{entry:?}");
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let log = AuditLog::new("gfs1".to_owned(), dir.path());
        for at_ms in (0..REFUSALS_A_MINUTE + 5).chain([60_000]) {
            log.record_refusal_at("10.0.0.9".to_owned(), "refused".to_owned(), at_ms);
        }
        assert_eq!(log.last(99).len() as u64, REFUSALS_A_MINUTE + 1);
        assert_eq!(log.last(1)[0].what, "refused (5 refusals before it are not listed)");
    }
}
