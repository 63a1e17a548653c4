//! Keeps a lead without a quorum from splitting its replica set.

use std::sync::Arc;

use async_trait::async_trait;
use mortar_logic::replicate::quorum::Quorum;
use mortar_replicate::{Options, Witness};
use mortar_types::{Errno, SubvolId};

/// The witness for a lead that has neither the pool nor a quorum to go by.
///
/// A lead that loses the other brick cannot tell which of the two its clients have lost. So it leaves out no brick, and
/// the clients make such a change themselves.
pub fn lead_witness(options: &Options) -> Option<Arc<dyn Witness>> {
    (options.quorum == Quorum::None).then(|| Arc::new(FencesNothing) as Arc<dyn Witness>)
}

struct FencesNothing;

#[async_trait]
impl Witness for FencesNothing {
    async fn fence(&self, _: SubvolId) -> Result<(), Errno> {
        Err(Errno::EROFS)
    }

    fn abstains(&self) -> bool {
        true
    }
}
