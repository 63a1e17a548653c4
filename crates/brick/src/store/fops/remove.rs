//! UNLINK and RMDIR.

use std::os::fd::AsFd;
use std::sync::Arc;

use mortar_sys::{Loc, Result, at, xattr};
use mortar_types::fop::{ChangeReply, Rmdir, Unlink};
use mortar_types::keys::{
    GET_FILE_BLOCK_COUNT, GET_LINK_COUNT, IATT_IN_XATTR, KEEP_LAST_NAME, ONLY_INODE, REQUEST_LINK_COUNT,
    RESPONSE_LINK_COUNT, XATTR_DHT_LINKTO,
};
use mortar_types::{Context, Dict, EntryName, Errno, Gfid, Outcome, Value};
use rustix::fs::Stat;

use crate::index::Index;
use crate::intents::Intents;
use crate::store::changes::Changes;
use crate::tree::Tree;
use crate::tree::attributes::backend_iatt;
use crate::tree::fds::VirtualDir;
use crate::tree::handle_path::{HandlePath, gfid_text, hidden_path};
use crate::tree::permission::Want;
use crate::tree::resolve::{Parent, gfid_of, has_link_mode, is_dir, link_count};
use crate::tree::{permission, resolve};

/// Distribute's guards of an unlink (`dht-common.h`).
const DONT_UNLINK_FOR_OPEN_FD: &str = "dont-unlink-for-open-fd";
const UNLINK_ONLY_IF_LINKTO: &str = "unlink-only-if-dht-linkto-file";

/// What to do about a name that is its inode's last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastName {
    Goes,
    /// The name is kept, and the removal fails with EBUSY.
    Stays,
}

/// RMDIR's flag to throw away a whole tree.
pub(crate) const FLAG_TREE: i32 = 1;

/// Removes entries.
pub(crate) struct Removals<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) index: &'a Index,
    pub(crate) intents: &'a Intents,
    pub(crate) changes: Changes<'a>,
}

