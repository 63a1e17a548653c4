//! Makes directories where they are missing, and completes their layouts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mortar_logic::distribute::assign;
use mortar_logic::distribute::layout::{COMMIT_INVALID, Layout, LayoutSlot, Part};
use mortar_types::fop::{Lookup, LookupReply, Mkdir, Rename, Rmdir};
use mortar_types::{Context, Errno, Failure, Gfid, Outcome, SubvolId, SubvolMap, TimeFlags, Value, keys};

use super::{Directories, Heals, name_apart, place_on};
use crate::namespace::heal;
use crate::namespace::heal::{layout_locks, view_commit};
use crate::namespace::view::{View, directory_in};
use crate::state::subvols::{Replies, Subvol, Subvols};
use crate::steps::ask::{first_page, gfid_of, is_any_unconfirmed, look_everywhere, nameless};
use crate::steps::lock::LockRequest;
use crate::steps::own_requests::{internal, internal_xdata, new_directory_xdata};

/// How deep a tree may be that is missing on a subvolume.
const DEPTH_MAX: usize = 1024;

impl Directories {
    /// Heals as much of the directory as possible, and returns the resulting view. `place`: its parent and name,
    /// without which missing copies cannot be made.
    ///
    /// # Errors
    /// [`Failure::is_outdated`]: the missing parts of the layout may be on new subvolumes that this client does not know yet.
    /// ENOTCONN: a subvolume has gone away during the heal of the layout. [`Failure::lacks_a_copy`]: see
    /// [`Self::heal_layout`].
    pub(crate) async fn heal(
        &self,
        ctx: &Context,
        set: &Arc<Subvols>,
        place: Option<&(Gfid, Bytes)>,
        view: View,
        heals: Heals,
    ) -> Outcome<View> {
        let found = view.layout.anomalies();
        if !found.is_certain() {
            return Ok(view);
        }
        if ctx.takes_volfiles && found.is_torn() {
            return Err(Failure::outdated());
        }
        if set.spares_repairs(ctx) {
            return Ok(View { is_spared: found.missing > 0 || found.unlaid > 0, ..view });
        }
        let (gfid, root) = (view.gfid, internal(ctx));
        let mut view = view;
        if found.missing > 0
            && let Some((parent, name)) = place
        {
            if heals == Heals::WithParents {
                Box::pin(self.heal_parents(&root, *parent)).await;
            }
            match Box::pin(self.make_missing(&root, set, (*parent, name), gfid, heals)).await {
                Ok(Some(healed)) => view = healed,
                // The name no longer leads to this directory, which may have been removed.
                Ok(None) => {
                    let replies = look_everywhere(&root, set, &nameless(gfid), None).await;
                    view = View::new(replies, None).ok_or(Errno::ESTALE)?;
                }
                Err(failure) => tracing::debug!(%gfid, errno = %failure.errno, "a directory was not made everywhere"),
            }
        }
        if heal::heal_metadata(&root, set, &view).await {
            view = heal::look_again(&root, set, view).await;
        }
        let found = view.layout.anomalies();
        if found.is_torn() || found.unlaid > 0 {
            match self.heal_layout(&root, set, gfid).await {
                Ok(Some(healed)) => view = healed,
                Ok(None) => {}
                // The view is from before the subvolume went away, so its holes would count as damage.
                Err(failure) if failure.lacks_a_brick() && !set.all_up() => {
                    cov_mark::hit!(outage_interrupts_the_heal_of_a_layout);
                    return Err(failure);
                }
                Err(failure) if failure.lacks_a_copy() => return Err(failure),
                Err(failure) => tracing::debug!(%gfid, errno = %failure.errno, "a layout was not healed"),
            }
        }
        // The root has no mds (`dht-common.c` dht_revalidate_cbk).
        if view.mds.is_none() && !view.gfid.is_root() && set.len() > 1 && set.all_up() {
            self.layouts.choose_mds(&root, set, place, &mut view).await;
        }
        // A set that has lost a brick since the heal began has refused the rest.
        Ok(View { is_spared: set.spares_repairs(ctx), ..view })
    }

