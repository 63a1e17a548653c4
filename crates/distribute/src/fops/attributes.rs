//! Attributes and xattrs. A file has them on its one subvolume. A directory has them on all subvolumes, and the values
//! on its metadata subvolume (mds) are authoritative (`dht-inode-write.c` dht_setattr, `dht-common.c`
//! dht_dir_common_set_remove_xattr).

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use mortar_logic::distribute::linkto::{self, COPYING_MARKS, Phase};
use mortar_logic::distribute::merge;
use mortar_types::fop::{
    AckReply, ChangeReply, DictReply, Fsetattr, Fstat, Getxattr, Removexattr, Setattr, Setxattr, Stat, StatReply,
    Xattrop, XattropOp, setattr_valid,
};
use mortar_types::{Context, Dict, Errno, Gfid, Iatt, Outcome, Reply, Request, SubvolId, Value, keys};

use crate::fops::file::Files;
use crate::fops::migrating::{Moves, is_marked, save_mode};
use crate::namespace::directory::Directories;
use crate::namespace::heal::is_kept_by_mds;
use crate::namespace::lookup::Lookups;
use crate::single;
use crate::state::members::Members;
use crate::state::memory::{Dir, Location, Memories, keeper};
use crate::state::subvols::{Replies, Subvol, failures, worst};
use crate::steps::ask::look_at;
use crate::steps::links;
use crate::steps::own_requests::{internal, internal_xdata};

/// The virtual xattr by which Samba finds a name in another case; the name follows.
const REAL_FILENAME: &[u8] = b"glusterfs.get_real_filename:";
/// With a name behind it, asks a directory for the subvolume on which that name belongs.
const HASHED_SUBVOLUME: &str = "dht.file.hashed-subvol.";

/// Reads and changes attributes and xattrs.
pub(crate) struct Attributes {
    pub(crate) name: String,
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) files: Arc<Files>,
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) directories: Arc<Directories>,
}

impl Attributes {
    pub(crate) fn new(name: &str, lookups: &Arc<Lookups>, files: &Arc<Files>) -> Self {
        Self {
            name: name.to_owned(),
            members: Arc::clone(&lookups.members),
            memories: Arc::clone(&lookups.memories),
            files: Arc::clone(files),
            lookups: Arc::clone(lookups),
            moves: Arc::clone(&files.moves),
            directories: Arc::clone(&lookups.directories),
        }
    }

    pub(crate) async fn stat(&self, ctx: &Context, request: Stat) -> Outcome<Reply> {
        let Location::Dir(dir) = self.lookups.whereabouts(ctx, request.gfid).await? else {
            return self.files.call(ctx, request.into()).await;
        };
        let replies = dir.set.broadcast(ctx, |_| true, &request).await;
        let mut stat = Iatt::default();
        for (_, reply) in replies.iter() {
            if let Some(Ok(reply)) = reply {
                merge::directory(&mut stat, &reply.stat);
            }
        }
        if stat.is_empty() {
            return Err(worst(failures(&replies)));
        }
        if let Some(mds) = dir.mds.filter(|_| !request.gfid.is_root())
            && let Some(Ok(reply)) = &replies[mds]
        {
            merge::owner(&mut stat, &reply.stat);
        }
        Ok(StatReply { stat, xdata: None }.into())
    }

    /// For a directory the same as [`Self::stat`], so that both report the same times.
    pub(crate) async fn fstat(&self, ctx: &Context, request: Fstat) -> Outcome<Reply> {
        match self.memories.inodes.get(&request.gfid) {
            Some(Location::Dir(_)) => self.stat(ctx, Stat { gfid: request.gfid, xdata: request.xdata }).await,
            _ => self.files.call(ctx, request.into()).await,
        }
    }

    pub(crate) async fn setattr(&self, ctx: &Context, request: Setattr) -> Outcome<Reply> {
        let Location::Dir(dir) = self.lookups.whereabouts(ctx, request.gfid).await? else {
            return self.set_file(ctx, request.gfid, request.valid, request.into()).await;
        };
        // A directory's times are the latest of all subvolumes. Its owner and mode are those on the mds.
        let kept = request.valid & (setattr_valid::MODE | setattr_valid::UID | setattr_valid::GID) != 0;
        let keeper = if kept { keeper_of_changes(&dir)? } else { keeper(&dir)? };
        let first = dir.set.get(keeper).fop(ctx, request.clone()).await?;
        let replies = dir.set.broadcast(ctx, |id| id != keeper, &request).await;
        // A subvolume that missed the change gets the keeper's attributes from the next lookup.
        Ok(merged(first, &replies).into())
    }

