//! Accuses a brick that is back from a power cut, in the place of the mounts that have not (ADR 10). The other bricks
//! remember what these have changed last. Without the accusations, clients would read the returned copy, and a heal would
//! spread its removed names and its older contents.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use mortar_logic::locks::MountId;
use mortar_logic::replicate::accounts::{Account, ChangedInode, Packed, accusers, unaccounted};
use mortar_logic::replicate::changelog::{Slot, TENTATIVE};
use mortar_types::fop::Ipc;
use mortar_types::{ChildSet, Dict, DiskSession, Errno, FopKind, Gfid, SubvolId, SubvolMap, Value, keys};

use crate::Error;
use crate::set::{ReplicaSet, Session};

/// Limits how many inodes are marked concurrently.
const MARKED_AT_ONCE: usize = 32;
/// After so many inodes, the bricks are told that the work goes on.
const REPORTED_EVERY: usize = 1024;
/// Stands for the session of an absent brick. No mount has accounted for it, so no lost mount is forgotten meanwhile.
const UNKNOWN: DiskSession = DiskSession(u64::MAX);

/// Returns the inodes whose marks a brick has refused: they must not keep the others from being healed. `None` if the work
/// has failed as a whole, as it does in a mount, which must leave it to the heal daemon.
pub(crate) async fn for_silent_mounts(set: &ReplicaSet) -> Option<BTreeSet<Gfid>> {
    let session = Session::new(set);
    let disks = set.children.map(|id, child| child.abilities().disk_session.filter(|_| session.there[id]));
    match (StandIn { session, disks }).run().await {
        Ok(unmarked) => Some(unmarked),
        Err(Error::NotAllUp | Error::Fop { errno: Errno::ENOTCONN | Errno::EPERM, .. }) => None,
        Err(error) => {
            tracing::warn!(volume = %set.name, %error, "heals wait: cannot find out what a brick has lost with its power");
            None
        }
    }
}

struct StandIn<'a> {
    session: Session<'a>,
    /// `None` for a brick that is away, or is GlusterFS's.
    disks: SubvolMap<Option<DiskSession>>,
}

