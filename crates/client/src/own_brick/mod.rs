//! Reads a brick's files directly, if its directory is on this machine and visible to this process.
//!
//! The brick reports its location in SETVOLUME ([`BrickPlace`]), and the client checks that it finds the same directory
//! there. From then on a read is a `pread` of the inode's handle, with the same reply that the brick would give.
//! Anything unusual goes to the brick: files that have no name left or are moving to another subvolume, and every
//! error.
//!
//! **Why a direct read is never staler than a read through the brick.** The brick caches no contents: a write is in the
//! file before it is answered, and the intent log holds only copies. A `pread` therefore sees every change that the
//! brick has made. But it misses changes that another client has answered early and not yet sent, and it still works
//! when the brick hangs. So an inode may be read directly (its *way* is open) only for [`OPEN_FOR`] after a request for
//! it that the brick answered on this connection, counted from before the request was sent:
//!
//! - The request made the brick fetch the changes that other clients had answered early. The brick also recorded that
//!   this client uses the inode (`brick::upcall`), and remembers that for at least a second. It lets no client claim
//!   the inode for the next 2 s (`apart_after`), or the whole brick for 21 s (`alone_after`).
//! - If the brick must forget this client sooner, for lack of memory, it recalls the inode first. A recall of the inode
//!   or of everything ends the way before any layer above gets the recall, and so before it is answered. The reply to a
//!   request from before the recall opens no way.
//! - A brick that hangs opens no ways, and other clients go on without a brick only after it has been silent for a
//!   second. When the brick's process ends, the connection and all its ways end too. The other bricks then recall what
//!   other clients write to their copies, and replicate checks which copies are good before it reads again.
//!
//! After each read the client checks that the way is still open, so a process that was suspended in between cannot
//! return old data.
//!
//! The brick does not see these reads, so its counters do not include them.

mod ways;

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use mortar_sys::at::{self, OpenFlags};
use mortar_sys::brick_file::{HandlePath, MDATA_BYTES, apply, backend_iatt, decode_mdata};
use mortar_sys::brick_place::BrickPlace;
use mortar_sys::{Loc, Result, file, xattr};
use mortar_types::fop::{Read, ReadReply};
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{Errno, FileType, Gfid, Recalled, Request, keys};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use ways::{OPEN_FOR, Pass, Ways};

pub(crate) use ways::PendingAnswer;

/// The largest direct read. Mounts ask for less, and the brick has its own rules for larger reads.
const READ_BYTES_MAX: u32 = 1 << 20;

/// The mode bit that marks a file that is moving, or has moved, to another subvolume.
const STICKY: u32 = 0o1000;

/// The directory of a connection's brick, seen by this process.
pub(crate) struct OwnBrick {
    root: OwnedFd,
    state: Mutex<OwnBrickState>,
}

#[derive(Default)]
struct OwnBrickState {
    ways: Ways<Arc<OwnedFd>>,
    /// Whether the [`tend`] task is running.
    is_tended: bool,
}

impl OwnBrick {
    /// Opens `path` if it is the directory that the brick describes as `place`; `None` otherwise. May block on the
    /// disk.
    pub(crate) fn find(place: &str, path: &Path) -> Option<Self> {
        let root = BrickPlace::parse(place)?.open(path)?;
        Some(Self { root, state: Mutex::default() })
    }

    /// Call it before sending a request. If it returns `Some` and the request succeeds, pass the value to
    /// [`Self::answered`].
    pub(crate) fn ask(self: &Arc<Self>, request: &Request) -> Option<PendingAnswer> {
        // For each of these requests, the brick first records that this client uses the inode.
        let (gfid, is_used) = match request {
            Request::Read(read) => (read.gfid, true),
            Request::Open(open) if open.flags & O_TRUNC == 0 => (open.gfid, true),
            Request::Lookup(lookup) if lookup.name.is_empty() => (lookup.gfid, false),
            Request::Stat(stat) => (stat.gfid, false),
            Request::Fstat(stat) => (stat.gfid, false),
            _ => return None,
        };
        let mut state = self.state.lock();
        let asked = state.ways.ask(gfid, Instant::now(), is_used)?;
        if !state.is_tended {
            state.is_tended = true;
            tokio::spawn(tend(Arc::downgrade(self)));
        }
        Some(asked)
    }

    pub(crate) fn answered(&self, asked: PendingAnswer) {
        self.state.lock().ways.answered(asked);
    }

    /// Ends the direct reads of the inodes that the brick recalls.
    pub(crate) fn recalled(&self, what: &[Recalled]) {
        let mut state = self.state.lock();
        let is_all = what.iter().any(|recalled| recalled.gfid.is_null());
        let files = if is_all {
            state.ways.end_all()
        } else {
            what.iter().filter_map(|recalled| state.ways.end(recalled.gfid)).collect()
        };
        drop(state);
        close(files);
    }

    /// Ends all direct reads. Each inode needs a new reply from the brick first.
    pub(crate) fn end_all(&self) {
        let files = self.state.lock().ways.end_all();
        close(files);
    }

    /// Ends the direct reads of an inode, because one of its fds was closed.
    pub(crate) fn released(&self, gfid: Gfid) {
        let file = self.state.lock().ways.end(gfid);
        close(file.into_iter().collect());
    }

