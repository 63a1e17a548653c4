//! What a brick remembers of each mount's latest changes, in case the mount is lost or misses a power cut.
//!
//! Some changes have no mark once they are answered: names, attributes, appends and truncations. Only their mount knows
//! that a power cut may take them from one copy, or that they have not reached all. A write within a file keeps its dirty
//! mark until it is synced, but that does not say which copy has lost it.

use std::time::Duration;

use mortar_types::open_flags::O_TRUNC;
use mortar_types::{COMMITTED_AFTER, Effect, Gfid, HANDED_OVER_AFTER, Reply, Request};

use super::accounts::ChangedInode;
use super::changelog::{Changelog, Slot};
use super::roster::has_other_counters;
use crate::locks::MountId;
use crate::recent::RecentMap;

/// So many of the latest changed inodes are remembered at least.
const GENERATION: usize = 131_072;
/// How long a mount may be the only one to know that a copy has lost a change.
pub(super) const UNSYNCED_FOR: Duration = COMMITTED_AFTER.saturating_add(HANDED_OVER_AFTER);
/// The same after this brick has synced the change: the mount may still be waiting for another copy.
const SYNCED_FOR: Duration = Duration::from_secs(10);
/// The time that a brick takes at most to notice that a mount's host is gone.
const NOTICED_WITHIN: Duration = Duration::from_secs(60);

