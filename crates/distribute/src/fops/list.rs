//! Directory listings: one subvolume after the other, each name once (`dht-common.c` dht_readdirp_cbk, dht_opendir).
//!
//! Link files are left out, and so are directories where they do not belong. A file that moves during the listing would
//! be listed twice or not at all. So names are remembered with the subvolume that gave them, and where files may be
//! moving, all subvolumes are asked a second time for names that were not listed yet.
//!
//! A listing is complete or ends with an error: `rsync --delete` and mail servers take a name that is not listed for one
//! that was removed. A subvolume that does not answer is asked again in the second round, after the others. If it is
//! still away, the listing fails there.

mod repair;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::OptionFuture;
use mortar_logic::distribute::{linkto, offset};
use mortar_types::fop::{
    AckReply, DirentPlus, Fsyncdir, Lookup, OpenReply, Opendir, Readdir, ReaddirReply, Readdirp, ReaddirpReply,
};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Iatt, Outcome, Remarks, Reply, Request, SubvolId, Value, keys};

use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::fds::{Fds, OpenFd, Opened};
use crate::state::members::{Members, is_own};
use crate::state::memory::Dir;
use crate::state::subvols::{Subvol, Subvols, failures, worst};
use crate::steps::ask::{ask, nameless};
use crate::steps::own_requests::{internal, strip_own_keys};
use crate::steps::replaced::Mark;
use crate::steps::{former_names, replaced};

/// Lists directories.
pub(crate) struct Listings {
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) members: Arc<Members>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) directories: Arc<Directories>,
}

impl Listings {
    pub(crate) fn new(lookups: &Arc<Lookups>, fds: &Arc<Fds>) -> Self {
        Self {
            lookups: Arc::clone(lookups),
            members: Arc::clone(&lookups.members),
            fds: Arc::clone(fds),
            directories: Arc::clone(&lookups.directories),
        }
    }

    pub(crate) async fn opendir(&self, ctx: &Context, request: &Opendir) -> Outcome<Reply> {
        let set = self.members.set();
        let replies = set.broadcast(ctx, |_| true, request).await;
        let opened: Vec<_> = replies
            .iter()
            .filter_map(|(id, reply)| match reply {
                Some(Ok(reply)) => Some((Arc::clone(set.get(id)), reply.fd)),
                _ => None,
            })
            .collect();
        if opened.is_empty() {
            return Err(worst(failures(&replies)));
        }
        let fd = self.fds.register(Opened { ctx, gfid: request.gfid, flags: 0, is_dir: true, at: opened });
        Ok(OpenReply { fd, xdata: None }.into())
    }

    pub(crate) async fn readdirp(&self, ctx: &Context, request: Readdirp) -> Outcome<Reply> {
        let (entries, eof) = self.list(ctx, request).await?;
        Ok(ReaddirpReply { entries, eof, xdata: None }.into())
    }

    /// Asks for attributes, too, because only they show which entries are link files.
    pub(crate) async fn readdir(&self, ctx: &Context, request: Readdir) -> Outcome<Reply> {
        let Readdir { gfid, fd, offset, size, xdata } = request;
        let (entries, eof) = self.list(ctx, Readdirp { gfid, fd, offset, size, xdata }).await?;
        let entries = entries.into_iter().map(|entry| entry.entry).collect();
        Ok(ReaddirReply { entries, eof, xdata: None }.into())
    }

