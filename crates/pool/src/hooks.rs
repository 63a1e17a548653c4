//! The admin's own scripts around changes of volumes: `hooks/1/OPERATION/{pre,post}/S…`, as GlusterFS runs them
//! (`glusterd-hooks.c`). Samba's shares and CTDB live by them.
//!
//! Scripts see the volume as GlusterFS's do, in `vols/VOLUME/info` of the working directory that they are told.

use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use mortar_logic::pool::{PoolConfig, Volume, VolumeLayout, VolumeState};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::paths::{Paths, replace_file};

/// A script that takes longer is killed, because the next scripts wait for it.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(120);

/// A change of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Operation {
    Create,
    Start,
    Stop,
    Delete,
    Set,
    Reset,
    AddBrick,
    RemoveBrick,
}

impl Operation {
    const fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Delete => "delete",
            Self::Set => "set",
            Self::Reset => "reset",
            Self::AddBrick => "add-brick",
            Self::RemoveBrick => "remove-brick",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum When {
    Pre,
    Post,
}

/// The change that the scripts get as their arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Event {
    pub operation: Operation,
    pub volume: String,
    /// Options that are set.
    #[serde(default)]
    pub options: Vec<(String, String)>,
}

impl Event {
    /// The arguments that GlusterFS passes to its scripts for this change.
    fn arguments(&self, when: When, state: &PoolConfig, workdir: &Path) -> Vec<String> {
        let mut arguments = vec![format!("--volname={}", self.volume)];
        let started = state.volumes.values().filter(|volume| volume.state == VolumeState::Started).count();
        let word = |is: bool| if is { "yes" } else { "no" };
        let is_only = |before: usize, after: usize| word(started == if when == When::Pre { before } else { after });
        match self.operation {
            Operation::Start => arguments.push(format!("--first={}", is_only(0, 1))),
            Operation::Stop => arguments.push(format!("--last={}", is_only(1, 0))),
            Operation::Set => {
                arguments.push("-o".to_owned());
                arguments.extend(self.options.iter().map(|(key, value)| format!("{key}={value}")));
            }
            _ => {}
        }
        if matches!(self.operation, Operation::Start | Operation::Reset | Operation::AddBrick) {
            arguments.extend(["--version=1".to_owned(), format!("--volume-op={}", self.operation.name())]);
        }
        if !matches!(self.operation, Operation::Stop | Operation::Create | Operation::Delete | Operation::RemoveBrick) {
            arguments.push(format!("--gd-workdir={}", workdir.display()));
        }
        arguments
    }
}

/// Runs this node's scripts, one after the other. A failure is logged and stops neither the other scripts nor the
/// change.
pub(crate) async fn run(paths: &Paths, state: &PoolConfig, event: &Event, when: When) {
    let step = if when == When::Pre { "pre" } else { "post" };
    let dirs = paths.admins_dirs().map(|dir| dir.join("hooks/1").join(event.operation.name()).join(step));
    for script in dirs.flat_map(|dir| scripts(&dir)) {
        let mut command = Command::new(&script);
        command.args(event.arguments(when, state, &paths.data)).current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        match tokio::time::timeout(SCRIPT_TIMEOUT, command.status()).await {
            Ok(Ok(status)) if status.success() => tracing::info!(script = %script.display(), "hook"),
            Ok(Ok(status)) => tracing::warn!(script = %script.display(), %status, "a hook failed"),
            Ok(Err(error)) => tracing::warn!(script = %script.display(), %error, "a hook cannot be run"),
            Err(_) => tracing::warn!(script = %script.display(), "a hook took too long and was ended"),
        }
    }
}

/// The executable files in `dir` whose names begin with S, sorted by name.
fn scripts(dir: &Path) -> Vec<PathBuf> {
    let is_script = |path: &PathBuf| {
        let is_named = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"S"));
        is_named && path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut scripts: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_script).collect();
    scripts.sort_unstable();
    scripts
}

