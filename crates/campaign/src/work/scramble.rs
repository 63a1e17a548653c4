//! All hosts make, move, link and remove the same few names, and sync nothing. No ledger could say what must be left.
//! But every call must end, the tree must be sound, and its copies must be equal.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rustix::io::Errno;

use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "scramble",
    about: "Files and directories of a few names, which all hosts make, move, link and remove",
    share: 0.3,
    traits: &[Trait::GlusterfsIfCalm],
    prepare: |_| Ok(FOLDERS.iter().try_for_each(fs::create_dir)?),
    run,
    audit,
};

const FOLDERS: [&str; 2] = ["left", "right"];

/// What a call may get because of what is under its names, or because squashing has changed its user.
const REFUSALS: [Errno; 8] =
    [Errno::NOENT, Errno::EXIST, Errno::NOTEMPTY, Errno::NOTDIR, Errno::ISDIR, Errno::INVAL, Errno::PERM, Errno::STALE];

type Attempt = (&'static str, fn(&str, &str) -> io::Result<()>);

const ATTEMPTS: [Attempt; 10] = [
    ("create", create),
    ("create", create),
    ("rename", |from, to| fs::rename(from, to)),
    ("rename", |from, to| fs::rename(from, to)),
    ("link", |from, to| fs::hard_link(from, to)),
    ("unlink", |path, _| fs::remove_file(path)),
    ("mkdir", |path, _| fs::create_dir(path)),
    ("rm -r", |path, _| fs::remove_dir_all(path)),
    ("chmod", |path, _| fs::set_permissions(path, Permissions::from_mode(0o777))),
    ("read", |path, _| fs::read(path).map(drop)),
];

fn create(path: &str, text: &str) -> io::Result<()> {
    File::create_new(path)?.write_all(text.as_bytes())
}

fn path(chance: &mut StdRng) -> String {
    let name = ["a", "b", "c", "a/a", "b/a"][chance.random_range(0..5)];
    format!("{}/{name}", FOLDERS[chance.random_range(0..FOLDERS.len())])
}

fn run(worker: &Worker) {
    worker.repeat(0, 0.03, |_, chance| {
        let ((name, step), one, other) = (ATTEMPTS[chance.random_range(0..ATTEMPTS.len())], path(chance), path(chance));
        let is_refusal = |error: &io::Error| Errno::from_io_error(error).is_some_and(|errno| REFUSALS.contains(&errno));
        worker.ledger.record(Call::Attempt(format!("{name} {one} {other}")), || match step(&one, &other) {
            Ok(()) => Ok(Answer::Done),
            Err(error) if is_refusal(&error) => Ok(Answer::Busy),
            Err(error) => Err(error.into()),
        });
    });
}

/// Every listed name can be read, a directory has one name, and a file has as many as its link count says.
fn audit(_: &Worker) -> Result<Answer> {
    let mut inodes = BTreeMap::<u64, (u64, Vec<PathBuf>)>::new();
    let (mut folders, mut seen) = (vec![PathBuf::from(".")], BTreeSet::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| format!("list {}", folder.display()))? {
            let path = entry?.path();
            let stat = fs::metadata(&path).with_context(|| format!("stat {}", path.display()))?;
            if stat.is_file() {
                fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            } else if seen.insert(stat.ino()) {
                folders.push(path.clone());
            }
            let links = if stat.is_file() { stat.nlink() } else { 1 };
            inodes.entry(stat.ino()).or_insert((links, Vec::new())).1.push(path);
        }
    }
    Ok(match inodes.values().find(|(links, names)| *links != names.len() as u64) {
        Some((links, names)) => Answer::Damaged(format!("{names:?} are one inode with {links} links")),
        None => Answer::Registers(BTreeMap::new()),
    })
}
