//! Heal of a directory (`dht-selfheal.c`). Subvolumes without it get it, ranges of the layout without an owner get one,
//! and subvolumes that missed a change of its metadata get it from the one that keeps it. Nothing is changed while any
//! subvolume does not answer.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::assign::{LayoutCandidate, LayoutTerms};
use mortar_logic::distribute::hash::davies_meyer;
use mortar_logic::distribute::layout::{COMMIT_INVALID, Layout, LayoutSlot, Part};
use mortar_logic::distribute::merge;
use mortar_logic::heal::metadata::is_healed_xattr;
use mortar_types::fop::{Getxattr, Removexattr, Setattr, Setxattr, setattr_valid};
use mortar_types::{Context, Dict, Errno, Gfid, Iatt, Mdata, Outcome, SubvolId, SubvolMap, Value, key, keys};

use crate::namespace::view::View;
use crate::state::memory::{Location, Memories};
use crate::state::subvols::Subvols;
use crate::steps::ask::{look_everywhere, nameless};
use crate::steps::lock::LockRequest;
use crate::steps::own_requests::internal_xdata;

/// How deep a remembered path may be; deeper directories start their layout by gfid.
const DEPTH_MAX: usize = 256;

/// Where the layout of a directory starts, and which subvolume keeps its metadata.
pub(crate) struct Layouts {
    pub(crate) memories: Arc<Memories>,
}

impl Layouts {
    /// Makes the hashed subvolume the mds of a directory that has none yet.
    pub(crate) async fn choose_mds(
        &self,
        root: &Context,
        set: &Subvols,
        place: Option<&(Gfid, Bytes)>,
        view: &mut View,
    ) {
        let parent = place.and_then(|(parent, name)| match self.memories.inodes.get(parent) {
            Some(Location::Dir(dir)) if dir.set.len() == set.len() => dir.hashed(name),
            _ => None,
        });
        let chosen = if view.gfid.is_root() { Some(SubvolId(0)) } else { parent };
        let Some(chosen) = chosen.filter(|id| view.reply(*id).is_some()) else { return };
        let zero = Dict::new().with(keys::XATTR_DHT_MDS, Value::ptr(vec![0; 4]));
        let setxattr = Setxattr { gfid: view.gfid, flags: 0, dict: Some(zero), xdata: internal_xdata() };
        if set.get(chosen).fop(root, setxattr).await.is_ok() {
            view.mds = Some(chosen);
        }
    }

    pub(crate) fn terms(&self, set: &Subvols, gfid: Gfid, commit_hash: u32) -> LayoutTerms {
        let seed = self.seed(set, gfid, None);
        LayoutTerms { weighted: set.options.weighted, spread: set.options.spread, seed, commit_hash }
    }

    /// Where a directory's layout starts on the hash ring: by its path if that is remembered, else by its gfid. Clients
    /// need not choose the same start, because all of them read the layout that was written.
    pub(crate) fn seed(&self, set: &Subvols, gfid: Gfid, place: Option<(Gfid, &Bytes)>) -> u32 {
        let path = if set.options.by_gfid { None } else { self.path(gfid, place) };
        path.map_or_else(|| davies_meyer(gfid.to_string().as_bytes()), |path| davies_meyer(&path))
    }

    fn path(&self, gfid: Gfid, place: Option<(Gfid, &Bytes)>) -> Option<Vec<u8>> {
        if gfid.is_root() {
            return Some(b"/".to_vec());
        }
        let mut names: Vec<Bytes> = Vec::new();
        let mut at = gfid;
        if let Some((parent, name)) = place {
            names.push(name.clone());
            at = parent;
        }
        while !at.is_root() {
            let Some(Location::Dir(dir)) = self.memories.inodes.get(&at) else { return None };
            let (parent, name) = dir.place.clone()?;
            names.push(name);
            at = parent;
            if names.len() > DEPTH_MAX {
                return None;
            }
        }
        let mut path = Vec::new();
        for name in names.iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name);
        }
        Some(path)
    }
}

pub(crate) async fn look_again(root: &Context, set: &Arc<Subvols>, view: View) -> View {
    let replies = look_everywhere(root, set, &nameless(view.gfid), None).await;
    View::new(replies, None).unwrap_or(view)
}

