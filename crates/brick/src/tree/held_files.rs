//! Files that stay on the disk for a while when they have lost their last name, though no client has them open.
//!
//! A client that was cut off opens its files again by their gfids when it is back, and one that hears of a removal too late does so then.
//! [`Held`] says which files these are and until when; [`Handles`] keeps them, and removes them in the end.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mortar_sys::{Loc, Result};
use mortar_types::fop::{AckReply, Ipc};
use mortar_types::{Errno, Gfid, keys};
use parking_lot::Mutex;

use crate::tree::handle_path::unlinked_path;
use crate::tree::handles::Handles;

/// Files at a time, some 100 bytes each. With more, the one whose time ends first is given up.
const HELD_MAX: usize = 65_536;
/// Nobody is waited for any longer: what such files hold is missing from the disk.
const HELD_FOR_AT_MOST: Duration = Duration::from_secs(60);
/// How often it is looked whose time has ended.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Held(Mutex<Files>);

#[derive(Default)]
struct Files {
    until: HashMap<Gfid, Instant>,
    /// The same, the one that ends first in front.
    order: BTreeSet<(Instant, Gfid)>,
    /// A thread lets go of them.
    is_tended: bool,
}

impl Held {
    pub(crate) fn contains(&self, gfid: Gfid) -> bool {
        self.0.lock().until.contains_key(&gfid)
    }
}

impl Files {
    /// Answers the file that is given up for it.
    fn hold(&mut self, gfid: Gfid, until: Instant) -> Option<Gfid> {
        if let Some(known) = self.until.get(&gfid).copied() {
            if known >= until {
                return None;
            }
            self.order.remove(&(known, gfid));
        }
        self.until.insert(gfid, until);
        self.order.insert((until, gfid));
        if self.until.len() > HELD_MAX { self.let_first_go() } else { None }
    }

    /// The next file whose time has ended.
    fn end(&mut self, now: Instant) -> Option<Gfid> {
        let (until, _) = self.order.first()?;
        if *until <= now { self.let_first_go() } else { None }
    }

    fn let_first_go(&mut self) -> Option<Gfid> {
        let (_, gfid) = self.order.pop_first()?;
        self.until.remove(&gfid);
        Some(gfid)
    }
}

impl Handles {
    /// [`keys::IPC_HOLD`].
    pub(crate) fn hold_all(self: &Arc<Self>, request: &Ipc) -> Result<AckReply> {
        let xdata = request.xdata.as_ref().ok_or(Errno::EINVAL)?;
        let gfids = xdata.get(keys::HELD).and_then(|gfids| gfids.as_bytes()).ok_or(Errno::EINVAL)?;
        let time = Duration::from_millis(xdata.get_u64(keys::HELD_MS).ok_or(Errno::EINVAL)?);
        let until = Instant::now() + time.min(HELD_FOR_AT_MOST);
        for gfid in gfids.as_chunks().0 {
            let given_up = self.held.0.lock().hold(Gfid(*gfid), until);
            given_up.into_iter().for_each(|gfid| self.let_go(gfid));
        }
        self.tend_held();
        Ok(AckReply { xdata: None })
    }

    fn tend_held(self: &Arc<Self>) {
        let mut files = self.held.0.lock();
        if files.is_tended || files.order.is_empty() {
            return;
        }
        let handles = Arc::downgrade(self);
        match std::thread::Builder::new().name("held".to_owned()).spawn(move || tend(&handles)) {
            Ok(_) => files.is_tended = true,
            // The next one that is held tries again, and the next start of the brick removes them.
            Err(error) => tracing::warn!(%error, "removed files stay on the disk"),
        }
    }

    /// Nobody is expected to open the file any more.
    fn let_go(&self, gfid: Gfid) {
        let inode = self.tree.inodes.get(gfid);
        {
            let _serial = inode.serialise();
            // The inode may have been forgotten since it was parked. A client may have the file open, and closes it later.
            inode.memory().parked = Loc::At(self.tree.root_fd(), &unlinked_path(gfid)).stat().is_ok();
        }
        self.drop_unlinked(&inode);
    }
}

/// Lets go of files until none is held.
fn tend(handles: &Weak<Handles>) {
    loop {
        std::thread::sleep(LOOK_EVERY);
        let Some(handles) = handles.upgrade() else { return };
        loop {
            let ended = {
                let mut files = handles.held.0.lock();
                let ended = files.end(Instant::now());
                files.is_tended = ended.is_some() || !files.order.is_empty();
                if !files.is_tended {
                    return;
                }
                ended
            };
            let Some(gfid) = ended else { break };
            handles.let_go(gfid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_held_for_the_longest_time_that_was_asked_for() {
        let (mut files, start, second) = (Files::default(), Instant::now(), Duration::from_secs(1));
        let (one, other) = (Gfid([1; 16]), Gfid([2; 16]));
        for (gfid, seconds) in [(one, 2), (other, 3), (one, 5), (one, 1)] {
            assert_eq!(files.hold(gfid, start + seconds * second), None);
        }
        assert_eq!((files.end(start + 2 * second), files.end(start + 3 * second)), (None, Some(other)));
        assert_eq!((files.end(start + 4 * second), files.end(start + 5 * second)), (None, Some(one)));
        assert!(files.until.is_empty() && files.order.is_empty());
    }

    #[test]
    fn of_too_many_the_one_that_ends_first_is_given_up() {
        let (mut files, start) = (Files::default(), Instant::now());
        let gfid = |number: usize| Gfid((number as u128 + 1).to_be_bytes());
        let until = |number: usize| start + Duration::from_millis(number as u64);
        assert!((0..HELD_MAX).all(|number| files.hold(gfid(number), until(number)).is_none()));
        assert_eq!(files.hold(gfid(HELD_MAX), until(HELD_MAX)), Some(gfid(0)));
    }
}
