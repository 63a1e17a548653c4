//! A brick is back from a power cut, and the healer accuses it in the place of a mount that is gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mortar_heal::ReplicaSet;
use mortar_heal::sweep::{Progress, full_sweep};
use mortar_logic::locks::MountId;
use mortar_logic::replicate::accounts::{Account, ChangedInode, Packed as _};
use mortar_logic::replicate::changelog::Slot;
use mortar_set::SetLayer as _;
use mortar_types::fop::AckReply;
use mortar_types::{Abilities, Context, Dict, DiskSession, Errno, Fops, Gfid, Outcome, Reply, Request, keys};

use crate::bricks::Cluster;
use crate::files::Files;

/// The brick that has kept its power has the session 0, the other one 1.
struct Brick {
    inner: Arc<dyn Fops>,
    session: DiskSession,
    changed: Vec<Gfid>,
    /// The marks of the first changed file fail.
    refuses: Arc<AtomicBool>,
}

#[async_trait::async_trait]
impl Fops for Brick {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let answers = match &request {
            Request::Ipc(ipc) if ipc.op == keys::IPC_ACCOUNTS => {
                Account::pack(&[Account { mount: MountId(1), session: DiskSession(0), is_settled: true }])
            }
            Request::Ipc(ipc) if ipc.op == keys::IPC_LAST_CHANGES => {
                let changes = self.changed.iter().map(|&gfid| ChangedInode { gfid, slot: Slot::Data });
                ChangedInode::pack(&changes.collect::<Vec<_>>())
            }
            Request::Ipc(ipc) if ipc.op == keys::IPC_ACCOUNTED => Account::pack(&[]),
            Request::Xattrop(mark)
                if self.changed.first() == Some(&mark.gfid) && self.refuses.load(Ordering::SeqCst) =>
            {
                return Err(Errno::ENOSPC.into());
            }
            _ => return self.inner.call(ctx, request).await,
        };
        Ok(AckReply { xdata: Some(Dict::new().with(keys::ANSWERS, answers)) }.into())
    }

    fn abilities(&self) -> Abilities {
        Abilities { disk_session: Some(self.session), ..self.inner.abilities() }
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}

#[tokio::test]
async fn a_file_whose_mark_is_refused_waits_and_the_others_are_healed() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let [kept, returned] = [0, 1].map(|at| cluster.bricks[at].connect() as Arc<dyn Fops>);
    let mut changed = Vec::new();
    for name in ["refused", "other"] {
        Files(&cluster.client.top).create(name, b"old and long").await.unwrap();
        cluster.client.replicate.quiesce().await;
        Files(&kept).truncate(name, 3).await.unwrap();
        changed.push(Files(&kept).stat(name).await.unwrap().gfid);
    }
    let refuses = Arc::new(AtomicBool::new(true));
    let children = [(0, changed), (1, Vec::new())].map(|(at, changed)| {
        let (inner, session) = (cluster.bricks[at].connect(), DiskSession(at as u64));
        Arc::new(Brick { inner, session, changed, refuses: Arc::clone(&refuses) }) as Arc<dyn Fops>
    });
    let set = ReplicaSet { children: children.to_vec().into(), ..cluster.set() };

    full_sweep(&set, &Progress::default()).await.unwrap();
    assert_eq!(Files(&kept).read("refused").await.unwrap(), "old", "the longer copy has won");
    assert_eq!(Files(&returned).read("other").await.unwrap(), "old");

    refuses.store(false, Ordering::SeqCst);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    assert_eq!(full_sweep(&set, &Progress::default()).await.unwrap().left, []);
    assert_eq!(Files(&returned).read("refused").await.unwrap(), "old");
}
