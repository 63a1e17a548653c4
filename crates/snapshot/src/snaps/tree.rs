//! What lies below every `.snaps`, as a layer that only reads. GlusterFS calls its process for this `snapd`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::protection::Protection;
use mortar_types::fop::{
    Access, AckReply, DictReply, Dirent, DirentPlus, LkReply, LockCmd, LockType, Lookup, LookupReply, OpenReply,
    ReaddirReply, ReaddirpReply, StatReply,
};
use mortar_types::iatt::iatt_flags;
use mortar_types::{
    Context, Dict, Errno, Fd, FileType, Fops, Gfid, Iatt, Outcome, Pid, Reply, Request, Timespec, UpcallSink, keys,
};
use mortar_volume::graph::Graph;
use parking_lot::Mutex;

use super::nodes::{SnapsNode, SnapsNodes, is_virtual};
use super::shelf::{Shelf, SnapsSource};

const SNAPS_MODE: u32 = 0o040_555;
/// What an entry of a listing takes on the wire, beside its name.
const ENTRY_BYTES: usize = 200;
/// The most snapshots that one request connects to.
const LISTED_MAX: usize = 16;
const OPEN_MAX: usize = 1 << 20;
/// The fd of every `.snaps`, which needs no state.
const SNAPS_FD: Fd = Fd(0);
const READ_ACCESS: u32 = 4;

/// A file or directory that is open in a snapshot.
#[derive(Clone)]
struct OpenInode {
    node: SnapsNode,
    graph: Arc<Graph>,
    fd: Fd,
}

/// Takes the lookup of `.snaps` in a directory of the volume, and all requests for the gfids that it gives out.
pub struct SnapsTree {
    shelf: Arc<Shelf>,
    nodes: SnapsNodes,
    open: Mutex<HashMap<Fd, OpenInode>>,
    last_fd: AtomicI64,
}

#[async_trait]
impl Fops for SnapsTree {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if Protection::ReadOnly.refuses(&request) || request.effect().is_change() {
            return Err(Errno::EROFS.into());
        }
        // The bricks may trust this process, so they would believe an internal pid that a client has merely claimed.
        let &Context { uid, gid, is_root_user, .. } = ctx;
        let (pid, groups) = (Pid(ctx.pid.0.max(0)), Arc::clone(&ctx.groups));
        let ctx = &Context { pid, uid, gid, groups, is_root_user, ..Context::default() };
        // Contents that come with attributes would pass no check.
        request
            .xdata_mut()
            .iter_mut()
            .for_each(|xdata| xdata.retain(|key, _| ![keys::CONTENT, keys::GFID_REQ].contains(&key)));
        match request {
            Request::Lookup(lookup) if !lookup.name.is_empty() => self.lookup(ctx, lookup).await,
            Request::Flush(_) | Request::Fsyncdir(_) => Ok(AckReply { xdata: None }.into()),
            // Nothing changes here, so every lock is granted.
            Request::Lk(mut lk) => {
                lk.flock.kind = if lk.cmd == LockCmd::Get { LockType::Unlock } else { lk.flock.kind };
                Ok(LkReply { flock: lk.flock, xdata: None }.into())
            }
            request => self.perform(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.shelf.sink.lock() = Some(sink);
    }

    fn name(&self) -> &str {
        "snaps"
    }
}

impl SnapsTree {
    pub fn new(source: SnapsSource) -> Self {
        let (nodes, open, last_fd) = Default::default();
        Self { shelf: Shelf::new(source), nodes, open, last_fd }
    }

