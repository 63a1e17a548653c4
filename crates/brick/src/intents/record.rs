//! Records and their form on disk.
//!
//! A record begins at a multiple of [`BLOCK_BYTES`] and fills whole blocks, so that a torn write damages no other one. Numbers are
//! big-endian, and what has a length is padded to four bytes (XDR):
//!
//! | bytes | |
//! |---|---|
//! | 8 | `MORTLOG1` |
//! | 8 | XXH64 of what follows, without the padding to whole blocks |
//! | 4 | length of what follows |
//! | 8 | the record's number |
//! | 4 | 1: a file, 2: settled, 3: a write |
//! | 16 | gfid |
//!
//! Another kind comes from a newer program. A program that does not know the kind must refuse the log, or
//! it would lose what the record promises.
//!
//! The record of a file continues with: gfid of its parent (16), name, mode, uid, gid (4 each), access, modification
//! and change time (8 and 4 each), the count of xattrs (4) and for each its name and value, the contents.
//!
//! The record of a write continues with: the brick's clock in seconds (8), the kept access, modification and change time
//! (8 and 4 each), the offset (8), the bytes.

use bytes::Bytes;
use mortar_types::{EntryName, Gfid, Mdata, Timespec};
use mortar_wire::xdr::{DecodeError, Reader, Writer};
use xxhash_rust::xxh64::xxh64;

pub(super) const BLOCK_BYTES: usize = 4096;
const MAGIC: &[u8; 8] = b"MORTLOG1";
/// Magic, checksum and length.
const HEAD_BYTES: usize = 20;
/// The longest body of a record. A reader treats a longer one as damage, which ends the log.
const BODY_BYTES_MAX: usize = 1 << 20;

const FILE: u32 = 1;
const SETTLED: u32 = 2;
const WRITE: u32 = 3;

/// A file as it was when it was synced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Synced {
    pub(crate) gfid: Gfid,
    pub(crate) parent: Gfid,
    pub(crate) name: EntryName,
    /// Permission bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) atime: Timespec,
    pub(crate) mtime: Timespec,
    pub(crate) ctime: Timespec,
    pub(crate) xattrs: Vec<(Bytes, Bytes)>,
    pub(crate) contents: Bytes,
}

/// A write to a file whose earlier changes are all on the disk or in earlier records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Written {
    pub(crate) gfid: Gfid,
    /// The brick's clock, in seconds since the epoch.
    pub(crate) logged_at: i64,
    /// The file's kept times after the write.
    pub(crate) times: Mdata,
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    Synced(Synced),
    Written(Written),
    /// Earlier records of this file are not to be replayed.
    Settled(Gfid),
}

/// A record of a kind that only newer programs know.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Newer;

impl Record {
    pub(crate) const fn gfid(&self) -> Gfid {
        match self {
            Self::Synced(synced) => synced.gfid,
            Self::Written(written) => written.gfid,
            Self::Settled(gfid) => *gfid,
        }
    }

    /// The record, padded to whole blocks. `None` for a file whose xattrs do not fit into a record.
    pub(super) fn encode(&self, number: u64) -> Option<Vec<u8>> {
        let contents = match self {
            Self::Synced(Synced { contents: bytes, .. }) | Self::Written(Written { data: bytes, .. }) => bytes.len(),
            Self::Settled(_) => 0,
        };
        let mut out = Writer::with_capacity(contents + BLOCK_BYTES);
        out.raw(MAGIC);
        out.u64(0);
        out.u32(0);
        out.u64(number);
        match self {
            Self::Synced(synced) => {
                out.u32(FILE);
                synced.encode(&mut out);
            }
            Self::Written(written) => {
                out.u32(WRITE);
                written.encode(&mut out);
            }
            Self::Settled(gfid) => {
                out.u32(SETTLED);
                out.gfid(gfid);
            }
        }
        let mut bytes = out.into_inner().to_vec();
        let body = &bytes[HEAD_BYTES..];
        if body.len() > BODY_BYTES_MAX {
            return None;
        }
        let (length, checksum) = (body.len() as u32, xxh64(body, 0));
        bytes[8..16].copy_from_slice(&checksum.to_be_bytes());
        bytes[16..HEAD_BYTES].copy_from_slice(&length.to_be_bytes());
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        Some(bytes)
    }

