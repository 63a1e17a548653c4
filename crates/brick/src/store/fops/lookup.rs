//! LOOKUP, and finding out which inode a name belongs to.

use std::os::fd::AsFd;

use mortar_sys::{Loc, Result};
use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::keys::{GFID_REQ, GFIDLESS_LOOKUP, UNLINKED_LOOKUP};
use mortar_types::{Context, Dict, EntryName, Errno, Failure, Gfid, Iatt, InvalidName, Outcome, Pid, Value, keys};

use crate::index::Index;
use crate::store::fops::xdata_answers::{Subject, XdataAnswers};
use crate::tree::Tree;
use crate::tree::attributes::backend_iatt;
use crate::tree::fds::VirtualDir;
use crate::tree::handle_path::HIDDEN_DIR;
use crate::tree::permission::Want;
use crate::tree::resolve::{InodePath, is_dir};
use crate::tree::{identities, permission};

/// The two names that every directory has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dots {
    Itself,
    Above,
}

impl Dots {
    pub(crate) fn of(name: &[u8]) -> Option<Self> {
        match name {
            b"." => Some(Self::Itself),
            b".." => Some(Self::Above),
            _ => None,
        }
    }
}

/// Finds names and inodes.
pub(crate) struct Lookups<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) index: &'a Index,
    pub(crate) answers: XdataAnswers<'a>,
    /// Device and inode number of `.glusterfs`, which is never an answer, whatever path leads to it.
    pub(crate) hidden: (u64, u64),
}