    pub(crate) async fn fsetattr(&self, ctx: &Context, request: Fsetattr) -> Outcome<Reply> {
        match self.lookups.whereabouts(ctx, request.gfid).await {
            Ok(Location::Dir(_)) => {
                let Fsetattr { gfid, stat, valid, xdata, .. } = request;
                self.setattr(ctx, Setattr { gfid, stat, valid, xdata }).await
            }
            Ok(Location::File(_)) => self.set_file(ctx, request.gfid, request.valid, request.into()).await,
            // The file has no name left, so only the open fd leads to the inode.
            Err(failure) if failure.errno == Errno::ESTALE => self.files.call(ctx, request.into()).await,
            Err(failure) => Err(failure),
        }
    }

    async fn set_file(&self, ctx: &Context, gfid: Gfid, valid: i32, mut request: Request) -> Outcome<Reply> {
        let root = internal(ctx);
        let source = match self.lookups.whereabouts(ctx, gfid).await? {
            Location::File(at) if valid & setattr_valid::MODE != 0 && self.members.set().len() > 1 => {
                self.source_of_copy(&root, &at, gfid).await?
            }
            _ => None,
        };
        let Some(source) = source else { return self.files.call(ctx, request).await };
        // Clients that write to a file see by its mode that it is being copied, so the marks in the mode must stay.
        let mode = match &mut request {
            Request::Setattr(r) => &mut r.stat.mode,
            Request::Fsetattr(r) => &mut r.stat.mode,
            _ => return Err(Errno::EINVAL.into()),
        };
        let wanted = *mode;
        *mode |= COPYING_MARKS;
        let reply = self.files.call(ctx, request).await?;
        let saved = save_mode(&root, &source, gfid, wanted).await;
        let Location::File(at) = self.lookups.whereabouts(ctx, gfid).await? else { return Ok(reply) };
        // The move may have ended meanwhile. Then the mode must not keep the marks.
        let has_ended =
            !Arc::ptr_eq(&at, &source) || look_at(&root, &at, gfid).await.is_ok_and(|reply| !is_marked(&reply));
        if has_ended {
            links::set_mode(&root, &at, gfid, wanted).await?;
        } else {
            saved?;
            let stat = Iatt { mode: wanted, ..Iatt::default() };
            self.moves.set_at_copy(&root, &at, Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }).await?;
        }
        Ok(reply)
    }

    /// Returns `at` if the file is being copied from there. If the file has already moved away, remembers its new
    /// subvolume: the inode left at `at` must keep its mode, by which clients that have it open learn of the move, and
    /// by which all clients recognise a link file.
    async fn source_of_copy(&self, root: &Context, at: &Arc<Subvol>, gfid: Gfid) -> Outcome<Option<Arc<Subvol>>> {
        let has_moved = match look_at(root, at, gfid).await {
            Ok(reply) if linkto::phase(&reply.stat) == Phase::Copying && is_marked(&reply) => {
                return Ok(Some(Arc::clone(at)));
            }
            Ok(reply) => linkto::target(&reply.stat, reply.xdata.as_ref()).is_some(),
            Err(failure) => matches!(failure.errno, Errno::ENOENT | Errno::ESTALE),
        };
        if has_moved {
            self.moves.lives_at(root, gfid).await?;
        }
        Ok(None)
    }

    pub(crate) async fn setxattr(&self, ctx: &Context, request: Setxattr) -> Outcome<Reply> {
        match self.lookups.whereabouts(ctx, request.gfid).await? {
            Location::File(_) => self.files.call(ctx, request.into()).await,
            Location::Dir(dir) => {
                let kept = request.dict.iter().flat_map(Dict::keys).any(is_kept_by_mds);
                change_dir_xattrs(ctx, &dir, kept, request.into()).await
            }
        }
    }

    pub(crate) async fn removexattr(&self, ctx: &Context, request: Removexattr) -> Outcome<Reply> {
        match self.lookups.whereabouts(ctx, request.gfid).await? {
            Location::File(_) => self.files.call(ctx, request.into()).await,
            Location::Dir(dir) => {
                let kept = std::str::from_utf8(&request.name).is_ok_and(is_kept_by_mds);
                change_dir_xattrs(ctx, &dir, kept, request.into()).await
            }
        }
    }

    pub(crate) async fn getxattr(&self, ctx: &Context, request: Getxattr) -> Outcome<Reply> {
        if !ctx.pid.is_internal()
            && request.name.as_ref().is_some_and(|name| name.starts_with(keys::XATTR_DHT.as_bytes()))
        {
            return Err(Errno::ENODATA.into());
        }
        if let Some(key) = request.name.as_ref().and_then(|name| pathinfo_key(name)) {
            return self.pathinfo(ctx, key, &request).await;
        }
        let Location::Dir(dir) = self.lookups.whereabouts(ctx, request.gfid).await? else {
            return self.files.call(ctx, request.into()).await;
        };
        let set = &dir.set;
        let key = request.name.as_deref().and_then(|key| std::str::from_utf8(key).ok()).unwrap_or_default();
        if let Some(name) = key.strip_prefix(HASHED_SUBVOLUME) {
            let hashed = &set.get(dir.hashed(name.as_bytes()).ok_or(Errno::ENODATA)?).name;
            let dict = Dict::new().with(key.to_owned(), Value::str(hashed.to_string()));
            return Ok(DictReply { len: 0, dict: Some(dict), xdata: None }.into());
        }
        let is_anywhere =
            |name: &Bytes| name.starts_with(REAL_FILENAME) || name.starts_with(keys::INODE_OF_NUMBER.as_bytes());
        if request.name.as_ref().is_some_and(is_anywhere) {
            return found_anywhere(set.broadcast(ctx, |_| true, &request).await);
        }
        if request.name.is_some() {
            return Ok(set.get(keeper(&dir)?).fop(ctx, request).await?.into());
        }
        let replies = set.broadcast(ctx, |_| true, &request).await;
        let keeper = keeper(&dir)?;
        let mut all = Dict::new();
        let mut any = false;
        for (id, reply) in replies.iter() {
            let Some(Ok(reply)) = reply else { continue };
            any = true;
            let listed = reply.dict.iter().flat_map(Dict::iter);
            // For xattrs that the mds keeps, the values on other subvolumes may be stale.
            let counts = listed.filter(|(key, _)| id == keeper || !is_kept_by_mds(key));
            all.extend(counts.map(|(key, value)| (key.to_owned().into(), value.clone())));
        }
        if !any {
            return Err(worst(failures(&replies)));
        }
        let len = u32::try_from(all.len()).unwrap_or(u32::MAX);
        let mut reply = DictReply { len, dict: Some(all), xdata: None }.into();
        single::hide_own_keys(ctx, &mut reply);
        Ok(reply)
    }

    /// `trusted.glusterfs.pathinfo`: the subvolumes' parts in this layer's name (`dht-common.c` dht_vgetxattr_cbk).
    async fn pathinfo(&self, ctx: &Context, key: &'static str, request: &Getxattr) -> Outcome<Reply> {
        let (replies, is_dir) = match self.lookups.whereabouts(ctx, request.gfid).await? {
            Location::File(at) => (vec![at.fop(ctx, request.clone()).await], false),
            Location::Dir(dir) => {
                let mut replies = dir.set.broadcast(ctx, |_| true, request).await;
                let replies = replies.iter_mut().filter_map(|(_, reply)| reply.take()).collect();
                (replies, true)
            }
        };
        let mut text = BytesMut::new();
        text.put_slice(if is_dir { b"((" } else { b"(" });
        text.put_slice(format!("<DISTRIBUTE:{}>", self.name).as_bytes());
        let mut failure = None;
        let mut any = false;
        for reply in replies {
            match reply {
                Ok(reply) => {
                    if let Some(part) = reply.dict.as_ref().and_then(|dict| dict.get_bytes(key)) {
                        text.put_u8(b' ');
                        text.put_slice(part);
                        any = true;
                    }
                }
                Err(failed) => failure = Some(failed),
            }
        }
        if !any {
            return Err(failure.unwrap_or_else(|| Errno::ENODATA.into()));
        }
        text.put_u8(b')');
        if is_dir {
            text.put_slice(self.layout_text(ctx, request.gfid).await.as_bytes());
            text.put_u8(b')');
        }
        let text: Bytes = text.freeze();
        let len = u32::try_from(text.len()).map_err(|_| Errno::ERANGE)?;
        Ok(DictReply { len, dict: Some(Dict::new().with(key, Value::Str(text))), xdata: None }.into())
    }

    /// ` (v-dht-layout (v-replicate-0 0 2147483646) …)`.
    async fn layout_text(&self, ctx: &Context, gfid: Gfid) -> String {
        let Ok(dir) = self.directories.get(ctx, gfid).await else { return String::new() };
        let parts = dir.layout.slots().iter().filter_map(|(id, slot)| slot.part().map(|part| (id, part)));
        let parts: String =
            parts.map(|(id, part)| format!(" ({} {} {})", dir.set.get(id).name, part.start, part.stop)).collect();
        format!(" ({}-layout{parts})", self.name)
    }
}

