//! A snapshot of the brick, as a layer that only reads.
//!
//! It shows no marks of replication, so no client tries to heal it. Nothing in it changes, so it grants every lock and
//! needs no open files.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::protection::Protection;
use mortar_logic::recent::RecentMap;
use mortar_logic::snapshot::past::decode;
use mortar_logic::wildcard::wildcard;
use mortar_sys::Result;
use mortar_types::fop::{
    AckReply, ChangeReply, DictReply, Dirent, DirentPlus, LkReply, LockCmd, LockType, Lookup, LookupReply, OpenReply,
    Read, ReadReply, ReaddirReply, ReaddirpReply, ReadlinkReply, Seek, SeekReply, SeekWhat, StatReply, Statfs,
};
use mortar_types::keys::{IPC_PAST, LINK_COUNT, LIST_XATTR, PARKING_PREFIX, PAST, XATTR_ACL_ACCESS, XATTR_ACL_DEFAULT};
use mortar_types::{
    Context, Dict, EntryName, Errno, Fd, Fops, Gfid, Iatt, InvalidName, Outcome, Reply, Request, Value, key,
};
use parking_lot::Mutex;

use super::brick::StoreParts;
use super::fops::data::READ_BYTES_MAX;
use super::fops::readdir::{ENTRY_PLUS_BYTES, REPLY_BYTES_MAX};
use super::fops::xattrs::kept_name;
use crate::tree::acl_text;
use crate::tree::handle_path::HIDDEN_DIR;
use crate::tree::past::{InodeRecord, LinkFinder, Moment, Teller};
use crate::tree::permission::{Ownership, Want, permit_by};
use crate::tree::resolve::DEPTH_MAX;

/// The most directories whose names a view keeps for the next part of a listing.
const LISTINGS_MAX: usize = 16;

type Names = Arc<[Bytes]>;

/// What a client may do with a view, beside what each inode permits.
#[derive(Clone, Copy, Default, Debug)]
pub struct ViewRights {
    /// It may read a snapshot that is not active.
    pub is_of_pool: bool,
    /// It may reach only what was in this directory.
    pub folder: Option<Gfid>,
    /// It is not trusted to open what it reads.
    pub is_squashed: bool,
}

/// One client's view.
#[derive(Clone)]
pub(super) struct View {
    pub(super) brick: Arc<StoreParts>,
    pub(super) number: u64,
    pub(super) rights: ViewRights,
    pub(super) memory: Arc<ViewMemory>,
}

#[derive(Default)]
pub(super) struct ViewMemory {
    listings: Mutex<VecDeque<(Gfid, Names)>>,
    teller: Mutex<Teller>,
    links: Mutex<LinkFinder>,
    /// Inodes that were found to be in [`ViewRights::folder`].
    inside: RecentMap<Gfid, (), 65_536>,
}

#[async_trait]
impl Fops for View {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if Protection::ReadOnly.refuses(&request) {
            return Err(Errno::EROFS.into());
        }
        let perform = |request| {
            let (view, ctx) = (self.clone(), ctx.clone());
            async move {
                Ok(tokio::task::spawn_blocking(move || view.perform(&ctx, request)).await.unwrap_or(Err(Errno::EIO))?)
            }
        };
        match self.brick.tree.sums.is_on() && matches!(request, Request::Read(_)) {
            true => self.brick.read_snapshot_repairing(request, perform).await,
            false => perform(request).await,
        }
    }

    fn name(&self) -> &str {
        "view"
    }
}

