//! What processes of the pool ask the view of a snapshot ([`keys::IPC_PAST`]), to heal it or to compare it with a later one.
//!
//! The messages are in postcard's format, which names no field. So add a question instead of changing one.

use std::ops::Range;

use bytes::Bytes;
use mortar_types::fop::Ipc;
use mortar_types::{Context, Dict, Errno, Fops, Gfid, Timespec, Value, keys};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The most ranges that are told of one file.
const RANGES_MAX: usize = 256;

/// `until` is a later snapshot of the same brick. A list comes in sorted pages: the next begins `after` the last item,
/// and an empty one is the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PastQuestion {
    /// The inodes that have changed, or without `until` all. Answer: `Vec<Gfid>`.
    Inodes { until: Option<u64>, after: Option<Gfid> },
    /// The names in a directory that have changed, or without `until` all. Answer: `Vec<Vec<u8>>`.
    Names { gfid: Gfid, until: Option<u64>, after: Option<Vec<u8>> },
    /// What names in a directory lead to. Answer: `Vec<Option<Gfid>>`.
    Targets { gfid: Gfid, names: Vec<Vec<u8>> },
    /// Answer: [`InodeSpan`].
    Span { gfid: Gfid, until: u64 },
    /// The first bytes of a range after any hole. Answer: [`Extent`].
    Contents { gfid: Gfid, range: Range<u64> },
    /// Answer: `Vec<InodeDiff>`, for as many of the first inodes as fit.
    Diff { gfids: Vec<Gfid>, until: u64 },
}

/// What has become of an inode between two snapshots, in the brick's own terms.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeSpan {
    /// The bytes of its record at each snapshot; `None` where it did not exist.
    pub before: Option<Vec<u8>>,
    pub after: Option<Vec<u8>>,
    /// It has left the brick or come to it in between, so records do not tell what has changed.
    pub is_broken: bool,
    /// What was overwritten or cut off.
    pub ranges: Vec<Range<u64>>,
}

/// Bytes of a file. All before `offset` in the range that was asked for is a hole.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Extent {
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// A name of an inode.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct HardLink {
    pub parent: Gfid,
    pub name: Vec<u8>,
}

/// An inode at a snapshot, as applications see it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outline {
    pub mode: u32,
    pub owner: (u32, u32),
    pub size: u64,
    pub mtime: Timespec,
    pub ctime: Timespec,
    /// A hash of the xattrs for which [`is_application_xattr`] holds.
    pub xattrs: u64,
    /// The size of a piece, if the file is sharded.
    pub piece_bytes: Option<u64>,
    pub links: Vec<HardLink>,
}

/// An inode at two snapshots. A link file of distribute counts as absent.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeDiff {
    pub before: Option<Outline>,
    pub after: Option<Outline>,
    /// See [`InodeSpan::is_broken`].
    pub is_broken: bool,
    /// Unless it is broken, the contents are equal outside these.
    pub ranges: Vec<Range<u64>>,
}

pub fn is_application_xattr(name: &[u8]) -> bool {
    let is_hidden = keys::XATTR_HIDDEN_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    !is_hidden || name == keys::XATTR_SELINUX_KEPT.as_bytes()
}

/// Joins sorted ranges across their smallest gaps, until they are few enough for a message.
pub fn coarsened(ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    let mut gaps: Vec<(u64, usize)> = (1..ranges.len()).map(|at| (ranges[at].start - ranges[at - 1].end, at)).collect();
    gaps.sort_unstable_by(|one, other| other.cmp(one));
    let mut starts: Vec<usize> =
        gaps.into_iter().take(RANGES_MAX - 1).map(|(_, at)| at).chain([0, ranges.len()]).collect();
    starts.sort_unstable();
    starts.dedup();
    starts.windows(2).map(|pair| ranges[pair[0]].start..ranges[pair[1] - 1].end).collect()
}

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(message, Vec::new()).expect("a vector has room, and every list knows its length")
}

/// # Errors
/// EPROTO: the bytes are no such message.
pub fn decode<M: DeserializeOwned>(bytes: &[u8]) -> Result<M, Errno> {
    postcard::from_bytes(bytes).map_err(|_| Errno::EPROTO)
}

/// Returns the answer's bytes.
///
/// # Errors
/// EIO: the brick no longer holds one of the snapshots. EOPNOTSUPP: its program is too old.
pub async fn ask(view: &(dyn Fops + 'static), question: &PastQuestion) -> Result<Bytes, Errno> {
    let xdata = Some(Dict::new().with(keys::PAST, Value::ptr(encode(question))));
    let reply = view.fop(&Context::default(), Ipc { op: keys::IPC_PAST, xdata }).await.map_err(|it| it.errno)?;
    reply.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::PAST)).cloned().ok_or(Errno::EPROTO)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn coarsened_ranges_are_few_and_cover_the_fine_ones(steps in prop::collection::vec((1..99_u64, 1..9_u64), 0..600)) {
            let place = |end: &mut u64, (gap, length): &(u64, u64)| {
                *end += gap + length;
                Some(*end - length..*end)
            };
            let fine: Vec<_> = steps.iter().scan(0, place).collect();
            let coarse = coarsened(fine.clone());
            prop_assert_eq!(coarse.len(), fine.len().min(RANGES_MAX));
            prop_assert!(fine.iter().all(|it| coarse.iter().any(|wide| wide.start <= it.start && it.end <= wide.end)));
        }
    }

    #[test]
    fn the_bytes_of_a_question_stay_as_released_programs_send_them() {
        let question = PastQuestion::Span { gfid: Gfid([7; 16]), until: 300 };
        assert_eq!(encode(&question), [&[3][..], &[7; 16], &[172, 2]].concat());
        assert_eq!(decode::<PastQuestion>(&encode(&question)[..9]), Err(Errno::EPROTO));
    }
}
