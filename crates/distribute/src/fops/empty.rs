//! Checks whether a directory is empty, and removes hidden leftovers that would block its removal.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{DirentPlus, Lookup, LookupReply, Opendir, Readdirp, Releasedir, Rmdir};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Outcome, Value, keys};

use crate::fops::attempts::Attempts;
use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::subvols::{Subvol, Subvols};
use crate::steps::ask::{LIST_BYTES, ask, first_page, look_at, nameless};
use crate::steps::links;
use crate::steps::lock::LockRequest;
use crate::steps::own_requests::{internal, internal_xdata};

/// Checks that directories are empty, and removes entries that no client sees.
pub(crate) struct Empties {
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) directories: Arc<Directories>,
}

impl Empties {
    /// Removes empty directories in `parent` that no listing shows because their hashed subvolume lacks them: a client
    /// was cut off while it removed or moved them. Such a directory with files is made on its hashed subvolume instead,
    /// and is listed from then on. Returns whether any was removed, perhaps by another client that removes `parent`
    /// concurrently. Stops at the first entry that listings show, since `parent` stays then.
    pub(crate) async fn remove_unlisted(&self, ctx: &Context, parent: Gfid) -> Outcome<bool> {
        self.remove_directories(&internal(ctx), parent, None).await
    }

    /// `below`: the unlisted directory that `parent` is or lies in. Without one, users can reach its visible entries.
    async fn remove_directories(&self, root: &Context, parent: Gfid, below: Option<Unlisted<'_>>) -> Outcome<bool> {
        match self.remove_directories_in(root, parent, below).await {
            // Another client has removed `parent` or an entry in it. The directory that the caller wants to remove may
            // still exist, so this error must not reach the caller.
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(true),
            outcome => outcome,
        }
    }