/// Copies owner, mode and user xattrs from the keeper to subvolumes that differ. Returns whether anything was changed.
pub(crate) async fn heal_metadata(root: &Context, set: &Subvols, view: &View) -> bool {
    let Some((keeper, stat)) = view.keeper() else { return false };
    let same = |other: &Iatt| (other.uid, other.gid, other.mode) == (stat.uid, stat.gid, stat.mode);
    let differs = |id: SubvolId| id != keeper && view.reply(id).is_some_and(|reply| !same(&reply.stat));
    let mut done = false;
    if set.ids().any(differs) {
        let valid = setattr_valid::UID | setattr_valid::GID | setattr_valid::MODE;
        let setattr = Setattr { gfid: view.gfid, stat, valid, xdata: internal_xdata() };
        set.broadcast(root, differs, &setattr).await;
        done = true;
    }
    if view.is_stale && Some(keeper) == view.mds {
        done |= settle_xattrs(root, set, view.gfid, keeper).await;
    }
    done
}

/// Gives the root's xattrs and times to the subvolumes that have no range of it yet. Other directories get them when they are made.
pub(crate) async fn dress_new_roots(root: &Context, set: &Subvols, view: &View) -> Outcome<()> {
    let Some((keeper, stat)) = view.keeper().filter(|_| view.gfid.is_root()) else { return Ok(()) };
    let is_new = |id: SubvolId| id != keeper && view.layout.part(id).is_none_or(Part::is_empty);
    if set.ids().any(is_new) && !copy_xattrs(root, set, view.gfid, keeper, is_new).await {
        return Err(Errno::ENOTCONN.into());
    }
    raise_times(root, set, &stat, is_new).await;
    Ok(())
}

/// Gives the times of subvolumes that are being removed to the others, because callers see the latest of all copies.
pub(crate) async fn hand_on_times(root: &Context, set: &Subvols, view: &View) {
    let mut leaving = Iatt::default();
    for (_, reply) in view.has().filter(|(id, _)| set.is_decommissioned(*id)) {
        merge::directory(&mut leaving, &reply.stat);
    }
    let is_older = |id| view.reply(id).is_some_and(|reply| reply.stat.mtime < leaving.mtime);
    raise_times(root, set, &leaving, |id| !set.is_decommissioned(id) && is_older(id)).await;
}

/// Moves the times that bricks store in an xattr (`features.ctime`) forward to those of `stat`, or begins with them.
async fn raise_times(root: &Context, set: &Subvols, stat: &Iatt, to: impl Fn(SubvolId) -> bool + Copy) {
    let times = Mdata { atime: stat.atime, mtime: stat.mtime, ctime: stat.ctime };
    let dict = Some(Dict::new().with(keys::SET_CTIME_MDATA, Value::Mdata(times)));
    set.broadcast(root, to, &Setxattr { gfid: stat.gfid, flags: 0, dict, xdata: internal_xdata() }).await;
}

/// Sets owner, mode and times on new copies of a directory. The times matter because callers see the latest of all
/// copies.
pub(crate) async fn copy_attributes(root: &Context, set: &Subvols, stat: &Iatt, to: impl Fn(SubvolId) -> bool + Copy) {
    use setattr_valid::{ATIME, GID, MODE, MTIME, UID};
    raise_times(root, set, stat, to).await;
    let valid = UID | GID | MODE | ATIME | MTIME;
    set.broadcast(root, to, &Setattr { gfid: stat.gfid, stat: *stat, valid, xdata: internal_xdata() }).await;
}

/// Copies the xattrs of applications from the mds to the other subvolumes, and clears the mark on the mds. Returns
/// whether it worked.
async fn settle_xattrs(root: &Context, set: &Subvols, gfid: Gfid, mds: SubvolId) -> bool {
    if !copy_xattrs(root, set, gfid, mds, |id| id != mds).await
        || remove_other_xattrs(root, set, gfid, mds).await.is_err()
    {
        return false;
    }
    let zero = Dict::new().with(keys::XATTR_DHT_MDS, Value::ptr(vec![0; 4]));
    let setxattr = Setxattr { gfid, flags: 0, dict: Some(zero), xdata: internal_xdata() };
    set.get(mds).fop(root, setxattr).await.is_ok()
}

/// Removes the xattrs of applications that the mds no longer has. Bricks do that only for those that GlusterFS keeps.
async fn remove_other_xattrs(root: &Context, set: &Subvols, gfid: Gfid, mds: SubvolId) -> Outcome<()> {
    let list = async |id: SubvolId| {
        let listed = set.get(id).fop(root, Getxattr { gfid, name: None, xdata: None }).await;
        listed.map(|listed| listed.dict.unwrap_or_default())
    };
    for id in set.ids().filter(|id| *id != mds) {
        // In this order: a new xattr reaches the mds first.
        let (found, wanted) = (list(id).await?, list(mds).await?);
        for key in found.keys().filter(|key| is_of_applications(key) && !wanted.contains(key)) {
            let name = key::to_bytes(key).into_owned().into();
            set.get(id).fop(root, Removexattr { gfid, name, xdata: internal_xdata() }).await?;
        }
    }
    Ok(())
}

