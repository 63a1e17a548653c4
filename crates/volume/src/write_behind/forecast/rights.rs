//! Whom the bricks let change names, and where.
//!
//! Only a brick can tell: it takes callers for somebody else (`server.root-squash`), minds ACLs, and a volume may keep what it has
//! (`features.worm`). It judges by the caller and the directory, and here one change that was waited for speaks for the next ones; in
//! a sticky directory it judges by the file as well, and then each owner has to be known. Before its options change, a brick takes
//! back all that was learned under the old ones.

use std::collections::HashMap;
use std::sync::Arc;

use mortar_types::{Context, Gfid, Iatt};
use tokio::time::Instant;

use super::{ALLOWED_FOR, Asked, KNOWN_MAX, PATTERNS_MAX};

const STICKY: u32 = 0o1000;

#[derive(Default)]
pub(super) struct Rights {
    directories: HashMap<Gfid, Directory>,
    /// When the bricks last took root for root.
    root: Option<Instant>,
    /// When they last let go or be changed what was there.
    old_changed: Option<Instant>,
}

/// A directory in which names were changed.
#[derive(Clone)]
pub(super) struct Directory {
    caller: Caller,
    allowed: Instant,
    place: Place,
    /// What became of those that were made.
    pub(super) patterns: Arc<Vec<(Asked, Iatt)>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::write_behind) struct Caller {
    pub(super) uid: u32,
    gid: u32,
    groups: Arc<[u32]>,
}

/// What a directory lets people do with each other's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Free,
    /// Or not known.
    Sticky {
        owner: Option<u32>,
    },
}

impl From<&Context> for Caller {
    fn from(ctx: &Context) -> Self {
        Self { uid: ctx.uid, gid: ctx.gid, groups: Arc::clone(&ctx.groups) }
    }
}

impl Caller {
    fn is(&self, ctx: &Context) -> bool {
        self.uid == ctx.uid && self.gid == ctx.gid && self.groups == ctx.groups
    }
}

impl Place {
    const fn of(directory: &Iatt) -> Self {
        match directory.mode & STICKY {
            0 if directory.is_dir() => Self::Free,
            _ if directory.is_dir() => Self::Sticky { owner: Some(directory.uid) },
            _ => Self::Sticky { owner: None },
        }
    }
}

impl Directory {
    /// For whom the bricks take the caller, if they have made something for him here.
    fn taken_for(&self) -> Option<u32> {
        self.patterns.last().map(|(_, stat)| stat.uid)
    }
}

fn is_recent(at: Option<Instant>, now: Instant) -> bool {
    at.is_some_and(|at| now.saturating_duration_since(at) < ALLOWED_FOR)
}

impl Rights {
    /// A directory in which the caller has lately changed names.
    pub(super) fn allowed(&self, ctx: &Context, directory: Gfid, now: Instant) -> Option<&Directory> {
        self.directories.get(&directory).filter(|known| is_recent(Some(known.allowed), now) && known.caller.is(ctx))
    }

    /// Whether the caller may take a name in the directory away from what it leads to. `made`: the directory's and the file's attributes, if this
    /// client has made them.
    pub(super) fn may_take(
        &self,
        ctx: &Context,
        directory: Gfid,
        made: (Option<&Iatt>, Option<&Iatt>),
        now: Instant,
    ) -> bool {
        let Some(known) = self.allowed(ctx, directory, now) else { return false };
        let (directory, file) = made;
        let is_own = |owner: Option<u32>| owner.is_some() && owner == known.taken_for();
        self.may_change_old(now)
            && match directory.map_or(known.place, Place::of) {
                Place::Free => true,
                Place::Sticky { owner } => self.is_root(ctx, now) || is_own(owner) || is_own(file.map(|file| file.uid)),
            }
    }

    /// Whether the volume lets go or be changed what it has.
    pub(super) fn may_change_old(&self, now: Instant) -> bool {
        is_recent(self.old_changed, now)
    }

    pub(super) fn is_root(&self, ctx: &Context, now: Instant) -> bool {
        ctx.uid == 0 && is_recent(self.root, now)
    }

    /// The bricks have let somebody change, remove or replace what was there.
    pub(super) const fn change_old(&mut self, now: Instant) {
        self.old_changed = Some(now);
    }

    /// The bricks have made something for the caller, which is `owner`'s.
    pub(super) fn own(&mut self, caller: &Caller, owner: u32, now: Instant) {
        if caller.uid == 0 {
            self.root = (owner == 0).then_some(now);
        }
    }

    /// The bricks have let the caller change names in the directory. `told`: what they say of it; `pattern`: what he has made.
    pub(super) fn allow(
        &mut self,
        directory: Gfid,
        told: &Iatt,
        caller: Caller,
        now: Instant,
        pattern: Option<(Asked, Iatt)>,
    ) {
        let place = Place::of(told);
        let known = self.directories.remove(&directory).filter(|known| known.caller == caller);
        let patterns = known.map(|known| known.patterns).unwrap_or_default();
        let mut known = Directory { caller, allowed: now, place, patterns };
        if let Some((asked, stat)) = pattern {
            let patterns = Arc::make_mut(&mut known.patterns);
            patterns.retain(|(known, _)| *known != asked);
            if patterns.len() >= PATTERNS_MAX {
                patterns.remove(0);
            }
            patterns.push((asked, stat));
        }
        self.remember(directory, known);
    }

    /// The caller makes a directory in one where he may: its own files will be like those beside it, since it has the same group and gets the
    /// same default ACL.
    pub(super) fn inherit(&mut self, parent: Gfid, made: &Iatt) {
        if let Some(parent) = self.directories.get(&parent) {
            let directory = Directory { place: Place::of(made), ..parent.clone() };
            self.remember(made.gfid, directory);
        }
    }

    /// The caller has changed mode or owner of the directory, which may close it to others.
    pub(super) fn closed_by(&mut self, ctx: &Context, directory: Gfid) {
        if self.directories.get(&directory).is_some_and(|known| !known.caller.is(ctx)) {
            self.forget(directory);
        }
    }

    pub(super) fn forget(&mut self, directory: Gfid) {
        self.directories.remove(&directory);
    }

    fn remember(&mut self, gfid: Gfid, directory: Directory) {
        if self.directories.len() >= KNOWN_MAX {
            self.directories.clear();
        }
        self.directories.insert(gfid, directory);
    }
}