    async fn remove_directories_in(&self, root: &Context, parent: Gfid, below: Option<Unlisted<'_>>) -> Outcome<bool> {
        let dir = self.directories.read_locked(root, parent).await?;
        let (mut has_any, mut has_gone) = (false, false);
        for (at, subvol) in dir.set.iter() {
            for entry in first_page(root, subvol, parent).await? {
                has_any = true;
                let Some(entry) = complete(root, subvol, parent, entry).await? else {
                    has_gone = true;
                    continue;
                };
                let (name, gfid) = (entry.entry.name, entry.stat.gfid);
                if linkto::target(&entry.stat, entry.xdata.as_ref()).is_some() {
                    continue;
                }
                if !entry.stat.is_dir() {
                    return Ok(false);
                }
                let lookup = Lookup { parent, name: name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
                // In a hole of the layout, listings show what the first subvolume has.
                let home = dir.hashed(&name).or_else(|| dir.set.first_up()).ok_or(Errno::ENOTCONN)?;
                let top = below.unwrap_or(Unlisted { home: dir.set.get(home), lookup: &lookup });
                // A lookup may have made the directory visible since the last entry, and a user may have made this one.
                if below.is_none() && home == at || top.is_found(root).await {
                    return Ok(false);
                }
                // It was made here, before the parent's layout changed.
                let is_first =
                    |found: LookupReply| found.xdata.is_some_and(|xdata| xdata.contains(keys::XATTR_DHT_MDS));
                if below.is_none() && subvol.fop(root, lookup.clone()).await.is_ok_and(is_first) {
                    cov_mark::hit!(directory_at_its_former_home_stays);
                    return Ok(self.lookups.find_everywhere(root, &lookup, &dir, None).await.is_err());
                }
                let mut attempts = Attempts::default();
                while let Err(failure) = self.check(root, &dir.set, gfid).await {
                    let is_full = failure.errno == Errno::ENOTEMPTY && attempts.next().await.is_some();
                    if !is_full || !Box::pin(self.remove_directories(root, gfid, Some(top))).await? {
                        drop(self.lookups.find_everywhere(root, &lookup, &dir, None).await);
                        return Ok(false);
                    }
                }
                let removed = subvol.fop(root, Rmdir { parent, flags: 0, name, xdata: internal_xdata() }).await;
                has_gone |= match removed {
                    Err(failure) => matches!(failure.errno, Errno::ENOENT | Errno::ESTALE),
                    Ok(_) => true,
                };
            }
        }
        Ok(has_gone || !has_any)
    }

    /// Fails with ENOTEMPTY when any subvolume has more than link files in the directory. Link files that lead nowhere are
    /// removed (dht_rmdir_is_subvol_empty).
    pub(crate) async fn check(&self, ctx: &Context, set: &Arc<Subvols>, gfid: Gfid) -> Outcome<()> {
        let root = internal(ctx);
        let emptied = set.each(|_| true, |_, subvol| self.clean_links(&root, set, subvol, gfid)).await;
        for (_, outcome) in emptied.iter() {
            match outcome {
                Some(Err(failure)) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {}
                Some(Err(failure)) => return Err(failure.clone()),
                _ => {}
            }
        }
        Ok(())
    }

    async fn clean_links(&self, root: &Context, set: &Subvols, at: Arc<Subvol>, gfid: Gfid) -> Outcome<()> {
        let outcome = match at.fop(root, Opendir { gfid, xdata: None }).await {
            Ok(opened) => {
                let links = listed_links(root, &at, gfid, opened.fd).await;
                drop(at.fop(root, Releasedir { gfid, fd: opened.fd, xdata: None }).await);
                match links {
                    Ok(links) => self.remove_stale(root, set, &at, gfid, links).await,
                    Err(failure) => Err(failure),
                }
            }
            Err(failure) => Err(failure),
        };
        match outcome {
            Err(failure) if failure.errno != Errno::ENOTEMPTY => {
                // The errno depends on the moment at which another client removed the directory; a lookup gives the right
                // one.
                look_at(root, &at, gfid).await?;
                Err(failure)
            }
            outcome => outcome,
        }
    }

    /// Removes link files that lead nowhere. Fails with ENOTEMPTY at the first one that leads to its file.
    async fn remove_stale(
        &self,
        root: &Context,
        set: &Subvols,
        at: &Arc<Subvol>,
        parent: Gfid,
        links: Vec<Pointer>,
    ) -> Outcome<()> {
        for link in links {
            if link.leads_to_file(root, set, parent).await? {
                return Err(Errno::ENOTEMPTY.into());
            }
            // Another client may be giving its file this name. It makes the link file first, then the name at the data,
            // both under this lock.
            let held = self.directories.locker.lock(LockRequest::namespace(at, parent, &link.name)).await?;
            if link.leads_to_file(root, set, parent).await? {
                return Err(Errno::ENOTEMPTY.into());
            }
            match links::unlink_link(&held.context(root), at, parent, &link.name, false).await {
                Err(failure) if failure.lacks_a_brick() => return Err(failure),
                Err(failure) if failure.errno != Errno::ENOENT => return Err(Errno::ENOTEMPTY.into()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// A link file in a directory.
struct Pointer {
    name: Bytes,
    gfid: Gfid,
    target: String,
}

impl Pointer {
    async fn leads_to_file(&self, root: &Context, set: &Subvols, parent: Gfid) -> Outcome<bool> {
        let Some(target) = set.by_name(&self.target) else { return Ok(false) };
        let lookup = Lookup { parent, name: self.name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
        match set.get(target).fop(root, lookup).await {
            Ok(reply) => {
                Ok(reply.stat.gfid == self.gfid && linkto::target(&reply.stat, reply.xdata.as_ref()).is_none())
            }
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}

/// Whether any subvolume has a file below a directory.
pub(crate) async fn has_files(root: &Context, set: &Subvols, dir: Gfid) -> bool {
    for (_, subvol) in set.iter() {
        for entry in first_page(root, subvol, dir).await.unwrap_or_default() {
            let Ok(Some(entry)) = complete(root, subvol, dir, entry).await else { continue };
            let is_link = linkto::target(&entry.stat, entry.xdata.as_ref()).is_some();
            if !is_link && (!entry.stat.is_dir() || Box::pin(has_files(root, set, entry.stat.gfid)).await) {
                return true;
            }
        }
    }
    false
}

/// A directory that its hashed subvolume may lack.
#[derive(Clone, Copy)]
struct Unlisted<'a> {
    home: &'a Subvol,
    lookup: &'a Lookup,
}

impl Unlisted<'_> {
    async fn is_found(self, root: &Context) -> bool {
        // ESTALE means that the hashed subvolume lacks the parent. Only ENOENT shows that the name is missing.
        !self.home.fop(root, self.lookup.clone()).await.is_err_and(|failure| failure.errno == Errno::ENOENT)
    }
}

/// Looks up the attributes of an entry that was listed without a gfid, as a replica set does when it does not know
/// which copy is good. `None`: the entry no longer exists.
async fn complete(root: &Context, at: &Arc<Subvol>, parent: Gfid, entry: DirentPlus) -> Outcome<Option<DirentPlus>> {
    if !entry.stat.gfid.is_null() {
        return Ok(Some(entry));
    }
    let lookup = Lookup { parent, name: entry.entry.name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
    match at.fop(root, lookup).await {
        Ok(reply) => Ok(Some(DirentPlus { stat: reply.stat, xdata: reply.xdata, ..entry })),
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// All link files that a subvolume has in a directory. Fails with ENOTEMPTY when it has anything else there.
async fn listed_links(root: &Context, at: &Arc<Subvol>, gfid: Gfid, fd: Fd) -> Outcome<Vec<Pointer>> {
    let (mut offset, mut links) = (0, Vec::new());
    loop {
        let xdata = Some(Dict::new().with(keys::XATTR_DHT_LINKTO, Value::Uint(256)));
        let page = at.fop(root, Readdirp { gfid, fd, offset, size: LIST_BYTES, xdata }).await?;
        let last = page.entries.last().map(|last| last.entry.offset);
        for entry in page.entries {
            if matches!(&entry.entry.name[..], b"." | b"..") {
                continue;
            }
            let Some(entry) = complete(root, at, gfid, entry).await? else { continue };
            let Some(target) = linkto::target(&entry.stat, entry.xdata.as_ref()) else {
                return Err(Errno::ENOTEMPTY.into());
            };
            let (gfid, target) = (entry.stat.gfid, target.to_owned());
            links.push(Pointer { name: entry.entry.name, gfid, target });
        }
        match last {
            Some(last) if !page.eof => offset = last,
            _ => return Ok(links),
        }
    }
}
