//! Predicts the bricks' replies, so that a sole client can answer changes itself.
//!
//! Because of ACLs, squashed users and volume options, a brick may refuse a change or do it differently than asked. The
//! first change of each kind in a directory therefore waits for the bricks, and similar changes after it get the same
//! answer ([`rights`]).

mod learning;
mod modes;
mod own_files;
mod rights;
#[cfg(test)]
mod tests;
mod writable;

use std::time::Duration;

use bytes::Bytes;
use mortar_logic::changes::Change;
use mortar_logic::quota::Notice;
use mortar_logic::turns::Use;
use mortar_types::fop::{
    ChangeReply, Create, CreateReply, EntryReply, Link, Mkdir, Rename, RenameReply, Rmdir, Unlink, Write, WriteReply,
    setattr_valid,
};
use mortar_types::open_flags::O_DSYNC;
use mortar_types::{Context, Dict, DoneAlong, Fd, Gfid, Iatt, Recalled, Reply, Request, Timespec, keys};
use tokio::time::Instant;

use super::claims::{Claims, InodeKind};
use super::dependencies::InodeOrName;
use super::names::{NameTarget, Names};
use super::numbers::Epoch;
use crate::utime;
pub(super) use learning::Lesson;
use modes::StoredModes;
use own_files::Made;
use rights::Rights;
use writable::WritableFiles;

/// How long a change that the bricks allowed predicts similar ones. Limited because volume options may change.
const ALLOWED_FOR: Duration = Duration::from_secs(10);
/// The most inodes in one table. A full table is cleared and learned again.
const KNOWN_MAX: usize = 65_536;
/// The most combinations of file type, mode and umask that are remembered for one directory.
const PATTERNS_MAX: usize = 16;

const SET_ID_BITS: u32 = 0o6000;
/// A file size that the file system of every brick supports: ext4 counts 2^32 blocks, and its smallest are 1 KiB.
const FILE_BYTES_MAX: u64 = 1 << 42;
/// The longest file that gets a second name early below a limit, where each name counts its length.
const LINKED_BYTES_MAX: u64 = 16 << 10;

pub(super) struct Forecast {
    pub(super) claims: Claims,
    /// No other client has learned of any inode that this client made after this moment.
    begun: Instant,
    rights: Rights,
    modes: StoredModes,
    /// The inodes that this client made where it is the sole client. Another client can reach them only through a
    /// directory that the bricks recall from this client first.
    made: Made,
    names: Names,
    /// When the bricks last accepted a write.
    written: Option<Instant>,
    writable: WritableFiles,
    /// A reply has told of a limit. Bricks keep room below limits only for the bytes that a mount can queue.
    has_limits: bool,
    /// See [`Notice::Late`].
    limits_are_late: bool,
    /// Users or groups may have limits, so a file may not fit its new owner.
    limits_owners: bool,
    /// Advances with every recall. A reply is not learned from if its request was sent in an earlier epoch.
    pub(super) epoch: Epoch,
}

/// The parameters of a CREATE or MKDIR that decide the attributes of the new inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CreationParameters {
    is_directory: bool,
    mode: u32,
    umask: u32,
}

/// A predicted reply, with what the request uses and changes.
pub(super) struct EarlyAnswer {
    pub(super) reply: Reply,
    pub(super) uses: Vec<(InodeOrName, Use)>,
    pub(super) change: Change,
    /// A RENAME takes the name of another file.
    pub(super) replaces: bool,
}

impl Default for Forecast {
    fn default() -> Self {
        Self {
            claims: Claims::default(),
            begun: Instant::now(),
            rights: Rights::default(),
            modes: StoredModes::default(),
            made: Made::default(),
            names: Names::default(),
            written: None,
            writable: WritableFiles::default(),
            has_limits: false,
            limits_are_late: false,
            limits_owners: false,
            epoch: Epoch::default(),
        }
    }
}

