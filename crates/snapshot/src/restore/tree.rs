//! The calls of a restore on a graph, as root.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use mortar_client::{BrickClient, path};
use mortar_logic::snapshot::past::is_application_xattr;
use mortar_types::fop::{
    Fsyncdir, Getxattr, Link, Lookup, Opendir, Read, Readdir, Releasedir, Rename, Rmdir, Seek, SeekWhat, Unlink,
};
use mortar_types::{Context, Dict, Errno, Fd, Fop, Fops, Gfid, Iatt, Pid, Value, keys};
use mortar_volume::graph::Graph;

use super::{NAMES_IN_TURN, all};

const LISTED_BYTES: u32 = 128 << 10;

/// A directory, and a name in it.
pub(super) type Name = (Gfid, Bytes);

/// The snapshot or the volume.
#[derive(Clone, Copy)]
pub(super) struct Tree<'a> {
    graph: &'a Graph,
}

fn caller() -> Context {
    Context { pid: Pid(std::process::id().cast_signed()), is_root_user: true, ..Context::default() }
}

/// Whether a copy gets the xattr that is set under this name.
pub(super) fn is_copied_xattr(name: &[u8]) -> bool {
    is_application_xattr(name) && name != keys::XATTR_SELINUX_KEPT.as_bytes()
}

impl<'a> Tree<'a> {
    pub(super) const fn of(graph: &'a Graph) -> Self {
        Self { graph }
    }

    pub(super) async fn ask<F: Fop>(self, request: F) -> Result<F::Reply, Errno> {
        self.graph.top.fop(&caller(), request).await.map_err(|failure| failure.errno)
    }

    pub(super) async fn root(self) -> Result<Iatt, Errno> {
        Ok(self
            .ask(Lookup { gfid: Gfid::ROOT, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None })
            .await?
            .stat)
    }

