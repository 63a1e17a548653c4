//! The snapshots that the driver for Kubernetes takes for its claims, in the form of volfile keys:
//!
//! * `claim-snapshots/VOL`: lists them;
//! * `claim-snapshots/VOL/take/NAME/FOLDER`: takes one unless it exists, and lists them;
//! * `claim-snapshots/VOL/delete/NAME`: deletes one if it exists, and lists the others.
//!
//! The list has a line `NAME FOLDER MILLISECONDS` for each. A refusal is the line `! SENTENCE`. The caller must be able to
//! work as root on the whole volume, and reaches no other snapshot.

use std::sync::Arc;

use mortar_api::snapshot::{CreateSnapshot, SnapshotOrigin};
use mortar_logic::pool::Volume;
use mortar_logic::pool::snapshot::Snapshot;
use mortar_rpc::server::Peer;
use mortar_types::Errno;

use crate::members::node::Node;
use crate::{admin, audit, snapshots};

/// The service in a GETSPEC key.
pub(super) const SERVICE: &str = "claim-snapshots/";

fn of_claims(volume: &Volume) -> impl Iterator<Item = (&Snapshot, &String)> {
    volume.snapshots.kept.iter().filter_map(|snapshot| match &snapshot.origin {
        SnapshotOrigin::Claim(folder) => Some((snapshot, folder)),
        _ => None,
    })
}

/// `words` is the key after [`SERVICE`]. The reply is never empty, because an empty text is no volfile.
pub(super) async fn answer(node: &Arc<Node>, volume: &Volume, words: &str, from: &Peer) -> Result<String, Errno> {
    let find = |name: &str| of_claims(volume).map(|(snapshot, _)| snapshot).find(|snapshot| snapshot.name == name);
    let is_word = |text: &str| (1..256).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    let change = async {
        Ok::<_, Errno>(match words.split('/').collect::<Vec<_>>()[1..] {
            [] => Ok(()),
            ["take", name, _] if find(name).is_some() => Ok(()),
            ["take", name, folder] if is_word(folder) => {
                let request = CreateSnapshot {
                    volume: volume.name.clone(),
                    name: name.to_owned(),
                    no_timestamp: true,
                    description: Some(format!("of the claim {folder}")),
                    origin: SnapshotOrigin::Claim(folder.to_owned()),
                };
                admin::create_snapshot(node, request).await.map(drop)
            }
            ["delete", name] => snapshots::delete(node, volume, find(name).as_slice()).await,
            _ => return Err(Errno::EINVAL),
        })
    };
    if let Err(error) = audit::on_behalf_of(from.to_string(), change).await? {
        return Ok(format!("! {}\n", error.message.replace('\n', " ")));
    }
    let view = node.view();
    let listed = view.state.volumes.get(&volume.name).into_iter().flat_map(of_claims);
    Ok(listed
        .map(|(it, folder)| format!("{} {folder} {}\n", it.name, it.created_ms))
        .chain(["\n".to_owned()])
        .collect())
}
