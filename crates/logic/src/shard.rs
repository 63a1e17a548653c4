//! How sharded files are stored: the names of pieces, and the two xattrs of a base. The facts are those of GlusterFS
//! 10.3 (`xlators/features/shard`).
//!
//! | xattr | value, in big-endian numbers of 64 bits |
//! |---|---|
//! | `trusted.glusterfs.shard.block-size` | the bytes of a full piece |
//! | `trusted.glusterfs.shard.file-size` | the bytes of the file, 0, the 512-byte blocks of all pieces, 0 |

use std::num::NonZeroU64;

use bytes::Bytes;
use mortar_types::keys::{XATTR_CAPABILITY, XATTR_SHARD_BLOCK_SIZE, XATTR_SHARD_FILE_SIZE};
use mortar_types::{Dict, Gfid, Iatt, Value};

/// The directory of all pieces but the bases, in the volume's root.
pub const PIECES_NAME: &str = ".shard";
pub const PIECES: Gfid = Gfid(0xbe31_8638_e8a0_4c6d_977d_7a93_7aa8_4806_u128.to_be_bytes());

/// The directory of *markers*, in [`PIECES`]. A marker is an empty file that has the gfid of a base as its name and the
/// base's two xattrs. It says that the pieces must be removed when the base is gone.
pub const MARKERS_NAME: &str = ".remove_me";
pub const MARKERS: Gfid = Gfid(0x77dd_5a45_dbf5_4592_b31b_b440_3823_02e9_u128.to_be_bytes());

/// Bytes of the blocks that `st_blocks` counts.
pub const BLOCK_BYTES: u64 = 512;

/// A key of a lookup. For a piece, Mortar's bricks answer with the gfid of its base.
pub const PIECE_OF: &str = "mortar.piece-of";

const XATTR_PREFIX: &[u8] = b"trusted.glusterfs.shard.";
const TOTALS_BYTES: usize = 32;

/// The value of the size xattr, or a difference of two values.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Totals {
    pub size: i64,
    /// A sum of the differences that clients have seen, so it may be wrong, and even below zero.
    pub blocks: i64,
}

impl Totals {
    pub fn decode(value: &[u8]) -> Option<Self> {
        match value.as_chunks::<8>() {
            ([size, _, blocks, _], []) => {
                Some(Self { size: i64::from_be_bytes(*size), blocks: i64::from_be_bytes(*blocks) })
            }
            _ => None,
        }
    }

    /// A dict with the size xattr alone.
    pub fn to_dict(self) -> Dict {
        Dict::new().with(XATTR_SHARD_FILE_SIZE, self.encode())
    }

    /// The size of the file.
    pub fn bytes(self) -> u64 {
        u64::try_from(self.size).unwrap_or(0)
    }

    /// Whether a file of this size can have this many blocks. Bricks report no more blocks than a piece's size needs.
    pub fn is_possible(self) -> bool {
        u64::try_from(self.blocks).is_ok_and(|blocks| blocks <= self.bytes().div_ceil(BLOCK_BYTES))
    }

    /// Turns the attributes of a base into those of the whole file.
    ///
    /// The count lags behind the pieces and gathers errors. So only an empty file shows no blocks: `tar --sparse` saves
    /// such a file as zeros without reading it.
    pub fn show_in(self, stat: &mut Iatt) {
        let blocks = self.blocks.max(1).cast_unsigned().min(self.bytes().div_ceil(BLOCK_BYTES));
        (stat.size, stat.blocks) = (self.bytes(), blocks);
    }

    fn encode(self) -> Value {
        Value::ptr([self.size, 0, self.blocks, 0].map(i64::to_be_bytes).concat())
    }
}

/// What the xattrs of a regular file say about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// The file was made while sharding was off, and stays in one piece.
    Plain,
    Sharded {
        block_bytes: NonZeroU64,
        totals: Totals,
    },
    /// The file is sharded, but its xattrs do not say how.
    Damaged,
}

impl Form {
    /// Reads the reply to [`ask`].
    pub fn of(xdata: Option<&Dict>) -> Self {
        let value = |key| xdata?.get_bytes(key);
        let Some(block) = value(XATTR_SHARD_BLOCK_SIZE) else { return Self::Plain };
        let Ok(block) = <[u8; 8]>::try_from(&block[..]) else { return Self::Damaged };
        let Some(block_bytes) = NonZeroU64::new(u64::from_be_bytes(block)) else { return Self::Plain };
        match value(XATTR_SHARD_FILE_SIZE).and_then(|value| Totals::decode(value)) {
            Some(totals) if totals.size >= 0 => Self::Sharded { block_bytes, totals },
            _ => Self::Damaged,
        }
    }
}