    /// Repeats `asking` until no brick has gone meanwhile. Distribute takes the names of a replica set that is
    /// away for absent, and a copy would lose them. ENOTCONN: a set is away.
    async fn of_all_sets<T, F>(self, asking: impl Fn() -> F) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        let (bricks, sets) = (self.graph.bricks(), self.graph.sets());
        let copies = sets.first().map_or(1, |set| set.bricks.len());
        loop {
            let watched = |brick: &Arc<BrickClient>| Some(brick.state()).filter(|_| brick.is_connected());
            let up: Vec<_> = bricks.iter().map(watched).collect();
            if !up.chunks(copies).all(|set| set.iter().any(Option::is_some))
                || !sets.iter().all(|set| set.layer.is_up())
            {
                return Err(Errno::ENOTCONN);
            }
            let answer = asking().await;
            let mut were_up = bricks.iter().zip(&up).filter_map(|(brick, state)| Some((brick, state.as_ref()?)));
            if were_up.all(|(brick, state)| brick.is_connected() && !state.has_changed().unwrap_or(true)) {
                return answer;
            }
        }
    }

    async fn look_up(self, gfid: Gfid, (parent, name): &Name) -> Result<Iatt, Errno> {
        let request = || Lookup { gfid, parent: *parent, flags: 0, name: name.clone(), xdata: None };
        Ok(self.of_all_sets(|| self.ask(request())).await?.stat)
    }

    pub(super) async fn find(self, name: &Name) -> Result<Option<Iatt>, Errno> {
        match self.look_up(Gfid::NULL, name).await {
            Err(Errno::ENOENT) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Whether the inode is there, under whatever name.
    pub(super) async fn has(self, gfid: Gfid) -> Result<bool, Errno> {
        match self.look_up(gfid, &(Gfid::NULL, Bytes::new())).await {
            Err(Errno::ENOENT | Errno::ESTALE) => Ok(false),
            found => Ok(found?.nlink > 0),
        }
    }

    /// The name of a directory. No directory may be renamed meanwhile.
    pub(super) async fn name_of(self, gfid: Gfid) -> Result<Name, Errno> {
        let (ctx, top) = (caller(), &*self.graph.top);
        let found = path::path(&ctx, top, gfid).await.ok_or(Errno::EIO)?;
        let steps = path::steps(&ctx, top, gfid, &found).await.map_err(|failure| failure.errno)?;
        steps.and_then(|mut steps| steps.pop()).ok_or(Errno::EIO)
    }

    pub(super) async fn read(self, gfid: Gfid, fd: Fd, range: Range<u64>) -> Result<Bytes, Errno> {
        let size = (range.end - range.start) as u32;
        Ok(self
            .of_all_sets(|| self.ask(Read { gfid, fd, offset: range.start, size, flags: 0, xdata: None }))
            .await?
            .data)
    }

    /// Where the hole at `offset` ends: there, if there is none or the bricks cannot tell.
    pub(super) async fn hole_end(self, gfid: Gfid, fd: Fd, offset: u64) -> u64 {
        match self.of_all_sets(|| self.ask(Seek { gfid, fd, offset, what: SeekWhat::Data, xdata: None })).await {
            Ok(found) => found.offset.max(offset),
            Err(Errno::ENXIO) => u64::MAX,
            Err(_) => offset,
        }
    }

    /// Those of applications, by the names under which they are set.
    pub(super) async fn xattrs(self, gfid: Gfid) -> Result<Dict, Errno> {
        let mut dict = self.ask(Getxattr { gfid, name: None, xdata: None }).await?.dict.unwrap_or_default();
        dict.retain(|name, _| is_application_xattr(name.as_bytes()) && name != keys::XATTR_SELINUX);
        dict.remove(keys::XATTR_SELINUX_KEPT).into_iter().for_each(|label| dict.set(keys::XATTR_SELINUX, label));
        Ok(dict)
    }

    pub(super) async fn list(self, gfid: Gfid) -> Result<Vec<Bytes>, Errno> {
        self.of_all_sets(|| self.list_once(gfid)).await
    }

    async fn list_once(self, gfid: Gfid) -> Result<Vec<Bytes>, Errno> {
        let fd = self.ask(Opendir { gfid, xdata: None }).await?.fd;
        let reading = async {
            let (mut names, mut offset) = (Vec::new(), 0);
            loop {
                let reply = self.ask(Readdir { gfid, fd, offset, size: LISTED_BYTES, xdata: None }).await?;
                let next = reply.entries.last().map(|last| last.offset).filter(|_| !reply.eof);
                names.extend(reply.entries.into_iter().map(|it| it.name).filter(|it| !matches!(&it[..], b"." | b"..")));
                let Some(next) = next else { return Ok(names) };
                offset = next;
            }
        };
        let names = reading.await;
        self.ask(Releasedir { gfid, fd, xdata: None }).await.and(names)
    }

    pub(super) async fn rename(self, old: &Name, new: &Name) -> Result<(), Errno> {
        let ((old_parent, old_name), (new_parent, new_name)) = (old.clone(), new.clone());
        self.ask(Rename { old_parent, new_parent, old_name, new_name, xdata: None }).await.map(drop)
    }

    pub(super) async fn link(self, gfid: Gfid, (new_parent, new_name): &Name) -> Result<(), Errno> {
        self.ask(Link { gfid, new_parent: *new_parent, new_name: new_name.clone(), xdata: None }).await.map(drop)
    }

    pub(super) async fn remove(self, (parent, name): Name, is_dir: bool) -> Result<(), Errno> {
        let removed = match is_dir {
            true => self.ask(Rmdir { parent, flags: 0, name, xdata: None }).await,
            false => self.ask(Unlink { parent, name, flags: 0, xdata: None }).await,
        };
        removed.map(drop).or_else(|errno| if errno == Errno::ENOENT { Ok(()) } else { Err(errno) })
    }

    /// Removes a name with all that is below it, if it is still there.
    pub(super) async fn remove_all(self, name: Name) -> Result<(), Errno> {
        let (mut level, mut dirs) = (vec![name], Vec::new());
        while !level.is_empty() {
            let mut found = Vec::new();
            for names in level.chunks(NAMES_IN_TURN) {
                found.extend(
                    all(names.iter().map(|name| self.remove_file(name)).collect()).await?.into_iter().flatten(),
                );
            }
            level = found.iter_mut().flat_map(|(_, below)| std::mem::take(below)).collect();
            dirs.push(found);
        }
        while let Some(deepest) = dirs.pop() {
            for some in deepest.chunks(NAMES_IN_TURN) {
                all(some.iter().map(|(name, _)| self.remove(name.clone(), true)).collect()).await?;
            }
        }
        Ok(())
    }

    /// Leaves a directory, and returns it with the names in it.
    async fn remove_file(self, name: &Name) -> Result<Option<(Name, Vec<Name>)>, Errno> {
        match self.find(name).await? {
            Some(dir) if dir.is_dir() => {
                Ok(Some((name.clone(), self.list(dir.gfid).await?.into_iter().map(|it| (dir.gfid, it)).collect())))
            }
            Some(_) => self.remove(name.clone(), false).await.map(|()| None),
            None => Ok(None),
        }
    }

    /// Has the bricks sync their file systems. One that is away is healed by its set, if it has one.
    pub(super) async fn sync(self) -> Result<(), Errno> {
        let (ctx, xdata) = (caller(), Some(Dict::new().with(keys::SYNC_ALSO, Value::Int(1))));
        let request = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata };
        let bricks = self.graph.bricks();
        let synced = join_all(bricks.iter().map(|it| it.call(&ctx, request.clone().into())).collect::<Vec<_>>()).await;
        let copies = self.graph.sets().first().map_or(1, |set| set.bricks.len());
        let of_set = |set: &[Result<_, mortar_types::Failure>]| {
            let failures: Vec<Errno> = set.iter().filter_map(|it| Some(it.as_ref().err()?.errno)).collect();
            let counts = |errno: &&Errno| **errno != Errno::ENOTCONN || failures.len() == set.len();
            failures.iter().find(counts).map_or(Ok(()), |errno| Err(*errno))
        };
        synced.chunks(copies).try_for_each(of_set)
    }
}