    /// The padded length in bytes of the record that begins with `head`; `None` if `head` is not the start of a record.
    pub(super) fn length(head: &[u8]) -> Option<usize> {
        let (magic, rest) = head.split_first_chunk::<8>()?;
        let length: [u8; 4] = rest.get(8..12)?.try_into().ok()?;
        let length = u32::from_be_bytes(length) as usize;
        let is_one = magic == MAGIC && length <= BODY_BYTES_MAX;
        is_one.then_some((HEAD_BYTES + length).next_multiple_of(BLOCK_BYTES))
    }

    /// The record of this number; `None` for another one and for anything damaged.
    pub(super) fn decode(bytes: &Bytes, number: u64) -> Option<Result<Self, Newer>> {
        Self::length(bytes).filter(|length| *length <= bytes.len())?;
        let length = u32::from_be_bytes(bytes.get(16..HEAD_BYTES)?.try_into().ok()?) as usize;
        let checksum = u64::from_be_bytes(bytes.get(8..16)?.try_into().ok()?);
        let body = bytes.slice(HEAD_BYTES..HEAD_BYTES + length);
        if xxh64(&body, 0) != checksum {
            return None;
        }
        Self::decode_body(body, number).ok().flatten()
    }

    fn decode_body(body: Bytes, number: u64) -> Result<Option<Result<Self, Newer>>, DecodeError> {
        let mut from = Reader::new(body);
        if from.u64()? != number {
            return Ok(None);
        }
        Ok(match from.u32()? {
            FILE => Synced::decode(&mut from)?.map(|synced| Ok(Self::Synced(synced))),
            SETTLED => Some(Ok(Self::Settled(from.gfid()?))),
            WRITE => Some(Ok(Self::Written(Written::decode(&mut from)?))),
            _ => Some(Err(Newer)),
        })
    }
}

impl Synced {
    fn encode(&self, out: &mut Writer) {
        out.gfid(&self.gfid);
        out.gfid(&self.parent);
        out.opaque(self.name.as_bytes());
        for number in [self.mode, self.uid, self.gid] {
            out.u32(number);
        }
        encode_times(out, [self.atime, self.mtime, self.ctime]);
        out.u32(self.xattrs.len() as u32);
        for (name, value) in &self.xattrs {
            out.opaque(name);
            out.opaque(value);
        }
        out.opaque(&self.contents);
    }

    fn decode(from: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let (gfid, parent, name) = (from.gfid()?, from.gfid()?, from.opaque()?);
        let Ok(name) = EntryName::new(name) else { return Ok(None) };
        let (mode, uid, gid) = (from.u32()?, from.u32()?, from.u32()?);
        let [atime, mtime, ctime] = decode_times(from)?;
        let count = from.u32()?;
        let mut xattrs = Vec::new();
        for _ in 0..count {
            xattrs.push((from.opaque()?, from.opaque()?));
        }
        let contents = from.opaque()?;
        Ok(Some(Self { gfid, parent, name, mode, uid, gid, atime, mtime, ctime, xattrs, contents }))
    }
}

impl Written {
    fn encode(&self, out: &mut Writer) {
        out.gfid(&self.gfid);
        out.i64(self.logged_at);
        encode_times(out, [self.times.atime, self.times.mtime, self.times.ctime]);
        out.u64(self.offset);
        out.opaque(&self.data);
    }

    fn decode(from: &mut Reader) -> Result<Self, DecodeError> {
        let (gfid, logged_at) = (from.gfid()?, from.i64()?);
        let [atime, mtime, ctime] = decode_times(from)?;
        Ok(Self { gfid, logged_at, times: Mdata { atime, mtime, ctime }, offset: from.u64()?, data: from.opaque()? })
    }
}