/// Makes a lookup, a stat or a listing fetch both xattrs, and the capabilities that a change of a piece must remove.
pub fn ask(xdata: &mut Option<Dict>) {
    let xdata = xdata.get_or_insert_default();
    xdata.set(XATTR_SHARD_BLOCK_SIZE, Value::Uint(0));
    xdata.set(XATTR_SHARD_FILE_SIZE, Value::Uint(TOTALS_BYTES as u64));
    xdata.set(XATTR_CAPABILITY, Value::Uint(0));
}

/// Sets both xattrs in the xdata of a request that makes a base or a marker.
pub fn give(xdata: &mut Dict, block_bytes: NonZeroU64, totals: Totals) {
    xdata.set(XATTR_SHARD_BLOCK_SIZE, Value::ptr(block_bytes.get().to_be_bytes().to_vec()));
    xdata.set(XATTR_SHARD_FILE_SIZE, totals.encode());
}

pub fn is_own_xattr(name: &[u8]) -> bool {
    name.starts_with(XATTR_PREFIX)
}

pub fn strip_own_xattrs(dict: &mut Option<Dict>) {
    if let Some(dict) = dict {
        dict.retain(|key, _| !is_own_xattr(key.as_bytes()));
    }
}

/// Whether the name is `/.shard` or lies in it.
pub fn is_own_name(parent: Gfid, name: &[u8]) -> bool {
    parent == PIECES || parent == MARKERS || parent.is_root() && name == PIECES_NAME.as_bytes()
}

/// The name of a piece in [`PIECES`]. `index` is at least 1.
pub fn piece_name(base: Gfid, index: u64) -> Bytes {
    format!("{base}.{index}").into()
}

/// The base and the index that a name in [`PIECES`] stands for.
pub fn parse_piece_name(name: &[u8]) -> Option<(Gfid, u64)> {
    let (base, index) = std::str::from_utf8(name).ok()?.split_once('.')?;
    Some((base.parse().ok()?, index.parse().ok()?))
}

/// The base of the piece that a path from the volume's root names.
pub fn base_of_path(path: &[u8]) -> Option<Gfid> {
    Some(parse_piece_name(path.strip_prefix(b"/.shard/")?)?.0)
}

pub fn marker_name(base: Gfid) -> Bytes {
    base.to_string().into()
}

pub fn parse_marker_name(name: &[u8]) -> Option<Gfid> {
    std::str::from_utf8(name).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn xattrs(block: &[u8], size: &[u8]) -> Dict {
        Dict::new()
            .with(XATTR_SHARD_BLOCK_SIZE, Value::ptr(block.to_vec()))
            .with(XATTR_SHARD_FILE_SIZE, Value::ptr(size.to_vec()))
    }

    /// GlusterFS 10.3 stored these for a sparse file of 9,500,000 bytes.
    #[test]
    fn the_xattrs_of_glusterfs_are_read_and_written_alike() {
        let mut size = [0; 32];
        size[5..8].copy_from_slice(&[0x90, 0xf5, 0x60]);
        size[23] = 0x21;
        let stored = xattrs(&[0, 0, 0, 0, 0, 0x40, 0, 0], &size);
        let (block_bytes, totals) = (NonZeroU64::new(4 << 20).unwrap(), Totals { size: 9_500_000, blocks: 33 });
        assert_eq!(Form::of(Some(&stored)), Form::Sharded { block_bytes, totals });
        let mut given = Dict::new();
        give(&mut given, block_bytes, totals);
        assert_eq!(given, stored);
    }

    #[test]
    fn a_file_is_plain_without_a_block_size_and_damaged_without_a_size() {
        let block = 4096_u64.to_be_bytes();
        assert_eq!([Form::of(None), Form::of(Some(&xattrs(&[0; 8], &[0; 32])))], [Form::Plain; 2]);
        for (block, size) in [(&block[..], &[0; 31][..]), (&block[1..], &[0; 32]), (&block, &[0xff; 32])] {
            assert_eq!(Form::of(Some(&xattrs(block, size))), Form::Damaged);
        }
    }

    #[test]
    fn names_are_those_of_glusterfs_and_come_back() {
        assert_eq!(PIECES.to_string(), "be318638-e8a0-4c6d-977d-7a937aa84806");
        assert_eq!(MARKERS.to_string(), "77dd5a45-dbf5-4592-b31b-b440382302e9");
        assert_eq!(piece_name(PIECES, 12), "be318638-e8a0-4c6d-977d-7a937aa84806.12");
        assert_eq!(parse_piece_name(&piece_name(PIECES, 12)), Some((PIECES, 12)));
        assert_eq!(parse_marker_name(&marker_name(PIECES)), Some(PIECES));
        assert_eq!((parse_piece_name(b".remove_me"), parse_marker_name(b"..")), (None, None));
    }
}
