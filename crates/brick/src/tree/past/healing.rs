//! Copies a snapshot from another brick (ADR 34).
//!
//! Both bricks hold a later snapshot, so they were equal then. The new epoch gets a record of all that either brick has
//! recorded between the two. It is filled aside, and joins the others by one rename. The epoch before it has relied on
//! those after it, so it first gets records of the same things, from the brick's own past.

use std::collections::BTreeSet;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;

use mortar_logic::snapshot::past::{Extent, InodeSpan, PastQuestion, decode};
use mortar_sys::{Result, at, file};
use mortar_types::{Errno, Gfid};
use rangemap::RangeSet;
use serde::de::DeserializeOwned;

use super::epoch::{Epoch, Former, RecordKind};
use super::reading::Moment;
use super::record::InodeRecord;
use super::telling::Teller;
use super::{INCOMING, remove_folder};
use crate::tree::Tree;
use crate::tree::sums::SummedFile;

/// The heal ends when less than this part of the disk is free, because applications need the rest.
const FREE_PART_MIN: u64 = 50;
/// The most names in one question.
const NAMES_ASKED: usize = 4096;

/// Answers a question about a snapshot with the answer's bytes.
type Asking<'a> = &'a mut dyn FnMut(PastQuestion) -> Result<Vec<u8>>;

/// Makes the brick hold the snapshot `number`, which `source` is asked about. EAGAIN: the brick's snapshots around it
/// are being deleted.
pub(crate) fn heal(tree: &Tree, number: u64, until: u64, source: Asking<'_>) -> Result<()> {
    let (past, brick) = (&tree.past, tree.settings.get().root.clone());
    let around = past.chain.load().around(number, until).ok_or(Errno::EAGAIN)?;
    let earlier = around.first().filter(|epoch| epoch.number < number).map(|epoch| &**epoch);
    let later = Moment { tree, number: around[usize::from(earlier.is_some())].number };
    remove_folder(&brick, INCOMING)?;
    at::mkdir(tree.root_fd(), INCOMING, 0o700)?;
    let mut fill = || {
        let incoming = Epoch::incoming(number, at::open_dir(tree.root_fd(), INCOMING)?, Arc::clone(&past.sums))?;
        Healing { incoming: &incoming, earlier, later, until, source: PastSource(source) }.copy_all()?;
        file::sync_file_system(tree.root_fd())?;
        past.insert(number, &around)
    };
    // What stays is removed by the next heal or start.
    fill().inspect_err(|_| _ = remove_folder(&brick, INCOMING))
}

struct Healing<'a, 's> {
    incoming: &'a Epoch,
    earlier: Option<&'a Epoch>,
    /// The brick's next snapshot.
    later: Moment<'a>,
    until: u64,
    source: PastSource<'s>,
}

/// What an epoch needs of an inode.
enum Needed {
    /// All, because later epochs know nothing of it, or speak of another inode with its gfid.
    Whole,
    Parts {
        names: Vec<Vec<u8>>,
        ranges: RangeSet<u64>,
    },
}

impl Healing<'_, '_> {
    fn copy_all(mut self) -> Result<()> {
        let (until, mut seen) = (Some(self.until), self.later.changed_inodes(self.until)?);
        seen.extend(self.source.pages::<Gfid>(|after| PastQuestion::Inodes { until, after })?);
        let mut left: Vec<Gfid> = seen.iter().copied().collect();
        while let Some(gfid) = left.pop() {
            let below =
                self.copy(gfid).inspect_err(|errno| tracing::info!(%gfid, %errno, "cannot copy an inode's past"))?;
            left.extend(below.into_iter().filter(|gfid| seen.insert(*gfid)));
        }
        Ok(())
    }

