//! The limits that the driver for Kubernetes sets on the folders of its claims, in the form of volfile keys:
//!
//! * `claims/VOL`: a line `FOLDER BYTES` for each such limit;
//! * `claims/VOL/FOLDER/BYTES`: sets one, or removes it if `BYTES` is 0.
//!
//! ENOENT: the volume has no quota. EPERM: the caller cannot work as root on the whole volume. One that can gains
//! nothing here, because it could as well write outside every limit.

use std::fmt::Write as _;

use mortar_api::ErrorKind;
use mortar_api::quota::{CLAIM_FOLDERS, ChangeQuota, QuotaAction, Target, Unit};
use mortar_logic::pool::Volume;
use mortar_logic::values::is_on;
use mortar_rpc::server::Peer;
use mortar_types::Errno;

use super::{address_rules, witness};
use crate::members::node::Node;
use crate::quota::rounds::Rounds;
use crate::switch::knock::ROOT_PORTS_END;
use crate::{admin, audit};

/// The service in a GETSPEC key.
pub(super) const SERVICE: &str = "claims/";

/// Whether the bricks would let root of a host that has all rights work on the whole volume.
pub(super) async fn admits_root(node: &Node, volume: &Volume, from: &Peer) -> bool {
    let Peer::Tcp { remote, .. } = from else { return false };
    let has = |key, on| volume.option(key).is_some_and(|value| is_on(value) == on);
    let is_refused = ["server.root-squash", "server.all-squash", "features.read-only"].iter().any(|key| has(key, true))
        || has("server.allow-insecure", false) && remote.port() >= ROOT_PORTS_END
        || volume.wants_certificates();
    !is_refused && (address_rules::admit_to_root(volume, remote.ip()).await || witness::is_member(node, from).await)
}

/// `words` is the key after [`SERVICE`]. The reply is never empty, because an empty text is no volfile.
pub(super) async fn answer(
    node: &Node,
    rounds: &Rounds,
    volume: &Volume,
    words: &str,
    from: &Peer,
) -> Result<String, Errno> {
    let above = format!("/{CLAIM_FOLDERS}/");
    let (folder, hard) = match words.split('/').collect::<Vec<_>>()[..] {
        [_] => return Ok(list(volume, &above)),
        [_, folder, bytes] if !["", ".", ".."].contains(&folder) => (folder, bytes.parse().map_err(|_| Errno::EINVAL)?),
        _ => return Err(Errno::EINVAL),
    };
    let (target, unit) = (Target::Path(above + folder), Unit::Bytes);
    let action = match hard {
        0 => QuotaAction::Remove { target, unit },
        hard => QuotaAction::Limit { target, unit, hard, soft_percent: None },
    };
    let change = admin::change_quota(node, rounds, ChangeQuota { volume: volume.name.clone(), action });
    match audit::on_behalf_of(from.to_string(), change).await {
        Err(error) if hard > 0 || error.kind != ErrorKind::NotFound => {
            tracing::info!(%error, folder, "the limit of a claim is not changed");
            Err(Errno::EAGAIN)
        }
        _ => Ok("done\n".to_owned()),
    }
}

fn list(volume: &Volume, above: &str) -> String {
    volume.limits.iter().filter(|limit| limit.id.unit == Unit::Bytes).fold("\n".to_owned(), |mut text, limit| {
        if let Some(folder) = limit.path.strip_prefix(above).filter(|folder| !folder.contains(['/', '\n'])) {
            let _ = writeln!(text, "{folder} {}", limit.hard);
        }
        text
    })
}
