//! Restores the files and writes that the intent log promises and a power cut has lost, before the brick is served
//! ([`crate::intents`]).
//!
//! Every step may be repeated: a crash during a replay is followed by another one. The log is forgotten when all is on disk.

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};

use mortar_sys::at::OpenFlags;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at, file};
use mortar_types::{Context, Dict, Errno, Gfid, Pid, Timespec, Value};
use rustix::fs::Timestamps;

use crate::index::Index;
use crate::intents::{Intents, Record, RecordNumber, Synced, Unreadable, Written};
use crate::store::changes::Changes;
use crate::store::upkeep::health;
use crate::tree::Tree;
use crate::tree::attributes::{set_mdata, timespec};
use crate::tree::handle_path::HandlePath;
use crate::tree::mdata;
use crate::tree::resolve::is_regular;

/// The kernel removes it from a file whenever a process writes to the file.
const CAPABILITY: &[u8] = b"security.capability";

/// The brick's own health checks end with the brick, at most a few checkpoints after its last record.
const SERVED_BY_OTHERS_SECONDS: i64 = 600;

/// The records of one file that still count.
#[derive(Default)]
struct Promise {
    file: Option<(RecordNumber, Synced)>,
    /// The writes that came after it, in their order.
    writes: Vec<Written>,
}

fn promises(records: Vec<(RecordNumber, Record)>) -> HashMap<Gfid, Promise> {
    let mut promises: HashMap<Gfid, Promise> = HashMap::new();
    for (number, record) in records {
        let promise = promises.entry(record.gfid()).or_default();
        match record {
            Record::Synced(synced) => *promise = Promise { file: Some((number, synced)), writes: Vec::new() },
            Record::Written(written) => promise.writes.push(written),
            Record::Settled(_) => *promise = Promise::default(),
        }
    }
    promises
}

/// Replays the intent log.
pub(crate) struct Replayer<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) index: &'a Index,
    pub(crate) intents: &'a Intents,
    pub(crate) changes: Changes<'a>,
}