    /// Returns the inodes in a directory that was copied whole. The brick may lack them although they have no record.
    fn copy(&mut self, gfid: Gfid) -> Result<Vec<Gfid>> {
        let (tree, until) = (self.later.tree, self.until);
        let span: InodeSpan = self.source.ask(PastQuestion::Span { gfid, until })?;
        let record = |bytes: Option<Vec<u8>>| bytes.map(|bytes| InodeRecord::decode(bytes.into())).transpose();
        // No snapshot shows a file that was only open.
        let has_name = |record: &InodeRecord| record.nlink > 0;
        let former = record(span.before)?.filter(has_name);
        let (own, common) = (self.later.trail(gfid, until)?, Moment { tree, number: until }.inode(gfid)?);
        // Copies may differ in what has no name, or is about to be removed with its directory.
        let is_common = common.filter(has_name).zip(record(span.after)?).is_some_and(|(own, theirs)| {
            own.is_dir() && theirs.is_dir() || (own.size, own.nlink) == (theirs.size, theirs.nlink)
        });
        let needed = if former.is_none() || span.is_broken || own.is_broken || !is_common {
            Needed::Whole
        } else {
            let mut names = BTreeSet::new();
            if former.as_ref().is_some_and(InodeRecord::is_dir) {
                names = self.later.changed_names(gfid, until)?;
                names.extend(self.source.pages(|after| PastQuestion::Names { gfid, until: Some(until), after })?);
            }
            let ranges = span.ranges.into_iter().chain(own.ranges).filter(|range| !range.is_empty()).collect();
            Needed::Parts { names: names.into_iter().collect(), ranges }
        };
        if let Some(earlier) = self.earlier {
            let (moment, mut teller) = (Moment { tree, number: earlier.number }, Teller::default());
            let own = moment.inode(gfid)?;
            if own.is_some() || former.is_some() {
                let mut answer = |question| teller.answer(moment, question);
                RecordWriter { tree, epoch: earlier, gfid }.save(own, &needed, &mut PastSource(&mut answer))?;
            }
        }
        let is_whole = matches!(needed, Needed::Whole);
        let below = RecordWriter { tree, epoch: self.incoming, gfid }.save(former, &needed, &mut self.source)?;
        Ok(if is_whole { below } else { Vec::new() })
    }
}

/// A snapshot to copy from.
struct PastSource<'a>(Asking<'a>);

impl PastSource<'_> {
    fn ask<A: DeserializeOwned>(&mut self, question: PastQuestion) -> Result<A> {
        decode(&self.0(question)?)
    }

    fn pages<T: Clone + DeserializeOwned>(&mut self, after: impl Fn(Option<T>) -> PastQuestion) -> Result<Vec<T>> {
        let mut items = Vec::new();
        loop {
            match self.ask::<Vec<T>>(after(items.last().cloned()))? {
                page if page.is_empty() => return Ok(items),
                page => items.extend(page),
            }
        }
    }

    /// Calls `take` with each part of a range, and its bytes. The part may begin with a hole.
    fn read(
        &mut self,
        gfid: Gfid,
        mut range: Range<u64>,
        take: impl Fn(Range<u64>, Extent) -> Result<()>,
    ) -> Result<()> {
        while !range.is_empty() {
            let extent: Extent = self.ask(PastQuestion::Contents { gfid, range: range.clone() })?;
            let end = extent.offset.saturating_add(extent.bytes.len() as u64);
            if extent.offset < range.start || end <= range.start || end > range.end {
                return Err(Errno::EPROTO);
            }
            take(range.start..end, extent)?;
            range.start = end;
        }
        Ok(())
    }
}

/// Gives an epoch the records of one inode that it lacks. Each is true, so a crash may come between any two.
#[derive(Clone, Copy)]
struct RecordWriter<'a> {
    tree: &'a Tree,
    epoch: &'a Epoch,
    gfid: Gfid,
}

