//! Records changes in the ledger. A guard is made before a change, and records what the disk has when it is dropped.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mortar_logic::quota::{ChangeTicket, Entry, NameKey};
use mortar_logic::shard::{MARKERS, PIECES};
use mortar_sys::Loc;
use mortar_types::{Context, EntryName, Gfid};
use parking_lot::{MappedMutexGuard, MutexGuard};
use rustix::fs::Stat;

use super::{Meter, Quota};
use crate::tree::counted_file::{CountedFile, NamePlace, owner, worth};
use crate::tree::handle_path::HandlePath;
use crate::tree::inode::Inode;
use crate::tree::resolve::{Parent, gfid_of, is_dir};

/// A change under way.
struct Recording {
    meter: Arc<Meter>,
    ticket: ChangeTicket,
    by_client: bool,
}

/// A change of one name, or a rename. The caller holds the entry locks until this is dropped.
#[must_use]
pub(crate) struct NamesCounted<'a> {
    name: Named<'a>,
    /// The old name, in a rename.
    origin: Option<Named<'a>>,
    /// The inode that `name` is to lead to.
    coming: Option<Arc<Inode>>,
    recording: Recording,
}

/// A change that may give a file another size or owner, or make it a link file or a plain one.
#[must_use]
pub(crate) struct SizeCounted<'a> {
    inode: Arc<Inode>,
    altered: Altered<'a>,
    recording: Recording,
}

/// What a change does to a file.
#[derive(Clone, Copy)]
pub(crate) enum Altered<'a> {
    /// Those of this open file.
    Contents(BorrowedFd<'a>),
    Attributes,
    Xattrs,
}

struct Named<'a> {
    loc: Loc<'a>,
    place: NamePlace,
    before: Option<NamedInode>,
}

/// What a name leads to.
struct NamedInode {
    number: u64,
    /// As the disk has it. For a file with an `inode`, that inode's figure counts.
    entry: Entry,
    /// For a file with a gfid.
    inode: Option<Arc<Inode>>,
}

impl Quota {
    fn recording(&self, ctx: &Context) -> Option<Recording> {
        let meter = self.meter.load_full().filter(|meter| meter.is_recording.load(Ordering::Acquire))?;
        let ticket = meter.accounts.lock().ledger.begin();
        Some(Recording { meter, ticket, by_client: !ctx.is_internal() })
    }

    /// The step before a name is removed, or is made for `coming`, or is moved here from `origin`.
    pub(crate) fn names<'a>(
        &self,
        ctx: &Context,
        name: (&'a Parent, &'a EntryName),
        origin: Option<(&'a Parent, &'a EntryName)>,
        coming: Option<&Arc<Inode>>,
    ) -> Option<NamesCounted<'a>> {
        let recording = self.recording(ctx)?;
        let (name, origin) = (recording.meter.named(name), origin.map(|origin| recording.meter.named(origin)));
        let moved = origin.as_ref().and_then(|origin| origin.before.as_ref()?.inode.as_ref());
        let coming = coming.or(moved).cloned();
        coming.iter().for_each(|inode| recording.meter.named_file(inode).coming += 1);
        Some(NamesCounted { name, origin, coming, recording })
    }

    /// The step before a change of a file's size, owner, mode or xattrs.
    pub(crate) fn size<'a>(&self, ctx: &Context, inode: &Arc<Inode>, altered: Altered<'a>) -> Option<SizeCounted<'a>> {
        let recording = self.recording(ctx)?;
        drop(recording.meter.file(inode));
        Some(SizeCounted { inode: Arc::clone(inode), altered, recording })
    }
}

impl Meter {
    /// The state of a file, which is read from the disk if the inode has none.
    pub(super) fn file<'a>(&self, inode: &'a Inode) -> MappedMutexGuard<'a, CountedFile> {
        self.file_or(inode, || match self.tree.find_with_stat(inode.gfid) {
            Ok((node, Some(stat))) => CountedFile::read(&self.tree, self.period, (node.loc(), &stat), None),
            _ => CountedFile::absent(self.period),
        })
    }

    /// As [`Self::file`], but a file without a handle counts as absent: it is new, or it has no name that counts.
    fn named_file<'a>(&self, inode: &'a Inode) -> MappedMutexGuard<'a, CountedFile> {
        let handle = HandlePath::new(inode.gfid);
        let loc = Loc::At(self.tree.root_fd(), handle.as_bytes());
        self.file_or(inode, || match loc.stat() {
            Ok(stat) => CountedFile::read(&self.tree, self.period, (loc, &stat), None),
            Err(_) => CountedFile::absent(self.period),
        })
    }

    fn file_or<'a>(&self, inode: &'a Inode, read: impl FnOnce() -> CountedFile) -> MappedMutexGuard<'a, CountedFile> {
        MutexGuard::map(inode.counted(), |counted| {
            // A file that was missing may have got its handle back from a lookup.
            counted.take_if(|counted| counted.period != self.period || counted.number.is_none() && counted.coming == 0);
            &mut **counted.get_or_insert_with(|| Box::new(read()))
        })
    }

    fn named<'a>(&self, (parent, name): (&'a Parent, &'a EntryName)) -> Named<'a> {
        let (loc, place) = (parent.at(name), (parent.gfid(), NameKey::of(name.as_bytes())));
        let before = loc.stat().ok().map(|stat| {
            let known = || self.tree.known.get(&stat).map(|known| known.gfid).or_else(|| gfid_of(loc).ok().flatten());
            let inode = (!is_dir(&stat)).then(known).flatten().map(|gfid| self.tree.inodes.get(gfid));
            if let Some(inode) = &inode {
                // Until the state is locked, a write may change the size.
                let now = || loc.stat().unwrap_or(stat);
                drop(self.file_or(inode, || CountedFile::read(&self.tree, self.period, (loc, &now()), Some(place))));
            }
            NamedInode { number: stat.st_ino, entry: entry(loc, &stat), inode }
        });
        Named { loc, place, before }
    }
}

