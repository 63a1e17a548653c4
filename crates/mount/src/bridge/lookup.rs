//! Lookups of names: answered from what was fetched ahead, or by the volume.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use mortar_types::fop::Lookup;
use mortar_types::{Errno, Gfid, Iatt, Pid, Value, keys};

use super::entries::checked;
use super::inodes::Inode;
use super::memory::Memory;
use super::response::{Response, Result};
use super::volume::Call;
use super::walk::Walker;
use crate::kernel::reply::{Body, Entry, Validity};
use crate::nodes::Place;

/// `thread`: who asks, as the kernel says.
pub(super) async fn lookup(
    call: Call<'_>,
    thread: Pid,
    parent: Inode<'_>,
    name: Bytes,
    memory: &Memory,
    walker: &Arc<Walker>,
) -> Result<Response> {
    let Inode { node, gfid, known } = parent;
    let name = checked(name)?;
    let place = Place { parent: node, name: name.clone() };
    let check = |stat: &Iatt| {
        let names = if stat.is_dir() { 1 } else { stat.nlink };
        known.nodes.check_names(stat.gfid, &place, names, thread)
    };
    if let Some((stat, left)) = walker.find(call.ctx, gfid, &name) {
        return Ok(match check(&stat) {
            Ok(()) => Response::entry(&known.entry_ahead(node, &name, &stat, &left)?),
            Err(errno) => Response::failed(errno),
        });
    }
    let is_shared = || known.nodes.is_shared(node, Instant::now());
    let (was_shared, mut xdata) = (is_shared(), known.fresh_gfid());
    if was_shared {
        xdata.get_or_insert_default().set(keys::UNCACHED_NAME, Value::Int(1));
    }
    let request = Lookup { gfid: Gfid::NULL, parent: gfid, flags: 0, name: name.clone(), xdata };
    let (watch, asked) = (memory.changes.watch(), Instant::now());
    match call.ask(request).await {
        Ok(reply) => {
            if !reply.stat.is_dir() {
                walker.walk_on(call.ctx, gfid);
            }
            if let Err(errno) = check(&reply.stat) {
                return Ok(Response::failed(errno));
            }
            let entry = known.entry_at(Some(place), &reply.stat, asked)?;
            let entry = match watch.look().is_stale(gfid, &name, &reply.stat) {
                // Right when it was read, and recalled before the kernel could hear of it.
                true => Entry { entry_valid: Validity::default(), attr_valid: Validity::default(), ..entry },
                false => entry,
            };
            Ok(Response::entry(&entry))
        }
        Err(Errno::ENOENT) => {
            known.nodes.ends_path(thread);
            let timeout = known.trust.now().missing;
            let may_stay = !timeout.is_zero() && !was_shared;
            // In this order: a recall either finds the name there, or has shared the directory, or shows in the watch.
            let is_believed = may_stay && memory.missing.tell(node, &name, Instant::now(), timeout);
            if !is_believed || is_shared() || watch.look().is_stale(gfid, &name, &Iatt::default()) {
                return Err(Errno::ENOENT);
            }
            let nothing = Entry { entry_valid: timeout.into(), ..Entry::default() };
            Ok(Response::body(Body::entry(&nothing)))
        }
        Err(errno) => Err(errno),
    }
}
