//! What a brick remembers of each mount's latest changes, in case the mount is lost.
//!
//! Some changes have no mark once they are answered: names, attributes, appends and truncations. Only their mount knows
//! that a power cut may take them from one copy, or that they have not reached all. A write within a file is left out:
//! its dirty mark stays until it is synced.

use std::time::Duration;

use mortar_types::open_flags::O_TRUNC;
use mortar_types::{COMMITTED_AFTER, Effect, Gfid, HANDED_OVER_AFTER, Reply, Request};

use super::changelog::{Changelog, Slot};
use super::roster::has_other_counters;
use crate::locks::MountId;
use crate::recent::RecentMap;

/// So many of the latest changed inodes are remembered at least.
const GENERATION: usize = 131_072;
/// How long a mount may be the only one to know that a copy has lost a change.
const UNSYNCED_FOR: Duration = COMMITTED_AFTER.saturating_add(HANDED_OVER_AFTER);
/// The same after this brick has synced the change: the mount may still be waiting for another copy.
const SYNCED_FOR: Duration = Duration::from_secs(10);
/// The time that a brick takes at most to notice that a mount's host is gone.
const NOTICED_WITHIN: Duration = Duration::from_secs(60);

/// Times count from any fixed moment.
#[derive(Default)]
pub struct RecentChanges(RecentMap<(MountId, Gfid, Slot), LastChange, GENERATION>);

#[derive(Clone, Copy)]
struct LastChange {
    second: u32,
    is_synced: bool,
}

impl LastChange {
    fn new(now: Duration, is_synced: bool) -> Self {
        Self { second: u32::try_from(now.as_secs()).unwrap_or(u32::MAX), is_synced }
    }

    fn at(self) -> Duration {
        Duration::from_secs(self.second.into())
    }

    fn counts_until(self) -> Duration {
        self.at() + if self.is_synced { SYNCED_FOR } else { UNSYNCED_FOR }
    }
}

/// What a request changes if it succeeds. On a directory, [`Slot::Data`] stands for all names.
#[derive(Clone, Copy)]
pub struct BegunChange {
    mount: MountId,
    inodes: [Option<Gfid>; 2],
    slot: Slot,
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
        if let Some(key) = synced.map(|gfid| (mount, gfid, Slot::Data))
            && self.0.get(&key).is_some_and(|last| !last.is_synced && now <= last.counts_until())
        {
            self.0.insert(key, LastChange::new(now, true));
        }
        let (inodes, slot) = match request.effect() {
            Effect::Marks if has_other_counters(request) => ([request.gfid(), None], Slot::Metadata),
            Effect::Reads | Effect::Marks | Effect::Unserved => return None,
            Effect::Contents => ([request.gfid(), None], Slot::Data),
            Effect::Attributes | Effect::Xattrs => ([request.gfid(), None], Slot::Metadata),
            Effect::Creates | Effect::Links | Effect::Removes | Effect::Renames => {
                (<[_; 2]>::from(request.made_and_removed()).map(|name| name.map(|(dir, _)| dir)), Slot::Data)
            }
        };
        let truncates = matches!(request, Request::Create(create) if create.flags & O_TRUNC != 0);
        Some(BegunChange { mount, inodes, slot, truncates })
    }

    /// To be called when the change has succeeded.
    pub fn end(&self, begun: BegunChange, reply: &Reply, now: Duration) {
        let note = |gfid, is_synced| self.0.insert((begun.mount, gfid, begun.slot), LastChange::new(now, is_synced));
        match reply {
            Reply::WriteReply(write) if write.is_synced || write.post.size == write.pre.size => return,
            Reply::CreateReply(new) if new.done.has_contents || begun.truncates => {
                note(new.stat.gfid, new.done.is_synced);
            }
            _ => {}
        }
        begun.inodes.into_iter().flatten().for_each(|gfid| note(gfid, false));
    }

    /// Forgets a mount's changes. Returns the dirty marks that they need if the mount is lost, ordered by inode.
    pub fn take(&self, mount: MountId, now: Duration) -> Vec<(Gfid, Changelog)> {
        let mut changes = self.0.take_if(|(by, ..)| *by == mount);
        // The mount may have died just after its last change, however late the brick has noticed it.
        let last = changes.iter().map(|(_, change)| change.at()).max().unwrap_or_default();
        let lived_until = last.max(now.saturating_sub(NOTICED_WITHIN));
        changes.retain(|(_, change)| lived_until <= change.counts_until());
        changes.sort_unstable_by_key(|((_, gfid, _), _)| *gfid);
        let marks = changes.chunk_by(|((_, one, _), _), ((_, other, _), _)| one == other).map(|of_inode| {
            let slots = of_inode.iter().map(|((.., slot), _)| Changelog::in_slot(*slot, 1));
            (of_inode[0].0.1, slots.fold(Changelog::CLEAN, Changelog::plus))
        });
        marks.collect()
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
        recent.take(MOUNT, Duration::from_secs(second)).into_iter().map(|(gfid, _)| gfid).collect()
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
        assert_eq!(recent.take(MountId(2), Duration::ZERO), []);
        let marks = [(from, CONTENTS), (to, CONTENTS), (FILE, Changelog([1, 1, 0]))];
        assert_eq!(recent.take(MOUNT, Duration::ZERO), marks);
        assert_eq!(recent.take(MOUNT, Duration::ZERO), []);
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