impl Forecast {
    /// Predicts the bricks' reply and applies the change to the forecast; `None` if the reply is not certain. `time` is
    /// the timestamp that the bricks will store.
    pub(super) fn answer(
        &mut self,
        ctx: &Context,
        request: &Request,
        time: Timespec,
        now: Instant,
    ) -> Option<EarlyAnswer> {
        match request {
            Request::Create(r) => self.create(ctx, r, time, now),
            Request::Mkdir(r) => self.mkdir(ctx, r, time, now),
            Request::Unlink(r) if r.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::KEEP_LAST_NAME)) => None,
            Request::Unlink(r) => self.unlink(ctx, r, time, now),
            Request::Link(r) => self.link(ctx, r, time, now),
            Request::Rmdir(r) => self.rmdir(ctx, r, time, now),
            Request::Rename(r) => self.rename(ctx, r, time, now),
            // An empty write is sent to compare the copies.
            Request::Write(r) if r.data.is_empty() => None,
            Request::Write(r) => self.write(r, time, now),
            Request::Setattr(r) => self.set_attributes(ctx, r.gfid, &r.stat, r.valid, time, now),
            Request::Fsetattr(r) => self.set_attributes(ctx, r.gfid, &r.stat, r.valid, time, now),
            _ => None,
        }
    }

    /// Whether the name is known not to exist.
    fn is_missing(&self, parent: Gfid, name: &Bytes) -> bool {
        let alone_since = self.alone_since(parent);
        alone_since.is_some_and(|since| self.names.leads(parent, name, since) == Some(NameTarget::Nowhere))
    }

    /// Whether the caches above may be told that the name does not exist. They rely on recalls, and bricks recall only
    /// what this client has lately looked up or changed.
    pub(super) fn is_promised_missing(&self, parent: Gfid, name: &Bytes, now: Instant) -> bool {
        self.names.is_promised(parent, now) && self.is_missing(parent, name)
    }

    /// The attributes of an inode after the changes that were answered, if the caches above may have them.
    pub(super) fn attributes(&self, gfid: Gfid, now: Instant) -> Option<Iatt> {
        self.made.promised(gfid, now).or_else(|| self.writable.promised(gfid, now))
    }

    pub(super) fn attributes_at(&self, parent: Gfid, name: &Bytes, now: Instant) -> Option<Iatt> {
        match self.names.leads(parent, name, self.alone_since(parent)?)? {
            NameTarget::To(gfid) | NameTarget::ToDirectory(gfid) => self.made.promised(gfid, now),
            NameTarget::Nowhere | NameTarget::ToFileAhead(_) => None,
        }
    }

    /// Since when no other client can reach the inode without a recall to this client; `None` if one can.
    fn alone_since(&self, gfid: Gfid) -> Option<Instant> {
        if self.made.contains(gfid) { Some(self.begun) } else { self.claims.since(gfid) }
    }

    /// [`Self::alone_since`] for an inode that is about to be changed. If that is `None`, adds the inode to the next
    /// claim.
    fn own(&mut self, gfid: Gfid, kind: InodeKind, now: Instant) -> Option<Instant> {
        let alone_since = self.alone_since(gfid);
        if alone_since.is_none() {
            self.claims.want(gfid, kind, now);
        }
        alone_since
    }

    /// The file that the name leads to, if this client is the sole client of it. Otherwise claims the file and the
    /// others in its directory: an application that changes one file of a directory often changes all.
    fn own_file(&mut self, parent: Gfid, name: &Bytes, now: Instant) -> Option<Gfid> {
        let alone_since = self.own(parent, InodeKind::Directory, now)?;
        let NameTarget::To(gfid) = self.names.leads(parent, name, alone_since)? else { return None };
        if self.alone_since(gfid).is_some() {
            return Some(gfid);
        }
        if self.claims.want(gfid, InodeKind::File, now) {
            self.want_files(parent, now);
        }
        None
    }

    fn want_files(&mut self, directory: Gfid, now: Instant) {
        for gfid in self.names.files(directory) {
            if !self.claims.has_room() {
                return;
            }
            if !self.made.contains(gfid) && self.claims.since(gfid).is_none() {
                self.claims.want(gfid, InodeKind::File, now);
            }
        }
    }

    /// Records the reply to a claim, and adds the files of granted directories to the next claim.
    pub(super) fn claimed(&mut self, inodes: &[Gfid], kinds: &[InodeKind], given: &[bool], now: Instant) {
        for directory in self.claims.learn(inodes, kinds, given, now) {
            self.want_files(directory, now);
        }
    }

    /// Records that a brick recalls an inode. Returns true for a file: only its own changes must be sent first. Another
    /// client that gets a directory can find everything made inside it, so then all changes must.
    pub(super) fn lose(&mut self, gfid: Gfid, now: Instant) -> bool {
        let (kind, is_new) = self.claims.lose(gfid, now);
        if is_new && kind == Some(InodeKind::Directory) {
            self.forget_all();
        }
        kind == Some(InodeKind::File)
    }

    fn create(&mut self, ctx: &Context, request: &Create, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        let asked = CreationParameters { is_directory: false, mode: request.mode, umask: request.umask };
        let (parent, name) = (request.parent, &request.name);
        let stat = self.make(ctx, (parent, name), asked, request.xdata.as_ref(), time, now)?;
        let postparent = touched(parent, time, 0);
        // The caller fills in the fd.
        let reply = CreateReply {
            fd: Fd::ANONYMOUS,
            stat,
            preparent: Iatt::default(),
            postparent,
            done: DoneAlong::NOTHING,
            xdata: None,
        };
        Some(EarlyAnswer::made(reply, parent, name, stat.gfid))
    }

    fn mkdir(&mut self, ctx: &Context, request: &Mkdir, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        let asked = CreationParameters { is_directory: true, mode: request.mode, umask: request.umask };
        let (parent, name) = (request.parent, &request.name);
        let stat = self.make(ctx, (parent, name), asked, request.xdata.as_ref(), time, now)?;
        // Btrfs counts no subdirectories.
        if let Some(parent) = self.made.get_mut(parent).filter(|parent| parent.nlink > 1) {
            parent.nlink += 1;
        }
        let reply = EntryReply { stat, preparent: Iatt::default(), postparent: touched(parent, time, 1), xdata: None };
        Some(EarlyAnswer::made(reply, parent, name, stat.gfid))
    }

    /// Predicts the attributes of a new inode from the last one that was created with the same parameters. Only the
    /// identity and the times differ. `None` if the result is not certain.
    fn make(
        &mut self,
        ctx: &Context,
        (parent, name): (Gfid, &Bytes),
        asked: CreationParameters,
        xdata: Option<&Dict>,
        time: Timespec,
        now: Instant,
    ) -> Option<Iatt> {
        let gfid = xdata?.get_gfid(keys::GFID_REQ)?;
        let pattern = self.rights.allowed(ctx, parent, now)?.pattern(asked);
        self.own(parent, InodeKind::Directory, now)?;
        let pattern = pattern.filter(|_| self.is_missing(parent, name))?;
        let stat = Iatt { gfid, ino: gfid.ino(), atime: time, mtime: time, ctime: time, ..pattern };
        if asked.is_directory && stat.mode & 0o300 == 0o300 {
            self.rights.inherit(parent, &stat);
            self.names.begin(gfid, now);
        }
        self.touch(parent, time);
        let leads = if asked.is_directory { NameTarget::ToDirectory(gfid) } else { NameTarget::To(gfid) };
        self.names.learn(parent, name, leads, now);
        self.made.insert(stat, now);
        Some(stat)
    }

    /// Only the second name of a file is certain: a volume may limit their number.
    fn link(&mut self, ctx: &Context, request: &Link, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        let (gfid, parent, name) = (request.gfid, request.new_parent, &request.new_name);
        let limits = self.rights.allowed(ctx, parent, now)?.limits;
        self.own(parent, InodeKind::Directory, now)?;
        if !self.rights.may_link(now) || !self.may_write(ctx, gfid, now) || !self.is_missing(parent, name) {
            return None;
        }
        let fits = |size| limits == Notice::Unlimited || size <= LINKED_BYTES_MAX;
        let stat = self.made.get_mut(gfid).filter(|stat| stat.nlink == 1 && fits(stat.size))?;
        (stat.ctime, stat.nlink) = (utime::stored(stat.ctime, time)?, 2);
        let reply =
            EntryReply { stat: *stat, preparent: Iatt::default(), postparent: touched(parent, time, 0), xdata: None };
        self.made.renew(gfid, now);
        self.touch(parent, time);
        self.names.learn(parent, name, NameTarget::To(gfid), now);
        Some(EarlyAnswer::made(reply, parent, name, gfid))
    }

    /// Records that a file loses a name.
    fn unname(&mut self, gfid: Gfid, time: Timespec) {
        self.writable.unsee(gfid);
        let linked = self.made.get_mut(gfid).filter(|stat| stat.nlink > 1);
        match linked.and_then(|stat| Some((utime::stored(stat.ctime, time)?, stat))) {
            Some((ctime, stat)) => (stat.ctime, stat.nlink) = (ctime, stat.nlink - 1),
            None => self.made.remove(gfid),
        }
    }

    fn unlink(&mut self, ctx: &Context, request: &Unlink, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        let (parent, name) = (request.parent, request.name.clone());
        self.rights.allowed(ctx, parent, now)?;
        let gfid = self.own_file(parent, &name, now)?;
        if !self.may_take(ctx, parent, gfid, now) {
            return None;
        }
        self.unname(gfid, time);
        self.touch(parent, time);
        self.names.learn(parent, &name, NameTarget::Nowhere, now);
        Some(EarlyAnswer::removed(gfid, parent, name, touched(parent, time, 0)))
    }

    /// Only a directory that was made here is known to be empty.
    fn rmdir(&mut self, ctx: &Context, request: &Rmdir, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        let (parent, name) = (request.parent, request.name.clone());
        self.rights.allowed(ctx, parent, now)?;
        let alone_since = self.own(parent, InodeKind::Directory, now)?;
        let NameTarget::ToDirectory(gfid) = self.names.leads(parent, &name, alone_since)? else { return None };
        if request.flags != 0 || !self.made.contains(gfid) || !self.names.is_empty(gfid, self.begun) {
            return None;
        }
        if !self.may_take(ctx, parent, gfid, now) {
            return None;
        }
        self.made.remove(gfid);
        self.rights.forget(gfid);
        self.names.forget_directory(gfid);
        self.touch(parent, time);
        if let Some(parent) = self.made.get_mut(parent).filter(|parent| parent.nlink > 2) {
            parent.nlink -= 1;
        }
        self.names.learn(parent, &name, NameTarget::Nowhere, now);
        Some(EarlyAnswer::removed(gfid, parent, name, touched(parent, time, -1)))
    }

    fn rename(&mut self, ctx: &Context, request: &Rename, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        let old = (request.old_parent, request.old_name.clone());
        let new = (request.new_parent, request.new_name.clone());
        if self.rights.allowed(ctx, old.0, now)?.limits != self.rights.allowed(ctx, new.0, now)?.limits {
            return None;
        }
        let gfid = self.own_file(old.0, &old.1, now)?;
        let alone_since = self.own(new.0, InodeKind::Directory, now)?;
        let replaced = match self.names.leads(new.0, &new.1, alone_since)? {
            NameTarget::Nowhere => None,
            NameTarget::To(replaced) if replaced != gfid => Some(self.own_file(new.0, &new.1, now)?),
            NameTarget::To(_) | NameTarget::ToDirectory(_) | NameTarget::ToFileAhead(_) => return None,
        };
        let may_replace = replaced.is_none_or(|replaced| self.may_take(ctx, new.0, replaced, now));
        if !may_replace || !self.may_take(ctx, old.0, gfid, now) {
            return None;
        }
        if let Some(replaced) = replaced {
            self.made.remove(replaced);
            self.writable.unsee(replaced);
        }
        self.writable.unsee(gfid);
        if let Some(stat) = self.made.get_mut(gfid) {
            match utime::stored(stat.ctime, time) {
                Some(ctime) => stat.ctime = ctime,
                None => self.made.remove(gfid),
            }
        }
        self.made.renew(gfid, now);
        self.touch(old.0, time);
        self.touch(new.0, time);
        self.names.learn(old.0, &old.1, NameTarget::Nowhere, now);
        self.names.learn(new.0, &new.1, NameTarget::To(gfid), now);
        let reply = RenameReply {
            stat: Iatt { gfid, ..Iatt::default() },
            preoldparent: Iatt::default(),
            postoldparent: touched(old.0, time, 0),
            prenewparent: Iatt::default(),
            postnewparent: touched(new.0, time, 0),
            xdata: None,
        };
        let change = Change {
            inodes: [Some(gfid), Some(old.0), Some(new.0)],
            names: [Some(old.clone()), Some(new.clone())],
            links: true,
        };
        let mut uses = vec![
            (InodeOrName::Inode(gfid), Use::Alone),
            (InodeOrName::Name(old.0, old.1), Use::Alone),
            (InodeOrName::Name(new.0, new.1), Use::Alone),
            (InodeOrName::Inode(old.0), Use::Names),
            (InodeOrName::Inode(new.0), Use::Names),
        ];
        uses.extend(replaced.map(|replaced| (InodeOrName::Inode(replaced), Use::Alone)));
        Some(EarlyAnswer { reply: reply.into(), uses, change, replaces: replaced.is_some() })
    }

    fn write(&mut self, request: &Write, time: Timespec, now: Instant) -> Option<EarlyAnswer> {
        if request.flags & O_DSYNC != 0 {
            return None;
        }
        let is_own = self.made.contains(request.gfid);
        let taken = if is_own { self.written } else { self.writable.since(request.gfid) };
        taken.filter(|at| now.saturating_duration_since(*at) < ALLOWED_FOR)?;
        self.own(request.gfid, InodeKind::File, now)?;
        let written = u32::try_from(request.data.len()).ok()?;
        let gfid = request.gfid;
        let end = request.offset.checked_add(written.into()).filter(|end| *end <= FILE_BYTES_MAX)?;
        // A hole counts against a limit.
        let must_reach = if self.limits_are_late { end } else { request.offset };
        if self.has_limits && self.size(gfid).is_none_or(|size| must_reach > size) {
            return None;
        }
        let range = request.offset..end;
        match self.made.get_mut(gfid).map(|stat| (stat.size, writable::write(stat, range.clone(), time))) {
            Some((_, Some(()))) => {}
            Some((size, None)) => {
                self.made.remove(gfid);
                self.writable.takes_writes(gfid, size.max(end), now);
            }
            None => self.writable.written(gfid, range, time),
        }
        self.made.renew(gfid, now);
        // The caller of a write does not use the attributes.
        let reply = WriteReply { written, pre: Iatt::default(), post: Iatt::default(), is_synced: false, xdata: None };
        Some(EarlyAnswer::changed(reply, gfid, Use::Writes))
    }

    /// The size of a file once the answered writes are made, if it is known.
    pub(super) fn size(&self, gfid: Gfid) -> Option<u64> {
        self.made.file(gfid).map(|stat| stat.size).or_else(|| self.writable.size(gfid))
    }

    /// Whether the bricks are certain to let the caller open the directory again.
    pub(super) fn may_open_directory(&self, ctx: &Context, gfid: Gfid, now: Instant) -> bool {
        self.alone_since(gfid).is_some() && self.rights.allowed(ctx, gfid, now).is_some_and(|known| known.was_opened)
    }

    /// Whether this client made the file and the bricks are certain to let the caller read it.
    pub(super) fn may_read(&self, ctx: &Context, gfid: Gfid, now: Instant) -> bool {
        let is_allowed = |stat: Iatt| ctx.uid == stat.uid && stat.mode & 0o400 != 0 || self.rights.is_root(ctx, now);
        self.made.file(gfid).is_some_and(is_allowed)
    }

    /// Whether this client made the file and the bricks are certain to let the caller write to it.
    pub(super) fn may_write(&self, ctx: &Context, gfid: Gfid, now: Instant) -> bool {
        let is_allowed = |stat: Iatt| ctx.uid == stat.uid || self.rights.is_root(ctx, now);
        self.rights.may_change_old(now) && self.made.file(gfid).is_some_and(is_allowed)
    }

    /// Whether the bricks are certain to let the caller remove or replace the inode's name in the directory.
    fn may_take(&self, ctx: &Context, directory: Gfid, gfid: Gfid, now: Instant) -> bool {
        self.rights.may_take(ctx, directory, (self.made.get(directory), self.made.get(gfid)), now)
    }

    fn set_attributes(
        &mut self,
        ctx: &Context,
        gfid: Gfid,
        wanted: &Iatt,
        valid: i32,
        time: Timespec,
        now: Instant,
    ) -> Option<EarlyAnswer> {
        use setattr_valid::{ATIME, ATIME_NOW, GID, MODE, MTIME, MTIME_NOW, UID};
        let is_root = self.rights.is_root(ctx, now);
        let stat = self.made.get_mut(gfid)?;
        let is_owner = ctx.uid == stat.uid && valid & (UID | GID) == 0;
        let is_plain = valid & !(MODE | UID | GID | ATIME | MTIME | ATIME_NOW | MTIME_NOW) == 0
            && (stat.mode | if valid & MODE != 0 { wanted.mode } else { 0 }) & SET_ID_BITS == 0;
        let is_handed_over = valid & UID != 0 && wanted.uid != stat.uid || valid & GID != 0 && wanted.gid != stat.gid;
        if self.limits_owners && is_handed_over {
            return None;
        }
        let is_certain = valid & MODE == 0 || self.modes.is_kept(stat, wanted.mode);
        if !is_plain || !is_certain || !is_root && !is_owner {
            return None;
        }
        let (pre, ctime) = (*stat, utime::stored(stat.ctime, time)?);
        stat.set_fields(wanted, valid);
        stat.ctime = ctime;
        let reply = ChangeReply { pre, post: *stat, xdata: None };
        if stat.is_dir() && valid & (MODE | UID | GID) != 0 {
            self.rights.closed_by(ctx, gfid);
        }
        Some(EarlyAnswer::changed(reply, gfid, Use::Alone))
    }

    /// Updates the times of a directory in which a name has changed.
    fn touch(&mut self, directory: Gfid, time: Timespec) {
        if let Some(stat) = self.made.get_mut(directory) {
            for changed in [&mut stat.mtime, &mut stat.ctime] {
                *changed = utime::stored(*changed, time).unwrap_or(*changed);
            }
        }
    }

    /// Forgets the inodes and names of a change whose result is not predicted here.
    pub(super) fn forget(&mut self, change: &Change) {
        let is_of_names = change.names.iter().any(Option::is_some);
        if change.links {
            self.writable.unsee_all();
        }
        for gfid in change.inodes.iter().flatten() {
            self.made.remove(*gfid);
            self.writable.forget(*gfid);
            if !is_of_names {
                // The change may set an ACL, which affects what is created in the directory.
                self.rights.forget(*gfid);
            }
        }
        for (parent, name) in change.names.iter().flatten() {
            match self.names.forget(*parent, name) {
                Some(NameTarget::To(gfid) | NameTarget::ToFileAhead(gfid)) => self.made.remove(gfid),
                // The change may remove the directory, which then takes no names.
                Some(NameTarget::ToDirectory(gfid)) => {
                    self.rights.forget(gfid);
                    self.made.remove(gfid);
                }
                Some(NameTarget::Nowhere) | None => {}
            }
        }
    }

    /// Called before a rename that is waited for. Drops the renamed inode from `made`, because other clients may find
    /// it by its new name.
    pub(super) fn moves(&mut self, parent: Gfid, name: &Bytes) {
        if self.alone_since(parent).is_none() {
            return;
        }
        match self.names.leads(parent, name, self.begun) {
            Some(NameTarget::To(gfid) | NameTarget::ToFileAhead(gfid)) => self.made.remove(gfid),
            Some(NameTarget::Nowhere) => {}
            // A directory moves with everything inside it, and an unknown name may be a directory.
            Some(NameTarget::ToDirectory(_)) | None => self.made.clear(),
        }
    }

    /// Forgets what a brick recalls.
    pub(super) fn recalled(&mut self, recalled: &Recalled) {
        self.epoch = self.epoch.next();
        // After recalling one name, a brick sends no recalls for the other names of the directory.
        if recalled.is_forgotten() || recalled.name.is_some() {
            self.names.forget_directory(recalled.gfid);
        }
        let name = recalled.name.clone().map(|name| (recalled.gfid, name));
        self.forget(&Change { inodes: [Some(recalled.gfid), None, None], names: [name, None], links: false });
    }

    /// Forgets everything except the claims, because other clients may have changed anything.
    pub(super) fn forget_all(&mut self) {
        *self = Self { epoch: self.epoch.next(), claims: std::mem::take(&mut self.claims), ..Self::default() };
    }
}