impl Lookups<'_> {
    pub(crate) fn lookup(&self, ctx: &Context, request: Lookup) -> Outcome<LookupReply> {
        let xdata = request.xdata.as_ref();
        let result = if request.name.is_empty() {
            if ctx.pid == Pid::SELF_HEAL_DAEMON {
                self.tree.forget_if_displaced(request.gfid)?;
            }
            self.lookup_by_gfid(request.gfid, xdata)
        } else if let Some(reply) = self.index_lookup_named(request.parent, &request.name)? {
            Ok(reply)
        } else {
            self.lookup_by_name(ctx, request.parent, request.name, xdata)
        };
        // A replica that lacks the name still reports whether its index has something to heal.
        result.map_err(|failure| self.with_link_count(failure, xdata))
    }

    fn with_link_count(&self, mut failure: Failure, xdata: Option<&Dict>) -> Failure {
        if failure.errno == Errno::ENOENT && failure.xdata.is_none() {
            let mut reply = Dict::new();
            self.answers.link_count(xdata, &mut reply);
            failure.xdata = (!reply.is_empty()).then_some(reply);
        }
        failure
    }

    fn lookup_by_name(
        &self,
        ctx: &Context,
        parent: Gfid,
        name: bytes::Bytes,
        xdata: Option<&Dict>,
    ) -> Outcome<LookupReply> {
        if let Some(dots) = Dots::of(&name) {
            return self.lookup_dots(ctx, parent, dots, xdata);
        }
        let name = EntryName::new(name).map_err(InvalidName::errno)?;
        if parent.is_root() && name.as_bytes() == HIDDEN_DIR {
            return Err(Errno::EPERM.into());
        }
        let parent = self.tree.parent(parent)?;
        // One system call tells that a name is missing, and need not wait.
        if parent.inode.are_entries_changing()
            && let Err(errno) = parent.at(&name).stat()
            && !parent.inode.memory().has_replaced_names
        {
            return Err(errno.into());
        }
        let entries = parent.inode.read_entries();
        let now = identities::now();
        let stat = parent.at(&name).stat()?;
        if (stat.st_dev, stat.st_ino) == self.hidden {
            return Err(Errno::ENOENT.into());
        }
        let parent_stat = parent.loc().stat()?;
        permission::permit(ctx, parent.loc(), &parent_stat, Want::SEARCH)?;
        let postparent = self.tree.attributes().iatt_from(&parent.inode, parent.loc(), &parent_stat);
        let gfid_req = xdata.and_then(|xdata| xdata.get_gfid(GFID_REQ)).filter(|gfid| !gfid.is_null());
        let inode = match self.tree.handles().identify(&parent, &name, &stat, gfid_req) {
            Ok(inode) => inode,
            Err(Errno::ENODATA) if xdata.is_some_and(|xdata| xdata.contains(GFIDLESS_LOOKUP)) => {
                let stat = backend_iatt(Gfid::NULL, &stat);
                return Ok(LookupReply { stat, postparent, xdata: Some(Dict::new()) });
            }
            Err(error) => return Err(error.into()),
        };
        let loc = parent.at(&name);
        let iatt = self.tree.attributes().iatt_from(&inode, loc, &stat);
        self.tree.attributes().remember(&inode, &stat, now);
        let reply = self.answers.all(&Subject { inode: &inode, loc, stat: &stat }, xdata)?;
        drop(entries);
        if ctx.pid == Pid::SELF_HEAL_DAEMON && !is_dir(&stat) {
            self.tree.notes().settle(&inode, &parent, &name);
        }
        Ok(LookupReply { stat: iatt, postparent, xdata: Some(reply) })
    }

    /// By `.` libgfapi sees whether a directory is still there, and NFS servers go up by `..`.
    fn lookup_dots(&self, ctx: &Context, parent: Gfid, dots: Dots, xdata: Option<&Dict>) -> Outcome<LookupReply> {
        let parent = self.tree.parent(parent)?;
        let parent_stat = parent.loc().stat()?;
        permission::permit(ctx, parent.loc(), &parent_stat, Want::SEARCH)?;
        let postparent = self.tree.attributes().iatt_from(&parent.inode, parent.loc(), &parent_stat);
        let found = match dots {
            Dots::Itself => parent,
            // What lies above a brick has no gfid (observed on 10.3).
            Dots::Above if parent.gfid().is_root() => return Err(Errno::ENODATA.into()),
            Dots::Above => self.tree.parent(self.tree.dir_handle(parent.gfid())?.parent)?,
        };
        let (inode, loc) = (&found.inode, found.loc());
        let stat = loc.stat()?;
        let reply = self.answers.all(&Subject { inode, loc, stat: &stat }, xdata)?;
        Ok(LookupReply { stat: self.tree.attributes().iatt_from(inode, loc, &stat), postparent, xdata: Some(reply) })
    }

    fn lookup_by_gfid(&self, gfid: Gfid, xdata: Option<&Dict>) -> Outcome<LookupReply> {
        if let Some(reply) = self.index_lookup(gfid, xdata)? {
            return Ok(reply);
        }
        // A stale handle is answered like a missing one. A lookup by name may still find the directory.
        let (node, found) = self.tree.find_with_stat(gfid).map_err(|error| match error {
            Errno::ESTALE => Errno::ENOENT,
            other => other,
        })?;
        let loc = node.loc();
        let stat = match found {
            Some(stat) => stat,
            None => loc.stat()?,
        };
        match &node.place {
            InodePath::File(_) if stat.st_nlink == 1 && self.tree.handles().drop_orphan(&node.inode)? => {
                return Err(Errno::ENOENT.into());
            }
            InodePath::Unlinked(_) if !xdata.is_some_and(|xdata| xdata.contains(UNLINKED_LOOKUP)) => {
                return Err(Errno::ENOENT.into());
            }
            _ => {}
        }
        let iatt = self.tree.attributes().iatt_from(&node.inode, loc, &stat);
        let reply = self.answers.all(&Subject { inode: &node.inode, loc, stat: &stat }, xdata)?;
        Ok(LookupReply { stat: iatt, postparent: Iatt::default(), xdata: Some(reply) })
    }

    /// A lookup in the index's virtual directories; `None`: the gfid is not one of theirs. GlusterFS's self-heal daemon
    /// asks which kind of directory it is and sweeps nothing without an answer (`index.c: index_lookup_wrapper`).
    fn index_lookup(&self, gfid: Gfid, xdata: Option<&Dict>) -> Result<Option<LookupReply>> {
        let Some(dir) = self.index.virtual_dir(gfid) else { return Ok(None) };
        let fd = self.index.open(dir)?;
        let stat = backend_iatt(gfid, &Loc::Fd(fd.as_fd()).stat()?);
        let mut reply = Dict::new();
        if xdata.is_some_and(|xdata| xdata.contains(keys::INDEX_TYPE_REQUEST)) {
            // 1: entries are gfids to heal; 2: entries are directories of changed names.
            let kind = if dir == VirtualDir::EntryChanges { 2 } else { 1 };
            reply.set(keys::INDEX_TYPE_RESPONSE, Value::Uint(kind));
        }
        Ok(Some(LookupReply { stat, postparent: Iatt::default(), xdata: Some(reply) }))
    }

    fn index_lookup_named(&self, parent: Gfid, name: &[u8]) -> Result<Option<LookupReply>> {
        let Some(dir) = self.index.virtual_dir(parent) else { return Ok(None) };
        let (gfid, stat) = self.index.lookup(dir, name)?;
        let fd = self.index.open(dir)?;
        let postparent = backend_iatt(parent, &Loc::Fd(fd.as_fd()).stat()?);
        Ok(Some(LookupReply { stat: backend_iatt(gfid, &stat), postparent, xdata: Some(Dict::new()) }))
    }
}