/// Changes a directory's xattrs on its keeper first, then on the other subvolumes. `kept`: the mds keeps these xattrs;
/// it is then marked until all others have the change.
async fn change_dir_xattrs(ctx: &Context, dir: &Dir, kept: bool, request: Request) -> Outcome<Reply> {
    let set = &dir.set;
    let keeper = if kept { keeper_of_changes(dir)? } else { keeper(dir)? };
    let root = internal(ctx);
    let marked = kept && dir.mds == Some(keeper) && !dir.gfid.is_root();
    if marked {
        mark_mds(&root, set.get(keeper), dir.gfid, -1).await?;
    }
    let first = set.get(keeper).call(ctx, request.clone()).await;
    if let Err(failure) = &first {
        // After these errors the change may have been made.
        if marked && !matches!(failure.errno, Errno::ENOTCONN | Errno::EIO) {
            drop(mark_mds(&root, set.get(keeper), dir.gfid, 1).await);
        }
        return first;
    }
    let replies = set
        .each(
            |id| id != keeper,
            |_, subvol| {
                let request = request.clone();
                async move { subvol.call(ctx, request).await }
            },
        )
        .await;
    let missed = replies.iter().any(|(_, reply)| match reply {
        // ENODATA: the xattr is already removed on that subvolume.
        Some(Err(failure)) => failure.errno != Errno::ENODATA,
        _ => false,
    });
    if marked && !missed {
        drop(mark_mds(&root, set.get(keeper), dir.gfid, 1).await);
    }
    Ok(AckReply { xdata: None }.into())
}

