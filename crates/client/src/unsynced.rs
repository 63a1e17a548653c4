//! Changes that a brick without replicas has answered and may not have on its disk. If its host loses power, the next sync
//! of these inodes fails, as `replicate` makes it for a replica set. Such a loss is remembered until it has been
//! reported.

use std::collections::HashMap;
use std::time::Instant;

use mortar_types::open_flags::O_DSYNC;
use mortar_types::{Backlog, Errno, Fd, Gfid, Outcome, Reply, Request, keys};

#[derive(Default)]
pub(super) struct Unsynced {
    /// When each inode was last changed.
    changed: HashMap<Gfid, Instant>,
    /// The directory in which a link or a rename has given each file a name, and when. A sync of either one stores it.
    named: HashMap<Gfid, (Gfid, Instant)>,
    /// The inodes that may have lost changes, with the fds that were open then and have not been told.
    lost: HashMap<Gfid, Vec<Fd>>,
    pub(super) backlog: Backlog<Instant>,
}

/// What a request does to the disk.
pub(super) struct DiskUse {
    changes: [Option<Gfid>; 2],
    /// The file of a sync, or of a write, which may carry one.
    file: Option<(Gfid, Fd)>,
    is_sync: bool,
    /// The sync of a directory on a file's path, which leaves the directory's loss to the application.
    is_of_path: bool,
    began: Instant,
}

impl DiskUse {
    /// `None` for a request that neither changes nor syncs.
    pub(super) fn of(request: &Request) -> Option<Self> {
        let is_sync = matches!(request, Request::Fsync(_) | Request::Fsyncdir(_));
        let changes = match request.made_and_removed() {
            _ if is_sync || matches!(request, Request::Write(write) if write.flags & O_DSYNC != 0) => [None; 2],
            _ if !request.kind().is_change() => return None,
            (None, None) => [request.gfid(), None],
            (made, removed) => [made, removed].map(|name| name.map(|(parent, _)| parent)),
        };
        let is_of_path = matches!(request, Request::Fsyncdir(_))
            && request.xdata().is_some_and(|xdata| xdata.contains(keys::INTERNAL_FOP));
        Some(Self { changes, file: request.gfid().zip(request.fd()), is_sync, is_of_path, began: Instant::now() })
    }
}

impl Unsynced {
    /// Notes a request that has succeeded. Fails a sync that would vouch for lost changes.
    pub(super) fn answered(&mut self, used: &DiskUse, reply: &mut Reply, now: Instant) -> Outcome<()> {
        let is_synced = matches!(reply, Reply::WriteReply(reply) if reply.is_synced);
        if let Some((gfid, fd)) = used.file.filter(|_| used.is_sync || is_synced) {
            if self.changed.get(&gfid).is_some_and(|at| *at <= used.began) {
                self.changed.remove(&gfid);
            }
            if self.named.get(&gfid).is_some_and(|(_, at)| *at <= used.began) {
                self.named.remove(&gfid);
            }
            if used.is_sync && !used.is_of_path {
                return self.report(gfid, fd);
            }
            if let (Reply::WriteReply(reply), true) = (reply, self.lost.contains_key(&gfid)) {
                // The caller then sends the sync by itself.
                reply.is_synced = false;
            }
            return Ok(());
        }
        // The reply proves only that the brick ran when the request was sent.
        let committed_after = self.backlog.committed_after(now);
        drop_committed(&mut self.changed, |at| used.began >= *at + committed_after);
        drop_committed(&mut self.named, |(_, at)| used.began >= *at + committed_after);
        let named = match &*reply {
            Reply::EntryReply(made) => Some(made.stat.gfid),
            Reply::RenameReply(renamed) => Some(renamed.stat.gfid),
            _ => None,
        };
        self.named.extend(named.zip(used.changes[0]).map(|(gfid, dir)| (gfid, (dir, now))));
        let created = match &*reply {
            Reply::CreateReply(created) if !created.done.is_synced => Some(created.stat.gfid),
            _ => None,
        };
        let changed = used.changes.into_iter().chain([created]);
        self.changed.extend(changed.flatten().map(|gfid| (gfid, now)));
        Ok(())
    }

    /// The brick has lost its power after it was last heard at `heard`. `open`: the files that are open.
    pub(super) fn power_cut(&mut self, heard: Instant, open: impl Iterator<Item = (Gfid, Fd)>) {
        let committed_after = self.backlog.committed_after(heard);
        self.changed.retain(|_, at| heard < *at + committed_after);
        let mut lost: HashMap<Gfid, Vec<Fd>> = self.changed.drain().map(|(gfid, _)| (gfid, Vec::new())).collect();
        self.named.retain(|_, (dir, at)| lost.contains_key(dir) && heard < *at + committed_after);
        lost.extend(self.named.drain().map(|(gfid, _)| (gfid, Vec::new())));
        for (gfid, fd) in open {
            lost.entry(gfid).and_modify(|untold| untold.push(fd));
        }
        // The anonymous fd stands for whoever syncs first.
        lost.values_mut().for_each(|untold| untold.push(Fd::ANONYMOUS));
        self.lost.extend(lost);
    }