/// What the inode at `loc` counts. A directory without a gfid counts once a lookup has given it one.
pub(super) fn entry(loc: Loc<'_>, stat: &Stat) -> Entry {
    if !is_dir(stat) {
        return Entry::File(worth(loc, stat), owner(stat));
    }
    let gfid = gfid_of(loc).ok().flatten().filter(|gfid| !holds_pieces(*gfid));
    gfid.map_or(Entry::Nothing, |gfid| Entry::Directory { gfid, number: stat.st_ino })
}

/// These directories count nothing, and neither do their files.
pub(super) fn holds_pieces(directory: Gfid) -> bool {
    [PIECES, MARKERS].contains(&directory)
}

impl Recording {
    fn record(&self, place: NamePlace, was: Entry, now: Entry, is_new: bool) {
        if !holds_pieces(place.0) {
            self.meter.with(|accounts| accounts.record(place, [was, now], is_new, self.by_client));
        }
    }

    fn remove(&self, place: NamePlace, found: &NamedInode) {
        let file = found.inode.as_ref().map(|inode| self.meter.file(inode));
        let Some(mut file) = file.filter(|file| file.number == Some(found.number)) else {
            return self.record(place, found.entry, Entry::Nothing, false);
        };
        match file.names.iter().position(|name| *name == place) {
            Some(at) => _ = file.names.swap_remove(at),
            None => file.unknown_names = file.unknown_names.saturating_sub(1),
        }
        self.record(place, file.entry(), Entry::Nothing, false);
    }

    /// Records what a name leads to now, if anything. `inode`: the one that was to get the name.
    fn add(&self, named: &Named<'_>, inode: &Inode, is_new: bool) {
        let mut file = self.meter.file(inode);
        let Ok(stat) = named.loc.stat() else { return };
        if is_dir(&stat) {
            return self.record(named.place, Entry::Nothing, entry(named.loc, &stat), is_new);
        }
        if file.number != Some(stat.st_ino) {
            *file = CountedFile {
                number: Some(stat.st_ino),
                coming: file.coming,
                ..CountedFile::absent(self.meter.period)
            };
        }
        self.resize(&mut file, named.loc, &stat);
        file.names.push(named.place);
        self.record(named.place, Entry::Nothing, file.entry(), false);
    }

    /// `stat` must have been read while `file` was locked.
    fn resize(&self, file: &mut CountedFile, loc: Loc<'_>, stat: &Stat) {
        let was = file.entry();
        file.update(loc, stat);
        let now = file.entry();
        if was == now {
            return;
        }
        for place in &file.names {
            self.record(*place, was, now, false);
        }
        if file.unknown_names > 0 {
            cov_mark::hit!(file_with_unnoted_names_is_counted_again);
            self.meter.unnoted.lock().insert(stat.st_ino);
            self.meter.with(|accounts| accounts.ledger.doubt());
        }
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.meter.with(|accounts| accounts.ledger.end(self.ticket));
    }
}

impl Drop for NamesCounted<'_> {
    fn drop(&mut self) {
        self.record();
        if let Some(inode) = &self.coming {
            let mut file = self.recording.meter.file(inode);
            file.coming = file.coming.saturating_sub(1);
        }
    }
}

impl NamesCounted<'_> {
    fn record(&self) {
        let Self { name, origin, coming, recording } = self;
        if let (None, None, Some(inode)) = (&name.before, origin, coming) {
            return recording.add(name, inode, true);
        }
        let after = name.loc.stat().ok();
        if after.map(|stat| stat.st_ino) == name.before.as_ref().map(|found| found.number) {
            return;
        }
        name.before.iter().for_each(|found| recording.remove(name.place, found));
        let Some(stat) = after else { return };
        match coming {
            Some(inode) => recording.add(name, inode, origin.is_none()),
            None => recording.record(name.place, Entry::Nothing, entry(name.loc, &stat), origin.is_none()),
        }
        // The old name goes last, so that a round in between finds too much, and not too little.
        match origin {
            Some(origin) if is_dir(&stat) => recording.record(origin.place, Entry::Nothing, Entry::Nothing, false),
            Some(origin) => origin.before.iter().for_each(|found| recording.remove(origin.place, found)),
            None => {}
        }
    }
}

impl Drop for SizeCounted<'_> {
    fn drop(&mut self) {
        let mut file = self.recording.meter.file(&self.inode);
        file.is_plain &= !matches!(self.altered, Altered::Xattrs);
        let mut resize = |loc: Loc<'_>, stat: &Stat| {
            if file.number == Some(stat.st_ino) {
                self.recording.resize(&mut file, loc, stat);
            }
        };
        if let Altered::Contents(fd) = self.altered {
            Loc::Fd(fd).stat().iter().for_each(|stat| resize(Loc::Fd(fd), stat));
        } else if let Ok((node, Some(stat))) = self.recording.meter.tree.find_with_stat(self.inode.gfid) {
            resize(node.loc(), &stat);
        }
    }
}
