//! Accuses a brick that is back from a power cut, in the place of the mounts that have not (ADR 10). The other bricks
//! remember what these have changed last. Without the accusations, clients would read the returned copy, and a heal would
//! spread its removed names and its older contents.

use std::collections::BTreeMap;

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
/// Stands for the session of an absent brick. No mount has accounted for it, so no lost mount is forgotten meanwhile.
const UNKNOWN: DiskSession = DiskSession(u64::MAX);

/// Returns `false` if a brick was lost meanwhile, or in a mount, which must leave this work to the heal daemon. Other
/// failures must not keep the set from being healed.
pub(crate) async fn for_silent_mounts(set: &ReplicaSet) -> bool {
    let session = Session::new(set);
    let disks = set.children.map(|id, child| child.abilities().disk_session.filter(|_| session.there[id]));
    match (StandIn { session, disks }).run().await {
        Ok(()) => {}
        Err(Error::NotAllUp | Error::Fop { errno: Errno::ENOTCONN | Errno::EPERM, .. }) => return false,
        Err(error) => {
            tracing::warn!(volume = %set.name, %error, "cannot mark what a brick may have lost with its power");
        }
    }
    true
}

struct StandIn<'a> {
    session: Session<'a>,
    /// `None` for a brick that is away, or is GlusterFS's.
    disks: SubvolMap<Option<DiskSession>>,
}

impl StandIn<'_> {
    async fn run(&self) -> Result<(), Error> {
        if self.silent_mounts().await?.is_empty() {
            return Ok(());
        }
        // One healer does the work, and the others must not begin before it has ended.
        let lock = self.session.heal_lock(Gfid::ROOT);
        self.session.lock(&lock).await?;
        let result = self.run_locked().await;
        self.session.unlock(&lock).await;
        result
    }

    async fn run_locked(&self) -> Result<(), Error> {
        for (mount, returned) in self.silent_mounts().await? {
            self.account_for(mount, returned).await?;
        }
        Ok(())
    }

    async fn silent_mounts(&self) -> Result<BTreeMap<MountId, ChildSet>, Error> {
        let sessions: Vec<_> = self.disks.iter().map(|(_, session)| session.unwrap_or(UNKNOWN)).collect();
        let told = self.ask(keys::IPC_ACCOUNTS, Dict::new().with(keys::SESSIONS, DiskSession::pack(&sessions))).await?;
        let accounts: Vec<Account> = told.into_iter().map(|(_, account)| account).collect();
        Ok(unaccounted(&accounts, &self.disks))
    }

    async fn account_for(&self, mount: MountId, returned: ChildSet) -> Result<(), Error> {
        let of_mount = || Dict::new().with(keys::MOUNT, Value::Uint(mount.0));
        let mut changes = BTreeMap::<ChangedInode, ChildSet>::new();
        for (keeper, change) in self.ask(keys::IPC_LAST_CHANGES, of_mount()).await? {
            changes.entry(change).or_insert(ChildSet::NONE).insert(keeper);
        }
        if !changes.is_empty() {
            let (volume, count) = (&self.session.set.name, changes.len());
            tracing::info!(%volume, count, "a brick may have lost the last changes of a silent mount");
        }
        let accused = futures::stream::iter(changes).map(|(change, keepers)| self.accuse(change, keepers, returned));
        let results: Vec<_> = accused.buffer_unordered(MARKED_AT_ONCE).collect().await;
        results.into_iter().collect::<Result<(), _>>()?;
        let sessions: Vec<_> = returned.iter().filter_map(|child| self.disks[child]).collect();
        let settled = of_mount().with(keys::SESSIONS, DiskSession::pack(&sessions));
        self.ask::<Account>(keys::IPC_ACCOUNTED, settled).await.map(drop)
    }

    async fn accuse(&self, change: ChangedInode, keepers: ChildSet, returned: ChildSet) -> Result<(), Error> {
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
        for accuser in accusers(keepers, arbiters, absent, &looks.matrix(slots[0])).iter() {
            for accused in returned.iter() {
                let is_new = |slot: &Slot| looks.matrix(*slot).count(accuser, accused) == 0;
                let slots: Vec<_> = slots.iter().copied().filter(is_new).collect();
                if !slots.is_empty() {
                    cov_mark::hit!(healer_accuses_for_a_silent_mount);
                    let (accuser, accused) = (ChildSet::only(accuser), ChildSet::only(accused));
                    unless_removed(session.accuse_by(count, change.gfid, accuser, accused, &slots).await)?;
                }
            }
        }
        Ok(())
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