/// Times count from any fixed moment.
#[derive(Default)]
pub struct RecentChanges(RecentMap<(MountId, Gfid, ChangeKind), LastChange, GENERATION>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ChangeKind {
    /// Of a file, or the names of a directory.
    Contents,
    /// A write within a file.
    Overwrite,
    Attributes,
}

impl ChangeKind {
    const fn slot(self) -> Slot {
        match self {
            Self::Contents | Self::Overwrite => Slot::Data,
            Self::Attributes => Slot::Metadata,
        }
    }
}

#[derive(Clone, Copy)]
struct LastChange {
    second: u32,
    is_synced: bool,
    /// The brick has set a dirty mark for it, because the mount was lost.
    is_marked: bool,
}

impl LastChange {
    fn new(now: Duration, is_synced: bool) -> Self {
        Self { second: u32::try_from(now.as_secs()).unwrap_or(u32::MAX), is_synced, is_marked: false }
    }

    fn at(self) -> Duration {
        Duration::from_secs(self.second.into())
    }

    fn counts_until(self) -> Duration {
        self.at() + if self.is_synced { SYNCED_FOR } else { UNSYNCED_FOR }
    }
}

/// What a request changes if it succeeds.
#[derive(Clone, Copy)]
pub struct BegunChange {
    mount: MountId,
    inodes: [Option<Gfid>; 2],
    kind: ChangeKind,
    /// It is a CREATE that empties a file which exists.
    truncates: bool,
}

impl RecentChanges {
    /// To be called before a request is performed: a sync does not cover the changes that end while it runs.
    pub fn begin(&self, mount: MountId, request: &Request, now: Duration) -> Option<BegunChange> {
        let synced = match request {
            Request::Fsync(fsync) => Some(fsync.gfid),
            Request::Write(write) => write.then_sync.as_ref().map(|_| write.gfid),
            _ => None,
        };
        for kind in [ChangeKind::Contents, ChangeKind::Overwrite] {
            if let Some(key) = synced.map(|gfid| (mount, gfid, kind))
                && self.0.get(&key).is_some_and(|last| !last.is_synced && now <= last.counts_until())
            {
                self.0.insert(key, LastChange::new(now, true));
            }
        }
        let (inodes, kind) = match request.effect() {
            Effect::Marks if has_other_counters(request) => ([request.gfid(), None], ChangeKind::Attributes),
            Effect::Reads | Effect::Marks | Effect::Unserved => return None,
            Effect::Contents => ([request.gfid(), None], ChangeKind::Contents),
            Effect::Attributes | Effect::Xattrs => ([request.gfid(), None], ChangeKind::Attributes),
            Effect::Creates | Effect::Links | Effect::Removes | Effect::Renames => {
                (<[_; 2]>::from(request.made_and_removed()).map(|name| name.map(|(dir, _)| dir)), ChangeKind::Contents)
            }
        };
        let truncates = matches!(request, Request::Create(create) if create.flags & O_TRUNC != 0);
        Some(BegunChange { mount, inodes, kind, truncates })
    }

    /// To be called when the change has succeeded.
    pub fn end(&self, begun: BegunChange, reply: &Reply, now: Duration) {
        let note = |gfid, kind, is_synced| self.0.insert((begun.mount, gfid, kind), LastChange::new(now, is_synced));
        let mut kind = begun.kind;
        match reply {
            Reply::WriteReply(write) if write.is_synced => return,
            Reply::WriteReply(write) if write.post.size == write.pre.size => kind = ChangeKind::Overwrite,
            Reply::CreateReply(new) if new.done.has_contents || begun.truncates => {
                note(new.stat.gfid, kind, new.done.is_synced);
            }
            _ => {}
        }
        begun.inodes.into_iter().flatten().for_each(|gfid| note(gfid, kind, false));
    }

    pub fn forget(&self, mount: MountId) {
        self.0.retain(|(by, ..), _| *by != mount);
    }

    /// The changes that a copy may lack if it has lost its power since the mount's last one, in order.
    pub fn last_of(&self, mount: MountId) -> Vec<ChangedInode> {
        self.select(mount, |_, _| true)
    }

    /// The dirty marks that the changes of a lost mount need, ordered by inode. Each change is marked once. They accuse
    /// nobody, because a brick cannot tell which copy is behind.
    pub fn marks_for(&self, mount: MountId, now: Duration) -> Vec<(Gfid, Changelog)> {
        let changes = self.select(mount, |kind, last| {
            // The mount may have died just after its last change, however late the brick has noticed it.
            let counts = now.saturating_sub(NOTICED_WITHIN) <= last.counts_until();
            counts && kind != ChangeKind::Overwrite && !std::mem::replace(&mut last.is_marked, true)
        });
        let marks = changes.chunk_by(|one, other| one.gfid == other.gfid).map(|of_inode| {
            let slots = of_inode.iter().map(|change| Changelog::in_slot(change.slot, 1));
            (of_inode[0].gfid, slots.fold(Changelog::CLEAN, Changelog::plus))
        });
        marks.collect()
    }

    /// Drops the changes that no longer counted at the mount's last one. Returns those of the rest that are `wanted`.
    fn select(&self, mount: MountId, mut wanted: impl FnMut(ChangeKind, &mut LastChange) -> bool) -> Vec<ChangedInode> {
        let (mut lived_until, mut changes) = (Duration::ZERO, Vec::new());
        self.0.retain(|(by, ..), last| {
            if *by == mount {
                lived_until = lived_until.max(last.at());
            }
            true
        });
        self.0.retain(|&(by, gfid, kind), last| {
            let counts = lived_until <= last.counts_until();
            if by == mount && counts && wanted(kind, last) {
                changes.push(ChangedInode { gfid, slot: kind.slot() });
            }
            by != mount || counts
        });
        changes.sort_unstable();
        changes.dedup();
        changes
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{AckReply, Fsync, Rename, Setattr, Write, WriteReply};
    use mortar_types::{Fd, Iatt};

    use super::*;

    const MOUNT: MountId = MountId(1);
    const FILE: Gfid = Gfid([7; 16]);
    const OTHER: Gfid = Gfid([8; 16]);
    const CONTENTS: Changelog = Changelog([1, 0, 0]);

    fn perform(recent: &RecentChanges, second: u64, request: impl Into<Request>, reply: impl Into<Reply>) {
        let now = Duration::from_secs(second);
        if let Some(begun) = recent.begin(MOUNT, &request.into(), now) {
            recent.end(begun, &reply.into(), now);
        }
    }

    fn write(recent: &RecentChanges, second: u64, gfid: Gfid, grows_by: u64) {
        let (pre, post) = (Iatt::default(), Iatt { size: grows_by, ..Iatt::default() });
        let reply = WriteReply { written: 1, pre, post, is_synced: false, xdata: None };
        perform(recent, second, Write::new(gfid, Fd(1), 0, "x"), reply);
    }

    fn sync(recent: &RecentChanges, second: u64) {
        perform(recent, second, Fsync { gfid: FILE, fd: Fd(1), datasync: 1, xdata: None }, AckReply { xdata: None });
    }

    fn marked(recent: &RecentChanges, second: u64) -> Vec<Gfid> {
        recent.marks_for(MOUNT, Duration::from_secs(second)).into_iter().map(|(gfid, _)| gfid).collect()
    }

    #[test]
    fn appends_attributes_and_names_of_the_lost_mount_are_marked_once() {
        let (recent, done) = (RecentChanges::default(), || AckReply { xdata: None });
        let [from, to] = [1, 2].map(|byte| Gfid([byte; 16]));
        write(&recent, 0, FILE, 1);
        write(&recent, 0, OTHER, 0);
        perform(&recent, 0, Setattr { gfid: FILE, stat: Iatt::default(), valid: 1, xdata: None }, done());
        let rename =
            Rename { old_parent: from, new_parent: to, old_name: "a".into(), new_name: "b".into(), xdata: None };
        perform(&recent, 0, rename, done());
        assert_eq!(recent.marks_for(MountId(2), Duration::ZERO), []);
        let marks = [(from, CONTENTS), (to, CONTENTS), (FILE, Changelog([1, 1, 0]))];
        assert_eq!(recent.marks_for(MOUNT, Duration::ZERO), marks);
        assert_eq!(recent.marks_for(MOUNT, Duration::ZERO), []);
    }

    #[test]
    fn the_last_changes_include_overwrites_and_outlast_their_marks() {
        let recent = RecentChanges::default();
        write(&recent, 0, Gfid::TRASH, 1);
        write(&recent, 100, FILE, 1);
        write(&recent, 100, FILE, 0);
        write(&recent, 100, OTHER, 0);
        assert_eq!(marked(&recent, 100), [FILE]);
        assert_eq!(recent.last_of(MOUNT), [FILE, OTHER].map(|gfid| ChangedInode { gfid, slot: Slot::Data }));
        recent.forget(MOUNT);
        assert_eq!(recent.last_of(MOUNT), []);
    }

    #[test]
    fn a_change_counts_until_its_mount_must_have_handed_it_over() {
        let after = |last_change, lost| {
            let recent = RecentChanges::default();
            write(&recent, 0, FILE, 1);
            write(&recent, last_change, OTHER, 1);
            marked(&recent, lost)
        };
        assert_eq!(after(90, 150), [FILE, OTHER]);
        assert_eq!(after(91, 91), [OTHER]);
        assert_eq!(after(0, 151), []);
    }

    #[test]
    fn a_sync_ends_a_change_only_after_the_other_copies_have_had_time_for_it() {
        let after = |last_change, appends_again| {
            let recent = RecentChanges::default();
            write(&recent, 0, FILE, 1);
            sync(&recent, 20);
            write(&recent, 20, FILE, u64::from(appends_again));
            write(&recent, last_change, OTHER, 1);
            marked(&recent, last_change).contains(&FILE)
        };
        assert_eq!([after(30, false), after(31, false), after(31, true)], [true, false, true]);
    }
}