impl Removals<'_> {
    pub(crate) fn unlink(&self, ctx: &Context, request: Unlink) -> Outcome<ChangeReply> {
        if let Some(dir) = self.index.virtual_dir(request.parent) {
            self.index.unlink(&self.tree.inodes, dir, &request.name)?;
            return self.index_change_reply(request.parent, dir);
        }
        let name = resolve::entry_name(request.parent, request.name)?;
        let parent = self.tree.parent(request.parent)?;
        let _entries = parent.inode.lock_entries();
        let victim = parent.at(&name).stat()?;
        if is_dir(&victim) {
            return Err(Errno::EISDIR.into());
        }
        let parent_stat = parent.loc().stat()?;
        permission::permit(ctx, parent.loc(), &parent_stat, Want::CHANGE_ENTRIES)?;
        permission::permit_removal(ctx, &parent_stat, &victim)?;
        self.check_unlink_guards(&parent, &name, &victim, request.xdata.as_ref())?;
        let pre = self.tree.attributes().iatt_from(&parent.inode, parent.loc(), &parent_stat);
        let stays = request.xdata.as_ref().is_some_and(|xdata| xdata.contains(KEEP_LAST_NAME));
        let last = if stays { LastName::Stays } else { LastName::Goes };
        let _change = self.changes.name(ctx, (&parent, &name), None)?;
        let gfid = self.remove_file_entry(&parent, &name, &victim, last)?;
        if let Some(gfid) = gfid.filter(|_| victim.st_nlink > 2) {
            let handle = HandlePath::new(gfid);
            self.tree.attributes().touch_self(
                ctx,
                &self.tree.inodes.get(gfid),
                Loc::At(self.tree.root_fd(), handle.as_bytes()),
            );
        }
        self.tree.attributes().touch_parent(ctx, &parent.inode, parent.loc());
        let post = self.tree.attributes().iatt(&parent.inode, parent.loc())?;
        let xdata = unlink_answers(gfid, &victim, request.xdata.as_ref());
        Ok(ChangeReply { pre, post, xdata: Some(xdata) })
    }

    fn check_unlink_guards(
        &self,
        parent: &Parent,
        name: &EntryName,
        victim: &Stat,
        xdata: Option<&Dict>,
    ) -> Result<()> {
        let Some(xdata) = xdata else { return Ok(()) };
        let asked = |key: &str| xdata.get(key).is_some_and(|value| value.as_i64() != Some(0));
        if asked(DONT_UNLINK_FOR_OPEN_FD)
            && let Some(gfid) = gfid_of(parent.at(name))?
            && self.tree.inodes.get(gfid).open_fds() > 0
        {
            return Err(Errno::EBUSY);
        }
        if let Some(meant) = xdata.get_gfid(ONLY_INODE)
            && gfid_of(parent.at(name))?.is_some_and(|gfid| gfid != meant)
        {
            return Err(Errno::EBUSY);
        }
        if asked(UNLINK_ONLY_IF_LINKTO) && !is_linkto(victim, parent.at(name))? {
            return Err(Errno::EBUSY);
        }
        Ok(())
    }

    /// Removes a name of a file, and with the last one its handle. `stat`: the file's attributes, read under the parent's entry
    /// lock, which the caller holds. Returns the gfid when it had one.
    pub(crate) fn remove_file_entry(
        &self,
        parent: &Parent,
        name: &EntryName,
        stat: &Stat,
        last: LastName,
    ) -> Result<Option<Gfid>> {
        let loc = parent.at(name);
        let known = self.tree.known.get(stat).map(|known| known.gfid);
        let Some(gfid) = known.map_or_else(|| gfid_of(loc), |gfid| Ok(Some(gfid)))? else {
            at::unlink(parent.fd.as_fd(), name.as_bytes())?;
            return Ok(None);
        };
        let inode = self.tree.inodes.get(gfid);
        let _serial = inode.serialise();
        // Counted under the inode's lock: names in other directories come and go meanwhile.
        let is_last = self.tree.handles().is_last_name(gfid, &loc.stat()?);
        if is_last && last == LastName::Stays {
            return Err(Errno::EBUSY);
        }
        let removing = self.intents.removing()?;
        let unlink = || at::unlink(parent.fd.as_fd(), name.as_bytes());
        if is_last {
            unlink()?;
        } else {
            self.tree.notes().remove_before(&inode, parent, name, unlink)?;
        }
        removing.has_freed(parent.gfid(), name);
        // The name and the handle were the only links, so the handle is removed too.
        if is_last {
            self.changes.retire(&inode)?;
        }
        Ok(Some(gfid))
    }

    pub(crate) fn rmdir(&self, ctx: &Context, request: Rmdir) -> Outcome<ChangeReply> {
        if let Some(dir) = self.index.virtual_dir(request.parent) {
            self.index.rmdir(&self.tree.inodes, dir, &request.name)?;
            return self.index_change_reply(request.parent, dir);
        }
        let name = resolve::entry_name(request.parent, request.name)?;
        let parent = self.tree.parent(request.parent)?;
        let _entries = parent.inode.lock_entries();
        let victim = parent.at(&name).stat()?;
        if !is_dir(&victim) {
            return Err(Errno::ENOTDIR.into());
        }
        let parent_stat = parent.loc().stat()?;
        permission::permit(ctx, parent.loc(), &parent_stat, Want::CHANGE_ENTRIES)?;
        permission::permit_removal(ctx, &parent_stat, &victim)?;
        let pre = self.tree.attributes().iatt_from(&parent.inode, parent.loc(), &parent_stat);
        let gfid = gfid_of(parent.at(&name))?;
        let inode = gfid.map(|gfid| self.tree.inodes.get(gfid));
        let victim = at::open_dir(parent.fd.as_fd(), name.as_bytes())?;
        let _change = self.changes.name(ctx, (&parent, &name), None)?;
        self.changes.directory(victim.as_fd(), request.flags & FLAG_TREE != 0)?;
        let removing = self.intents.removing()?;
        if request.flags & FLAG_TREE == 0 {
            at::rmdir(parent.fd.as_fd(), name.as_bytes()).map_err(|error| match error {
                Errno::EEXIST => Errno::ENOTEMPTY,
                other => other,
            })?;
        } else {
            self.throw_away(&parent, &name, gfid)?;
        }
        removing.has_freed(parent.gfid(), &name);
        if let Some(inode) = &inode {
            self.tree.handles().remove_of_dir(inode, parent.gfid(), &name)?;
            if request.flags & FLAG_TREE == 0 {
                self.tree.removed.keep(inode.gfid, Arc::new(victim));
            }
        }
        self.tree.attributes().touch_parent(ctx, &parent.inode, parent.loc());
        let post = self.tree.attributes().iatt(&parent.inode, parent.loc())?;
        Ok(ChangeReply { pre, post, xdata: Some(Dict::new()) })
    }

    /// Moves a tree to the landfill, where the janitor takes it apart.
    fn throw_away(&self, parent: &Parent, name: &EntryName, gfid: Option<Gfid>) -> Result<()> {
        let into = |gfid: Gfid| {
            let path = hidden_path("landfill", &gfid_text(gfid));
            at::rename(parent.fd.as_fd(), name.as_bytes(), self.tree.root_fd(), &path)
        };
        match into(gfid.unwrap_or_else(Gfid::random)) {
            // An earlier tree of the same gfid waits there.
            Err(Errno::EEXIST | Errno::ENOTEMPTY) => into(Gfid::random()),
            result => result,
        }
    }

    fn index_change_reply(&self, gfid: Gfid, dir: VirtualDir) -> Outcome<ChangeReply> {
        let fd = self.index.open(dir)?;
        let stat = backend_iatt(gfid, &Loc::Fd(fd.as_fd()).stat()?);
        Ok(ChangeReply { pre: stat, post: stat, xdata: None })
    }
}

/// Whether the file is a link file of distribute: mode exactly 01000, and the xattr that names the subvolume.
pub(crate) fn is_linkto(stat: &Stat, loc: Loc<'_>) -> Result<bool> {
    Ok(has_link_mode(stat) && xattr::get(loc, XATTR_DHT_LINKTO.as_bytes())?.is_some())
}

fn unlink_answers(gfid: Option<Gfid>, victim: &Stat, request: Option<&Dict>) -> Dict {
    let asked = |key: &str| request.is_some_and(|request| request.contains(key));
    let links = link_count(victim).saturating_sub(1);
    // Real bricks always answer this one, 0 when it was not asked.
    let mut reply = Dict::new().with(GET_LINK_COUNT, Value::Uint(if asked(GET_LINK_COUNT) { links } else { 0 }));
    if asked(REQUEST_LINK_COUNT) {
        reply.set(RESPONSE_LINK_COUNT, Value::Uint(links));
    }
    if asked(GET_FILE_BLOCK_COUNT) {
        // The count that clients have seen: they subtract it from the blocks of a sharded file.
        reply.set(GET_FILE_BLOCK_COUNT, Value::Uint(backend_iatt(Gfid::NULL, victim).blocks));
    }
    if asked(IATT_IN_XATTR) {
        let mut stat = backend_iatt(gfid.unwrap_or(Gfid::NULL), victim);
        stat.nlink = stat.nlink.saturating_sub(1);
        reply.set(IATT_IN_XATTR, Value::Iatt(Box::new(stat)));
    }
    reply
}
