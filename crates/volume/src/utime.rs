//! Stamps changes with the client's clock (GlusterFS's `features/utime`), so that all replicas store the same times.
//!
//! Which times a fop moves: `xlators/features/utime/src/utime-helpers.c: utime_update_attribute_flags` and `utime.c`. Unlike
//! there, giving an inode its times by utimensat(2) moves its ctime, as on every file system.

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use mortar_types::fop::{Fsetattr, Setattr, setattr_valid};
use mortar_types::{
    Abilities, Context, Effect, Exclusivity, Fops, Gfid, Iatt, Outcome, Reply, Request, TimeFlags, Timespec, UpcallSink,
};

/// The utime layer. If the caller sets its own time, as heal does, that time is kept.
pub struct Utime {
    name: String,
    /// Reads move the access time (`ctime.noatime off`).
    atime: bool,
    child: Arc<dyn Fops>,
}

impl Utime {
    pub fn new(name: impl Into<String>, atime: bool, child: Arc<dyn Fops>) -> Arc<Self> {
        Arc::new(Self { name: name.into(), atime, child })
    }
}

#[async_trait]
impl Fops for Utime {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match stamp(&request, now()) {
            Some((_, TimeFlags::ATIME)) if !self.atime => self.child.call(ctx, request).await,
            Some((time, time_flags)) if ctx.time.is_none() => {
                // Heal and rebalance give a copy the times of the original.
                let is_copy = ctx.pid.is_internal() && is_setting_times(&request);
                let time_flags = if is_copy { TimeFlags::default() } else { time_flags };
                let ctx = Context { time: Some(time), time_flags, ..ctx.clone() };
                self.child.call(&ctx, request).await
            }
            _ => self.child.call(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.child.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.child.is_up()
    }

    fn sole(&self) -> Exclusivity {
        self.child.sole()
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        self.child.claim(inodes).await
    }

    fn abilities(&self) -> Abilities {
        self.child.abilities()
    }

