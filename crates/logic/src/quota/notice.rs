//! What a brick tells clients of limits.

use mortar_api::quota::FolderUse;
use mortar_types::{Dict, Gfid, Statvfs, Value, keys};

/// In the reply to a change: how the limits above it stand. A mount needs this to answer changes early.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Notice {
    #[default]
    Unlimited,
    /// They leave room for all that mounts can queue. The number is the same for all changes under the same limits.
    Far(u64),
    /// One has little room, or the brick does not know yet.
    Near,
    /// The change has moved something under other limits.
    Crossed,
    /// From the shard layer: the bricks judge a file's growth apart from its data.
    Late,
}

impl Notice {
    /// The bit in [`Self::Far`] that says that users or groups have limits.
    const OF_OWNERS: u64 = 1;

    /// For a change whose innermost limit is on this folder, if there is one.
    pub(super) fn far(folder: Option<Gfid>, of_owners: bool) -> Self {
        let hash = folder.map_or(0, |folder| xxhash_rust::xxh64::xxh64(&folder.0, 0));
        if folder.is_some() || of_owners { Self::Far(hash << 2 | 2 | u64::from(of_owners)) } else { Self::Unlimited }
    }

    /// Whether it says that a file which gets another owner may come under a limit.
    pub const fn may_limit_owners(self) -> bool {
        matches!(self, Self::Far(number) if number & Self::OF_OWNERS != 0)
    }

    pub fn of(xdata: Option<&Dict>) -> Self {
        match xdata.and_then(|xdata| xdata.get_u64(keys::LIMITED)) {
            None => Self::Unlimited,
            Some(0) => Self::Near,
            Some(1) => Self::Crossed,
            Some(4) => Self::Late,
            Some(number) => Self::Far(number),
        }
    }

    pub fn tell(self, xdata: &mut Option<Dict>) {
        let number = match self {
            Self::Unlimited => return,
            Self::Near => 0,
            Self::Crossed => 1,
            Self::Late => 4,
            Self::Far(number) => number,
        };
        xdata.get_or_insert_default().set(keys::LIMITED, Value::Uint(number));
    }
}

/// In the reply to a STATFS: the nearest limits above an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LimitedSpace {
    /// A directory with the same limits, which every replica set has.
    pub folder: Gfid,
    pub bytes: Option<u64>,
    pub objects: Option<u64>,
    /// The bytes in the folder of the one limit, and the objects in that of the other.
    pub used: FolderUse,
}

impl LimitedSpace {
    /// Stands for a missing limit.
    const NONE: u64 = u64::MAX;

    pub fn of(xdata: Option<&Dict>) -> Option<Self> {
        let (folder, numbers) = xdata?.get_bytes(keys::LIMITED_SPACE)?.split_first_chunk()?;
        let numbers: [[u8; 8]; 5] = numbers.as_chunks().0.try_into().ok()?;
        let [byte_limit, object_limit, bytes, files, directories] = numbers.map(u64::from_be_bytes);
        let limit = |limit| Some(limit).filter(|limit| *limit != Self::NONE);
        let used = FolderUse { bytes, files, directories };
        Some(Self { folder: Gfid(*folder), bytes: limit(byte_limit), objects: limit(object_limit), used })
    }

    pub fn tell(&self, xdata: &mut Option<Dict>) {
        let [bytes, objects] = [self.bytes, self.objects].map(|limit| limit.unwrap_or(Self::NONE));
        let numbers = [bytes, objects, self.used.bytes, self.used.files, self.used.directories].map(u64::to_be_bytes);
        let value = [&self.folder.0, numbers.as_flattened()].concat();
        xdata.get_or_insert_default().set(keys::LIMITED_SPACE, Value::ptr(value));
    }

    /// The answers of two replica sets together.
    #[must_use]
    pub fn beside(self, other: Self) -> Self {
        Self { used: self.used.beside(other.used), ..self }
    }

    /// Shows the limits as the size of the file system.
    pub fn deem(&self, figures: &mut Statvfs) {
        if let Some(limit) = self.bytes {
            let blocks = |bytes: u64| bytes / figures.frsize.max(1);
            (figures.blocks, figures.bfree) = (blocks(limit), blocks(limit.saturating_sub(self.used.bytes)));
            figures.bavail = figures.bfree;
        }
        if let Some(limit) = self.objects {
            figures.files = limit;
            figures.ffree = limit.saturating_sub(self.used.files).saturating_sub(self.used.directories);
            figures.favail = figures.ffree;
        }
    }
}

/// What a directory that moves into a limit brings along.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Moved(pub FolderUse);

impl Moved {
    pub fn of(xdata: Option<&Dict>) -> Option<Self> {
        let numbers: [[u8; 8]; 3] = xdata?.get_bytes(keys::MOVES)?.as_chunks().0.try_into().ok()?;
        let [bytes, files, directories] = numbers.map(u64::from_be_bytes);
        Some(Self(FolderUse { bytes, files, directories }))
    }

    pub fn tell(self, xdata: &mut Option<Dict>) {
        let numbers = [self.0.bytes, self.0.files, self.0.directories].map(u64::to_be_bytes);
        xdata.get_or_insert_default().set(keys::MOVES, Value::ptr(numbers.as_flattened().to_vec()));
    }

    /// The parts of two replica sets together.
    #[must_use]
    pub fn beside(self, other: Self) -> Self {
        Self(self.0.beside(other.0))
    }
}
