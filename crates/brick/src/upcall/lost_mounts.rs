//! The latest changes of a mount that cannot answer for them itself (ADR 10). If it has gone without handing them over,
//! the brick marks them, so that a heal compares their copies. If it misses another brick's power cut, a healer asks for
//! them. [`mortar_logic::replicate::recent_changes`] decides which these are. A mover counts as a mount here. It does
//! not sync the removal of a move's source, so a power cut could otherwise bring back a file that was since removed at
//! the target.

use std::sync::Weak;
use std::time::Duration;

use mortar_logic::locks::MountId;
use mortar_logic::replicate::accounts::{Account, ChangedInode, Packed as _, SESSIONS_MAX};
use mortar_logic::replicate::changelog::Changelog;
use mortar_types::fop::{AckReply, Ipc, Xattrop, XattropOp};
use mortar_types::{ClientId, Context, Dict, DiskSession, Errno, Gfid, Outcome, Pid, Reply, Value, keys};

use super::PromiseLayer;

/// A mount that connects again within this time is not lost. It is also the pause before failed marks are tried again.
pub const LOST_AFTER: Duration = Duration::from_secs(2);
const TRIES_MAX: usize = 5;

impl PromiseLayer {
    /// The mount under which a client's changes are remembered. `None` if they are not.
    pub(super) fn remembered_as(&self, client: ClientId) -> Option<MountId> {
        self.options.read().is_replica.then(|| self.clients.read().get(&client)?.mount).flatten()
    }

    /// Answers the IPCs from [`keys::IPC_HANDED_OVER`] to [`keys::IPC_LAST_CHANGES`].
    pub(super) fn answer_about_mounts(&self, client: ClientId, ipc: Ipc) -> Outcome<Reply> {
        let xdata = ipc.xdata.unwrap_or_default();
        let sessions = xdata.get_bytes(keys::SESSIONS).and_then(|bytes| DiskSession::unpack(bytes));
        let sessions = sessions.filter(|sessions| sessions.len() <= SESSIONS_MAX).ok_or(Errno::EINVAL);
        let other = xdata.get_u64(keys::MOUNT).map(MountId);
        let is_healer =
            self.clients.read().get(&client).is_some_and(|client| client.activity.is_none() && client.mount.is_none());
        let mut answers = None;
        match (ipc.op, self.remembered_as(client), other) {
            (.., Some(_)) if !is_healer => return Err(Errno::EPERM.into()),
            (keys::IPC_HANDED_OVER, Some(own), _) => self.forget_mount(own),
            (keys::IPC_ACCOUNTED, Some(own), _) => self.accounts.lock().hear(own, &sessions?),
            (keys::IPC_ACCOUNTED, _, Some(_)) if sessions.as_ref().is_ok_and(Vec::is_empty) => {
                self.accounts.lock().prolong(self.started.elapsed());
            }
            (keys::IPC_ACCOUNTED, _, Some(other)) => self.accounts.lock().settle(other, &sessions?),
            (keys::IPC_LAST_CHANGES, _, Some(other)) => answers = Some(ChangedInode::pack(&self.recent.last_of(other))),
            // A healer names the sessions of all bricks. A client, which may be an older mover, names the one that it waits for.
            (keys::IPC_ACCOUNTS, ..) if is_healer && sessions.as_ref().is_ok_and(|sessions| sessions.len() > 1) => {
                let sessions = sessions?;
                let outlived = self.accounts.lock().outlived(&sessions, self.started.elapsed());
                outlived.into_iter().for_each(|mount| self.forget_mount(mount));
                answers = Some(Account::pack(&self.accounts.lock().of(&sessions)));
            }
            (keys::IPC_ACCOUNTS, ..) => {
                answers = Some(Account::pack(&self.accounts.lock().awaited(&sessions?, self.started.elapsed())));
            }
            _ => {}
        }
        Ok(AckReply { xdata: answers.map(|answers| Dict::new().with(keys::ANSWERS, answers)) }.into())
    }

    fn forget_mount(&self, mount: MountId) {
        self.accounts.lock().forget(mount);
        self.recent.forget(mount);
    }

    /// To be called when a connection of the mount has ended.
    pub(super) fn mark_changes_if_lost(&self, mount: MountId) {
        let me = Weak::clone(&self.me);
        tokio::spawn(async move {
            tokio::time::sleep(LOST_AFTER).await;
            let mut marks = me.upgrade().map(|layer| layer.marks_for(mount)).unwrap_or_default();
            for _ in 0..TRIES_MAX {
                let Some(layer) = me.upgrade() else { return };
                marks = layer.mark_dirty(marks).await;
                if marks.is_empty() {
                    return;
                }
                drop(layer);
                tokio::time::sleep(LOST_AFTER).await;
            }
            tracing::warn!(
                count = marks.len(),
                "cannot mark a lost mount's last changes: run `volume heal VOLUME full`"
            );
        });
    }

    fn marks_for(&self, mount: MountId) -> Vec<(Gfid, Changelog)> {
        if self.clients.read().values().any(|client| client.mount == Some(mount)) {
            return Vec::new();
        }
        let now = self.started.elapsed();
        let (marks, is_kept) = (self.recent.marks_for(mount, now), self.accounts.lock().lose(mount, now));
        if !is_kept {
            self.forget_mount(mount);
        }
        if !marks.is_empty() {
            cov_mark::hit!(brick_marks_the_changes_of_a_lost_mount);
            tracing::info!(count = marks.len(), "a mount is lost: the copies of its last changes are compared");
        }
        marks
    }

    /// Returns the marks that could not be set.
    async fn mark_dirty(&self, marks: Vec<(Gfid, Changelog)>) -> Vec<(Gfid, Changelog)> {
        let (ctx, mut failed) = (Context::internal(Pid::SELF_HEAL_DAEMON), Vec::new());
        for (gfid, mark) in marks {
            let dict = Some(Dict::new().with(keys::XATTR_AFR_DIRTY, Value::ptr(mark.to_bytes().to_vec())));
            let marked = self.inner.fop(&ctx, Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }).await;
            if marked.is_err_and(|failure| !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)) {
                failed.push((gfid, mark));
            }
            // The store does this without waiting, and clients' requests need the thread too.
            tokio::task::yield_now().await;
        }
        failed
    }
}
