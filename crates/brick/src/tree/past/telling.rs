//! Answers each [`PastQuestion`] about a snapshot.

use std::collections::HashMap;
use std::ops::Range;

use mortar_logic::distribute::linkto;
use mortar_logic::shard::Form;
use mortar_logic::snapshot::past::{
    Extent, InodeDiff, InodeSpan, Outline, PastQuestion, coarsened, encode, is_application_xattr,
};
use mortar_sys::Result;
use mortar_types::keys::XATTR_DHT_LINKTO;
use mortar_types::{Dict, Errno, Gfid, Iatt, Value, key};
use xxhash_rust::xxh64::xxh64;

use super::links::LinkFinder;
use super::reading::Moment;
use super::record::InodeRecord;
use crate::tree::resolve::S_IFREG;

/// The most items of a page, and the most names of one answer about inodes.
const PAGE_ITEMS: usize = 8192;
const EXTENT_BYTES: u64 = 2 << 20;

/// A list whose pages are being asked for, and what it is of.
type Paged<K, T> = Option<(K, Vec<T>)>;

/// Answers one client about one snapshot, and remembers what the next question will need.
#[derive(Default)]
pub(crate) struct Teller {
    inodes: Paged<Option<u64>, Gfid>,
    names: Paged<(Gfid, Option<u64>), Vec<u8>>,
    /// By snapshot.
    links: HashMap<u64, LinkFinder>,
}

impl Teller {
    pub(crate) fn answer(&mut self, moment: Moment<'_>, question: PastQuestion) -> Result<Vec<u8>> {
        Ok(match question {
            PastQuestion::Inodes { until, after } => page(&mut self.inodes, until, after, || match until {
                Some(until) => Ok(moment.changed_inodes(until)?.into_iter().collect()),
                None => Ok(self.links.entry(moment.number).or_default().walk(moment)?.keys().copied().collect()),
            })?,
            PastQuestion::Names { gfid, until, after } => {
                page(&mut self.names, (gfid, until), after, || match until {
                    Some(until) => Ok(moment.changed_names(gfid, until)?.into_iter().collect()),
                    None => moment.names(gfid),
                })?
            }
            PastQuestion::Targets { gfid, names } => {
                encode(&names.iter().map(|name| moment.target(gfid, name)).collect::<Result<Vec<_>>>()?)
            }
            PastQuestion::Span { gfid, until } => {
                let (trail, later) = (moment.trail(gfid, until)?, Moment { number: until, ..moment });
                let [before, after] = [moment.inode(gfid)?, later.inode(gfid)?].map(|it| it.map(|it| it.encode()));
                let ranges = trail.ranges.into_iter().collect();
                encode(&InodeSpan { before, after, is_broken: trail.is_broken, ranges })
            }
            PastQuestion::Contents { gfid, range } => encode(&extent(moment, gfid, range)?),
            PastQuestion::Diff { gfids, until } => {
                self.links.values_mut().for_each(LinkFinder::age);
                let (mut diffs, mut items) = (Vec::new(), 0);
                for gfid in gfids {
                    let diff = self.diff(moment, gfid, until)?;
                    let outlines = [&diff.before, &diff.after].into_iter().flatten();
                    items += outlines.map(|it| it.links.len()).sum::<usize>() + diff.ranges.len();
                    diffs.push(diff);
                    if items >= PAGE_ITEMS {
                        break;
                    }
                }
                encode(&diffs)
            }
        })
    }

    fn diff(&mut self, moment: Moment<'_>, gfid: Gfid, until: u64) -> Result<InodeDiff> {
        let (mut trail, later) = (moment.trail(gfid, until)?, Moment { number: until, ..moment });
        let [before, after] = [moment.inode(gfid)?, later.inode(gfid)?].map(|it| it.filter(|it| !is_link_file(it)));
        if let Some((before, after)) = before.as_ref().zip(after.as_ref()).filter(|(it, other)| it.size != other.size) {
            // Appends have no record.
            trail.ranges.insert(before.size.min(after.size)..before.size.max(after.size));
        }
        let mut outline = |moment, record: Option<_>| record.map(|it| self.outline(moment, gfid, &it)).transpose();
        let (before, after) = (outline(moment, before)?, outline(later, after)?);
        Ok(InodeDiff {
            before,
            after,
            is_broken: trail.is_broken,
            ranges: coarsened(trail.ranges.into_iter().collect()),
        })
    }

    fn outline(&mut self, moment: Moment<'_>, gfid: Gfid, record: &InodeRecord) -> Result<Outline> {
        let Iatt { mode, uid, gid, size, mtime, ctime, .. } = record.iatt(gfid);
        let pair = |(name, value): &(bytes::Bytes, bytes::Bytes)| {
            (key::of_bytes(name).into_owned().into(), Value::ptr(value.clone()))
        };
        let (size, piece_bytes) = match Form::of(Some(&Dict::from_pairs(record.xattrs.iter().map(pair).collect()))) {
            Form::Sharded { block_bytes, totals } => (totals.bytes(), Some(block_bytes.get())),
            Form::Plain | Form::Damaged => (size, None),
        };
        let shown = record.xattrs.iter().filter(|(name, _)| is_application_xattr(name));
        let xattrs = shown.fold(0, |hash, (name, value)| xxh64(value, xxh64(name, hash)));
        let links = self.links.entry(moment.number).or_default().find(moment, gfid, record)?;
        Ok(Outline { mode, owner: (uid, gid), size, mtime, ctime, xattrs, piece_bytes, links })
    }
}

fn is_link_file(record: &InodeRecord) -> bool {
    record.mode == S_IFREG | linkto::MODE && record.xattr(XATTR_DHT_LINKTO.as_bytes()).is_some()
}

fn extent(moment: Moment<'_>, gfid: Gfid, range: Range<u64>) -> Result<Extent> {
    let size = moment.inode(gfid)?.filter(InodeRecord::is_regular).ok_or(Errno::EINVAL)?.size;
    if range.is_empty() || range.end > size {
        return Err(Errno::EINVAL);
    }
    let offset = moment.hole_end(gfid, range.clone())?;
    Ok(Extent { offset, bytes: moment.contents(gfid, offset..range.end.min(offset + EXTENT_BYTES))? })
}

/// The page `after` an item. The list is made by `list`, unless `known` has it.
fn page<K: PartialEq, T: Ord + serde::Serialize>(
    known: &mut Paged<K, T>,
    of: K,
    after: Option<T>,
    list: impl FnOnce() -> Result<Vec<T>>,
) -> Result<Vec<u8>> {
    let items = match known.take() {
        Some((earlier, items)) if earlier == of => items,
        _ => {
            let mut items = list()?;
            items.sort_unstable();
            items
        }
    };
    let rest = &items[items.partition_point(|item| Some(item) <= after.as_ref())..];
    let page = encode(&&rest[..rest.len().min(PAGE_ITEMS)]);
    *known = (!rest.is_empty()).then_some((of, items));
    Ok(page)
}
