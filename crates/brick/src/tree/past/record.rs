//! An inode as a snapshot shows it, without its contents and names.

use bytes::{Buf as _, BufMut as _, Bytes};
use mortar_sys::{Loc, Result, at, xattr};
use mortar_types::iatt::iatt_flags;
use mortar_types::keys::{
    XATTR_AFR_PREFIX, XATTR_DHT_MDS, XATTR_GFID, XATTR_GFID2PATH_PREFIX, XATTR_MDATA, XATTR_VOLUME_ID,
};
use mortar_types::{Errno, Gfid, Iatt, Timespec};

use crate::tree::resolve::{S_IFDIR, S_IFMT, S_IFREG, is_dir, is_symlink};
use crate::tree::{Tree, mdata};

/// The size of every directory, because that of the file system differs between copies.
const DIRECTORY_BYTES: u64 = 4096;

/// Holds nothing that changes without a record, or that differs between equal copies.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct InodeRecord {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(super) nlink: u32,
    pub(crate) size: u64,
    rdev: u64,
    mtime: Timespec,
    ctime: Timespec,
    /// The text of a symbolic link, or the gfid of a directory's parent.
    pub(crate) link: Bytes,
    /// Sorted by name.
    pub(crate) xattrs: Vec<(Bytes, Bytes)>,
}

/// False for the marks of replication and of heals, and for the brick's own notes.
pub(crate) fn is_saved_xattr(name: &[u8]) -> bool {
    let is_of = |prefix: &&str| name.starts_with(prefix.as_bytes());
    let is = |whole: &&str| name == whole.as_bytes();
    ![XATTR_AFR_PREFIX, XATTR_GFID2PATH_PREFIX, "trusted.glusterfs.quota.", "trusted.SGI_ACL_"].iter().any(is_of)
        && ![XATTR_GFID, XATTR_VOLUME_ID, XATTR_MDATA, XATTR_DHT_MDS, "security.selinux"].iter().any(is)
}

impl InodeRecord {
    /// The inode at `loc` as it is now.
    pub(super) fn read(tree: &Tree, gfid: Gfid, loc: Loc<'_>) -> Result<Self> {
        let stat = loc.stat()?;
        let Iatt { mode, uid, gid, nlink, size, rdev, mtime, .. } = tree.attributes().sized_iatt(gfid, &stat);
        // Marks move the file system's own change time.
        let mut record = Self { mode, uid, gid, nlink, size, rdev, mtime, ctime: mtime, ..Self::default() };
        for name in xattr::list(loc)?.iter().filter(|name| is_saved_xattr(name) || *name == XATTR_MDATA.as_bytes()) {
            let Some(value) = xattr::get(loc, name)? else { continue };
            if name != XATTR_MDATA.as_bytes() {
                record.xattrs.push((Bytes::copy_from_slice(name), value.into()));
            } else if let Some(times) = mdata::decode(&value) {
                (record.mtime, record.ctime) = (times.mtime, times.ctime);
            }
        }
        record.xattrs.sort();
        if is_dir(&stat) {
            let parent = tree.dir_handle(gfid).ok().filter(|_| !gfid.is_root()).map_or(Gfid::ROOT, |it| it.parent);
            (record.size, record.link) = (DIRECTORY_BYTES, Bytes::copy_from_slice(&parent.0));
        } else if let (true, Loc::At(dir, path)) = (is_symlink(&stat), loc) {
            record.link = at::readlink(dir, path)?.into();
        }
        Ok(record)
    }

    /// Reading moves the access time without a record, so the time of the last write stands in for it.
    pub(crate) fn iatt(&self, gfid: Gfid) -> Iatt {
        let &Self { mode, uid, gid, nlink, size, rdev, mtime, ctime, .. } = self;
        let (flags, ino, blocks, atime, blksize) = (iatt_flags::POSIX, gfid.ino(), size.div_ceil(512), mtime, 4096);
        Iatt {
            gfid,
            flags,
            ino,
            rdev,
            size,
            blocks,
            atime,
            mtime,
            ctime,
            nlink,
            uid,
            gid,
            blksize,
            mode,
            ..Iatt::default()
        }
    }

    pub(crate) fn xattr(&self, name: &[u8]) -> Option<&Bytes> {
        self.xattrs.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.mode & S_IFMT == S_IFDIR
    }

    pub(super) fn is_regular(&self) -> bool {
        self.mode & S_IFMT == S_IFREG
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        [self.mode, self.uid, self.gid, self.nlink].into_iter().for_each(|number| bytes.put_u32(number));
        [self.size, self.rdev].into_iter().for_each(|number| bytes.put_u64(number));
        for time in [self.mtime, self.ctime] {
            bytes.put_i64(time.sec);
            bytes.put_u32(time.nsec);
        }
        for text in [&self.link].into_iter().chain(self.xattrs.iter().flat_map(|(name, value)| [name, value])) {
            bytes.put_u32(text.len() as u32);
            bytes.put_slice(text);
        }
        bytes
    }

    /// EIO for damage.
    pub(super) fn decode(mut bytes: Bytes) -> Result<Self> {
        fn time(bytes: &mut Bytes) -> Option<Timespec> {
            Some(Timespec { sec: bytes.try_get_i64().ok()?, nsec: bytes.try_get_u32().ok()? })
        }
        fn text(bytes: &mut Bytes) -> Option<Bytes> {
            let length = bytes.try_get_u32().ok()? as usize;
            (length <= bytes.len()).then(|| bytes.split_to(length))
        }
        let mut decode = || {
            let [mode, uid, gid, nlink] = [(); 4].map(|()| bytes.try_get_u32().ok());
            let [size, rdev] = [(); 2].map(|()| bytes.try_get_u64().ok());
            let (mtime, ctime, link) = (time(&mut bytes)?, time(&mut bytes)?, text(&mut bytes)?);
            let mut xattrs = Vec::new();
            while !bytes.is_empty() {
                xattrs.push((text(&mut bytes)?, text(&mut bytes)?));
            }
            Some(Self {
                mode: mode?,
                uid: uid?,
                gid: gid?,
                nlink: nlink?,
                size: size?,
                rdev: rdev?,
                mtime,
                ctime,
                link,
                xattrs,
            })
        };
        decode().ok_or(Errno::EIO)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn a_record_is_read_as_it_was_written(
            [mode, uid, gid, nlink, nsec] in any::<[u32; 5]>(),
            (size, rdev, sec) in any::<(u64, u64, i64)>(),
            link in text(),
            xattrs in prop::collection::vec((text(), text()), 0..4),
        ) {
            let (mtime, ctime) = (Timespec { sec, nsec }, Timespec { sec: !sec, nsec: !nsec });
            let record = InodeRecord { mode, uid, gid, nlink, size, rdev, mtime, ctime, link, xattrs };
            let bytes = Bytes::from(record.encode());
            prop_assert_eq!(InodeRecord::decode(bytes.slice(..bytes.len() - 1)), Err(Errno::EIO));
            prop_assert_eq!(InodeRecord::decode(bytes), Ok(record));
        }
    }
}