impl RecordWriter<'_> {
    /// Never around a question, which takes the same lock.
    fn locked<T>(self, step: impl FnOnce() -> Result<T>) -> Result<T> {
        let disk = file::statvfs(self.tree.root_fd())?;
        if disk.bavail < disk.blocks / FREE_PART_MIN {
            return Err(Errno::ENOSPC);
        }
        let inode = self.tree.inodes.get(self.gfid);
        let mut saved = inode.past();
        *saved = None;
        step()
    }

    /// `former`: the inode at the epoch's snapshot, which `source` is asked about. Returns what the saved names lead to.
    fn save(self, former: Former<InodeRecord>, needed: &Needed, source: &mut PastSource<'_>) -> Result<Vec<Gfid>> {
        let Self { epoch, gfid, .. } = self;
        let has_ended = self.locked(|| {
            if !epoch.has(RecordKind::Inode, gfid)? {
                epoch.save_inode(gfid, former.as_ref())?;
            }
            epoch.has(RecordKind::End, gfid)
        })?;
        let Some(record) = former.filter(|_| !has_ended) else { return Ok(Vec::new()) };
        let (whole, mut below) = (0..record.size, Vec::new());
        match needed {
            Needed::Whole if record.is_regular() && epoch.is_incoming() => {
                let new = self.locked(|| epoch.end_with_new_file(gfid, record.size))?;
                source.read(gfid, whole, |part, extent| {
                    self.locked(|| write(epoch, SummedFile { gfid, fd: new.as_fd() }, &extent, &part))
                })?;
                return Ok(below);
            }
            Needed::Whole if record.is_regular() => self.save_ranges(&[whole], source)?,
            Needed::Whole if record.is_dir() => {
                let names = source.pages(|after| PastQuestion::Names { gfid, until: None, after })?;
                below = self.save_names(&names, source)?;
            }
            Needed::Parts { ranges, .. } if record.is_regular() && record.size > 0 => {
                let within: Vec<_> = ranges.overlapping(&whole).map(|it| it.start..it.end.min(record.size)).collect();
                self.save_ranges(&within, source)?;
            }
            Needed::Parts { names, .. } if record.is_dir() => below = self.save_names(names, source)?,
            _ => {}
        }
        if matches!(needed, Needed::Whole) {
            self.locked(|| epoch.end(gfid))?;
        }
        Ok(below)
    }

    fn save_names(self, names: &[Vec<u8>], source: &mut PastSource<'_>) -> Result<Vec<Gfid>> {
        let (Self { epoch, gfid, .. }, mut below) = (self, Vec::new());
        for names in names.chunks(NAMES_ASKED) {
            let targets: Vec<Former<Gfid>> = source.ask(PastQuestion::Targets { gfid, names: names.to_vec() })?;
            if targets.len() != names.len() || names.iter().any(|name| name.contains(&b'/')) {
                return Err(Errno::EPROTO);
            }
            for (name, target) in names.iter().zip(targets) {
                self.locked(|| epoch.save_name(gfid, name, target))?;
                below.extend(target);
            }
        }
        Ok(below)
    }

    fn save_ranges(self, wanted: &[Range<u64>], source: &mut PastSource<'_>) -> Result<()> {
        let Self { epoch, gfid, .. } = self;
        let known = self.locked(|| epoch.ranges(gfid))?;
        let gaps: Vec<_> = wanted.iter().filter(|it| !it.is_empty()).flat_map(|range| known.gaps(range)).collect();
        drop(known);
        let save = |part: Range<u64>, extent: Extent| {
            let new: Vec<_> = epoch.ranges(gfid)?.gaps(&part).collect();
            epoch.fill_ranges(gfid, &new, |data, range| write(epoch, data, &extent, range))
        };
        gaps.into_iter().try_for_each(|gap| source.read(gfid, gap, |part, extent| self.locked(|| save(part, extent))))
    }
}

/// Writes what an extent has of a range, and leaves blocks of zeros as holes.
fn write(epoch: &Epoch, to: SummedFile<'_>, extent: &Extent, range: &Range<u64>) -> Result<()> {
    const BLOCK_BYTES: usize = 64 << 10;
    let index = |offset: u64| offset.saturating_sub(extent.offset) as usize;
    let blocks = extent.bytes[index(range.start)..index(range.end)].chunks(BLOCK_BYTES);
    let mut placed = (range.start.max(extent.offset)..).step_by(BLOCK_BYTES).zip(blocks);
    placed.try_for_each(
        |(at, block)| if block.iter().all(|byte| *byte == 0) { Ok(()) } else { epoch.write(to, at, block) },
    )
}
