//! What keys add to a volfile. GlusterFS's programs never get these options.

use std::path::Path;

use mortar_logic::guard::{FORMER_KEYS, Guard, KEY_FILE, RECONNECTS, SERVER_KEYS, list};
use mortar_logic::pool::{PoolConfig, Volume, fence};
use mortar_wire::volfile::{Volfile, VolfileVolume};
use uuid::Uuid;

/// A client's volfile of a secured volume, with the key that each brick must prove. `key_file`: the key that the client
/// is to show, if it is a process on this member. `None` if the volfile cannot hold that path.
pub(crate) fn for_client(text: &str, state: &PoolConfig, volume: &Volume, key_file: Option<&Path>) -> Option<String> {
    if !state.access.is_secured(volume) || volume.wants_certificates() {
        return Some(text.to_owned());
    }
    changed(text, |section| {
        if let Some(brick) = volume.bricks.iter().find(|brick| brick.brick_id == section.name) {
            // The list is empty for a revoked member.
            let (key, rotation) = (state.access.valid_key(brick.node), &state.access.rotation);
            section.options.push((SERVER_KEYS.to_owned(), list(key)));
            section
                .options
                .push((FORMER_KEYS.to_owned(), list(key.into_iter().flat_map(|key| rotation.former_of(key)))));
            section.options.push((RECONNECTS.to_owned(), rotation.reconnects.to_string()));
            section.options.extend(key_file.map(key_option));
        } else if section.kind == "cluster/replicate" && fence::is_used(volume) {
            // A client builds the layer anew when its options change, and so learns the keys of its witness.
            section.options.push((SERVER_KEYS.to_owned(), list(state.member_keys().values())));
        }
    })
}

/// The volfile of a brick on `node`, with the volume's guard. A brick has its member's key before its volume is
/// secured, so that no client finds it unable to speak TLS. `None` if the volfile cannot hold the guard.
pub(crate) fn for_brick(
    text: &str,
    state: &PoolConfig,
    volume: &Volume,
    node: Uuid,
    key_file: &Path,
) -> Option<String> {
    let guard = state.guard(volume);
    if guard.is_none() && !state.access.member_keys.contains_key(&node) {
        return Some(text.to_owned());
    }
    changed(text, |section| {
        if section.kind == "protocol/server" {
            section.options.push(key_option(key_file));
            section.options.extend(guard.iter().flat_map(Guard::options));
        }
    })
}

fn key_option(key_file: &Path) -> (String, String) {
    let path = std::path::absolute(key_file).unwrap_or_else(|_| key_file.to_owned());
    (KEY_FILE.to_owned(), path.display().to_string())
}

fn changed(text: &str, change: impl FnMut(&mut VolfileVolume)) -> Option<String> {
    let failed = |error: &dyn std::fmt::Display| tracing::error!(%error, "a volfile with keys cannot be made");
    let mut volfile = Volfile::parse(text).inspect_err(|error| failed(error)).ok()?;
    volfile.volumes.iter_mut().for_each(change);
    volfile.print().inspect_err(|error| failed(error)).ok()
}
