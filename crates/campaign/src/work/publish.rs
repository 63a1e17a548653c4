//! Each host makes files in a folder of its own as rsync and git do, so that the changes of a file travel as one request.
//! A file is a register that has the value 1 when it is whole.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};

use super::Work;
use super::files::{change_names, page};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "publish",
    about: "New files that get a mode, a time and their last name before they are synced",
    share: 0.5,
    traits: &[],
    prepare,
    run,
    audit,
};

const MODE: u32 = 0o444;
const MTIME: u32 = 1_000_000_000;

fn prepare(worker: &Worker) -> Result<()> {
    Ok(worker.job.hosts.iter().try_for_each(fs::create_dir)?)
}

fn run(worker: &Worker) {
    let folder = &worker.job.host;
    worker.repeat(0, 0.1, |number, _| {
        let path = format!("{folder}/{number}");
        worker
            .ledger
            .record(Call::Write(path.clone(), 1), || change_names(&[folder], || publish(&path, number % 2 == 0)));
    });
}

fn publish(path: &str, links: bool) -> Result<()> {
    let (lock, draft) = (format!("{path}.lock"), format!("{path}.draft"));
    fs::write(&lock, "").and_then(|()| fs::remove_file(&lock)).context("lock file")?;
    let mut file = File::create_new(&draft).context("create")?;
    page(path, 1).chunks(1500).try_for_each(|part| file.write_all(part)).context("write")?;
    file.set_permissions(Permissions::from_mode(MODE)).context("chmod")?;
    file.set_modified(UNIX_EPOCH + Duration::from_secs(MTIME.into())).context("set the time")?;
    if links {
        fs::hard_link(&draft, path).and_then(|()| fs::remove_file(&draft)).context("link and unlink")?;
    } else {
        fs::rename(&draft, path).context("rename")?;
    }
    file.sync_all().context("fsync")
}

fn audit(worker: &Worker) -> Result<Answer> {
    let mut whole = BTreeMap::new();
    for folder in &worker.job.hosts {
        for entry in fs::read_dir(folder).with_context(|| format!("list {folder}"))? {
            let path = format!("{folder}/{}", entry?.file_name().to_string_lossy());
            let stat = fs::metadata(&path).with_context(|| format!("stat {path}"))?;
            let has_attributes = (stat.mode() & 0o7777, stat.mtime(), stat.nlink()) == (MODE, MTIME.into(), 1);
            if has_attributes && fs::read(&path).with_context(|| format!("read {path}"))? == page(&path, 1) {
                whole.insert(path, 1);
            }
        }
    }
    Ok(Answer::Registers(whole))
}
