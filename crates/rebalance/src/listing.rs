//! Reads a directory of one subvolume to its end, with the attributes that distinguish files from link files.

use mortar_logic::distribute::linkto::Phase;
use mortar_types::fop::{DirentPlus, Opendir, Readdirp, Releasedir};
use mortar_types::{Dict, Fd, FileType, Gfid, Iatt, Value, keys};

use bytes::Bytes;

use super::look::interpret;
use super::{Error, File, Mover, Subvolume};

/// One page, in bytes, as GlusterFS's own crawlers ask for.
const PAGE_BYTES: u32 = 128 << 10;

/// A name of a directory.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) name: Bytes,
    pub(super) stat: Iatt,
    /// For a link file: the subvolume that it points to.
    pub(super) link: Option<String>,
    /// The file is marked as being copied to another subvolume.
    pub(super) is_copied: bool,
    /// The file has a link xattr but no marks in its mode: a move is starting, or was interrupted. Set only with
    /// [`Listing::with_all_xattrs`], because Mortar's bricks otherwise read the link xattr of marked files only.
    pub(super) has_pointer: bool,
}

impl Entry {
    pub(super) fn is_dir(&self) -> bool {
        self.stat.file_type() == Some(FileType::Directory)
    }
}

/// A directory that is open at one subvolume. Must be [`Self::close`]d, unless a page has failed.
pub(super) struct Listing<'a> {
    mover: Mover,
    at: &'a Subvolume,
    dir: Gfid,
    /// `None` once the directory is closed.
    fd: Option<Fd>,
    /// Where the next page begins; `None` after the last one.
    next: Option<u64>,
    questions: Dict,
}

impl<'a> Listing<'a> {
    /// `None` when the directory is not there.
    pub(super) async fn open(at: &'a Subvolume, dir: Gfid) -> Result<Option<Self>, Error> {
        let mover = Mover::new();
        let opened = mover.find(at, Opendir { gfid: dir, xdata: None }).await?;
        let questions = Dict::new().with(keys::XATTR_DHT_LINKTO, Value::Uint(256));
        Ok(opened.map(|opened| Self { mover, at, dir, fd: Some(opened.fd), next: Some(0), questions }))
    }

    /// Asks for all xattrs of each entry, which costs the bricks more time.
    pub(super) fn with_all_xattrs(mut self) -> Self {
        self.questions.set(keys::LIST_XATTR, Value::Uint(1));
        self
    }

    /// The next names; `None` at the end. A failure closes the directory, so that the caller can return at once.
    pub(super) async fn page(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let page = self.read_page().await;
        if page.is_err() {
            self.release().await;
        }
        page
    }

    async fn read_page(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let (Some(fd), Some(offset)) = (self.fd, self.next) else { return Ok(None) };
        let xdata = Some(self.questions.clone());
        let request = Readdirp { gfid: self.dir, fd, offset, size: PAGE_BYTES, xdata };
        let page = self.mover.must(self.at, request).await?;
        let last = page.entries.last().map(|entry| entry.entry.offset);
        self.next = last.filter(|last| !page.eof && *last != offset);
        let mut entries = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            if !matches!(&entry.entry.name[..], b"." | b"..") {
                entries.extend(self.complete(entry).await?);
            }
        }
        Ok(Some(entries))
    }

    /// Asks for the attributes of an entry that came without them. `None`: it is gone.
    async fn complete(&self, entry: DirentPlus) -> Result<Option<Entry>, Error> {
        let name = entry.entry.name;
        let look = if entry.stat.gfid == Gfid::NULL {
            let file = File { parent: self.dir, name: name.clone(), gfid: Gfid::NULL };
            let Some(look) = self.mover.look_at_name(&file, self.at, false).await? else { return Ok(None) };
            look
        } else {
            interpret(entry.stat, entry.xdata.as_ref())
        };
        let (is_copied, has_pointer) = match look.phase() {
            Phase::Copying => (true, false),
            Phase::Resting => (false, look.points_to.is_some()),
            Phase::Moved => (false, false),
        };
        let link = look.points_to.filter(|_| !is_copied && !has_pointer);
        Ok(Some(Entry { name, stat: look.stat, link, is_copied, has_pointer }))
    }

    pub(super) async fn close(mut self) {
        self.release().await;
    }

    async fn release(&mut self) {
        let Some(fd) = self.fd.take() else { return };
        // A failed close does not affect the entries that were read.
        let _closed = self.mover.must(self.at, Releasedir { gfid: self.dir, fd, xdata: None }).await;
    }
}

#[cfg(test)]
mod tests {
    use mortar_fakes::{Brick, Fault};
    use mortar_types::{Errno, FopKind};

    use super::*;

    #[tokio::test]
    async fn a_listing_that_fails_closes_its_directory_once() {
        let brick = Brick::new("v-client-0");
        brick.set_plan(
            |call| if call.request.kind() == FopKind::Readdirp { Fault::Fail(Errno::EIO) } else { Fault::None },
        );
        let subvolume = Subvolume::plain(brick.connect());
        let mut listing = Listing::open(&subvolume, Gfid::ROOT).await.expect("opens").expect("is there");
        listing.page().await.expect_err("the brick refuses");
        assert_eq!(brick.take_kinds(), [FopKind::Opendir, FopKind::Readdirp, FopKind::Releasedir]);
        listing.close().await;
        assert!(brick.take_kinds().is_empty());
    }
}