async fn mark_mds(root: &Context, mds: &Arc<Subvol>, gfid: Gfid, by: i32) -> Outcome<()> {
    let dict = Some(Dict::new().with(keys::XATTR_DHT_MDS, Value::ptr(by.to_be_bytes().to_vec())));
    mds.fop(root, Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: internal_xdata() }).await.map(drop)
}

/// The reply to a query that only one subvolume can answer: a name that differs only in case, or an inode by number.
fn found_anywhere(mut replies: Replies<DictReply>) -> Outcome<Reply> {
    let is_missing = |errno: &Errno| matches!(*errno, Errno::ENODATA | Errno::ENOENT | Errno::ESTALE);
    // The name is missing only if every subvolume says so.
    let failed = failures(&replies).find(|failure| !is_missing(&failure.errno)).cloned();
    let found = replies.iter_mut().find_map(|(_, reply)| reply.take()?.ok());
    found.map(Reply::from).ok_or_else(|| failed.unwrap_or_else(|| Errno::ENODATA.into()))
}

/// The key of the reply if `name` is a pathinfo xattr, to which each layer adds its own text. Otherwise `None`.
const fn pathinfo_key(name: &[u8]) -> Option<&'static str> {
    match name {
        b"trusted.glusterfs.pathinfo" => Some(keys::PATHINFO),
        b"glusterfs.pathinfo" => Some("glusterfs.pathinfo"),
        _ => None,
    }
}

/// The subvolume that gets a change of owner, mode or user xattrs first. Only the mds is authoritative for them, so a
/// change that the mds misses is lost.
fn keeper_of_changes(dir: &Dir) -> Outcome<SubvolId> {
    match dir.mds {
        // The root has no mds, so nothing would show later which subvolume missed the change.
        _ if dir.gfid.is_root() && !dir.set.all_up() => Err(Errno::ENOTCONN.into()),
        Some(mds) if !dir.gfid.is_root() => Ok(mds),
        // The subvolume that has not answered may be the mds.
        None if !dir.set.all_up() || !dir.layout.anomalies().is_certain() => Err(Errno::ENOTCONN.into()),
        _ => keeper(dir),
    }
}

fn merged(first: ChangeReply, others: &Replies<ChangeReply>) -> ChangeReply {
    let mut reply = first;
    let (pre, post) = (reply.pre, reply.post);
    for (_, other) in others.iter() {
        if let Some(Ok(other)) = other {
            merge::directory(&mut reply.pre, &other.pre);
            merge::directory(&mut reply.post, &other.post);
        }
    }
    merge::owner(&mut reply.pre, &pre);
    merge::owner(&mut reply.post, &post);
    merge::shown(&mut reply.pre);
    merge::shown(&mut reply.post);
    reply
}
