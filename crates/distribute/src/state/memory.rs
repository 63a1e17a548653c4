//! What the layer remembers: where a file is, how a directory is laid out, which inode a name led to. Any of it may be
//! out of date. The operation that uses it notices that and asks again. All tables are bounded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::distribute::crashed::Crashed;
use mortar_logic::distribute::layout::{Layout, Part};
use mortar_logic::recent::RecentMap;
use mortar_types::fop::LookupReply;
use mortar_types::{Errno, Gfid, Outcome, SubvolId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::subvols::{Subvol, Subvols};

/// Entries in each of a cache's two generations. An entry takes about 200 bytes.
const REMEMBERED_MAX: usize = 32_768;

/// How long a directory stays cached if some subvolume did not answer its lookup.
const UNCERTAIN_FOR: Duration = Duration::from_millis(500);

/// Where an inode is.
#[derive(Clone)]
pub(crate) enum Location {
    File(Arc<Subvol>),
    Dir(Arc<Dir>),
}

/// A directory as its last lookup on all subvolumes found it.
pub(crate) struct Dir {
    pub(crate) gfid: Gfid,
    pub(crate) layout: Layout,
    /// The set that the layout is about.
    pub(crate) set: Arc<Subvols>,
    pub(crate) generation: u64,
    pub(crate) read_at: Instant,
    /// The metadata subvolume: its copy of the directory's owner, mode and user xattrs is authoritative.
    pub(crate) mds: Option<SubvolId>,
    pub(crate) crashed: Crashed,
    /// It must be healed before a change in it.
    pub(crate) is_spared: bool,
    /// Parent and name, when it was looked up by them.
    pub(crate) place: Option<(Gfid, Bytes)>,
}

impl Dir {
    /// The part of the layout that a name belongs to.
    pub(crate) fn part_of(&self, name: &[u8]) -> Option<Part> {
        self.hashed(name).and_then(|id| self.layout.part(id)).copied()
    }

    /// The hashed subvolume of a name that is to be made or removed.
    ///
    /// # Errors
    /// ENOTCONN: the name may belong to a subvolume that does not answer. ESTALE: some subvolume lacks the directory,
    /// for example because it is being removed. EIO: the layout has a hole.
    pub(crate) fn home_of(&self, name: &[u8]) -> Outcome<SubvolId> {
        self.hashed(name).ok_or_else(|| {
            let found = self.layout.anomalies();
            let why_not = match found.is_certain() {
                false => Errno::ENOTCONN,
                true if found.missing > 0 => Errno::ESTALE,
                true => Errno::EIO,
            };
            why_not.into()
        })
    }

    /// Whether the directory must be read again because its layout is incomplete. A replica set without quorum answers
    /// nothing, and sends no upcall when it has a quorum again. A layout with a hole may have been read while another
    /// client wrote it. A subvolume that was new gets the directory now.
    pub(crate) fn is_overdue(&self) -> bool {
        let found = self.layout.anomalies();
        if !found.is_certain() {
            return self.read_at.elapsed() > UNCERTAIN_FOR;
        }
        let was_new = |subvol: &Subvol| subvol.new_until.get().is_some_and(|until| self.read_at < *until);
        found.is_torn() || found.missing > 0 && self.set.iter().any(|(_, subvol)| was_new(subvol) && !subvol.is_new())
    }

    /// The hashed subvolume of a name. `None` if the known parts of the layout do not cover its hash.
    pub(crate) fn hashed(&self, name: &[u8]) -> Option<SubvolId> {
        self.layout.search(self.set.options.names.of(name))
    }

    /// The subvolume on which an old client of GlusterFS on ARM makes the name, if that is not the hashed one.
    pub(crate) fn hashed_unsigned(&self, name: &[u8]) -> Option<SubvolId> {
        let unsigned = self.layout.search(self.set.options.names.of_unsigned(name)?);
        unsigned.filter(|_| unsigned != self.hashed(name))
    }
}

/// The subvolume to ask about a directory: its mds, else the first one that is up and has the directory.
pub(crate) fn keeper(dir: &Dir) -> Outcome<SubvolId> {
    let mds = dir.mds.filter(|id| dir.set.get(*id).is_up());
    let has = |id: &SubvolId| dir.set.get(*id).is_up() && dir.layout.part(*id).is_some();
    mds.or_else(|| dir.set.ids().find(has)).or_else(|| dir.set.first_up()).ok_or_else(|| Errno::ENOTCONN.into())
}

/// A name that was found.
pub(crate) struct Entry {
    pub(crate) reply: LookupReply,
    /// Where the data is; `None` for a directory.
    pub(crate) cached: Option<Arc<Subvol>>,
}

/// The cached result of the last lookup of a name.
#[derive(Clone)]
pub(crate) struct Hint {
    pub(crate) gfid: Gfid,
    /// The subvolume with the file's data. `None` for a directory.
    pub(crate) cached: Option<Arc<Subvol>>,
}

/// The volume's commit hash, and when it was read.
#[derive(Clone, Copy)]
pub(crate) struct VolumeCommit {
    pub(crate) hash: Option<u32>,
    pub(crate) read_at: Instant,
}

/// Records that a lookup found a name on no subvolume.
#[derive(Clone)]
pub(crate) struct Absence {
    /// The hashed subvolume's part of the layout at the time of the lookup.
    pub(crate) part: Part,
    pub(crate) seen_at: Instant,
}

pub(crate) type Memory<K, V> = RecentMap<K, V, REMEMBERED_MAX>;

pub(crate) type Name = (Gfid, Bytes);

/// What the layer remembers.
#[derive(Default)]
pub(crate) struct Memories {
    pub(crate) inodes: Memory<Gfid, Location>,
    pub(crate) names: Memory<Name, Hint>,
    pub(crate) absent: Memory<Name, Absence>,
    /// Files that a listing has shown outside their hashed subvolume. A power cut may have taken their link files.
    pub(crate) misplaced: Memory<Name, ()>,
    pub(crate) volume_commit: Mutex<Option<VolumeCommit>>,
}

impl Memories {
    pub(crate) fn note_file(&self, parent: Gfid, name: &Bytes, gfid: Gfid, at: &Arc<Subvol>) {
        self.inodes.insert(gfid, Location::File(Arc::clone(at)));
        self.names.insert((parent, name.clone()), Hint { gfid, cached: Some(Arc::clone(at)) });
        self.absent.remove(&(parent, name.clone()));
    }

    pub(crate) fn found_file(&self, reply: LookupReply, at: &Arc<Subvol>) -> Entry {
        self.inodes.insert(reply.stat.gfid, Location::File(Arc::clone(at)));
        Entry { reply, cached: Some(Arc::clone(at)) }
    }
}
