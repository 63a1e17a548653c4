//! The landfill's janitor: takes apart the trees that RMDIR threw away.
//!
//! Everything below a tree loses its handle with its last name, or the inodes would stay on disk for ever.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_sys::brick_state::DISCARDED;
use mortar_sys::{Loc, Result, at, dirents};
use mortar_types::{Errno, Gfid};

use crate::intents::Intents;
use crate::tree::Tree;
use crate::tree::handle_path::{HandlePath, hidden_path};
use crate::tree::resolve::{gfid_of, is_dir};

/// How long RMDIR waits until its tree is taken apart. The healer that sends it holds a lock meanwhile.
const REMOVAL_WAITS: Duration = Duration::from_millis(250);
/// More removals than this do not wait: a round that is still to come takes their trees along.
const ROUNDS_ASKED_MAX: usize = 16;

/// Ends the janitor when dropped.
pub(crate) struct Janitor {
    /// Each message asks for a round, and is dropped at its end.
    rounds: mpsc::SyncSender<mpsc::Sender<()>>,
}

impl Janitor {
    /// Has the landfill emptied now, because a name in it still counts as a link of a file that lives on elsewhere.
    pub(crate) fn hurry(&self) -> impl Future<Output = ()> + use<> {
        let (round, ended) = mpsc::channel();
        drop(self.rounds.try_send(round));
        async move { drop(tokio::task::spawn_blocking(move || ended.recv_timeout(REMOVAL_WAITS)).await) }
    }
}

/// Starts the janitor's thread. It keeps the brick open only while it works.
pub(crate) fn start(landfill: Weak<Landfill>, interval: Option<Duration>) -> Option<Janitor> {
    let interval = interval?;
    let (rounds, asked) = mpsc::sync_channel(ROUNDS_ASKED_MAX);
    let started = std::thread::Builder::new().name("landfill".to_owned()).spawn(move || {
        while let _round @ (Ok(_) | Err(RecvTimeoutError::Timeout)) = asked.recv_timeout(interval) {
            let Some(landfill) = landfill.upgrade() else { return };
            if let Err(errno) = landfill.empty() {
                tracing::warn!(%errno, "cannot empty the landfill; tried again later");
            }
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "cannot start the landfill's janitor");
        return None;
    }
    Some(Janitor { rounds })
}

/// What becomes of the handles of what is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HandlesOf {
    Removed,
    /// The handles belong to other inodes, which have the same gfids.
    Others,
}

/// Takes apart what RMDIR threw away.
pub(crate) struct Landfill {
    pub(crate) tree: Arc<Tree>,
    pub(crate) intents: Arc<Intents>,
}

impl Landfill {
    pub(crate) fn empty(&self) -> Result<()> {
        let path = hidden_path("landfill", b"");
        let landfill = at::open_dir(self.tree.root_fd(), &path[..path.len() - 1])?;
        self.empty_below(&landfill, HandlesOf::Removed)?;
        match at::open_dir(self.tree.root_fd(), DISCARDED) {
            Ok(discarded) => self.empty_below(&discarded, HandlesOf::Others),
            Err(Errno::ENOENT) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes all entries below `top`. Walks with a stack of open directories; a tree deeper than the descriptors that a process may have is finished in
    /// later rounds.
    fn empty_below(&self, top: &OwnedFd, handles: HandlesOf) -> Result<()> {
        const DEPTH_MAX: usize = 512;
        let mut stack = vec![(at::open_dir(top.as_fd(), b".")?, None::<Vec<u8>>)];
        while let Some((dir, _)) = stack.last() {
            match self.remove_files_and_find_dir(dir, handles)? {
                Some(name) if stack.len() < DEPTH_MAX => {
                    let child = at::open_dir(dir.as_fd(), &name)?;
                    if handles == HandlesOf::Removed {
                        self.drop_handle_of_dir(&child)?;
                    }
                    stack.push((child, Some(name)));
                }
                Some(name) => {
                    // Too deep: brought to the top, where the next round finds it.
                    at::rename(dir.as_fd(), &name, top.as_fd(), Gfid::random().to_string().as_bytes())?;
                }
                None => {
                    let Some((_, name)) = stack.pop() else { break };
                    if let (Some((parent, _)), Some(name)) = (stack.last(), name) {
                        at::rmdir(parent.as_fd(), &name)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Removes the files in `dir` until it finds a subdirectory, and returns that one's name; `None` if `dir` is empty
    /// now.
    fn remove_files_and_find_dir(&self, dir: &OwnedFd, handles: HandlesOf) -> Result<Option<Vec<u8>>> {
        for name in dirents::names(dir.as_fd())? {
            let loc = Loc::At(dir.as_fd(), &name);
            let stat = match loc.stat() {
                Ok(stat) => stat,
                Err(Errno::ENOENT) => continue,
                Err(error) => return Err(error),
            };
            if is_dir(&stat) {
                return Ok(Some(name));
            }
            match if handles == HandlesOf::Removed { gfid_of(loc)? } else { None } {
                Some(gfid) => {
                    let _pass = self.tree.barrier.blocking_read();
                    let inode = self.tree.inodes.get(gfid);
                    let _serial = inode.serialise();
                    // Read again under the lock: a client may have linked or removed another name of the file.
                    let stat = loc.stat()?;
                    self.tree.saver().inode(&inode)?;
                    let removing = self.intents.removing()?;
                    at::unlink(dir.as_fd(), &name)?;
                    // The freed name need not be noted: no client makes files in the landfill.
                    drop(removing);
                    if self.tree.handles().is_last_name(gfid, &stat) {
                        self.tree.handles().retire(&inode)?;
                    }
                }
                None => at::unlink(dir.as_fd(), &name)?,
            }
        }
        Ok(None)
    }

    /// Removes the handle of a directory in the landfill, unless a directory of the brick has the gfid now.
    fn drop_handle_of_dir(&self, dir: &OwnedFd) -> Result<()> {
        let Some(gfid) = gfid_of(Loc::Fd(dir.as_fd()))? else { return Ok(()) };
        let inode = self.tree.inodes.get(gfid);
        let _serial = inode.serialise();
        inode.forget();
        if self.tree.open_dir(gfid).is_ok() {
            // Found through its handle: alive elsewhere, or still reachable through parents not yet taken apart.
            let alive =
                Loc::Fd(self.tree.open_dir(gfid)?.as_fd()).stat()?.st_ino != Loc::Fd(dir.as_fd()).stat()?.st_ino;
            inode.forget();
            if alive {
                return Ok(());
            }
        }
        match at::unlink(self.tree.root_fd(), HandlePath::new(gfid).as_bytes()) {
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
