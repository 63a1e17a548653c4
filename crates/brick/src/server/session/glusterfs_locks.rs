//! Keeps the POSIX locks of a GlusterFS client valid when its graph changes or a file moves.
//!
//! Such a client makes new connections for a new graph, and opens its files again there. For each locked file it reads
//! [`keys::LOCKINFO`] through the old fd and writes it through the new one. The value is a packed dict, which the client
//! joins with those of the other copies.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mortar_logic::distribute::linkto::{self, Phase};
use mortar_types::fop::{AckReply, DictReply, Fgetxattr, Flock, Fstat, Lk, LockCmd, LockType};
use mortar_types::{ClientId, Context, Dict, Errno, Fd, Fops, Outcome, Reply, Value, keys};
use mortar_wire::dict_v3;

use super::ClientSession;
use crate::server::connection_name;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A mover that takes longer has stopped.
const HANDOVER_ENDS_WITHIN: Duration = Duration::from_secs(5);

/// What has become of the graph that a connection belongs to.
#[derive(Default)]
pub(super) struct GraphState {
    first_use: OnceLock<()>,
    is_superseded: AtomicBool,
}

impl ClientSession {
    /// Names this connection and one of its fds, under a key that no other brick uses. If no copy does, the locks are lost,
    /// and the client lets the descriptor fail.
    pub(super) fn lockinfo(&self, fd: Fd) -> Reply {
        let open = self.fds.lock().get(fd);
        if !open.is_some_and(|open| self.brick.stack.locks.has_posix_locks(open.gfid, self.id())) {
            return DictReply { len: 0, dict: Some(Dict::new()), xdata: None }.into();
        }
        let entry = Dict::new().with(self.brick.process_uuid.clone(), Value::str(format!("{} {}", self.id().0, fd.0)));
        let dict = Dict::new().with(keys::LOCKINFO, Value::ptr(dict_v3::encode(Some(&entry)).freeze()));
        DictReply { len: 0, dict: Some(dict), xdata: None }.into()
    }

    /// Moves the locks of the fd that `xattrs` name to `fd`. A new or restarted brick finds none.
    pub(super) fn take_locks(&self, fd: Fd, xattrs: &Dict) -> Reply {
        if let Some((earlier, old)) = self.named_in(xattrs).filter(|(earlier, _)| self.follows(earlier)) {
            let old = earlier.fds.lock().get(old);
            let new = self.fds.lock().get(fd);
            if let Some((old, new)) = old.zip(new) {
                self.brick.stack.locks.migrate(new.gfid, (earlier.id(), old.fd), (self.id(), new.fd));
            }
        }
        AckReply { xdata: None }.into()
    }

    fn named_in(&self, xattrs: &Dict) -> Option<(Arc<Self>, Fd)> {
        let entries = dict_v3::decode(xattrs.get_bytes(keys::LOCKINFO)?.clone()).ok()??;
        let (client, fd) = entries.get_str(&self.brick.process_uuid)?.split_once(' ')?;
        let session = Arc::clone(self.brick.sessions.lock().get(&ClientId(client.parse().ok()?))?);
        Some((session, Fd(fd.parse().ok()?)))
    }

    /// Whether this connection belongs to a later graph of the process that has the `earlier` one.
    fn follows(&self, earlier: &Self) -> bool {
        self.bound().zip(earlier.bound()).is_some_and(|(new, old)| {
            connection_name::has_later_graph(&new.process_uuid, &old.process_uuid) && new.may_succeed(&old)
        })
    }

    /// To be called for each lookup. The first one is the beginning of the client's change to this graph.
    pub(super) fn supersede_earlier_graphs(&self) {
        self.graph.first_use.get_or_init(|| {
            for earlier in self.brick.sessions().iter().filter(|earlier| self.follows(earlier)) {
                earlier.graph.is_superseded.store(true, Ordering::Release);
            }
        });
    }

    /// Performs an LK, and takes back a lock that would exclude nobody.
    pub(super) async fn lock_for_glusterfs(&self, ctx: &Context, mut lk: Lk) -> Outcome<Reply> {
        let top = &self.brick.stack.top;
        if lk.cmd == LockCmd::Get || lk.kind == LockType::Unlock {
            return top.call(ctx, lk.into()).await;
        }
        lk.xdata.get_or_insert_default().set(keys::LOCK_AT_REST, Value::Int(1));
        let mut reply = top.call(ctx, lk.clone().into()).await?;
        let is_at_rest = reply.xdata_mut().take().is_some_and(|xdata| xdata.contains(keys::LOCK_AT_REST));
        let errno = if !is_at_rest && let Err(errno) = self.check_place(&lk).await {
            errno
        } else if lk.cmd == LockCmd::SetWait && self.graph.is_superseded.load(Ordering::Acquire) {
            // The lock would end with this connection. FUSE would turn EINTR into an errno that only the kernel knows.
            Errno::ENOLCK
        } else {
            return Ok(reply);
        };
        let flock = Flock { kind: LockType::Unlock, ..lk.flock };
        top.call(ctx, Lk { cmd: LockCmd::Set, kind: LockType::Unlock, flock, ..lk }.into()).await?;
        Err(errno.into())
    }

    /// Fails if the open file has moved away, or may have. Waits for the end of its handover.
    async fn check_place(&self, &Lk { gfid, fd, .. }: &Lk) -> Result<(), Errno> {
        let (layer, root): (&dyn Fops, _) =
            (&*self.brick.stack.locks, Context { client: self.id(), ..Context::default() });
        let target = Fgetxattr { gfid, fd, name: Some(keys::XATTR_DHT_LINKTO.into()), xdata: None };
        let began = Instant::now();
        loop {
            match layer.fop(&root, target.clone()).await.map_err(|failure| failure.errno) {
                Ok(_) => {}
                Err(Errno::ENODATA | Errno::ENOENT | Errno::ESTALE) => break,
                Err(_) => return Err(Errno::ENOLCK),
            }
            let found = layer.fop(&root, Fstat { gfid, fd, xdata: None }).await.map_err(|_| Errno::ENOLCK)?;
            match linkto::phase(&found.stat) {
                Phase::Resting => break,
                Phase::Copying if self.brick.moves.is_before_handover(gfid) => break,
                Phase::Copying if began.elapsed() < HANDOVER_ENDS_WITHIN => tokio::time::sleep(LOOK_EVERY).await,
                Phase::Copying => return Err(Errno::ENOLCK),
                // The client follows the file, and asks again there.
                Phase::Moved => return Err(Errno::EREMOTE),
            }
        }
        Ok(())
    }
}
