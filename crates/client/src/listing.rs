//! Corrects READDIRP entries in which a GlusterFS brick names the wrong inode.
//!
//! A GlusterFS brick does not read an entry's gfid from the disk if it has an inode cached under that name
//! (`posix-inode-fd-ops.c` posix_readdirp_fill: inode_grep). If a READDIRP races with the replacement of a name in the
//! same directory, the brick caches the old inode. Every later listing then names a file that is gone or has other
//! contents. The brick does read the disk when it is asked for the gfid xattr.

use futures::future;
use mortar_types::fop::{DirentPlus, Lookup, Readdirp, ReaddirpReply};
use mortar_types::{Context, Dict, Gfid, Iatt, Outcome, Value, keys};

use super::link::Link;

/// READDIRP on a GlusterFS brick. Entries whose gfid differs from the one on the disk are looked up, which also
/// corrects the brick's cache. `request` has the connection's fd.
pub(super) async fn list(link: &Link, ctx: &Context, mut request: Readdirp) -> Outcome<ReaddirpReply> {
    let dir = request.gfid;
    let wanted = request.xdata.clone();
    request.xdata.get_or_insert_default().set(keys::XATTR_GFID, Value::Uint(0));
    let mut reply = link.fop(ctx, request).await?;
    let strayed = reply.entries.iter_mut().filter_map(|entry| is_strayed(entry).then_some(entry));
    future::join_all(strayed.map(|entry| look_up(link, ctx, dir, wanted.clone(), entry))).await;
    Ok(reply)
}

/// Whether the entry's gfid differs from the one on the disk. Also removes the gfid xattr, which the caller did not ask
/// for.
fn is_strayed(entry: &mut DirentPlus) -> bool {
    let on_disk = entry.xdata.as_mut().and_then(|xdata| {
        let gfid = xdata.get_gfid(keys::XATTR_GFID);
        xdata.remove(keys::XATTR_GFID);
        gfid
    });
    let is_dots = matches!(&entry.entry.name[..], b"." | b"..");
    !is_dots && on_disk.is_some_and(|gfid| gfid != entry.stat.gfid)
}

async fn look_up(link: &Link, ctx: &Context, dir: Gfid, xdata: Option<Dict>, entry: &mut DirentPlus) {
    let lookup = Lookup { gfid: Gfid::NULL, parent: dir, flags: 0, name: entry.entry.name.clone(), xdata };
    let found = link.fop(ctx, lookup).await;
    // If the lookup fails, the entry keeps only its name, and the caller looks it up if it needs more.
    (entry.stat, entry.xdata) = found.map_or_else(|_| (Iatt::default(), None), |found| (found.stat, found.xdata));
}