impl Replayer<'_> {
    /// Restores every file that the log promises.
    pub(crate) fn replay(&self) -> std::result::Result<(), Unreadable> {
        let records = self.intents.promised()?;
        if records.is_empty() {
            return Ok(());
        }
        if self.is_outdated(&records) {
            tracing::warn!("the intent log is dropped: another program has served this brick since");
            return Ok(self.intents.replayed()?);
        }
        let found = records.len();
        let mut restored = 0;
        for (gfid, Promise { file, writes }) in promises(records) {
            self.tree.saver().inode(&self.tree.inodes.get(gfid))?;
            let was_missing = file.map_or(Ok(false), |(number, synced)| self.restore(number, &synced))?;
            restored += usize::from(self.write_again(gfid, &writes)? || was_missing);
        }
        // The records may be dropped only now that all files are restored.
        self.intents.replayed()?;
        tracing::info!(found, restored, "files that were synced before the brick died are on its disk");
        Ok(())
    }

    /// Whether another program has served the brick since the records. A check without a signature may also be that of
    /// the older Mortar which wrote them, so its time counts too.
    fn is_outdated(&self, records: &[(RecordNumber, Record)]) -> bool {
        let times = records.iter().filter_map(|(_, record)| match record {
            Record::Synced(synced) => Some(synced.ctime.sec),
            Record::Written(written) => Some(written.logged_at),
            Record::Settled(_) => None,
        });
        let checked = health::unsigned_check(&self.tree.root);
        times.max().zip(checked).is_some_and(|(last, checked)| checked.saturating_sub(last) > SERVED_BY_OTHERS_SECONDS)
    }

    /// Restores one file. Returns whether any part of it was missing.
    fn restore(&self, number: RecordNumber, synced: &Synced) -> Result<bool> {
        let is_witnessed = self.intents.is_witnessed(number);
        let handle = HandlePath::new(synced.gfid);
        match at::stat(self.tree.root_fd(), handle.as_bytes()) {
            Ok(stat) if is_regular(&stat) => {
                let opened = at::open(self.tree.root_fd(), handle.as_bytes(), OpenFlags::RDWR, 0)?;
                let capability = xattr::get(Loc::Fd(opened.as_fd()), CAPABILITY)?;
                let mut is_changed = self.restore_bytes(synced.gfid, &opened, 0, &synced.contents)?;
                // Older programs set the witness only before a removal, so a later change time counts too.
                if !is_witnessed && timespec(stat.st_ctime, stat.st_ctime_nsec) <= synced.ctime {
                    self.restore_attributes(&opened, synced)?;
                    is_changed = true;
                } else if is_changed {
                    // The file is right but for its contents, and writing them changed what it must keep.
                    let loc = Loc::Fd(opened.as_fd());
                    capability.map_or(Ok(()), |value| xattr::set(loc, CAPABILITY, &value, SetMode::Any))?;
                    let times = [(stat.st_atime, stat.st_atime_nsec), (stat.st_mtime, stat.st_mtime_nsec)];
                    set_times(loc, times.map(|(sec, nsec)| timespec(sec, nsec)))?;
                }
                // The handle is made before the name.
                if stat.st_nlink == 1 && !is_witnessed {
                    self.restore_name(&opened, synced)?;
                    is_changed = true;
                }
                Ok(is_changed)
            }
            Err(Errno::ENOENT) if !is_witnessed => self.make_again(synced),
            Ok(_) | Err(Errno::ENOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes the writes again, unless the file is gone. Returns whether any of their bytes differed.
    fn write_again(&self, gfid: Gfid, writes: &[Written]) -> Result<bool> {
        let Some(last) = writes.last() else { return Ok(false) };
        let opened = match at::open(self.tree.root_fd(), HandlePath::new(gfid).as_bytes(), OpenFlags::RDWR, 0) {
            Err(Errno::ENOENT) => return Ok(false),
            opened => opened?,
        };
        let (inode, loc) = (self.tree.inodes.get(gfid), Loc::Fd(opened.as_fd()));
        let capability = xattr::get(loc, CAPABILITY)?;
        let mut is_changed = false;
        for written in writes {
            is_changed |= self.restore_bytes(gfid, &opened, written.offset, &written.data)?;
        }
        match self.tree.attributes().mdata(&inode, loc) {
            Some(times) if times.ctime <= last.times.ctime => {
                set_mdata(&inode, loc, &mdata::merge(&times, &last.times))?;
            }
            // The file was changed after the writes, so it keeps its times and its capability.
            _ => capability.map_or(Ok(()), |value| xattr::set(loc, CAPABILITY, &value, SetMode::Any))?,
        }
        Ok(is_changed)
    }

    fn make_again(&self, synced: &Synced) -> Result<bool> {
        let parent = match self.tree.open_dir(synced.parent) {
            Ok(parent) => parent,
            Err(errno @ (Errno::ENOENT | Errno::ESTALE | Errno::ENOTDIR)) => {
                tracing::error!(gfid = %synced.gfid, parent = %synced.parent, name = %synced.name, %errno, "cannot restore a synced file: its directory is gone");
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        let opened = at::open_unnamed(parent.as_fd(), OpenFlags::RDWR, 0o600)?;
        self.tree.sums.begin_file(synced.gfid, Loc::Fd(opened.as_fd()))?;
        self.restore_bytes(synced.gfid, &opened, 0, &synced.contents)?;
        self.restore_attributes(&opened, synced)?;
        let inode = self.tree.inodes.get(synced.gfid);
        self.tree
            .handles()
            .make_new(&inode, |path| at::link_fd(opened.as_fd(), self.tree.root_fd(), path.as_bytes()))?;
        self.restore_name(&opened, synced)?;
        Ok(true)
    }

    fn restore_name(&self, opened: &OwnedFd, synced: &Synced) -> Result<()> {
        let parent = self.tree.parent(synced.parent)?;
        let _entries = parent.inode.lock_entries();
        let _change = self.changes.name(&Context::internal(Pid::SELF_HEAL_DAEMON), (&parent, &synced.name), None)?;
        match at::link_fd(opened.as_fd(), parent.fd.as_fd(), synced.name.as_bytes()) {
            Err(Errno::EEXIST) => {
                // This cannot happen on a file system that writes changes in their order, and only those have a log.
                tracing::error!(gfid = %synced.gfid, name = %synced.name, "cannot restore a synced file: another file has its name");
                Ok(())
            }
            result => result,
        }
    }

    /// Owner before mode and xattrs, since a new owner clears set-user-id bits and capabilities, as writing does.
    fn restore_attributes(&self, opened: &OwnedFd, synced: &Synced) -> Result<()> {
        let loc = Loc::Fd(opened.as_fd());
        at::chown(loc, Some(synced.uid), Some(synced.gid))?;
        at::chmod(loc, synced.mode)?;
        for name in xattr::list(loc)?.iter().filter(|name| synced.xattrs.iter().all(|(kept, _)| kept != name)) {
            xattr::remove(loc, name)?;
        }
        for (name, value) in &synced.xattrs {
            self.index_again(synced, name, value)?;
            xattr::set(loc, name, value, SetMode::Any)?;
        }
        set_times(loc, [synced.atime, synced.mtime])
    }

    /// A change log that marks something must have its entry in the index first.
    fn index_again(&self, synced: &Synced, name: &[u8], value: &[u8]) -> Result<()> {
        let Ok(name) = std::str::from_utf8(name) else { return Ok(()) };
        let mark = Dict::new().with(name.to_owned(), Value::ptr(value.to_vec()));
        self.index.before(&self.tree.inodes.get(synced.gfid), &mark, None)
    }

    /// Writes a record's bytes if the file has others there, and returns whether it had.
    fn restore_bytes(&self, gfid: Gfid, opened: &OwnedFd, offset: u64, bytes: &[u8]) -> Result<bool> {
        if file::read_at(opened.as_fd(), offset, bytes.len())? == bytes {
            return Ok(false);
        }
        if self.changes.restore(gfid, opened.as_fd(), offset, bytes)? < bytes.len() {
            return Err(Errno::ENOSPC);
        }
        Ok(true)
    }
}

/// Sets the access time and the modification time, given in this order.
fn set_times(loc: Loc<'_>, times: [Timespec; 2]) -> Result<()> {
    let [last_access, last_modification] =
        times.map(|time| rustix::fs::Timespec { tv_sec: time.sec, tv_nsec: i64::from(time.nsec) });
    at::set_times(loc, &Timestamps { last_access, last_modification })
}