impl View {
    fn moment(&self) -> Moment<'_> {
        Moment { tree: &self.brick.tree, number: self.number }
    }

    fn record(&self, gfid: Gfid) -> Result<InodeRecord> {
        self.moment().inode(gfid)?.ok_or(Errno::ESTALE)
    }

    fn perform(&self, ctx: &Context, request: Request) -> Result<Reply> {
        use Request as R;
        let done = || AckReply { xdata: None }.into();
        if matches!(request, R::Release(_) | R::Releasedir(_) | R::Flush(_)) {
            return Ok(done());
        }
        if !self.rights.is_of_pool && !self.brick.tree.settings.get().snapshots.is_active(self.number) {
            // After ESTALE a program would take its files for removed.
            return Err(Errno::EIO);
        }
        let gfid = request.gfid().unwrap_or(Gfid::NULL);
        self.check_rights(ctx, &request)?;
        let open = |want| {
            permit(ctx, &self.record(gfid)?, want)?;
            Ok(OpenReply { fd: Fd(0), xdata: None }.into())
        };
        Ok(match request {
            R::Lookup(r) => self.lookup(ctx, r)?.into(),
            R::Stat(_) | R::Fstat(_) => {
                let record = self.record(gfid)?;
                StatReply { stat: record.iatt(gfid), xdata: Some(answers(&record, request.xdata())) }.into()
            }
            R::Readlink(r) => {
                let record = self.record(gfid)?;
                let target = record.link.slice(..record.link.len().min(r.size as usize));
                ReadlinkReply { stat: record.iatt(gfid), target, xdata: None }.into()
            }
            R::Access(r) => permit(ctx, &self.record(gfid)?, Want(r.mask & 7)).map(|()| done())?,
            R::Open(r) => return open(Want::of_open(r.flags)),
            R::Opendir(_) => return open(Want::READ),
            R::Read(r) => self.read(&r)?.into(),
            R::Seek(r) => self.seek(&r)?.into(),
            R::Readdirp(r) => self.list(gfid, r.offset, r.size, r.xdata.as_ref())?.into(),
            R::Readdir(r) => {
                let ReaddirpReply { entries, eof, xdata } = self.list(gfid, r.offset, r.size, None)?;
                ReaddirReply { entries: entries.into_iter().map(|it| it.entry).collect(), eof, xdata }.into()
            }
            R::Getxattr(r) => getxattr(gfid, &self.record(gfid)?, r.name.as_deref())?.into(),
            R::Fgetxattr(r) => getxattr(gfid, &self.record(gfid)?, r.name.as_deref())?.into(),
            R::Xattrop(r) => self.xattrop(gfid, r.dict)?.into(),
            R::Fxattrop(r) => self.xattrop(gfid, r.dict)?.into(),
            R::Statfs(_) => {
                let of_brick = Statfs { gfid: Gfid::ROOT, xdata: None };
                self.brick.perform(&Context::default(), of_brick.into()).map_err(|failure| failure.errno)?
            }
            R::Fsync(_) => {
                let stat = self.record(gfid)?.iatt(gfid);
                ChangeReply { pre: stat, post: stat, xdata: None }.into()
            }
            R::Lk(mut r) => {
                if r.cmd == LockCmd::Get {
                    r.flock.kind = LockType::Unlock;
                }
                LkReply { flock: r.flock, xdata: None }.into()
            }
            R::Ipc(r) if r.op == IPC_PAST && self.rights.is_of_pool => {
                let question = decode(r.xdata.as_ref().and_then(|xdata| xdata.get_bytes(PAST)).ok_or(Errno::EINVAL)?)?;
                let answer = self.memory.teller.lock().answer(self.moment(), question)?;
                AckReply { xdata: Some(Dict::new().with(PAST, Value::ptr(answer))) }.into()
            }
            R::Fsyncdir(_) | R::Inodelk(_) | R::Finodelk(_) | R::Entrylk(_) | R::Fentrylk(_) => done(),
            _ => return Err(Errno::EOPNOTSUPP),
        })
    }

    fn check_rights(&self, ctx: &Context, request: &Request) -> Result<()> {
        use Request as R;
        let named = match request {
            R::Lookup(lookup) if !lookup.name.is_empty() => Some(lookup.parent),
            // Locks need no inode.
            R::Inodelk(_) | R::Entrylk(_) | R::Statfs(_) => None,
            request => request.gfid(),
        };
        let Some(gfid) = named else { return Ok(()) };
        if let Some(folder) = self.rights.folder
            && !self.is_inside(folder, gfid)?
        {
            return Err(if matches!(request, R::Lookup(_)) { Errno::ENOENT } else { Errno::ESTALE });
        }
        if self.rights.is_squashed && matches!(request, R::Read(_) | R::Seek(_) | R::Readdir(_) | R::Readdirp(_)) {
            permit(ctx, &self.record(gfid)?, Want::READ)?;
        }
        Ok(())
    }

    fn is_inside(&self, folder: Gfid, gfid: Gfid) -> Result<bool> {
        if gfid == folder || self.memory.inside.get(&gfid).is_some() {
            return Ok(true);
        }
        let Some(record) = self.moment().inode(gfid)? else { return Ok(false) };
        let dirs = if record.is_dir() {
            vec![gfid]
        } else {
            let mut finder = self.memory.links.lock();
            finder.age();
            finder.find(self.moment(), gfid, &record)?.into_iter().map(|link| link.parent).collect()
        };
        let above = |dir: &Gfid| Gfid::from_slice(&self.record(*dir).ok().filter(|_| !dir.is_root())?.link);
        let mut upwards = dirs.into_iter().flat_map(|dir| std::iter::successors(Some(dir), above).take(DEPTH_MAX));
        Ok(upwards.any(|dir| dir == folder).then(|| self.memory.inside.insert(gfid, ())).is_some())
    }

    fn lookup(&self, ctx: &Context, request: Lookup) -> Result<LookupReply> {
        let (gfid, postparent) = if request.name.is_empty() {
            (request.gfid, Iatt::default())
        } else {
            let parent = self.directory(request.parent)?;
            permit(ctx, &parent, Want::SEARCH)?;
            (self.entry(request.parent, request.name.clone())?.ok_or(Errno::ENOENT)?, parent.iatt(request.parent))
        };
        let missing = if postparent.is_dir() { Errno::EIO } else { Errno::ENOENT };
        let record = self.moment().inode_at(request.parent, &request.name, gfid)?.ok_or(missing)?;
        Ok(LookupReply { stat: record.iatt(gfid), postparent, xdata: Some(answers(&record, request.xdata.as_ref())) })
    }

    fn directory(&self, gfid: Gfid) -> Result<InodeRecord> {
        Some(self.record(gfid)?).filter(|record| record.iatt(gfid).is_dir()).ok_or(Errno::ENOTDIR)
    }

    fn entry(&self, parent: Gfid, name: Bytes) -> Result<Option<Gfid>> {
        match &name[..] {
            b"." => Ok(Some(parent)),
            b".." => Ok(Gfid::from_slice(&self.record(parent)?.link)),
            HIDDEN_DIR if parent.is_root() => Ok(None),
            _ => self.moment().name(parent, &EntryName::new(name).map_err(InvalidName::errno)?),
        }
    }

    fn names(&self, gfid: Gfid) -> Result<Names> {
        if let Some((_, names)) = self.memory.listings.lock().iter().find(|(known, _)| *known == gfid) {
            return Ok(Arc::clone(names));
        }
        self.directory(gfid)?;
        let is_shown = |name: &Vec<u8>| !(gfid.is_root() && name.starts_with(PARKING_PREFIX.as_bytes()));
        let listed = self.moment().names(gfid)?.into_iter().filter(is_shown).map(Bytes::from);
        let names: Names = [".", ".."].map(Bytes::from).into_iter().chain(listed).collect();
        let mut listings = self.memory.listings.lock();
        listings.truncate(LISTINGS_MAX - 1);
        listings.push_front((gfid, Arc::clone(&names)));
        Ok(names)
    }

    /// The position of an entry is its number.
    fn list(&self, parent: Gfid, offset: u64, size: u32, xdata: Option<&Dict>) -> Result<ReaddirpReply> {
        let (names, mut entries) = (self.names(parent)?, Vec::new());
        let mut room = (size as usize).min(REPLY_BYTES_MAX);
        for (offset, name) in (1..).zip(names.iter()).skip(usize::try_from(offset).unwrap_or(usize::MAX)) {
            let Some(left) = room.checked_sub(ENTRY_PLUS_BYTES + name.len()) else {
                return Ok(ReaddirpReply { entries, eof: false, xdata: None });
            };
            let Some(gfid) = self.entry(parent, name.clone())? else { continue };
            // A lost inode has no attributes here, and its lookup fails.
            let record = self.moment().inode_at(parent, name, gfid)?;
            let (stat, xdata) = record.map(|it| (it.iatt(gfid), answers(&it, xdata))).unwrap_or_default();
            room = left.saturating_sub(
                xdata.iter().map(|(key, value)| key.len() + value.as_bytes().map_or(8, Bytes::len)).sum(),
            );
            let entry = Dirent { ino: gfid.ino(), offset, kind: stat.mode >> 12, name: name.clone() };
            entries.push(DirentPlus { entry, stat, xdata: Some(xdata) });
        }
        Ok(ReaddirpReply { entries, eof: true, xdata: None })
    }

    fn read(&self, request: &Read) -> Result<ReadReply> {
        let stat = self.record(request.gfid)?.iatt(request.gfid);
        if !stat.is_regular() {
            return Err(if stat.is_dir() { Errno::EISDIR } else { Errno::EINVAL });
        }
        let end = request.offset.saturating_add((request.size as usize).min(READ_BYTES_MAX) as u64).min(stat.size);
        let data = self.moment().contents(request.gfid, request.offset..end)?.into();
        Ok(ReadReply { stat, data, eof: end == stat.size, xdata: None })
    }

    /// Tells where holes end, but not where they begin.
    fn seek(&self, request: &Seek) -> Result<SeekReply> {
        let &Seek { gfid, offset, what, .. } = request;
        let stat = Some(self.record(gfid)?.iatt(gfid)).filter(|it| it.is_regular() && offset < it.size);
        let size = stat.ok_or(Errno::ENXIO)?.size;
        let offset = match what {
            SeekWhat::Data => Some(self.moment().hole_end(gfid, offset..size)?).filter(|at| *at < size),
            SeekWhat::Hole => Some(size),
        };
        Ok(SeekReply { offset: offset.ok_or(Errno::ENXIO)?, xdata: None })
    }

    /// One that adds nothing.
    fn xattrop(&self, gfid: Gfid, asked: Option<Dict>) -> Result<DictReply> {
        let (record, mut dict) = (self.record(gfid)?, asked.ok_or(Errno::EINVAL)?);
        for (name, value) in &record.xattrs {
            if dict.contains(&key::of_bytes(name)) {
                dict.set(key::of_bytes(name).into_owned(), Value::ptr(value.to_vec()));
            }
        }
        Ok(DictReply { len: 0, dict: Some(dict), xdata: None })
    }
}

