//! This node's [`Vouchers`], and those that it gives to the nodes that it takes in.

use std::time::Duration;

use mortar_api::{Error, Operation};
use mortar_rpc::tls::{LogPosition, Vouchers};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::node::Node;
use crate::paths::replace_file;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Gives a new member its vouchers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeepVouchers {
    vouchers: Vouchers,
}

impl Operation for KeepVouchers {
    const PATH: &'static str = "internal/keep-vouchers";
    type Answer = ();
}

impl Node {
    /// Empty on a node that has founded its pool, or that an older program has taken in.
    pub(crate) fn vouchers_json(&self) -> String {
        std::fs::read_to_string(self.paths.vouchers()).unwrap_or_default()
    }

    pub(crate) fn keep_vouchers(&self, request: &KeepVouchers) -> Result<(), Error> {
        let json = serde_json::to_vec(&request.vouchers).map_err(Error::internal)?;
        replace_file(&self.paths.vouchers(), &json).map_err(Error::internal)
    }

    pub(crate) async fn vouch_for(&self, member: Uuid) {
        let view = self.view();
        let Some(key) = view.state.member_keys().remove(&member) else { return };
        let at = LogPosition { pool: self.peers.pool_id(), index: view.applied_index };
        let vouchers = Vouchers::from_json(&self.vouchers_json()).passed_on(&self.peers.own_key(), key, at);
        let kept = tokio::time::timeout(ANSWER_TIMEOUT, self.channel(member).call(&KeepVouchers { vouchers })).await;
        if !matches!(kept, Ok(Ok(()))) {
            tracing::warn!(%member, "the new member has no vouchers; clients learn its key only from the others");
        }
    }
}
