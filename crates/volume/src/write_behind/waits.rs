//! Makes requests wait for queued changes, and limits how long they wait.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::turns::Use;
use mortar_types::fop::{Lookup, Write};
use mortar_types::{Context, Errno, Exclusivity, Gfid, Outcome, Request};
use tokio::time::Instant;

use super::Core;
use super::dependencies::{InodeOrName, Wait};
use super::queue::Turn;

/// How often a change that waits for room checks whether it still has to wait.
const ALONE_AGAIN: Duration = Duration::from_millis(50);
/// How often a waiting request checks whether the changes that it waits for can reach the bricks.
const REACHABLE_EVERY: Duration = Duration::from_millis(250);
/// How long an unmount waits for unreachable bricks before it gives up its queued changes.
const ENDS_AFTER: Duration = Duration::from_secs(60);

impl Core {
    /// Waits until the bricks have done all queued changes, or have been unreachable for `ENDS_AFTER`.
    pub(super) async fn all_done(&self) {
        let Some(Turn { mut come, .. }) = self.state.lock().queue.all() else { return };
        self.more.notify_one();
        let mut away = Duration::ZERO;
        while away < ENDS_AFTER {
            if tokio::time::timeout(REACHABLE_EVERY, &mut come).await.is_ok() {
                return;
            }
            away = if self.state.lock().queue.has_cut_off() { away + REACHABLE_EVERY } else { Duration::ZERO };
        }
        tracing::error!("the bricks are away, and changes that were answered are lost");
    }

    /// Waits while the queue, or this file's window, is full. Sending the change and waiting for its reply instead
    /// would make the forecast forget what it knows of the directory.
    pub(super) async fn wait_for_room(&self, request: &Request) {
        if !self.may_be_sole.load(Ordering::Relaxed) {
            return;
        }
        loop {
            let room = self.room.notified();
            {
                let (now, mut state) = (Instant::now(), self.state.lock());
                // Do not wait for a stalled disk that this change may not need. Do not wait either if this client is no
                // longer the sole client anywhere: the cause may be a brick that does not reply.
                if state.queue.is_stalled(now) || self.child.sole() == Exclusivity::Nowhere {
                    return;
                }
                let fits = |write: &Write| state.queue.bytes_of(write.gfid) <= (self.window_bytes)();
                let fits = if let Request::Write(write) = request { fits(write) } else { true };
                if fits && state.queue.has_room(now) {
                    return;
                }
                state.queue.hurry_all();
            }
            self.more.notify_one();
            // With a timeout, because the client can stop being the sole client without any change being done.
            let _ = tokio::time::timeout(ALONE_AGAIN, room).await;
        }
    }

    /// Waits until the queued changes that `wait` names are done. Fails with ENOTCONN if they cannot reach the bricks;
    /// they stay queued and are sent later.
    pub(super) async fn wait(&self, wait: Wait) -> Outcome<()> {
        let turn = match wait {
            Wait::Nothing => return Ok(()),
            Wait::For(uses) => self.state.lock().queue.turn(&uses),
            Wait::All => self.state.lock().queue.all(),
            Wait::ChangesOf(gfid) => self.state.lock().queue.changes_of(gfid),
        };
        let Some(mut turn) = turn else { return Ok(()) };
        self.more.notify_one();
        while tokio::time::timeout(REACHABLE_EVERY, &mut turn.come).await.is_err() {
            if self.state.lock().queue.waits_in_vain(&turn, Instant::now()) {
                return Err(Errno::ENOTCONN.into());
            }
        }
        Ok(())
    }

    /// Waits for all queued changes. If the queue is stalled, a change of names waits only for its own names and inodes
    /// instead, which costs a lookup of each name.
    pub(super) async fn wait_apart(&self, request: &Request) -> Outcome<()> {
        let (made, removed) = request.made_and_removed();
        let names: Vec<(Gfid, Bytes)> =
            made.into_iter().chain(removed).map(|(dir, name)| (dir, name.clone())).collect();
        if names.is_empty() || !self.state.lock().queue.is_stalled(Instant::now()) {
            return self.wait(Wait::All).await;
        }
        let places = names.iter().flat_map(|(directory, name)| {
            [(InodeOrName::Name(*directory, name.clone()), Use::Alone), (InodeOrName::Inode(*directory), Use::Names)]
        });
        self.wait(Wait::For(places.collect())).await?;
        let mut inodes: Vec<(InodeOrName, Use)> =
            request.gfid().map(|gfid| (InodeOrName::Inode(gfid), Use::Alone)).into_iter().collect();
        for (parent, name) in names {
            let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
            match self.child.fop(&Context::default(), lookup).await {
                Ok(reply) => inodes.push((InodeOrName::Inode(reply.stat.gfid), Use::Alone)),
                Err(failure) if failure.errno == Errno::ENOENT => {}
                Err(failure) => return Err(failure),
            }
        }
        self.wait(Wait::For(inodes)).await
    }

    /// The error that forbids this LINK or RENAME, if any: a write to the file has failed and has not been reported
    /// yet.
    pub(super) async fn would_publish(&self, request: &Request) -> Option<Errno> {
        if !self.state.lock().failures.has_of_contents() {
            return None;
        }
        let gfid = match request {
            Request::Link(link) => link.gfid,
            Request::Rename(rename) => {
                let (parent, name) = (rename.old_parent, rename.old_name.clone());
                let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
                self.child.fop(&Context::default(), lookup).await.ok()?.stat.gfid
            }
            _ => return None,
        };
        self.state.lock().failures.of_contents(gfid)
    }
}
