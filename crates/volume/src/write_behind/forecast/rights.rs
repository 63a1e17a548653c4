//! Which callers the bricks allow to change names, and in which directories.
//!
//! Only a brick can decide that: it maps callers to other users (`server.root-squash`), checks ACLs, and may protect
//! existing files (`features.worm`). Its decision depends on the caller and the directory, so one change that was
//! waited for predicts the next ones. In a sticky directory the decision also depends on the file, so each owner must
//! be known. Before a brick's options change, it recalls everything that was learned under the old ones.

use std::collections::HashMap;
use std::sync::Arc;

use mortar_logic::quota::Notice;
use mortar_types::{Context, Gfid, Iatt};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ALLOWED_FOR, CreationParameters, KNOWN_MAX, PATTERNS_MAX};

const STICKY: u32 = 0o1000;

#[derive(Default)]
pub(super) struct Rights {
    directories: HashMap<Gfid, DirectoryRights>,
    /// When the bricks last created an inode for root without squashing root.
    root: Option<Instant>,
    /// When the bricks last allowed an existing file to be removed, renamed or opened for writing.
    old_changed: Option<Instant>,
    /// When the bricks last gave a file a further name.
    pub(super) linked: Option<Instant>,
}

/// What was learned from the last changes of names in one directory.
#[derive(Clone)]
pub(super) struct DirectoryRights {
    caller: Caller,
    allowed: Instant,
    place: Stickiness,
    /// The limits above the directory.
    pub(super) limits: Notice,
    /// The bricks have let the caller open the directory, too.
    pub(super) was_opened: bool,
    /// For each set of creation parameters: the attributes that the bricks gave the new inode. Shared with the
    /// directories that [inherit](Rights::inherit) them.
    patterns: Arc<Mutex<Vec<(CreationParameters, Iatt)>>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::write_behind) struct Caller {
    pub(super) uid: u32,
    gid: u32,
    groups: Arc<[u32]>,
}

/// Whether a directory lets users remove each other's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stickiness {
    Free,
    /// The directory is sticky, or its mode is not known.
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

impl Stickiness {
    const fn of(directory: &Iatt) -> Self {
        match directory.mode & STICKY {
            0 if directory.is_dir() => Self::Free,
            _ if directory.is_dir() => Self::Sticky { owner: Some(directory.uid) },
            _ => Self::Sticky { owner: None },
        }
    }
}

impl DirectoryRights {
    pub(super) fn pattern(&self, asked: CreationParameters) -> Option<Iatt> {
        self.patterns.lock().iter().find(|(known, _)| *known == asked).map(|(_, stat)| *stat)
    }

    /// The uid that the bricks map the caller to; `None` until they have created an inode for the caller here.
    fn taken_for(&self) -> Option<u32> {
        self.patterns.lock().last().map(|(_, stat)| stat.uid)
    }
}

fn is_recent(at: Option<Instant>, now: Instant) -> bool {
    at.is_some_and(|at| now.saturating_duration_since(at) < ALLOWED_FOR)
}

impl Rights {
    /// What is known of the directory, if the bricks have lately let this caller change names in it.
    pub(super) fn allowed(&self, ctx: &Context, directory: Gfid, now: Instant) -> Option<&DirectoryRights> {
        self.directories.get(&directory).filter(|known| is_recent(Some(known.allowed), now) && known.caller.is(ctx))
    }

    /// Whether the caller is certain to be allowed to remove or replace a name in the directory. `made` holds the
    /// attributes of the directory and of the file, each if this client made it.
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
            && match directory.map_or(known.place, Stickiness::of) {
                Stickiness::Free => true,
                Stickiness::Sticky { owner } => {
                    self.is_root(ctx, now) || is_own(owner) || is_own(file.map(|file| file.uid))
                }
            }
    }

    /// Whether the volume has lately allowed an existing file to be changed or removed.
    pub(super) fn may_change_old(&self, now: Instant) -> bool {
        is_recent(self.old_changed, now)
    }

    pub(super) fn may_link(&self, now: Instant) -> bool {
        is_recent(self.linked, now)
    }

    pub(super) fn is_root(&self, ctx: &Context, now: Instant) -> bool {
        ctx.uid == 0 && is_recent(self.root, now)
    }

    /// Records that the bricks allowed an existing file to be changed, removed or replaced.
    pub(super) const fn change_old(&mut self, now: Instant) {
        self.old_changed = Some(now);
    }

    /// Records that an inode created for the caller belongs to `owner`. This shows whether root is squashed.
    pub(super) fn own(&mut self, caller: &Caller, owner: u32, now: Instant) {
        if caller.uid == 0 {
            self.root = (owner == 0).then_some(now);
        }
    }

    /// Records that the bricks let the caller change names in the directory. `told` and `limits` are the directory's,
    /// from the reply, and `pattern` describes the inode that was created, if any.
    pub(super) fn allow(
        &mut self,
        directory: Gfid,
        (told, limits): (&Iatt, Notice),
        caller: Caller,
        now: Instant,
        pattern: Option<(CreationParameters, Iatt)>,
    ) {
        let place = Stickiness::of(told);
        let known = self.directories.remove(&directory).filter(|known| known.caller == caller);
        let (patterns, was_opened) = known.map(|known| (known.patterns, known.was_opened)).unwrap_or_default();
        let known = DirectoryRights { caller, allowed: now, place, limits, was_opened, patterns };
        if let Some((asked, stat)) = pattern {
            let mut patterns = known.patterns.lock();
            patterns.retain(|(known, _)| *known != asked);
            if patterns.len() >= PATTERNS_MAX {
                patterns.remove(0);
            }
            patterns.push((asked, stat));
        }
        self.remember(directory, known);
    }

    /// Gives a new directory the rights and patterns of its parent. It has the same group and the same default ACL, so
    /// files get the same attributes in both.
    pub(super) fn inherit(&mut self, parent: Gfid, made: &Iatt) {
        if let Some(parent) = self.directories.get(&parent) {
            let directory = DirectoryRights { place: Stickiness::of(made), was_opened: false, ..parent.clone() };
            self.remember(made.gfid, directory);
        }
    }

    /// Records that the caller changed the directory's mode or owner. Other callers may have lost their rights in it.
    pub(super) fn closed_by(&mut self, ctx: &Context, directory: Gfid) {
        if self.directories.get(&directory).is_some_and(|known| !known.caller.is(ctx)) {
            self.forget(directory);
        }
        self.directories.entry(directory).and_modify(|known| known.was_opened = false);
    }

    pub(super) fn opened_by(&mut self, caller: &Caller, directory: Gfid) {
        self.directories.entry(directory).and_modify(|known| known.was_opened |= known.caller == *caller);
    }

    pub(super) fn forget(&mut self, directory: Gfid) {
        self.directories.remove(&directory);
    }

    fn remember(&mut self, gfid: Gfid, directory: DirectoryRights) {
        if self.directories.len() >= KNOWN_MAX {
            self.directories.clear();
        }
        self.directories.insert(gfid, directory);
    }
}
