//! Holds removed files for clients that may still open them, and removes them when their time has ended
//! ([`crate::tree::held_files`]).

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mortar_sys::Loc;
use mortar_types::Gfid;

use crate::tree::Tree;
use crate::tree::handle_path::unlinked_path;

/// The longest time that a file is held, because held files take up disk space.
const HELD_FOR_AT_MOST: Duration = Duration::from_secs(60);
/// How often the thread checks for files whose time has ended.
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(crate) fn hold_all(tree: &Arc<Tree>, files: &[Gfid], time: Duration) {
    let until = Instant::now() + time.min(HELD_FOR_AT_MOST);
    for gfid in files {
        if let Some(given_up) = tree.held.hold(*gfid, until) {
            let_go(tree, given_up);
        }
    }
    tree.held.ensure_thread(|| start(Arc::downgrade(tree)));
}

/// Starts the thread that lets go of files. Returns whether it runs.
fn start(tree: Weak<Tree>) -> bool {
    let started = std::thread::Builder::new().name("held".to_owned()).spawn(move || tend(&tree));
    if let Err(error) = &started {
        // The next request to hold a file tries again, and the next start of the brick removes the files.
        tracing::warn!(%error, "removed files stay on the disk");
    }
    started.is_ok()
}

/// Lets go of files until none is held.
fn tend(tree: &Weak<Tree>) {
    loop {
        std::thread::sleep(LOOK_EVERY);
        let Some(tree) = tree.upgrade() else { return };
        loop {
            match tree.held.next_ended() {
                ControlFlow::Continue(Some(gfid)) => {
                    let _pass = tree.barrier.blocking_read();
                    let_go(&tree, gfid);
                }
                ControlFlow::Continue(None) => break,
                ControlFlow::Break(()) => return,
            }
        }
    }
}

/// Removes a parked file that no client is expected to open any longer, unless it is open.
fn let_go(tree: &Tree, gfid: Gfid) {
    let inode = tree.inodes.get(gfid);
    {
        let _serial = inode.serialise();
        // The inode may have been forgotten since it was parked. A client may have the file open, and closes it later.
        inode.memory().parked = Loc::At(tree.root_fd(), &unlinked_path(gfid)).stat().is_ok();
    }
    tree.handles().drop_unlinked(&inode);
}