    async fn lookup(&self, ctx: &Context, mut lookup: Lookup) -> Outcome<Reply> {
        let found = |stat| LookupReply { stat, postparent: Iatt::default(), xdata: Some(Dict::new()) }.into();
        if !is_virtual(lookup.parent) {
            // GlusterFS's client also sends lookups that have failed on the volume.
            let is_ours = lookup.name.starts_with(b".") && lookup.name == self.shelf.catalog().await?.directory;
            let stat = if is_ours { self.stat_of_snaps(lookup.parent).await } else { Err(Errno::ENOENT) };
            return Ok(found(stat?));
        }
        let (gfid, node) = (lookup.parent, self.nodes.get(lookup.parent).ok_or(Errno::ESTALE)?);
        match (node.within, &lookup.name[..]) {
            (None, b".") => Ok(found(self.stat_of_snaps(node.entry).await?)),
            (Some((_, dir)), b"..") if dir == node.entry => Ok(found(self.stat_of_snaps(dir).await?)),
            (None, name) => {
                let catalog = self.shelf.catalog_for(gfid).await?;
                let snapshot = catalog.snapshots.iter().find(|(_, known)| known.as_bytes() == name);
                Ok(self.top(ctx, node.entry, snapshot.ok_or(Errno::ENOENT)?.0, lookup.xdata).await?)
            }
            (Some((number, dir)), _) => {
                (lookup.parent, lookup.gfid) = (dir, Gfid::NULL);
                let reply = self.shelf.graph(number).await?.top.call(ctx, lookup.into()).await?;
                Ok(self.disguised(node.entry, number, reply))
            }
        }
    }

    /// Looks a directory of the volume up in a snapshot. ENOENT: it did not exist then.
    async fn top(&self, ctx: &Context, entry: Gfid, number: u64, xdata: Option<Dict>) -> Result<Reply, Errno> {
        let lookup = Lookup { gfid: entry, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata };
        let asking =
            async { self.shelf.graph(number).await?.top.call(ctx, lookup.into()).await.map_err(|it| it.errno) };
        match asking.await {
            Err(Errno::ESTALE) => Err(Errno::ENOENT),
            reply => Ok(self.disguised(entry, number, reply?)),
        }
    }

    async fn stat_of_snaps(&self, entry: Gfid) -> Result<Iatt, Errno> {
        let gfid = self.nodes.add(SnapsNode { entry, within: None });
        // A snapshot's number is its time, in milliseconds.
        let newest = self.shelf.catalog_for(gfid).await?.snapshots.last().map_or(0, |(number, _)| *number);
        let time = Timespec::new((newest / 1000).cast_signed(), 0);
        let stat =
            Iatt { gfid, flags: iatt_flags::POSIX, ino: gfid.ino(), mode: SNAPS_MODE, nlink: 1, ..Iatt::default() };
        Ok(Iatt { size: 4096, blksize: 4096, atime: time, mtime: time, ctime: time, ..stat })
    }

    /// A request about one inode.
    async fn perform(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let (gfid, fd) = (request.gfid().ok_or(Errno::EOPNOTSUPP)?, request.fd().filter(|fd| !fd.is_anonymous()));
        let closes = matches!(request, Request::Release(_) | Request::Releasedir(_));
        let open = match fd {
            Some(fd) if closes => self.open.lock().remove(&fd),
            fd => fd.and_then(|fd| self.open.lock().get(&fd).cloned()),
        };
        if closes && open.is_none() {
            return Ok(AckReply { xdata: None }.into());
        }
        let node = open.as_ref().map(|open| open.node).or_else(|| self.nodes.get(gfid)).ok_or(Errno::ESTALE)?;
        let Some((number, inode)) = node.within else {
            return self.perform_on_snaps(ctx, gfid, node.entry, request).await;
        };
        let graph = match &open {
            Some(open) => Arc::clone(&open.graph),
            None if fd.is_some() => return Err(Errno::EBADF.into()),
            None => self.shelf.graph(number).await?,
        };
        if request.fd().is_some_and(Fd::is_anonymous) && !matches!(request, Request::Fstat(_) | Request::Fgetxattr(_)) {
            graph.top.fop(ctx, Access { gfid: inode, mask: READ_ACCESS, xdata: None }).await?;
        }
        request.for_each_gfid(|named| *named = if *named == gfid { inode } else { Gfid::NULL });
        if let Some((own, open)) = request.fd_mut().zip(open) {
            *own = open.fd;
        }
        if matches!(request, Request::Open(_) | Request::Opendir(_)) && self.open.lock().len() >= OPEN_MAX {
            return Err(Errno::EMFILE.into());
        }
        let mut reply = graph.top.call(ctx, request).await?;
        if let Reply::OpenReply(opened) = &mut reply {
            let own = Fd(self.last_fd.fetch_add(1, Ordering::Relaxed) + 1);
            let fd = std::mem::replace(&mut opened.fd, own);
            self.open.lock().insert(own, OpenInode { node, graph, fd });
        }
        Ok(self.disguised(node.entry, number, reply))
    }