    fn report(&mut self, gfid: Gfid, fd: Fd) -> Outcome<()> {
        let Some(untold) = self.lost.get_mut(&gfid) else { return Ok(()) };
        if untold.extract_if(.., |other| *other == fd || other.is_anonymous()).count() == 0 {
            return Ok(());
        }
        if untold.is_empty() {
            self.lost.remove(&gfid);
        }
        tracing::warn!(%gfid, "a sync fails: the server lost power before earlier changes were on its disk");
        Err(Errno::EIO.into())
    }
}

/// Drops the old changes of a table that would have to grow.
fn drop_committed<T>(changes: &mut HashMap<Gfid, T>, is_committed: impl Fn(&T) -> bool) {
    if changes.len() == changes.capacity() {
        changes.retain(|_, change| !is_committed(change));
        changes.reserve(changes.len());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mortar_types::fop::{AckReply, EntryReply, Fsync, Fsyncdir, Link, Write};
    use mortar_types::{Dict, Value};

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);

    fn succeeds(unsynced: &mut Unsynced, request: impl Into<Request>) -> bool {
        let used = DiskUse::of(&request.into()).unwrap();
        unsynced.answered(&used, &mut AckReply { xdata: None }.into(), Instant::now()).is_ok()
    }

    fn fsync(fd: i64) -> Fsync {
        Fsync { gfid: FILE, fd: Fd(fd), datasync: 0, xdata: None }
    }

    #[test]
    fn a_file_is_told_of_a_new_name_unless_its_directory_was_synced() {
        for is_synced in [false, true] {
            let (mut unsynced, stat) = (Unsynced::default(), mortar_types::Iatt { gfid: FILE, ..Default::default() });
            let link = Link { gfid: FILE, new_parent: Gfid::ROOT, new_name: "new".into(), xdata: None };
            let reply = EntryReply { stat, preparent: stat, postparent: stat, xdata: None };
            unsynced.answered(&DiskUse::of(&link.into()).unwrap(), &mut reply.into(), Instant::now()).unwrap();
            let sync = Fsyncdir { gfid: Gfid::ROOT, fd: Fd(2), datasync: 0, xdata: None };
            assert!(!is_synced || succeeds(&mut unsynced, sync));
            unsynced.power_cut(Instant::now(), [(FILE, Fd(1))].into_iter());
            assert_eq!(succeeds(&mut unsynced, fsync(1)), is_synced);
        }
    }

    #[test]
    fn the_sync_of_another_files_path_neither_gets_nor_takes_the_loss_of_a_directory() {
        let mut unsynced = Unsynced::default();
        succeeds(&mut unsynced, Link { gfid: FILE, new_parent: Gfid::ROOT, new_name: "new".into(), xdata: None });
        unsynced.power_cut(Instant::now(), std::iter::empty());
        let internal = Dict::new().with(keys::INTERNAL_FOP, Value::str("yes"));
        let sync = |fd, xdata| Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata };
        assert!(succeeds(&mut unsynced, sync(Fd::ANONYMOUS, Some(internal))));
        assert!(!succeeds(&mut unsynced, sync(Fd(2), None)));
    }

    #[test]
    fn an_old_write_is_lost_if_the_disk_was_behind() {
        let (mut unsynced, age) = (Unsynced::default(), Duration::from_secs(100));
        succeeds(&mut unsynced, Write::new(FILE, Fd(1), 0, "x"));
        let later = Instant::now() + age;
        unsynced.backlog = Backlog::reported(age, later);
        unsynced.power_cut(later, [(FILE, Fd(1))].into_iter());
        assert!(!succeeds(&mut unsynced, fsync(1)));
    }

    #[test]
    fn each_open_file_is_told_once_of_writes_that_were_neither_synced_nor_old() {
        for (is_synced, age, is_safe) in [(false, 1, false), (true, 1, true), (false, 61, true)] {
            let mut unsynced = Unsynced::default();
            succeeds(&mut unsynced, Write::new(FILE, Fd(1), 0, "x"));
            assert!(!is_synced || succeeds(&mut unsynced, fsync(1)));
            unsynced.power_cut(Instant::now() + Duration::from_secs(age), [(FILE, Fd(1)), (FILE, Fd(2))].into_iter());
            assert_eq!(
                [1, 1, 3, 2, 2].map(|fd| succeeds(&mut unsynced, fsync(fd))),
                [is_safe, true, true, is_safe, true]
            );
        }
    }
}