    /// Removes or renames rivals, and returns the replies of a new lookup of the name. A rival is a directory with this
    /// name and another gfid than on the hashed subvolume `home`: a client was cut off while it replaced or moved it.
    /// The heal that follows makes the right directory in its place.
    pub(crate) async fn without_rivals(
        &self,
        root: &Context,
        set: &Arc<Subvols>,
        home: SubvolId,
        (parent, name): (Gfid, &Bytes),
        replies: Replies<LookupReply>,
    ) -> Replies<LookupReply> {
        let rivals = |replies: &Replies<LookupReply>| {
            let right = directory_in(&replies[home]);
            replies.map(|_, reply| directory_in(reply).filter(|gfid| right.is_some_and(|right| right != *gfid)))
        };
        if rivals(&replies).iter().all(|(_, rival)| rival.is_none()) {
            return replies;
        }
        let Ok(held) = self.locker.lock(LockRequest::namespace(set.get(home), parent, name)).await else {
            return replies;
        };
        let lookup = Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) };
        let rivals = rivals(&look_everywhere(root, set, &lookup, None).await);
        let rmdir = Rmdir { parent, flags: 0, name: name.clone(), xdata: internal_xdata() };
        let removed = set.broadcast(&held.context(root), |id| rivals[id].is_some(), &rmdir).await;
        drop(held);
        for (id, rival) in rivals.iter() {
            if let (Some(gfid), Some(Err(_))) = (rival, &removed[id]) {
                self.find_room(root, set, home, (id, *gfid), (parent, name)).await;
                self.members.recall(parent, name);
            }
        }
        look_everywhere(root, set, &lookup, None).await
    }

    /// Moves a rival that is not empty on subvolume `at` to the parent and name that it has on `home`. If `home` lacks
    /// it, or that name is taken too, it is renamed to `NAME.GFID`, so that people find its contents.
    async fn find_room(
        &self,
        root: &Context,
        set: &Arc<Subvols>,
        home: SubvolId,
        (at, gfid): (SubvolId, Gfid),
        (parent, name): (Gfid, &Bytes),
    ) {
        if let Some((parent, name)) = place_on(root, set.get(home), gfid).await
            && Box::pin(self.make_missing(root, set, (parent, &name), gfid, Heals::Nothing)).await.is_err()
        {
            return;
        }
        let Ok(held) = self.locker.lock(LockRequest::namespace(set.get(home), parent, name)).await else { return };
        let (locked, place) = (&held.context(root), (parent, name.clone()));
        let (there, at_home) = tokio::join!(gfid_of(root, set.get(at), &place), gfid_of(root, set.get(home), &place));
        if there == Ok(Some(gfid))
            && at_home.is_ok_and(|other| other != Some(gfid))
            && let Some(other) = name_apart(locked, set.get(at), (parent, name), gfid).await
        {
            // Its other name must not draw it back.
            if let Some((old_parent, old_name)) = place_on(root, set.get(home), gfid).await {
                let (new_name, xdata) = (other.clone(), internal_xdata());
                drop(
                    set.get(home)
                        .fop(locked, Rename { old_parent, new_parent: parent, old_name, new_name, xdata })
                        .await,
                );
            }
            drop(held);
            self.complete(root, set, (parent, &other), gfid).await;
        }
    }

    /// Makes sure that all subvolumes have the directory under the parent and name `place`, by making or moving it.
    pub(crate) async fn complete(&self, root: &Context, set: &Arc<Subvols>, place: (Gfid, &Bytes), gfid: Gfid) {
        if let Err(failure) = Box::pin(self.make_missing(root, set, place, gfid, Heals::Nothing)).await {
            tracing::debug!(%gfid, errno = %failure.errno, "a directory was not made everywhere");
        }
    }

    /// Makes the parents of a directory wherever they are missing, from the top down. The chain of parents comes from
    /// the cache. It can contain a cycle while other clients move directories into each other; the walk stops there.
    async fn heal_parents(&self, root: &Context, mut parent: Gfid) {
        let mut missing = Vec::new();
        while missing.len() < DEPTH_MAX && !missing.contains(&parent) {
            match self.read_and(root, parent, Heals::Nothing).await {
                // The root of a volume that has grown from one subvolume is everywhere, but has no layout yet.
                Ok(dir) if dir.layout.anomalies().missing > 0 || dir.layout.anomalies().is_torn() => {
                    missing.push(parent);
                    let Some((above, _)) = &dir.place else { break };
                    parent = *above;
                }
                _ => break,
            }
        }
        for gfid in missing.into_iter().rev() {
            if let Err(failure) = self.read_and(root, gfid, Heals::Itself).await {
                tracing::debug!(%gfid, errno = %failure.errno, "a parent was not made everywhere");
            }
        }
    }

    /// Under the name's lock, makes the directory on subvolumes that lack it, or moves it from its old name there.
    /// `None`: the name no longer leads to the directory, or nothing could be done.
    async fn make_missing(
        &self,
        root: &Context,
        set: &Arc<Subvols>,
        (parent, name): (Gfid, &Bytes),
        gfid: Gfid,
        heals: Heals,
    ) -> Outcome<Option<View>> {
        let above = if heals == Heals::WithParents { Heals::Itself } else { Heals::Nothing };
        let dir = self.read_and(root, parent, above).await?;
        let hashed = dir.home_of(name)?;
        let held = self.locker.lock(LockRequest::namespace(dir.set.get(hashed), parent, name)).await?;
        let lookup = mortar_types::fop::Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) };
        let replies = look_everywhere(root, set, &lookup, None).await;
        // The name is gone or leads to another directory, so there is nothing to make.
        let Some(view) = View::new(replies, Some(hashed)).filter(|view| view.gfid == gfid) else { return Ok(None) };
        // A subvolume with a range of the parent is known to all mounts, however late this one has learned of it.
        let waits = set.ids().filter(|id| set.get(*id).is_new() && dir.layout.part(*id).is_none_or(Part::is_empty));
        let waits: Vec<SubvolId> = waits.collect();
        let missing = |id: SubvolId| matches!(view.layout.slots()[id], LayoutSlot::Missing) && !waits.contains(&id);
        if !waits.is_empty() && !set.ids().any(missing) {
            cov_mark::hit!(directory_stays_off_a_new_subvolume);
            return Ok(Some(view));
        }
        let elsewhere = set.each(missing, |_, subvol| async move { place_on(root, &subvol, gfid).await }).await;
        let elsewhere = elsewhere.map(|_, place| place.clone().flatten());
        if let Some((parent, name)) = &elsewhere[hashed]
            && !self.is_disowned(root, (*parent, name), &view).await
        {
            // The directory was renamed, and the subvolumes that still have it under this name missed the rename.
            drop(held);
            return match heals {
                Heals::Nothing => Ok(None),
                _ => Box::pin(self.make_missing(root, set, (*parent, name), gfid, Heals::Nothing)).await,
            };
        }
        // A set may have lost a brick since the heal began, and its old copy must not be the model for a whole one.
        if set.spares_repairs(root) {
            return Ok(Some(view));
        }
        // The model may lie on a subvolume that has left the volume, and has missed the directory's removal.
        if self.members.is_retired.load(Ordering::Relaxed) {
            cov_mark::hit!(replaced_layer_makes_no_directory);
            return Ok(None);
        }
        let Some((keeper, _)) = view.keeper() else { return Ok(None) };
        let stat = view.answer()?.stat;
        // A heal must be invisible to applications, so its requests carry no time.
        let timeless = &Context { time: None, time_flags: TimeFlags::default(), ..root.clone() };
        let acls = view.reply(keeper).and_then(|reply| reply.xdata.clone());
        let mut xdata = new_directory_xdata(gfid);
        for key in [keys::XATTR_ACL_ACCESS, keys::XATTR_ACL_DEFAULT] {
            if let Some(value) = acls.as_ref().and_then(|acls| acls.get(key)) {
                xdata.set(key, value.clone());
            }
        }
        // Until the new copies have their owner and mode, the empty part keeps other clients from spreading theirs.
        xdata.set(keys::XATTR_DHT, Value::ptr(Part::empty(view_commit(&view.layout)).encode().to_vec()));
        let mkdir = Mkdir { parent, mode: stat.mode & 0o7777, umask: 0, name: name.clone(), xdata: Some(xdata) };
        let locked = &held.context(timeless);
        set.broadcast(locked, |id| missing(id) && elsewhere[id].is_none(), &mkdir).await;
        let moves = elsewhere.iter().filter_map(|(id, place)| {
            let (old_parent, old_name) = place.clone()?;
            let (new_parent, new_name) = (parent, name.clone());
            let rename = Rename { old_parent, new_parent, old_name, new_name, xdata: internal_xdata() };
            Some(set.get(id).fop(locked, rename))
        });
        futures::future::join_all(moves).await;
        for (old_parent, old_name) in elsewhere.iter().filter_map(|(_, place)| place.as_ref()) {
            self.members.recall(*old_parent, old_name);
            self.members.recall(parent, name);
        }
        drop(held);
        heal::copy_attributes(timeless, set, &stat, missing).await;
        heal::copy_xattrs(timeless, set, gfid, keeper, missing).await;
        let replies = look_everywhere(root, set, &nameless(gfid), None).await;
        Ok(View::new(replies, None))
    }

    /// Whether a heal would take the name of `view` away, because its hashed subvolume `home` knows of a rename.
    pub(crate) async fn has_other_name(&self, root: &Context, home: &Arc<Subvol>, view: &View) -> bool {
        let Some((parent, name)) = place_on(root, home, view.gfid).await else { return false };
        !self.is_disowned(root, (parent, &name), view).await
    }

    /// Whether the subvolume to which another name of a directory hashes has it under the name of `view` instead. After a
    /// power cut each of two names can point to the other one in this way.
    async fn is_disowned(&self, root: &Context, (parent, name): (Gfid, &Bytes), view: &View) -> bool {
        let home = self.read_locked(root, parent).await.and_then(|dir| dir.home_of(name));
        home.is_ok_and(|home| view.reply(home).is_some())
    }

    /// Writes a layout where there is none or a torn one, with the layout locked on every subvolume. `None`: the
    /// directory is gone.
    ///
    /// # Errors
    /// [`Failure::lacks_a_copy`]: after a power cut a replica set lacks the directory, but an absent copy may have it. If
    /// others took its hashes, a file there would come back after its name has been used and removed again.
    async fn heal_layout(&self, root: &Context, set: &Arc<Subvols>, gfid: Gfid) -> Outcome<Option<View>> {
        let held = self.locker.lock(layout_locks(set, gfid)).await?;
        let root = &held.context(root);
        let replies = look_everywhere(root, set, &nameless(gfid), None).await;
        let is_unconfirmed = is_any_unconfirmed(&replies);
        let Some(mut view) = View::new(replies, None) else { return Ok(None) };
        let found = view.layout.anomalies();
        if !found.is_certain() {
            return Ok(Some(view));
        }
        if is_unconfirmed && found.is_torn() {
            cov_mark::hit!(hashes_wait_for_an_absent_copy);
            return Err(Failure::without_good_copy());
        }
        heal::dress_new_roots(root, set, &view).await?;
        let parts: SubvolMap<Option<Part>> = if was_only_on_first(root, set, &view).await? {
            cov_mark::hit!(root_stays_on_the_first_subvolume);
            let (whole, empty) = (Part::new(COMMIT_INVALID, 0, u32::MAX), Part::empty(COMMIT_INVALID));
            view.layout.slots().map(|id, _| Some(if id == SubvolId(0) { whole } else { empty }))
        } else if found.is_torn() {
            let mut members = heal::members(set).await;
            for (id, member) in members.iter_mut() {
                member.usable &= view.reply(id).is_some();
            }
            let terms = self.layouts.terms(set, gfid, COMMIT_INVALID);
            assign::repair(&view.layout, &members, &terms).map(|_, part| Some(*part))
        } else {
            let empty = Part::empty(view_commit(&view.layout));
            view.layout.slots().map(|_, slot| matches!(slot, LayoutSlot::NoLayout).then_some(empty))
        };
        heal::write_parts(root, set, gfid, &parts, |id| view.reply(id).is_some()).await?;
        let slots = view.layout.slots().map(|id, slot| match (parts[id], slot) {
            (Some(part), LayoutSlot::Part(_) | LayoutSlot::NoLayout) => LayoutSlot::Part(part),
            _ => *slot,
        });
        view.layout = Layout::new(slots);
        Ok(Some(view))
    }
}

/// Whether this is the root of a volume that has grown from one subvolume, where it needed no layout. Its names must stay
/// there until a rebalance, because other clients may not know the new subvolumes yet.
async fn was_only_on_first(root: &Context, set: &Subvols, view: &View) -> Outcome<bool> {
    // A client that has begun to write this layout may have left empty parts.
    let has_none = view.layout.slots().iter().all(|(_, slot)| slot.part().is_none_or(Part::is_empty));
    Ok(view.gfid.is_root() && has_none && !first_page(root, set.get(SubvolId(0)), view.gfid).await?.is_empty())
}