    pub(crate) async fn list(&self, ctx: &Context, request: Readdirp) -> Outcome<(Vec<DirentPlus>, bool)> {
        let Readdirp { gfid, fd, size, .. } = request;
        let open = self.open_directory(ctx, gfid, fd).await?;
        if open.listing.lock().is_raw && request.offset != 0 {
            return self.list_raw(ctx, &open, request).await;
        }
        if request.offset == 0 {
            open.listing.lock().restart();
        } else {
            open.listing.lock().rewind(request.offset);
        }
        let dir = self.listed_dir(ctx, gfid, &open).await?;
        let set = &dir.set;
        // A leg is one pass over one subvolume. The first round has legs 0..n, the second n..2n.
        let legs = 2 * set.len();
        let (mut leg, mut place) = resume_at(&open, request.offset, legs);
        let mut xdata = request.xdata.unwrap_or_default();
        xdata.set(keys::XATTR_DHT_LINKTO, Value::Uint(256));
        xdata.set(replaced::XATTR, Value::Uint(1024));
        while leg < legs {
            let id = SubvolId(leg % set.len());
            let is_second_round = leg >= set.len();
            if leg == set.len() && place == 0 {
                Box::pin(self.repair(&open, &dir)).await;
            }
            if is_second_round && place == 0 && !self.goes_again(&open, &dir, id) {
                leg += 1;
                continue;
            }
            if self.skips_removed(&open, set.get(id), is_second_round) {
                (leg, place) = (leg + 1, 0);
                continue;
            }
            let mut page = match page(ctx, &open, set.get(id), place, size, &xdata).await {
                Ok(page) => page,
                // Retry in the second round. That needs a real fd, which remembers the subvolumes that were skipped.
                Err(failure)
                    if failure.errno == Errno::ENOTCONN && !is_second_round && !fd.is_anonymous() && set.any_up() =>
                {
                    open.listing.lock().unlisted.insert(id);
                    (leg, place) = (leg + 1, 0);
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let next = page.entries.last().map(|entry| entry.entry.offset);
            let eof = page.eof || next.is_none();
            check_doubted_links(ctx, set.get(id), open.gfid, &mut page.entries).await?;
            let page = without_former_names_in(ctx, set, open.gfid, page.entries).await;
            let page = self.after_renames(ctx, gfid, page).await;
            let entries = shown(ctx, &open, &dir, (id, leg), page);
            for entry in &entries {
                let name = &entry.entry.name;
                if !entry.stat.is_dir() && dir.hashed(name) != Some(id) {
                    self.lookups.memories.misplaced.insert((gfid, bytes::Bytes::copy_from_slice(name)), ());
                }
            }
            let ends_all = eof && leg + 1 == legs;
            if let Some(last) = entries.last() {
                if eof {
                    open.listing.lock().ended = Some((last.entry.offset, leg + 1));
                }
                return Ok((entries, ends_all));
            }
            match next.filter(|_| !eof) {
                Some(next) => place = next,
                None => (leg, place) = (leg + 1, 0),
            }
        }
        Ok((Vec::new(), true))
    }

    /// Finishes the renames that were left half-way, and shows their names as they are then.
    async fn after_renames(&self, ctx: &Context, parent: Gfid, mut page: Vec<DirentPlus>) -> Vec<DirentPlus> {
        let may_lose_name = |entry: &DirentPlus| {
            let mark = Mark::of(entry.xdata.as_ref())?;
            let name = mark.old.or_else(|| (mark.replaced == entry.stat.gfid).then_some(mark.new));
            name.filter(|name| name.0 == parent && name.1 == entry.entry.name)
        };
        let names: Vec<_> = page.iter().filter(|_| !ctx.pid.is_internal()).filter_map(may_lose_name).collect();
        for (parent, name) in names {
            let lookup = Lookup { parent, name, ..nameless(Gfid::NULL) };
            match Box::pin(self.lookups.find(&internal(ctx), &lookup)).await {
                Err(failure) if failure.errno == Errno::ENOENT => {
                    cov_mark::hit!(listing_finishes_a_rename);
                    page.retain(|entry| entry.entry.name != lookup.name);
                }
                Err(_) => {}
                Ok(found) => {
                    let Iatt { gfid, ino, .. } = found.reply.stat;
                    for entry in
                        page.iter_mut().filter(|entry| entry.entry.name == lookup.name && entry.stat.gfid != gfid)
                    {
                        cov_mark::hit!(listing_shows_the_renamed_file);
                        (entry.stat.gfid, entry.entry.ino) = (gfid, ino);
                    }
                }
            }
        }
        page
    }

    /// The open directory behind `fd`. If the caller has not opened the directory, it is opened for this call.
    async fn open_directory(&self, ctx: &Context, gfid: Gfid, fd: Fd) -> Outcome<Arc<OpenFd>> {
        if let Some(open) = self.fds.get(ctx, gfid, fd, true)? {
            return Ok(open);
        }
        let Reply::OpenReply(opened) = self.opendir(ctx, &Opendir { gfid, xdata: None }).await? else {
            return Err(Errno::EPROTO.into());
        };
        let open = self.fds.get(ctx, gfid, opened.fd, true)?;
        self.fds.release(opened.fd);
        Ok(open.ok_or(Errno::EBADF)?)
    }

    /// Whether a subvolume is listed a second time: it did not answer, or files may have moved from a subvolume that was
    /// not yet listed to one that was.
    fn goes_again(&self, open: &OpenFd, dir: &Dir, id: SubvolId) -> bool {
        let again = dir.set.len() > 1 && self.directories.may_be_moving(dir);
        let mut listing = open.listing.lock();
        listing.again |= again;
        listing.again || listing.unlisted.contains(&id)
    }

    /// Whether the listing leaves out a subvolume that was removed from the volume meanwhile. Its files have moved to the
    /// others, so that is right only if all of those are listed a second time.
    fn skips_removed(&self, open: &OpenFd, subvol: &Arc<Subvol>, is_second_round: bool) -> bool {
        if self.members.set().id_of(subvol).is_some() {
            return false;
        }
        let mut listing = open.listing.lock();
        listing.again |= !is_second_round;
        listing.again
    }

    /// Continues a listing that began while the layer had only one subvolume, with that subvolume's own offsets.
    async fn list_raw(&self, ctx: &Context, open: &OpenFd, mut request: Readdirp) -> Outcome<(Vec<DirentPlus>, bool)> {
        let only = self.members.only.get().ok_or(Errno::EBADF)?;
        request.fd = open.at(only).await?;
        let reply = only.fop(ctx, request).await?;
        Ok((reply.entries, reply.eof))
    }

    async fn listed_dir(&self, ctx: &Context, gfid: Gfid, open: &OpenFd) -> Outcome<Arc<Dir>> {
        let begun = open.listing.lock().dir.clone();
        if let Some(dir) = begun {
            return Ok(dir);
        }
        let dir = self.directories.get(ctx, gfid).await?;
        open.listing.lock().dir = Some(Arc::clone(&dir));
        Ok(dir)
    }

    /// Syncs a directory on the subvolumes that the volume has now, which may be others than at the time of the open.
    pub(crate) async fn fsyncdir(&self, ctx: &Context, request: Fsyncdir) -> Outcome<Reply> {
        let open = self.fds.get(ctx, request.gfid, request.fd, true)?;
        let (set, open, request) = (self.members.set(), open.as_ref(), &request);
        let synced = set.iter().map(|(_, subvol)| async move {
            let fd = match OptionFuture::from(open.map(|open| open.at(subvol))).await.unwrap_or(Ok(Fd::ANONYMOUS)) {
                Ok(fd) => fd,
                // The subvolume lacks the directory. It may have to report that a power cut took it, with new names.
                Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                    let asked = subvol.fop(ctx, Fsyncdir { fd: Fd::ANONYMOUS, ..request.clone() }).await;
                    return asked.err().filter(|failure| failure.errno == Errno::EIO).map_or(Ok(()), Err);
                }
                Err(failure) => return Err(failure),
            };
            let reply = subvol.fop(ctx, Fsyncdir { fd, ..request.clone() }).await?;
            match &Remarks::of(reply.xdata.as_ref()).still_removed[..] {
                [] => Ok(()),
                names => Box::pin(self.check_removed(ctx, request.gfid, names)).await,
            }
        });
        // Names on a subvolume that is away may not be on its disks, whether or not the directory was open there.
        let outcomes = futures::future::join_all(synced).await;
        let failed: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
        // A loss is reported only once, so it must not hide behind a failure after which the sync is repeated.
        if failed.is_empty() { Ok(AckReply { xdata: None }.into()) } else { Err(worst(&failed)) }
    }

    /// Fails if a power cut may have brought back one of the removed `names`, and a rebalance has moved it since.
    async fn check_removed(&self, ctx: &Context, parent: Gfid, names: &[Bytes]) -> Outcome<()> {
        if self.directories.current_commit(&internal(ctx)).await == Ok(0) {
            return Ok(());
        }
        for name in names {
            if !matches!(self.lookups.find_anywhere(ctx, &(parent, name.clone())).await, Ok(None)) {
                cov_mark::hit!(removed_name_is_on_another_subvolume);
                return Err(Errno::EIO.into());
            }
        }
        Ok(())
    }

    /// RELEASE and RELEASEDIR, also of fds that were passed through while the layer had only one subvolume.
    pub(crate) async fn release(&self, ctx: &Context, fd: Fd, request: Request) -> Outcome<Reply> {
        if !self.fds.release(fd)
            && !is_own(fd)
            && let Some(only) = self.members.only.get()
        {
            return only.call(ctx, request).await;
        }
        Ok(AckReply { xdata: None }.into())
    }
}

/// Looks up the link files that a replica set has listed without a gfid, because their copy may be stale. If that copy has
/// missed the end of a move, the entry is the file itself and must be shown.
async fn check_doubted_links(ctx: &Context, at: &Arc<Subvol>, parent: Gfid, entries: &mut [DirentPlus]) -> Outcome<()> {
    let doubted = entries.iter_mut().filter(|entry| entry.stat.gfid.is_null() && linkto::may_be_link(&entry.stat));
    let checks = doubted.map(|entry| async move {
        let lookup = Lookup { parent, name: entry.entry.name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
        match at.fop(&Context::internal(ctx.pid), lookup).await {
            Ok(found) if !linkto::may_be_link(&found.stat) => {
                (entry.stat.mode, entry.xdata) = (found.stat.mode, None);
                Ok(())
            }
            Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Err(failure),
            _ => Ok(()),
        }
    });
    futures::future::join_all(checks.collect::<Vec<_>>()).await.into_iter().collect()
}

/// The leg with which a listing goes on after the caller's offset, and the place in that leg.
fn resume_at(open: &OpenFd, after: u64, legs: usize) -> (usize, u64) {
    match open.listing.lock().ended {
        Some((last, next)) if after != 0 && after == last => (next, 0),
        _ => {
            let (leg, place) = offset::decode(after, legs);
            (leg.0, place)
        }
    }
}

/// One page of a subvolume's listing. The page is empty if the subvolume lacks the directory.
async fn page(
    ctx: &Context,
    open: &OpenFd,
    subvol: &Arc<Subvol>,
    offset: u64,
    size: u32,
    xdata: &Dict,
) -> Outcome<ReaddirpReply> {
    let listed = match open.at(subvol).await {
        Ok(fd) => subvol.fop(ctx, Readdirp { gfid: open.gfid, fd, offset, size, xdata: Some(xdata.clone()) }).await,
        Err(failure) => Err(failure),
    };
    match listed {
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
            Ok(ReaddirpReply { entries: Vec::new(), eof: true, xdata: None })
        }
        listed => listed,
    }
}

/// Removes names that a mover left behind when it died. The subvolume that has the file now lists them, if they still
/// exist.
async fn without_former_names_in(ctx: &Context, set: &Subvols, parent: Gfid, page: Vec<DirentPlus>) -> Vec<DirentPlus> {
    let is_moving = |entry: &DirentPlus| linkto::copied_to(&entry.stat, entry.xdata.as_ref()).is_some();
    if !page.iter().any(is_moving) {
        return page;
    }
    let judged = page.into_iter().map(|entry| async move {
        let at = (parent, &entry.entry.name);
        let left = former_names::is_former_name(ctx, set, at, &entry.stat, entry.xdata.as_ref()).await;
        (!left).then_some(entry)
    });
    futures::future::join_all(judged).await.into_iter().flatten().collect()
}

/// Filters a page for the caller: drops link files, repeated names, and directories outside their hashed subvolume.
fn shown(
    ctx: &Context,
    open: &OpenFd,
    dir: &Dir,
    (id, leg): (SubvolId, usize),
    page: Vec<DirentPlus>,
) -> Vec<DirentPlus> {
    let is_internal = ctx.pid.is_internal();
    let mut listing = open.listing.lock();
    let first_up = dir.set.first_up();
    let belongs = |name: &Bytes| match dir.hashed(name).filter(|hashed| dir.set.get(*hashed).is_up()) {
        Some(hashed) => hashed == id,
        None => first_up == Some(id),
    };
    let mut shown = Vec::with_capacity(page.len());
    for mut entry in page {
        entry.entry.offset = offset::encode(entry.entry.offset, SubvolId(leg), 2 * dir.set.len());
        let name = &entry.entry.name;
        if matches!(&name[..], b"." | b"..") {
            if leg == 0 && listing.is_new(leg, &entry.entry) {
                shown.push(entry);
            }
            continue;
        }
        let is_link = linkto::target(&entry.stat, entry.xdata.as_ref()).is_some();
        if leg < dir.set.len() && !entry.stat.is_dir() && is_link == (dir.hashed(name) == Some(id)) {
            listing.note_misplaced(name, is_link);
        }
        if is_link {
            continue;
        }
        if entry.stat.is_dir() && leg < dir.set.len() && !belongs(name) {
            listing.awaits(name);
            continue;
        }
        if !listing.is_new(leg, &entry.entry) {
            continue;
        }
        linkto::strip(&mut entry.stat);
        if entry.stat.is_dir() && !is_internal {
            // A directory's times are the latest of all subvolumes, which only a lookup knows. Programs that see other
            // times in a listing take the directory for changed (tar).
            entry.stat = Iatt { gfid: entry.stat.gfid, ..Iatt::default() };
        }
        if !is_internal && Mark::of(entry.xdata.as_ref()).is_some_and(|mark| mark.is_about((dir.gfid, name))) {
            // Only a lookup can tell which file has the name, and it removes the other one.
            entry.stat = Iatt { gfid: entry.stat.gfid, ..Iatt::default() };
        }
        strip_own_keys(&mut entry.xdata);
        shown.push(entry);
    }
    shown
}