/// Gives `to` the xattrs that applications have set at `from`. Bricks also remove the user xattrs and ACLs that `from` no
/// longer has.
pub(crate) async fn copy_xattrs(
    root: &Context,
    set: &Subvols,
    gfid: Gfid,
    from: SubvolId,
    to: impl Fn(SubvolId) -> bool + Copy,
) -> bool {
    let listed = set.get(from).fop(root, Getxattr { gfid, name: None, xdata: None }).await;
    let Ok(listed) = listed else { return false };
    let kept: Dict = listed
        .dict
        .iter()
        .flat_map(Dict::iter)
        .filter(|(key, _)| is_kept_by_mds(key))
        .map(|(key, value)| (key.to_owned().into(), value.clone()))
        .collect();
    let xdata = internal_xdata().map(|xdata| xdata.with(keys::SYNC_BACKEND_XATTRS, Value::Int(1)));
    let setxattr = Setxattr { gfid, flags: 0, dict: Some(kept), xdata };
    let replies = set.broadcast(root, to, &setxattr).await;
    replies.iter().all(|(_, reply)| !matches!(reply, Some(Err(_))))
}

/// Stores the layout's parts on the subvolumes that `wanted` selects. Fails when one fails; the layout is then torn, and
/// healed later.
pub(crate) async fn write_parts(
    root: &Context,
    set: &Subvols,
    gfid: Gfid,
    parts: &SubvolMap<Option<Part>>,
    wanted: impl Fn(SubvolId) -> bool,
) -> Outcome<()> {
    debug_assert!(parts.len() == set.len(), "a layout is written to the subvolumes that it was made for");
    debug_assert!(
        parts.iter().any(|(_, part)| part.is_none())
            || !Layout::new(parts.map(|_, part| part.map_or(LayoutSlot::NoLayout, LayoutSlot::Part)))
                .anomalies()
                .is_torn(),
        "a layout that is written as a whole covers the ring once"
    );
    let replies = set
        .each(
            |id| wanted(id) && parts[id].is_some(),
            |id, subvol| {
                let bytes = parts[id].map(|part| part.encode().to_vec()).unwrap_or_default();
                let dict = Some(Dict::new().with(keys::XATTR_DHT, Value::ptr(bytes)));
                let setxattr = Setxattr { gfid, flags: 0, dict, xdata: internal_xdata() };
                async move { subvol.fop(root, setxattr).await }
            },
        )
        .await;
    for (_, reply) in replies.iter() {
        if let Some(Err(failure)) = reply {
            return Err(failure.clone());
        }
    }
    Ok(())
}

/// The subvolumes as candidates for parts.
pub(crate) async fn members(set: &Subvols) -> SubvolMap<LayoutCandidate> {
    let usages = set.each(|_| true, |_, subvol| async move { subvol.usage().await }).await;
    usages.map(|id, usage| {
        let (subvol, usage) = (set.get(id), usage.flatten());
        LayoutCandidate {
            name: subvol.name.clone(),
            size_mib: usage.map_or(0, |usage| usage.size_mib()),
            usable: set.takes_files(id),
            full: usage.is_some_and(|usage| usage.is_full(&set.options.limits)),
        }
    })
}

/// Write locks on a directory's layout at every subvolume.
pub(crate) fn layout_locks(set: &Subvols, gfid: Gfid) -> impl Iterator<Item = LockRequest> {
    set.iter().map(move |(_, subvol)| LockRequest::layout(Arc::clone(subvol), gfid))
}

/// The commit hash of the first subvolume that has a part.
pub(crate) fn view_commit(layout: &Layout) -> u32 {
    layout.slots().iter().find_map(|(_, slot)| slot.part().map(|part| part.commit_hash)).unwrap_or(COMMIT_INVALID)
}

/// Which xattrs of a directory the mds keeps for all. GlusterFS keeps fewer (`dht-common.c` mds_xattr_keys).
pub(crate) fn is_kept_by_mds(key: &str) -> bool {
    is_of_applications(key)
        || key == "security.selinux"
        || key == "trusted.glusterfs.selinux"
        || key.starts_with("trusted.glusterfs.quota.limit")
}

/// Whether an xattr is an application's, such as Samba's `security.NTACL`, and not one of a brick or its disk.
fn is_of_applications(key: &str) -> bool {
    is_healed_xattr(key) && !key.starts_with("trusted.glusterfs.")
}
