//! Keeps a lead from splitting its replica set, and from holding up its clients while its server is cut off.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_replicate::{Options, Witness};
use mortar_types::{Errno, SubvolId};

/// How long a lead waits for the pool. Its clients may reach members that it does not.
const POOL_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The witness for a lead; `None` if it has a quorum to go by.
///
/// A lead that loses the other brick cannot tell which of the two its clients have lost. So it leaves out no brick unless
/// the `pool` agrees at once, and the clients make such a change themselves.
pub fn lead_witness(options: &Options, pool: Option<Arc<dyn Witness>>) -> Option<Arc<dyn Witness>> {
    (pool.is_some() || options.can_split()).then(|| Arc::new(LeadWitness { pool }) as Arc<dyn Witness>)
}

struct LeadWitness {
    pool: Option<Arc<dyn Witness>>,
}

#[async_trait]
impl Witness for LeadWitness {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        let pool = self.pool.as_ref().ok_or(Errno::EROFS)?;
        tokio::time::timeout(POOL_ANSWERS_WITHIN, pool.fence(child)).await.unwrap_or(Err(Errno::ENOTCONN))
    }

    fn abstains(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Slow(Duration);

    #[async_trait]
    impl Witness for Slow {
        async fn fence(&self, _: SubvolId) -> Result<(), Errno> {
            tokio::time::sleep(self.0).await;
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lead_leaves_the_wait_for_the_pool_to_its_clients() {
        for (after, wanted) in [(POOL_ANSWERS_WITHIN / 2, Ok(())), (POOL_ANSWERS_WITHIN * 2, Err(Errno::ENOTCONN))] {
            assert_eq!(LeadWitness { pool: Some(Arc::new(Slow(after))) }.fence(SubvolId(1)).await, wanted);
        }
    }
}