    /// Reads directly; `None` if the brick must be asked. `keeps_times`: the volume keeps the times that clients set
    /// (`features.ctime`).
    pub(crate) async fn read(self: &Arc<Self>, request: &Read, keeps_times: bool) -> Option<ReadReply> {
        let asks_more = request.xdata.as_ref().is_some_and(|xdata| !xdata.is_empty());
        if asks_more || request.size == 0 || request.size > READ_BYTES_MAX {
            return None;
        }
        let pass = self.state.lock().ways.pass(request.gfid, Instant::now())?;
        let number = pass.number;
        let outcome = match self.read_known(request, &pass, keeps_times) {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => {
                let (own, request) = (Arc::clone(self), request.clone());
                let reading = tokio::task::spawn_blocking(move || own.read_waiting(&request, pass, keeps_times));
                reading.await.unwrap_or(Err(Errno::EIO))
            }
            Err(errno) => Err(errno),
        };
        match outcome {
            Ok(reply) => {
                let way = self.state.lock().ways.pass(request.gfid, Instant::now());
                way.is_some_and(|way| way.number == number).then_some(reply)
            }
            Err(_) => {
                // Leave this file to the brick. Close it here, so that a removed file does not stay on the disk.
                self.released(request.gfid);
                None
            }
        }
    }

    /// Reads from the page cache without blocking; `None` if the disk is needed.
    fn read_known(&self, request: &Read, pass: &Pass<Arc<OwnedFd>>, keeps_times: bool) -> Result<Option<ReadReply>> {
        let file = match &pass.file {
            Some(file) => Arc::clone(file),
            None => match at::open_known(self.root.as_fd(), HandlePath::new(request.gfid).as_bytes(), flags()) {
                Ok(file) => self.keep(request.gfid, pass.number, file),
                Err(Errno::EAGAIN) => return Ok(None),
                Err(errno) => return Err(errno),
            },
        };
        match file::read_cached(file.as_fd(), request.offset, request.size as usize)? {
            // The read is short if the rest is not in the page cache.
            Some(data) => reply(file.as_fd(), request, data, keeps_times),
            None => Ok(None),
        }
    }

    fn read_waiting(&self, request: &Read, pass: Pass<Arc<OwnedFd>>, keeps_times: bool) -> Result<ReadReply> {
        let file = match pass.file {
            Some(file) => file,
            None => {
                let file = at::open(self.root.as_fd(), HandlePath::new(request.gfid).as_bytes(), flags(), 0)?;
                self.keep(request.gfid, pass.number, file)
            }
        };
        let data = file::read_once(file.as_fd(), request.offset, request.size as usize)?;
        // A short read before the end of the file is an error, so the brick repeats the read.
        reply(file.as_fd(), request, data, keeps_times)?.ok_or(Errno::EIO)
    }

    fn keep(&self, gfid: Gfid, number: u64, file: OwnedFd) -> Arc<OwnedFd> {
        let file = Arc::new(file);
        self.state.lock().ways.keep(gfid, number, Arc::clone(&file));
        file
    }
}

impl Drop for OwnBrick {
    fn drop(&mut self) {
        close(self.state.get_mut().ways.end_all());
    }
}

/// NONBLOCK keeps the open from blocking if the handle is no longer a regular file.
fn flags() -> OpenFlags {
    OpenFlags::RDONLY | OpenFlags::NONBLOCK
}

/// Builds the reply for `data`; `None` if the read stopped short of the end of the file. Fails if the file is not an
/// ordinary one.
fn reply(file: BorrowedFd<'_>, request: &Read, data: Vec<u8>, keeps_times: bool) -> Result<Option<ReadReply>> {
    let loc = Loc::Fd(file);
    let stat = loc.stat()?;
    // The handle counts as one link. With no other link the file is removed, and a new one may have the same gfid.
    let is_ordinary =
        FileType::from_mode(stat.st_mode) == Some(FileType::Regular) && stat.st_nlink > 1 && stat.st_mode & STICKY == 0;
    if !is_ordinary {
        return Err(Errno::ESTALE);
    }
    let mut stat = backend_iatt(request.gfid, &stat);
    let eof = request.offset.saturating_add(data.len() as u64) >= stat.size;
    if !eof && data.len() < request.size as usize {
        return Ok(None);
    }
    if keeps_times {
        // An unreadable xattr counts as missing, as on the brick.
        let times = xattr::get_array::<MDATA_BYTES>(loc, keys::XATTR_MDATA.as_bytes()).ok().flatten();
        if let Some(times) = times.and_then(|times| decode_mdata(&times)) {
            apply(&mut stat, &times);
        }
    }
    Ok(Some(ReadReply { stat, data: Bytes::from(data), eof, xdata: None }))
}

/// Closes files on a thread that may block, because the last close of a removed file frees its space.
fn close(files: Vec<Arc<OwnedFd>>) {
    if files.is_empty() {
        return;
    }
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_blocking(move || drop(files));
    }
}

/// Closes the files that are no longer read. Ends when no way is left.
async fn tend(own: Weak<OwnBrick>) {
    loop {
        tokio::time::sleep(OPEN_FOR).await;
        let Some(own) = own.upgrade() else { return };
        let (files, is_done) = {
            let mut state = own.state.lock();
            let files = state.ways.end_unused(Instant::now());
            state.is_tended = !state.ways.is_empty();
            (files, !state.is_tended)
        };
        close(files);
        if is_done {
            return;
        }
    }
}