/// Writes `vols/VOLUME/info` if its contents have changed.
pub(crate) fn describe(paths: &Paths, volume: &Volume) {
    let file = paths.volume_dir(&volume.name).join("info");
    let text = info(volume);
    if std::fs::read(&file).is_ok_and(|known| known == text.as_bytes()) {
        return;
    }
    let written =
        std::fs::create_dir_all(paths.volume_dir(&volume.name)).and_then(|()| replace_file(&file, text.as_bytes()));
    if let Err(error) = written {
        tracing::warn!(file = %file.display(), %error, "the volume is not described for hooks");
    }
}

/// GlusterFS's own file of a volume (`glusterd-store.c`), without what only its daemon needs.
fn info(volume: &Volume) -> String {
    let (kind, replica, arbiter, disperse, redundancy) = match volume.layout {
        VolumeLayout::Distribute => (0, 1, 0, 0, 0),
        VolumeLayout::Replicate { replica, arbiter } => (2, replica, arbiter, 0, 0),
        VolumeLayout::Disperse { data, redundancy } => (4, 1, 0, data + redundancy, redundancy),
    };
    let status = match volume.state {
        VolumeState::Created => 0,
        VolumeState::Started => 1,
        VolumeState::Stopped => 2,
    };
    let mut text = format!(
        "type={kind}\ncount={}\nstatus={status}\nsub_count={}\nreplica_count={replica}\narbiter_count={arbiter}\n\
         disperse_count={disperse}\nredundancy_count={redundancy}\nversion={}\ntransport-type=0\nvolume-id={}\n",
        volume.bricks.len(),
        volume.layout.group(),
        volume.version,
        volume.id
    );
    // Writing to a String cannot fail.
    for (key, value) in &volume.options {
        let _ = writeln!(text, "{key}={value}");
    }
    for (number, brick) in volume.bricks.iter().enumerate() {
        let _ = writeln!(text, "brick-{number}={}:{}", brick.host, brick.path.replace('/', "-"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(operation: Operation) -> Event {
        let options = vec![("a.b".to_owned(), "1".to_owned()), ("user.x".to_owned(), "a b".to_owned())];
        Event { operation, volume: "v".to_owned(), options }
    }

    #[test]
    fn scripts_are_told_what_glusterfs_tells() {
        let state = PoolConfig::default();
        let words = |operation, when| event(operation).arguments(when, &state, Path::new("/d")).join(" ");
        let start = "--volname=v --first=yes --version=1 --volume-op=start --gd-workdir=/d";
        assert_eq!(words(Operation::Start, When::Pre), start);
        assert_eq!(words(Operation::Start, When::Post), start.replace("yes", "no"));
        assert_eq!(words(Operation::Set, When::Post), "--volname=v -o a.b=1 user.x=a b --gd-workdir=/d");
        assert_eq!(words(Operation::Stop, When::Post), "--volname=v --last=yes");
        assert_eq!(words(Operation::Reset, When::Pre), "--volname=v --version=1 --volume-op=reset --gd-workdir=/d");
        assert_eq!(words(Operation::RemoveBrick, When::Pre), "--volname=v");
    }

    #[tokio::test]
    async fn programs_that_begin_with_s_run_by_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        let paths = Paths { data: at("data"), run: at("run"), log: at("log") };
        let hooks = at("data/hooks/1/stop/post");
        std::fs::create_dir_all(&hooks).expect("makes");
        let log = at("log.txt");
        for (name, mode, code) in [("S20b", 0o755, 0), ("S10a.sh", 0o755, 3), ("K10", 0o755, 0), ("S30", 0o644, 0)] {
            let script = format!("#!/bin/sh\necho {name} $* >>{}\nexit {code}\n", log.display());
            std::fs::write(hooks.join(name), script).expect("writes");
            std::fs::set_permissions(hooks.join(name), std::fs::Permissions::from_mode(mode)).expect("changes");
        }
        run(&paths, &PoolConfig::default(), &event(Operation::Stop), When::Post).await;
        let told = std::fs::read_to_string(&log).expect("they ran");
        assert_eq!(told, "S10a.sh --volname=v --last=yes\nS20b --volname=v --last=yes\n");
    }
}
