//! Lookups whose answer must last ([`Context::confirms`]).
//!
//! A change whose reply was lost, or that a power cut has met, may be on some copies without a mark against the others.
//! A heal may keep or drop it. So before it is acknowledged, it is recorded as if it had just been made.

use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Outcome, Reply};

use super::names::NameChanges;
use crate::read::lookup::Lookups;

/// How often a name is healed before the caller is told to try later.
const HEALS_MAX: usize = 2;

/// Looks a name up. Fails with ENOTCONN while the copies cannot be made to agree on it.
pub(crate) async fn confirm(lookups: &Lookups, names: &NameChanges, ctx: &Context, request: Lookup) -> Outcome<Reply> {
    for heals in 0..=HEALS_MAX {
        if heals > 0 {
            lookups.copies.healer.heal_name(request.parent, &request.name).await?;
        }
        let found = lookups.lookup(ctx, request.clone()).await;
        let gfid = match &found {
            Ok(Reply::LookupReply(reply)) => Some(reply.stat.gfid),
            Err(failure) if failure.errno == Errno::ENOENT => None,
            _ => return found,
        };
        if names.record_found(ctx, &request, gfid).await? {
            return found;
        }
    }
    Err(Errno::ENOTCONN.into())
}
