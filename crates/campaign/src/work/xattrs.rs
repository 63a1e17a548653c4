//! Each host changes and syncs an xattr and the ACL of its files, and reads those of all hosts. Each is a register. The
//! contents must not change with them.

use std::collections::BTreeMap;
use std::fs::File;

use anyhow::{Context as _, Result};
use rand::RngExt as _;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use rustix::io::Errno;

use super::files::{KeptOpen, PAGE, create_synced, open, page, read_page, registers};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "xattrs",
    about: "Synced xattrs and ACLs, which other hosts read",
    share: 0.9,
    traits: &[Trait::Acl],
    prepare,
    run,
    audit,
};

const FILES: u64 = 2;
/// Enough for a move to meet some changes.
const PAGES: usize = 512;
/// The owner, because only the owner may set an ACL while all users are squashed.
const NOBODY: u32 = 65_534;
const XATTRS: [&str; 2] = ["user.version", "system.posix_acl_access"];
/// Where a value has its version: in an ACL, that is the id of the named user.
const VERSION: std::ops::Range<usize> = 16..20;

fn files(worker: &Worker) -> impl Iterator<Item = String> {
    worker.job.hosts.iter().flat_map(|host| (0..FILES).map(move |number| format!("{host}-{number}")))
}

fn prepare(worker: &Worker) -> Result<()> {
    for name in files(worker) {
        create_synced(&name, &page(&name, 1).repeat(PAGES))?;
        std::os::unix::fs::chown(&name, Some(NOBODY), None)?;
        open(&name)?.sync_all()?;
    }
    Ok(())
}

/// An ACL by which all may read and write. It also serves as the value of the other xattr.
fn value(version: u32) -> Vec<u8> {
    let entries = [(0x01, u32::MAX), (0x02, version), (0x04, u32::MAX), (0x10, u32::MAX), (0x20, u32::MAX)];
    let entries = entries.into_iter().flat_map(|(tag, id)| [[tag, 0, 6, 0], id.to_le_bytes()]).flatten();
    [2, 0, 0, 0].into_iter().chain(entries).collect()
}

fn write(file: &File, xattr: &str, version: u64) -> Result<Answer> {
    fsetxattr(file, xattr, &value(version.try_into()?), XattrFlags::empty()).context("setxattr")?;
    file.sync_all().context("fsync")?;
    Ok(Answer::Done)
}

fn read(file: &File, name: &str, xattr: &str) -> Result<Answer> {
    let mut bytes = [0; 64];
    let version = match fgetxattr(file, xattr, &mut bytes[..]) {
        Err(Errno::NODATA) => 0,
        got => {
            let (found, version) = (&bytes[..got.context("getxattr")?], u32::from_le_bytes(bytes[VERSION].try_into()?));
            if found != value(version) {
                return Ok(Answer::Damaged(format!("{xattr} of {name} is {found:?}")));
            }
            version
        }
    };
    Ok(match read_page(file, name, ((PAGES - 1) * PAGE) as u64)? {
        Answer::Value(1) => Answer::Value(version.into()),
        other => Answer::Damaged(format!("the last page of {name}: {other:?}")),
    })
}

fn run(worker: &Worker) {
    let mut kept: BTreeMap<String, KeptOpen> = BTreeMap::new();
    worker.repeat(0, 0.01, |version, chance| {
        let xattr = XATTRS[chance.random_range(0..XATTRS.len())];
        let name = format!("{}-{}", worker.job.host, chance.random_range(0..FILES));
        worker.ledger.record(Call::Write(format!("{name}:{xattr}"), version), || {
            kept.entry(name.clone()).or_default().with(|| open(&name), |file| write(file, xattr, version))
        });
        let name = format!("{}-{}", worker.any_host(chance), chance.random_range(0..FILES));
        worker.ledger.record(Call::Read(format!("{name}:{xattr}")), || {
            kept.entry(name.clone()).or_default().with(|| open(&name), |file| read(file, &name, xattr))
        });
    });
}

fn audit(worker: &Worker) -> Result<Answer> {
    let mut reads = Vec::new();
    for name in files(worker) {
        let file = open(&name)?;
        for xattr in XATTRS {
            reads.push((format!("{name}:{xattr}"), read(&file, &name, xattr)?));
        }
    }
    Ok(registers(reads))
}