    fn name(&self) -> &str {
        &self.name
    }
}

pub(crate) fn now() -> Timespec {
    SystemTime::now().into()
}

/// A clock that is at most this far behind the last change was read twice within one tick, or is being adjusted.
const MOMENT_NS: i64 = 10_000_000;

/// The timestamp for a change that follows one stamped `last`. Kernels and backups detect changes by the timestamp, so
/// it grows even if the clock does not. If the clock was set back, it is followed, so that no file gets a future date.
pub(crate) fn after(last: Timespec, now: Timespec) -> Timespec {
    let behind_ns =
        last.sec.saturating_sub(now.sec).saturating_mul(1_000_000_000) + i64::from(last.nsec) - i64::from(now.nsec);
    if (0..=MOMENT_NS).contains(&behind_ns) { last.next() } else { now }
}

/// Bricks only move times forward. If the clock is more seconds than this behind a stored time, the result cannot be
/// predicted.
const BEHIND_SECONDS: i64 = 5;

/// The time that bricks store when an inode with time `stored` is changed at `time`; `None` if it cannot be predicted.
pub(crate) fn stored(stored: Timespec, time: Timespec) -> Option<Timespec> {
    (stored.sec <= time.sec.saturating_add(BEHIND_SECONDS)).then(|| stored.max(time))
}

/// The time to send and which times it moves; `None` for fops that move none.
pub(crate) fn stamp(request: &Request, now: Timespec) -> Option<(Timespec, TimeFlags)> {
    use Request as R;
    let object = TimeFlags::CTIME.or(TimeFlags::MTIME);
    let parent = TimeFlags::PARENT_CTIME.or(TimeFlags::PARENT_MTIME);
    let flags = match (request, request.effect()) {
        (R::Read(_), _) => TimeFlags::ATIME,
        (R::Setattr(Setattr { stat, valid, .. }) | R::Fsetattr(Fsetattr { stat, valid, .. }), _) => {
            return Some(stamp_setattr(stat, *valid, now));
        }
        (_, Effect::Creates) => object.or(TimeFlags::ATIME).or(parent),
        (_, Effect::Links | Effect::Removes | Effect::Renames) => TimeFlags::CTIME.or(parent),
        // This includes OPEN with `O_TRUNC`. GlusterFS's mount never sends that: its kernel truncates with a separate
        // call. Its FALLOCATE and ZEROFILL leave the change time, so a heal beside them could not notice the new times.
        (_, Effect::Contents) => object,
        (_, Effect::Attributes | Effect::Xattrs) => TimeFlags::CTIME,
        (_, Effect::Reads | Effect::Marks | Effect::Unserved) => return None,
    };
    Some((now, flags))
}

/// Whether the request sets only times, and no mode or owner.
fn is_setting_times(request: &Request) -> bool {
    use setattr_valid::{GID, MODE, UID};
    match request {
        Request::Setattr(Setattr { valid, .. }) | Request::Fsetattr(Fsetattr { valid, .. }) => {
            *valid != 0 && valid & (MODE | UID | GID) == 0
        }
        _ => false,
    }
}

/// A touch to "now" uses one clock reading for all three times (`utime.c: gf_utime_setattr`).
fn stamp_setattr(stat: &Iatt, valid: i32, now: Timespec) -> (Timespec, TimeFlags) {
    use setattr_valid::{ATIME, ATIME_NOW, MTIME, MTIME_NOW};
    let time = match valid {
        _ if valid & (ATIME | MTIME) == 0 => now,
        _ if valid & ATIME_NOW != 0 => stat.atime,
        _ if valid & MTIME_NOW != 0 => stat.mtime,
        _ => now,
    };
    (time, TimeFlags::CTIME)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortar_types::fop::{Fallocate, Fd, Lookup, Mkdir, Open, Read, Setxattr, Unlink, Write};
    use mortar_types::open_flags::O_TRUNC;
    use mortar_types::{Gfid, Pid};
    use parking_lot::Mutex;

    use super::*;

    const NOW: Timespec = Timespec::new(1_700_000_000, 9);

    fn flags(request: impl Into<Request>) -> Option<u32> {
        stamp(&request.into(), NOW).map(|(time, flags)| {
            assert_eq!(time, NOW);
            flags.0
        })
    }

    #[test]
    fn each_kind_of_change_moves_the_times_that_glusterfs_moves() {
        let (gfid, name, xdata) = (Gfid::ROOT, Bytes::from_static(b"n"), None);
        let open = |flags| Open { gfid, flags, xdata: None };
        assert_eq!((flags(open(1)), flags(open(1 | O_TRUNC))), (None, Some(3)));
        let mkdir = Mkdir { parent: gfid, mode: 0, umask: 0, name: name.clone(), xdata: None };
        assert_eq!(flags(mkdir), Some(0x1f));
        assert_eq!(flags(Unlink { parent: gfid, name: name.clone(), flags: 0, xdata: None }), Some(0x19));
        let fd = Fd::ANONYMOUS;
        assert_eq!(flags(Write::new(gfid, fd, 0, name.clone())), Some(3));
        assert_eq!(
            flags(Fallocate { gfid, fd, flags: 0, offset: 0, size: 1, xdata: None }),
            Some(3),
            "not as GlusterFS"
        );
        assert_eq!(flags(Setxattr { gfid, flags: 0, dict: None, xdata: None }), Some(1));
        assert_eq!(flags(Lookup { gfid, parent: gfid, flags: 0, name, xdata }), None);
    }

    #[test]
    fn times_grow_in_a_moment_and_follow_a_clock_that_is_set_back() {
        let at = |sec, nsec| Timespec::new(sec, nsec);
        assert_eq!(after(at(100, 5), at(100, 6)), at(100, 6));
        assert_eq!(after(at(100, 5), at(100, 5)), at(100, 6));
        assert_eq!(after(at(100, 5), at(99, 999_999_000)), at(100, 6));
        assert_eq!(after(at(100, 5), at(99, 0)), at(99, 0));
        assert_eq!(after(at(i64::MAX, 0), at(0, 0)), at(0, 0));
        assert_eq!(after(Timespec::default(), NOW), NOW);
        assert_eq!(stored(at(100, 5), at(99, 0)), Some(at(100, 5)));
        assert_eq!((stored(at(100, 5), at(101, 0)), stored(at(100, 5), at(50, 0))), (Some(at(101, 0)), None));
    }

    #[test]
    fn a_touch_moves_the_ctime_and_brings_its_own_clock() {
        use setattr_valid::{ATIME, ATIME_NOW, MODE, MTIME, MTIME_NOW};
        let (gfid, xdata) = (Gfid::ROOT, None);
        let setattr = |valid, stat| Setattr { gfid, stat, valid, xdata: xdata.clone() };
        assert_eq!(flags(setattr(MODE, Iatt::default())), Some(1));
        assert_eq!(flags(setattr(ATIME | MTIME, Iatt::default())), Some(1));
        let touch = Iatt { atime: Timespec::new(5, 6), ..Iatt::default() };
        let request = setattr(ATIME | MTIME | ATIME_NOW | MTIME_NOW, touch).into();
        assert_eq!(stamp(&request, NOW), Some((Timespec::new(5, 6), TimeFlags::CTIME)));
    }

    struct Recorder(Mutex<Vec<Context>>);

    #[async_trait]
    impl Fops for Recorder {
        async fn call(&self, ctx: &Context, _request: Request) -> Outcome<Reply> {
            self.0.lock().push(ctx.clone());
            Err(mortar_types::Errno::EIO.into())
        }
    }

    #[tokio::test]
    async fn times_that_the_caller_brings_are_kept() {
        let child = Arc::new(Recorder(Mutex::default()));
        let layer = Utime::new("utime", false, Arc::clone(&child) as Arc<dyn Fops>);
        let request: Request = Unlink { parent: Gfid::ROOT, name: Bytes::new(), flags: 0, xdata: None }.into();
        let own = Context { time: Some(NOW), time_flags: TimeFlags(0x20), ..Context::default() };
        for ctx in [&own, &Context::default()] {
            assert!(layer.call(ctx, request.clone()).await.is_err());
        }
        let seen = child.0.lock();
        assert_eq!(seen[0], own);
        assert_eq!(seen[1].time_flags, TimeFlags(0x19));
        assert!(seen[1].time.unwrap() > NOW);
    }

    #[tokio::test]
    async fn reads_move_the_access_time_where_the_volume_says_so() {
        let child = Arc::new(Recorder(Mutex::default()));
        let read: Request =
            Read { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, offset: 0, size: 1, flags: 0, xdata: None }.into();
        for atime in [false, true] {
            let layer = Utime::new("utime", atime, Arc::clone(&child) as Arc<dyn Fops>);
            assert!(layer.call(&Context::default(), read.clone()).await.is_err());
        }
        assert_eq!(child.0.lock().iter().map(|ctx| ctx.time_flags.0).collect::<Vec<_>>(), [0, 4]);
    }

    #[tokio::test]
    async fn a_copy_keeps_the_ctime_that_heal_gives_it() {
        let child = Arc::new(Recorder(Mutex::default()));
        let layer = Utime::new("utime", false, Arc::clone(&child) as Arc<dyn Fops>);
        let touch = Setattr { gfid: Gfid::ROOT, stat: Iatt::default(), valid: setattr_valid::MTIME, xdata: None };
        for pid in [Pid(1), Pid::REBALANCE] {
            assert!(layer.call(&Context::internal(pid), touch.clone().into()).await.is_err());
        }
        assert_eq!(child.0.lock().iter().map(|ctx| ctx.time_flags.0).collect::<Vec<_>>(), [1, 0]);
    }
}
