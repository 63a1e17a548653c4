//! The layer's locks on the bricks. All are entrylks in the domain of the layer's name.

use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{Entrylk, EntrylkCmd, EntrylkType};
use mortar_types::{Context, Fops, Gfid, LkOwner, Outcome, keys};

use crate::format::{self, MARKERS};
use crate::layer::Layer;

/// A lock that was granted. Its holder must call [`Self::unlock`], so it runs in work that cannot be dropped.
#[must_use]
pub(crate) struct HeldLock {
    child: Arc<dyn Fops>,
    owner: Context,
    request: Entrylk,
}

impl HeldLock {
    /// Waits for the right to change the size of a file. Only Mortar's clients and its rebalance take this lock.
    ///
    /// It is no inodelk, because a brick lets the removal of a file wait for those, and new inodelks wait for the
    /// removal. The holder would then wait for a lead that waits for the holder.
    pub(crate) async fn of_size(layer: &Layer, ctx: &Context, base: Gfid) -> Outcome<Self> {
        Self::take(layer, ctx, base, keys::SHARD_SIZE_LOCK.into(), EntrylkCmd::Lock).await
    }

    /// Locks the marker of a file, as GlusterFS's clients do while they remove the base or the pieces.
    pub(crate) async fn of_marker(layer: &Layer, ctx: &Context, base: Gfid, cmd: EntrylkCmd) -> Outcome<Self> {
        Self::take(layer, ctx, MARKERS, format::marker_name(base), cmd).await
    }

    async fn take(layer: &Layer, ctx: &Context, gfid: Gfid, name: Bytes, cmd: EntrylkCmd) -> Outcome<Self> {
        let owner = Context::internal(ctx.pid).with_owner(LkOwner::from_slice(Gfid::random().as_bytes()));
        let domain = layer.options.name.clone().into();
        let request = Entrylk { gfid, cmd, kind: EntrylkType::Write, name: Some(name), domain, xdata: None };
        layer.child.fop(&owner, request.clone()).await?;
        Ok(Self { child: Arc::clone(&layer.child), owner, request })
    }

    pub(crate) async fn unlock(self) {
        // A brick that cannot be reached has dropped the lock with the connection.
        let _ = self.child.fop(&self.owner, Entrylk { cmd: EntrylkCmd::Unlock, ..self.request }).await;
    }
}
