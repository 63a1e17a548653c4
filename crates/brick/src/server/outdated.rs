//! Serves a client whose volfile lacks a copy of this brick; see [`mortar_logic::replicate::roster`].

use mortar_logic::replicate::roster::{Roster, UnknownCopies};
use mortar_types::{Context, Dict, Errno, Fops, Outcome, Reply, Request, keys};

use super::handshake::VALUE_BYTES_MAX;

/// The roster that a client tells in SETVOLUME or in an IPC.
pub(super) fn told_roster(dict: &Dict) -> Option<Roster> {
    dict.get_str(keys::ROSTER).filter(|text| text.len() <= VALUE_BYTES_MAX)?.parse().ok()
}

/// Performs the request, and accuses the copies that miss it. A heal could take back a mark that came before the change.
pub(super) async fn perform(
    layer: &dyn Fops,
    unknown: &UnknownCopies,
    ctx: &Context,
    mut request: Request,
) -> Outcome<Reply> {
    unknown.protect_marks(&mut request);
    let accusations = unknown.accusations(&request);
    let reply = layer.call(ctx, request).await?;
    for accusation in accusations {
        let gfid = accusation.gfid;
        if let Err(failure) = layer.fop(&Context { uid: 0, gid: 0, ..ctx.clone() }, accusation).await
            && !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)
        {
            tracing::error!(%gfid, errno = %failure.errno, "a new copy has missed a change, and could not be accused");
            return Err(failure);
        }
    }
    Ok(reply)
}