impl StandIn<'_> {
    async fn run(&self) -> Result<BTreeSet<Gfid>, Error> {
        if self.silent_mounts().await?.is_empty() {
            return Ok(BTreeSet::new());
        }
        // One healer does the work, and the others must not begin before it has ended.
        let lock = self.session.heal_lock(Gfid::ROOT);
        self.session.lock(&lock).await?;
        let result = self.run_locked().await;
        self.session.unlock(&lock).await;
        result
    }

    async fn run_locked(&self) -> Result<BTreeSet<Gfid>, Error> {
        let mut unmarked = BTreeSet::new();
        for (mount, returned) in self.silent_mounts().await? {
            let refused = self.account_for(mount, returned).await?;
            if let Some((gfid, error)) = refused.first() {
                let (volume, count) = (&self.session.set.name, refused.len());
                tracing::warn!(%volume, count, %gfid, %error, "heals of some inodes wait: a brick refuses their marks");
            }
            unmarked.extend(refused.into_iter().map(|(gfid, _)| gfid));
        }
        Ok(unmarked)
    }

    async fn silent_mounts(&self) -> Result<BTreeMap<MountId, ChildSet>, Error> {
        let sessions: Vec<_> = self.disks.iter().map(|(_, session)| session.unwrap_or(UNKNOWN)).collect();
        let told = self.ask(keys::IPC_ACCOUNTS, Dict::new().with(keys::SESSIONS, DiskSession::pack(&sessions))).await?;
        let accounts: Vec<Account> = told.into_iter().map(|(_, account)| account).collect();
        Ok(unaccounted(&accounts, &self.disks))
    }

    /// Returns the inodes that could not be marked. The mount is accounted for only if there are none.
    async fn account_for(&self, mount: MountId, returned: ChildSet) -> Result<Vec<(Gfid, Error)>, Error> {
        let of_mount = || Dict::new().with(keys::MOUNT, Value::Uint(mount.0));
        let settled = |sessions: &[DiskSession]| of_mount().with(keys::SESSIONS, DiskSession::pack(sessions));
        let mut changes = BTreeMap::<ChangedInode, ChildSet>::new();
        for (keeper, change) in self.ask(keys::IPC_LAST_CHANGES, of_mount()).await? {
            changes.entry(change).or_insert(ChildSet::NONE).insert(keeper);
        }
        if !changes.is_empty() {
            let (volume, count) = (&self.session.set.name, changes.len());
            tracing::info!(%volume, count, "a brick may have lost the last changes of a silent mount");
        }
        let accused = futures::stream::iter(changes)
            .map(|(change, keepers)| async move { (change.gfid, self.accuse(change, keepers, returned).await) });
        let results = accused.buffer_unordered(MARKED_AT_ONCE);
        let (mut results, mut refused, mut marked) = (std::pin::pin!(results), Vec::new(), 0_usize);
        while let Some((gfid, result)) = results.next().await {
            match result {
                Ok(true) => {
                    marked += 1;
                    if marked.is_multiple_of(REPORTED_EVERY) {
                        self.ask::<Account>(keys::IPC_ACCOUNTED, settled(&[])).await?;
                    }
                }
                Ok(false) => {}
                Err(error @ (Error::NotAllUp | Error::Fop { errno: Errno::ENOTCONN, .. })) => return Err(error),
                Err(error) => refused.push((gfid, error)),
            }
        }
        if refused.is_empty() {
            let sessions: Vec<_> = returned.iter().filter_map(|child| self.disks[child]).collect();
            self.ask::<Account>(keys::IPC_ACCOUNTED, settled(&sessions)).await?;
        }
        Ok(refused)
    }

    /// Returns whether it has set a new mark.
    async fn accuse(&self, change: ChangedInode, keepers: ChildSet, returned: ChildSet) -> Result<bool, Error> {
        let (session, set) = (&self.session, self.session.set);
        let looks = session.look(change.gfid).await;
        unless_removed(looks.complete())?;
        let is_dir = looks.first().is_some_and(|look| look.stat.is_dir());
        let (arbiters, absent) =
            (session.all().filter(|copy| set.is_arbiter(copy)), session.all().minus(session.there));
        let keepers = keepers.minus(returned).minus(looks.missing());
        // On a directory, the counter for contents has all names compared.
        let slots = if is_dir && change.slot == Slot::Data { vec![Slot::Entry, Slot::Data] } else { vec![change.slot] };
        // No witness has fenced the returned brick, so a client that uses it alone must win.
        let count = if set.quorum.is_none() { TENTATIVE } else { 1 };
        let mut has_marked = false;
        for accuser in accusers(keepers, arbiters, absent, &looks.matrix(slots[0])).iter() {
            for accused in returned.iter() {
                let is_new = |slot: &Slot| looks.matrix(*slot).count(accuser, accused) == 0;
                let slots: Vec<_> = slots.iter().copied().filter(is_new).collect();
                if !slots.is_empty() {
                    cov_mark::hit!(healer_accuses_for_a_silent_mount);
                    let (accuser, accused) = (ChildSet::only(accuser), ChildSet::only(accused));
                    unless_removed(session.accuse_by(count, change.gfid, accuser, accused, &slots).await)?;
                    has_marked = true;
                }
            }
        }
        Ok(has_marked)
    }

    /// The elements of all bricks' answers. An older brick has none.
    async fn ask<T: Packed>(&self, op: i32, xdata: Dict) -> Result<Vec<(SubvolId, T)>, Error> {
        let asked = self.disks.select(|_, session| session.is_some());
        let mut all = Vec::new();
        for (child, reply) in self.session.each(asked, |_| Ipc { op, xdata: Some(xdata.clone()) }).await.iter() {
            let answers = match reply {
                Some(Ok(reply)) => reply.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::ANSWERS)),
                Some(Err(failure)) if !matches!(failure.errno, Errno::EOPNOTSUPP | Errno::ENOSYS) => {
                    return Err(Error::fop(child, FopKind::Ipc, failure.errno));
                }
                _ => None,
            };
            let Some(answers) = answers else { continue };
            let answers = T::unpack(answers).ok_or_else(|| Error::fop(child, FopKind::Ipc, Errno::EPROTO))?;
            all.extend(answers.into_iter().map(|answer| (child, answer)));
        }
        Ok(all)
    }
}

/// A copy that lacks the inode has no marks, and takes none.
fn unless_removed(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::MissingOn(_) | Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }) => Ok(()),
        other => other,
    }
}