fn encode_times(out: &mut Writer, times: [Timespec; 3]) {
    for time in times {
        out.i64(time.sec);
        out.u32(time.nsec);
    }
}

fn decode_times(from: &mut Reader) -> Result<[Timespec; 3], DecodeError> {
    let mut time = || Ok(Timespec::new(from.i64()?, from.u32()?));
    Ok([time()?, time()?, time()?])
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    fn time() -> impl Strategy<Value = Timespec> {
        (any::<i64>(), 0..1_000_000_000_u32).prop_map(|(sec, nsec)| Timespec::new(sec, nsec))
    }

    fn bytes(most: usize) -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..most).prop_map(Bytes::from)
    }

    prop_compose! {
        fn synced()(
            (gfid, parent) in (any::<[u8; 16]>(), any::<[u8; 16]>()),
            name in "[a-z,:=]{1,255}",
            (mode, uid, gid) in (0..0o10_000_u32, any::<u32>(), any::<u32>()),
            (atime, mtime, ctime) in (time(), time(), time()),
            xattrs in proptest::collection::vec((bytes(40), bytes(300)), 0..5),
            contents in bytes(10_000),
        ) -> Synced {
            let name = EntryName::new(name).expect("a name");
            Synced { gfid: Gfid(gfid), parent: Gfid(parent), name, mode, uid, gid, atime, mtime, ctime, xattrs, contents }
        }
    }

    prop_compose! {
        fn written()(
            (gfid, logged_at, offset) in (any::<[u8; 16]>(), any::<i64>(), any::<u64>()),
            (atime, mtime, ctime) in (time(), time(), time()),
            data in bytes(10_000),
        ) -> Written {
            Written { gfid: Gfid(gfid), logged_at, times: Mdata { atime, mtime, ctime }, offset, data }
        }
    }

    pub(in crate::intents) fn record() -> impl Strategy<Value = Record> {
        prop_oneof![
            synced().prop_map(Record::Synced),
            written().prop_map(Record::Written),
            any::<[u8; 16]>().prop_map(|gfid| Record::Settled(Gfid(gfid))),
        ]
    }

    proptest! {
        #[test]
        fn a_record_round_trips_in_whole_blocks(record in record(), number in any::<u64>()) {
            let bytes = Bytes::from(record.encode(number).expect("it is small"));
            prop_assert_eq!(bytes.len() % BLOCK_BYTES, 0);
            prop_assert_eq!(Record::length(&bytes[..BLOCK_BYTES]), Some(bytes.len()));
            prop_assert_eq!(Record::decode(&bytes, number.wrapping_add(1)), None);
            prop_assert_eq!(Record::decode(&bytes, number), Some(Ok(record)));
        }

        #[test]
        fn a_newer_record_is_not_taken_for_the_end(record in record()) {
            let mut bytes = record.encode(7).expect("it is small");
            bytes[31] = 9;
            let length = u32::from_be_bytes(bytes[16..20].try_into().unwrap()) as usize;
            let checksum = xxh64(&bytes[HEAD_BYTES..HEAD_BYTES + length], 0);
            bytes[8..16].copy_from_slice(&checksum.to_be_bytes());
            prop_assert_eq!(Record::decode(&Bytes::from(bytes), 7), Some(Err(Newer)));
        }

        #[test]
        fn damage_is_no_record(record in record(), at in any::<prop::sample::Index>(), bit in 0..8_u32) {
            let mut bytes = record.encode(7).expect("it is small");
            let length = u32::from_be_bytes(bytes[16..20].try_into().unwrap()) as usize;
            bytes[at.index(HEAD_BYTES + length)] ^= 1 << bit;
            prop_assert_eq!(Record::decode(&Bytes::from(bytes), 7), None);
        }

        #[test]
        fn no_bytes_panic(bytes in bytes(9000)) {
            let _ = Record::decode(&bytes, 0);
            let _ = Record::decode_body(bytes, 0);
        }
    }
}
