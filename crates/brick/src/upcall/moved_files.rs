//! Open files that move to another subvolume.
//!
//! A client that does not use its open file would learn of the move too late: once the file is removed, it could only read
//! what the move has left behind.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{Lookup, setattr_valid};
use mortar_types::{ClientId, Context, Dict, Gfid, Pid, Recalled, Request, Value, keys};

use super::effects::Effect;
use super::{PromiseLayer, flags};

/// The file that the request turns into a link file, which ends its move.
pub(super) fn leaving(ctx: &Context, request: &Request) -> Option<Gfid> {
    let Request::Setattr(change) = request else { return None };
    (ctx.pid.is_internal() && change.valid == setattr_valid::MODE && change.stat.mode == linkto::MODE)
        .then_some(change.gfid)
}

impl PromiseLayer {
    /// Tells all mounts of the move if the file is open. The promises to its holders may have ended long ago.
    pub(super) async fn tell_of_move(&self, mover: ClientId, gfid: Gfid) {
        let xdata = Some(Dict::new().with(keys::OPEN_FD_COUNT, Value::Uint(4)));
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata };
        let found = self.inner.fop(&Context::internal(Pid(0)), lookup).await.ok();
        if found.and_then(|found| found.xdata?.get_u64(keys::OPEN_FD_COUNT)).is_none_or(|open| open == 0) {
            return;
        }
        let mounts: Vec<ClientId> = (self.clients.read().iter())
            .filter_map(|(id, client)| (*id != mover && client.promised.is_some()).then_some(*id))
            .collect();
        self.tell_clients(&mounts, &[Effect::new(gfid, flags::MODE | Recalled::MOVED)]).await;
    }
}
