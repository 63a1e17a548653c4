//! The identity of a request's caller: what the kernel's header says, and the groups that it leaves out.

use mortar_types::fop::Stat;
use mortar_types::{Context, Gfid, LkOwner, Pid, TraceId};

use super::config::Config;
use super::response::Result;
use super::volume::Volume;
use crate::host::groups::GroupCache;
use crate::kernel::request::{Header, Operation, OwnerId};

/// The uid and gid of a caller whose rights only the kernel can check ([`Config::idmap`]). It acts as root, with this gid.
const UNNAMED: u32 = u32::MAX;

/// Whether the caller is known to be root, for what the kernel does not check.
pub(super) const fn is_root(ctx: &Context) -> bool {
    ctx.uid == 0 && ctx.gid != UNNAMED
}

/// Gives a caller whom the kernel lets make a name in `dir` the group that may have allowed it. The groups that `/proc`
/// shows are not id-mapped.
pub(super) async fn map_groups(ctx: &mut Context, volume: &Volume, dir: Gfid) -> Result<()> {
    const GROUP_CHANGES_NAMES: u32 = 0o030;
    let root = Context { uid: 0, gid: 0, ..ctx.clone() };
    let stat = volume.asked_by(&root).ask(Stat { gfid: dir, xdata: None }).await?.stat;
    ctx.groups = (stat.mode & GROUP_CHANGES_NAMES == GROUP_CHANGES_NAMES).then_some(stat.gid).into_iter().collect();
    Ok(())
}

/// Builds the [`Context`] of a request.
pub(super) struct Callers {
    groups: GroupCache,
    /// See [`Config::no_root_squash`].
    no_root_squash: bool,
}

impl Callers {
    pub(super) fn new(config: &Config) -> Self {
        Self { groups: GroupCache::new(config.gid_timeout), no_root_squash: config.no_root_squash }
    }

    /// The caller's context for the operation, or the default context if the caller makes no difference.
    pub(super) fn context(&self, header: &Header, operation: &Operation, trace: TraceId) -> Context {
        if ignores_caller(operation) {
            return Context::default();
        }
        let uid = if header.uid == UNNAMED { 0 } else { header.uid };
        Context {
            pid: if self.no_root_squash {
                Pid::NO_ROOT_SQUASH
            } else {
                // The kernel sends pid 0 for a process of another pid namespace. A process still waits, so use 1.
                Pid(header.pid.cast_signed().max(1))
            },
            thread: (header.pid != 0).then(|| Pid(header.pid.cast_signed())),
            uid,
            is_root_user: uid == 0,
            gid: header.gid,
            groups: self.groups.groups(header.pid, uid, header.gid),
            lk_owner: lock_owner(operation).map_or_else(LkOwner::default, LkOwner::from),
            trace,
            ..Context::default()
        }
    }
}

/// Whether the result is the same for every caller, so that the caller's identity need not be read.
const fn ignores_caller(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Release { .. }
            | Operation::Releasedir { .. }
            | Operation::Forget { .. }
            | Operation::BatchForget { .. }
            | Operation::Interrupt { .. }
            | Operation::Destroy
            | Operation::Ioctl
            | Operation::Bmap
            | Operation::Syncfs
            | Operation::Unknown
    )
}

/// The lock owner that the kernel names with a read or write.
const fn lock_owner(operation: &Operation) -> Option<OwnerId> {
    match operation {
        Operation::Read { lock_owner, .. } | Operation::Write { lock_owner, .. } => *lock_owner,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::request::HandleId;

    const HEADER: Header = Header { opcode: 0, unique: 1, node: 1, uid: 7, gid: 8, pid: 0 };

    fn context(config: &Config, operation: &Operation) -> Context {
        Callers::new(config).context(&HEADER, operation, TraceId::default())
    }

    #[test]
    fn a_process_that_the_kernel_does_not_name_counts_as_one() {
        let context = context(&Config::default(), &Operation::Readlink);
        assert_eq!((context.pid, context.uid, context.gid), (Pid(1), 7, 8));
        assert_eq!(context.lk_owner, LkOwner::default());
    }

    #[test]
    fn bricks_are_asked_to_spare_root_by_its_pid() {
        let config = Config { no_root_squash: true, ..Config::default() };
        assert_eq!(context(&config, &Operation::Readlink).pid, Pid::NO_ROOT_SQUASH);
    }

    #[test]
    fn a_read_carries_its_lock_owner_and_a_release_nobody() {
        let read = |lock_owner| Operation::Read { fh: HandleId(1), offset: 0, size: 1, lock_owner, flags: 0 };
        assert_eq!(context(&Config::default(), &read(Some(OwnerId(5)))).lk_owner, LkOwner::from_u64(5));
        assert_eq!(context(&Config::default(), &read(None)).lk_owner, LkOwner::default());
        assert_eq!(context(&Config::default(), &Operation::Releasedir { fh: HandleId(1) }), Context::default());
    }
}