impl EarlyAnswer {
    fn made(reply: impl Into<Reply>, parent: Gfid, name: &Bytes, gfid: Gfid) -> Self {
        let change = Change {
            inodes: [Some(gfid), Some(parent), None],
            names: [Some((parent, name.clone())), None],
            links: false,
        };
        let uses = vec![
            (InodeOrName::Inode(gfid), Use::Alone),
            (InodeOrName::Name(parent, name.clone()), Use::Alone),
            (InodeOrName::Inode(parent), Use::Names),
        ];
        Self { reply: reply.into(), uses, change, replaces: false }
    }

    fn removed(gfid: Gfid, parent: Gfid, name: Bytes, post: Iatt) -> Self {
        let change = Change {
            inodes: [Some(gfid), Some(parent), None],
            names: [Some((parent, name.clone())), None],
            links: true,
        };
        let uses = vec![
            (InodeOrName::Inode(gfid), Use::Alone),
            (InodeOrName::Name(parent, name), Use::Alone),
            (InodeOrName::Inode(parent), Use::Names),
        ];
        Self { reply: ChangeReply { pre: Iatt::default(), post, xdata: None }.into(), uses, change, replaces: false }
    }

    fn changed(reply: impl Into<Reply>, gfid: Gfid, usage: Use) -> Self {
        let change = Change { inodes: [Some(gfid), None, None], ..Change::default() };
        Self { reply: reply.into(), uses: vec![(InodeOrName::Inode(gfid), usage)], change, replaces: false }
    }
}

/// The directory's attributes in an early reply to a change of names. Only the times are new values; `nlink` holds the
/// change in the number of subdirectories. The other attributes have not changed and are left zero.
fn touched(directory: Gfid, time: Timespec, directories: i32) -> Iatt {
    Iatt { gfid: directory, mtime: time, ctime: time, nlink: directories.cast_unsigned(), ..Iatt::default() }
}

/// Whether a host with another clock has changed the file. After an outage, a brick would take an answered change of it
/// for overtaken.
fn is_ahead(stat: &Iatt) -> bool {
    mortar_logic::overtaken::is_later(stat.ctime, utime::now())
}

fn leads(stat: &Iatt) -> NameTarget {
    if stat.is_dir() {
        NameTarget::ToDirectory(stat.gfid)
    } else if is_ahead(stat) {
        NameTarget::ToFileAhead(stat.gfid)
    } else {
        NameTarget::To(stat.gfid)
    }
}
