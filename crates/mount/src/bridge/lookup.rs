//! Lookups of names: answered from cached or prefetched entries, or by the volume.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_logic::changes::Watch;
use mortar_types::fop::Lookup;
use mortar_types::{Errno, Gfid, Iatt, Pid, Value, keys};

use super::entries::{checked, kept_if};
use super::inodes::Inode;
use super::memory::Memory;
use super::pages::Pages;
use super::response::{Response, Result};
use super::timeouts::Timeouts;
use super::volume::Call;
use super::walk::Walker;
use crate::caches::shared_names::Sighting;
use crate::kernel::reply::{Body, Entry};
use crate::nodes::NameInDirectory;

/// The caller may have locked the directory of a name that is to be dropped. The name then goes before the call is retried.
const DROPPED_WITHIN: Duration = Duration::from_millis(20);

/// Answers a LOOKUP. `thread`: the calling thread, as the kernel's header names it.
pub(super) async fn lookup(
    call: Call<'_>,
    thread: Pid,
    parent: Inode<'_>,
    name: Bytes,
    memory: &Memory,
    walker: &Arc<Walker>,
    pages: &Pages,
) -> Result<Response> {
    let Inode { node, gfid, known } = parent;
    let name = checked(name)?;
    let place = NameInDirectory { parent: node, name: name.clone() };
    let check = |stat: &Iatt| {
        let names = if stat.is_dir() { 1 } else { stat.nlink };
        known.nodes.check_names(stat.gfid, &place, names, thread)
    };
    let former = |stat: &Iatt| if stat.is_dir() { known.nodes.former_places(stat.gfid, &place) } else { Vec::new() };
    let was_shared = known.nodes.is_shared(node, Instant::now());
    let watch = memory.changes.watch();
    // The entry's node is in the table by now, so a later recall finds it.
    let unless_recalled = |entry, stat: &Iatt| kept_if(!watch.look().is_stale(gfid, &name, stat), entry);
    let remembered = if was_shared { remembered(memory, gfid, &name, known.trust.now()) } else { None };
    if let Some((stat, left)) = remembered.or_else(|| walker.find(call.ctx, gfid, &name))
        && former(&stat).is_empty()
        && known.nodes.shortened(&stat).is_none()
    {
        return Ok(match check(&stat) {
            Ok(()) => Response::entry(&unless_recalled(known.entry_ahead(node, &name, &stat, &left)?, &stat)),
            Err(errno) => Response::failed(errno),
        });
    }
    let mut xdata = known.fresh_gfid();
    if was_shared {
        xdata.get_or_insert_default().set(keys::UNCACHED_NAME, Value::Int(1));
    }
    let request = Lookup { gfid: Gfid::NULL, parent: gfid, flags: 0, name: name.clone(), xdata };
    let asked = Instant::now();
    let ticket = was_shared.then(|| memory.shared_names.ask(gfid, &name));
    let outcome = call.ask(request).await;
    if let Some(ticket) = ticket {
        // No change can be recorded while `look` is held.
        let look = watch.look();
        let found = outcome.as_ref().ok().map(|reply| &reply.stat).filter(|stat| !look.is_stale(gfid, &name, stat));
        memory.shared_names.learn(ticket, found, asked);
    }
    match outcome {
        Ok(reply) => {
            if !reply.stat.is_dir() {
                walker.walk_on(call.ctx, gfid);
            }
            let (former, checked) = (former(&reply.stat), check(&reply.stat));
            // During a rename(2) between directories, the kernel cannot move a directory that it knows under another
            // parent, and fails with ESTALE (`__d_unalias` in Linux's `fs/dcache.c`).
            for NameInDirectory { parent, name } in former {
                known.nodes.removed(parent, &name);
                Box::pin(pages.wait_for(DROPPED_WITHIN, move |kernel| kernel.invalidate_entry(parent.0, &name))).await;
            }
            if let Err(errno) = checked {
                return Ok(Response::failed(errno));
            }
            if let Some(file) = known.nodes.shortened(&reply.stat) {
                known.nodes.tell(file, &reply.stat, asked);
            }
            Ok(Response::entry(&unless_recalled(known.entry_at(Some(place), &reply.stat, asked)?, &reply.stat)))
        }
        Err(Errno::ENOENT) => {
            known.nodes.misses_name(&place, thread);
            answer_missing(parent, &name, was_shared, memory, &watch)
        }
        Err(errno) => Err(errno),
    }
}

/// The answer for a name that does not exist: an entry that the kernel may keep for a while, or a plain ENOENT.
fn answer_missing(
    parent: Inode<'_>,
    name: &Bytes,
    was_shared: bool,
    memory: &Memory,
    watch: &Watch,
) -> Result<Response> {
    let Inode { node, gfid, known } = parent;
    let timeout = known.trust.now().missing;
    let may_stay = !timeout.is_zero() && !was_shared;
    // The order matters: a concurrent recall finds the name in `missing`, or has marked the directory as shared, or
    // shows in the watch.
    let is_believed = may_stay && memory.missing.tell(node, name, Instant::now(), timeout);
    if !is_believed
        || known.nodes.is_shared(node, Instant::now())
        || watch.look().is_stale(gfid, name, &Iatt::default())
    {
        return Err(Errno::ENOENT);
    }
    let nothing = Entry { entry_valid: timeout.into(), ..Entry::default() };
    Ok(Response::body(Body::entry(&nothing)))
}

/// The cached attributes for a name in a shared directory, and what remains of their timeouts. `None` if the name is
/// not cached, the bricks' promise to recall it has ended, or it names a file that has changed.
fn remembered(memory: &Memory, parent: Gfid, name: &Bytes, trust: Timeouts) -> Option<(Iatt, Timeouts)> {
    let Sighting { stat, asked, is_current } = memory.shared_names.find(parent, name)?;
    if asked.elapsed() >= trust.promised {
        return None;
    }
    let (stat, age) = match (is_current, stat.is_dir()) {
        (true, _) => (stat, asked.elapsed()),
        // Usually a component of a path. A GETATTR that follows asks one copy, whereas a lookup asks all.
        (false, true) => {
            memory.directories.find(stat.gfid, Instant::now(), trust.attributes).unwrap_or((stat, Duration::MAX))
        }
        (false, false) => return None,
    };
    Some((stat, Timeouts { entries: Duration::ZERO, ..trust.after(age) }))
}