    /// Replaces the gfids in a snapshot's reply.
    fn disguised(&self, entry: Gfid, number: u64, mut reply: Reply) -> Reply {
        if let Reply::ReaddirpReply(listing) = &mut reply {
            // The `..` of a snapshot's top lies outside it.
            listing.entries.iter_mut().filter(|it| it.entry.name == b".."[..]).for_each(|it| it.stat = Iatt::default());
        }
        reply.for_each_iatt(|stat| {
            if !stat.gfid.is_null() {
                stat.gfid = self.nodes.add(SnapsNode { entry, within: Some((number, stat.gfid)) });
                stat.ino = stat.gfid.ino();
            }
        });
        if let Reply::ReaddirpReply(listing) = &mut reply {
            listing.entries.iter_mut().filter(|it| !it.stat.gfid.is_null()).for_each(|it| it.entry.ino = it.stat.ino);
        }
        reply
    }

    async fn perform_on_snaps(&self, ctx: &Context, gfid: Gfid, entry: Gfid, request: Request) -> Outcome<Reply> {
        use Request as R;
        let xdata = Some(Dict::new());
        Ok(match request {
            R::Lookup(_) => {
                LookupReply { stat: self.stat_of_snaps(entry).await?, postparent: Iatt::default(), xdata }.into()
            }
            R::Stat(_) | R::Fstat(_) => StatReply { stat: self.stat_of_snaps(entry).await?, xdata }.into(),
            R::Opendir(_) => OpenReply { fd: SNAPS_FD, xdata }.into(),
            R::Access(_) => AckReply { xdata }.into(),
            R::Readdirp(r) => self.list(ctx, gfid, entry, r.offset, r.size).await?.into(),
            R::Readdir(r) => {
                let ReaddirpReply { entries, eof, xdata } = self.list(ctx, gfid, entry, r.offset, r.size).await?;
                ReaddirReply { entries: entries.into_iter().map(|it| it.entry).collect(), eof, xdata }.into()
            }
            R::Getxattr(r) if r.name.is_none() => DictReply { len: 0, dict: Some(Dict::new()), xdata }.into(),
            R::Getxattr(_) | R::Fgetxattr(_) => return Err(Errno::ENODATA.into()),
            _ => return Err(Errno::EOPNOTSUPP.into()),
        })
    }

    /// Lists the snapshots in which the directory existed. The position of an entry is its snapshot's number.
    async fn list(
        &self,
        ctx: &Context,
        gfid: Gfid,
        entry: Gfid,
        offset: u64,
        size: u32,
    ) -> Result<ReaddirpReply, Errno> {
        let listed = |offset, name: &str, stat: Iatt| {
            let (ino, kind) =
                (if stat.gfid.is_null() { gfid.ino() } else { stat.ino }, FileType::Directory.dirent_type());
            DirentPlus { entry: Dirent { ino, offset, kind, name: name.to_owned().into() }, stat, xdata: None }
        };
        let dots = [(1, "."), (2, "..")].into_iter().filter(|(at, _)| *at > offset);
        let mut entries: Vec<_> = dots.map(|(at, name)| listed(at, name, Iatt::default())).collect();
        let catalog = self.shelf.catalog_for(gfid).await?;
        let left = &catalog.snapshots[catalog.snapshots.partition_point(|(number, _)| *number <= offset)..];
        let longest = left.iter().map(|(_, name)| name.len()).max().unwrap_or(0);
        let fitting = (size as usize / (ENTRY_BYTES + longest)).saturating_sub(entries.len());
        let mut pages = left.chunks(fitting.clamp(1, LISTED_MAX));
        for page in pages.by_ref() {
            let tops = join_all(page.iter().map(|(number, _)| self.top(ctx, entry, *number, None)).collect::<Vec<_>>());
            for ((number, name), top) in page.iter().zip(tops.await) {
                match top {
                    Ok(Reply::LookupReply(found)) => entries.push(listed(*number, name, found.stat)),
                    Err(Errno::ENOENT) => {}
                    // Its own lookup will report the error.
                    _ => entries.push(listed(*number, name, Iatt::default())),
                }
            }
            if !entries.is_empty() {
                break;
            }
        }
        Ok(ReaddirpReply { entries, eof: pages.next().is_none(), xdata: None })
    }
}
