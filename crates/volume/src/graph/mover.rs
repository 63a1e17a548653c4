//! Keeps a mover from splitting a replica set that has neither a quorum nor a witness.
//!
//! A mover runs on a server, and still reaches that server's bricks when the server is cut off. It would move their old
//! files while the mounts change the other copies. So it leaves out no brick that is out of its reach.

use std::sync::Arc;

use async_trait::async_trait;
use mortar_replicate::{Options, Witness};
use mortar_types::fop::Statfs;
use mortar_types::{Context, Errno, Fops, Gfid, Pid, SubvolId};

/// The witness for a mover; `None` if the set cannot split.
pub(super) fn mover_witness(options: &Options, bricks: &[Arc<dyn Fops>]) -> Option<Arc<dyn Witness>> {
    options.can_split().then(|| Arc::new(MoverWitness { bricks: bricks.to_vec() }) as Arc<dyn Witness>)
}

struct MoverWitness {
    bricks: Vec<Arc<dyn Fops>>,
}

#[async_trait]
impl Witness for MoverWitness {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        let brick = &self.bricks[child.0];
        if brick.is_stopped() {
            return Ok(());
        }
        // A brick that is full or sick still answers. `is_up` cannot tell that: calls fail before their connection's end is noted.
        match brick.fop(&Context::internal(Pid::REBALANCE), Statfs { gfid: Gfid::ROOT, xdata: None }).await {
            Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::ETIMEDOUT) => Err(Errno::ENOTCONN),
            _ => Ok(()),
        }
    }
}