fn permit(ctx: &Context, record: &InodeRecord, want: Want) -> Result<()> {
    let acl = || Ok(record.xattr(XATTR_ACL_ACCESS.as_bytes()).map(|acl| acl.to_vec()));
    permit_by(ctx, Ownership { uid: record.uid, gid: record.gid, mode: record.mode }, acl, want)
}

/// The xattrs that the keys of a request name, which may be patterns.
fn answers(record: &InodeRecord, asked: Option<&Dict>) -> Dict {
    let mut reply = Dict::new();
    let Some(asked) = asked else { return reply };
    for (name, value) in &record.xattrs {
        if asked.keys().any(|key| key == LIST_XATTR || wildcard(key.as_bytes(), name)) {
            reply.set(key::of_bytes(name).into_owned(), Value::ptr(value.to_vec()));
        }
    }
    for key in [acl_text::ACCESS_KEY, acl_text::DEFAULT_KEY].into_iter().filter(|key| asked.contains(key)) {
        acl_as_text(record, key).into_iter().for_each(|text| reply.set(key, text));
    }
    if asked.contains(LINK_COUNT) {
        reply.set(LINK_COUNT, Value::Int(0));
    }
    reply
}

fn acl_as_text(record: &InodeRecord, key: &str) -> Option<Value> {
    let name = if key == acl_text::ACCESS_KEY { XATTR_ACL_ACCESS } else { XATTR_ACL_DEFAULT };
    acl_text::to_text(record.xattr(name.as_bytes())?).map(Value::str)
}

fn getxattr(gfid: Gfid, record: &InodeRecord, name: Option<&[u8]>) -> Result<DictReply> {
    let Some(name) = name.filter(|name| !name.is_empty()).map(key::of_bytes) else {
        let len = record.xattrs.iter().map(|(name, _)| name.len() as u32 + 1).sum();
        let dict = answers(record, Some(&Dict::new().with(LIST_XATTR, Value::Int(1))));
        return Ok(DictReply { len, dict: Some(dict), xdata: None });
    };
    let value = match &*name {
        "glusterfs.gfid" => Some(Value::ptr(gfid.0.to_vec())),
        "glusterfs.gfid.string" => Some(Value::str(gfid.to_string())),
        key @ (acl_text::ACCESS_KEY | acl_text::DEFAULT_KEY) => acl_as_text(record, key),
        key => record.xattr(&key::to_bytes(kept_name(key))).map(|value| Value::ptr(value.to_vec())),
    };
    let value = value.ok_or(Errno::ENODATA)?;
    let len = value.as_bytes().map_or(0, Bytes::len) as u32 + u32::from(matches!(value, Value::Str(_)));
    Ok(DictReply { len, dict: Some(Dict::new().with(name.into_owned(), value)), xdata: None })
}
