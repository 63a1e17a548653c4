//! The whole volume as a client sees it.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortar_fakes::disk::BLOCK_BYTES;
use mortar_types::fop::{Lookup, Opendir, Read, Readdirp, Releasedir};
use mortar_types::{Context, Errno, Fd, Fops, Gfid, Iatt, Pid};

use crate::actor::{BLOCKS, numbers};
use crate::history::{History, Register, THE_END, Value};

/// A listing with more pages than this counts as endless.
const PAGES_MAX: usize = 500;

#[derive(Default)]
pub(crate) struct Tree {
    pub(crate) names: BTreeMap<(Gfid, Bytes), Gfid>,
    pub(crate) dirs: Vec<Gfid>,
    pub(crate) files: BTreeMap<Gfid, (Iatt, Bytes)>,
}

pub(crate) fn ctx() -> Context {
    Context { pid: Pid(1), ..Context::default() }
}

impl Tree {
    /// The state at the end is a read of every register.
    pub(crate) fn note_final(&self, history: &History) {
        let began = history.tick();
        let read = |register, value| history.read(THE_END, register, value, began);
        for dir in &self.dirs {
            for name in history.names_in(*dir) {
                let found = self.names.get(&(*dir, name.clone()));
                read(Register::Name(*dir, name), found.map_or(Value::Absent, |gfid| Value::Inode(*gfid)));
            }
        }
        for (gfid, (stat, data)) in &self.files {
            read(Register::Mode(*gfid), Value::Number((stat.mode & 0o7777).into()));
            for (block, number) in (0..).zip(numbers(data)) {
                read(Register::Block(*gfid, block), Value::Number(number));
            }
        }
        for gfid in history.kept().into_iter().filter(|gfid| !self.files.contains_key(gfid)) {
            // A file that no actor removed has lost its last name. This read makes the check fail.
            read(Register::Mode(gfid), Value::Absent);
        }
    }
}

/// Lists every directory, looks every name up and reads every file. No change may be in progress.
pub(crate) async fn walk(fops: &dyn Fops) -> Result<Tree, String> {
    let mut tree = Tree::default();
    let mut waiting = vec![Gfid::ROOT];
    while let Some(dir) = waiting.pop() {
        tree.dirs.push(dir);
        for (name, listed) in list(fops, dir).await? {
            let stat = look_up(fops, dir, &name).await.map_err(|errno| format!("walk: {dir}/{name:?}: {errno}"))?;
            if stat.gfid != listed {
                return Err(format!("walk: {dir}/{name:?} is listed as {listed} and found as {}", stat.gfid));
            }
            if tree.names.insert((dir, name.clone()), stat.gfid).is_some() {
                return Err(format!("walk: {dir}/{name:?} is listed twice"));
            }
            if stat.is_dir() {
                waiting.push(stat.gfid);
            } else {
                let data = read(fops, stat.gfid).await.map_err(|errno| format!("walk: read {}: {errno}", stat.gfid))?;
                tree.files.insert(stat.gfid, (stat, data));
            }
        }
    }
    Ok(tree)
}

pub(crate) async fn look_up(fops: &dyn Fops, parent: Gfid, name: &Bytes) -> Result<Iatt, Errno> {
    let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
    fops.fop(&ctx(), lookup).await.map(|reply| reply.stat).map_err(|failure| failure.errno)
}

pub(crate) async fn read(fops: &dyn Fops, gfid: Gfid) -> Result<Bytes, Errno> {
    let size = (BLOCKS * BLOCK_BYTES as u64) as u32;
    let read = Read { gfid, fd: Fd::ANONYMOUS, offset: 0, size, flags: 0, xdata: None };
    fops.fop(&ctx(), read).await.map(|reply| reply.data).map_err(|failure| failure.errno)
}

pub(crate) async fn list(fops: &dyn Fops, gfid: Gfid) -> Result<Vec<(Bytes, Gfid)>, String> {
    let failed = |failure: mortar_types::Failure| format!("walk: list {gfid}: {}", failure.errno);
    let fd = fops.fop(&ctx(), Opendir { gfid, xdata: None }).await.map_err(failed)?.fd;
    let (mut entries, mut offset) = (Vec::new(), 0);
    for _ in 0..PAGES_MAX {
        let request = Readdirp { gfid, fd, offset, size: 65_536, xdata: None };
        let reply = fops.fop(&ctx(), request).await.map_err(failed)?;
        entries.extend(reply.entries.iter().map(|entry| (entry.entry.name.clone(), entry.stat.gfid)));
        match reply.entries.last() {
            Some(last) if !reply.eof => offset = last.entry.offset,
            _ => {
                drop(fops.fop(&ctx(), Releasedir { gfid, fd, xdata: None }).await);
                return Ok(entries);
            }
        }
    }
    Err(format!("walk: the listing of {gfid} has no end"))
}
