//! What commands do to the state.

use uuid::Uuid;

use super::access::{self, AccessRefusal};
use super::command::{Applied, Command};
use super::options::{self, Scope};
use super::refusal::Refusal;
use super::v1::{Member, NewVolume, PoolConfig, Volume, VolumeState, put};
use super::{change, create, fence, growth, quota, snapshot, spares, validate, version};
use crate::values::is_on;

/// Applies a command; a refused one changes nothing.
///
/// # Errors
/// [`ChangeRefusal`] with the reason in GlusterFS's words.
pub fn apply(state: &mut PoolConfig, command: Command) -> Result<Applied, Refusal> {
    let before = cfg!(debug_assertions).then(|| state.clone());
    let outcome = carry_out(state, command);
    debug_assert!(outcome.is_ok() || before.as_ref() == Some(&*state), "a refused command leaves the state as it was");
    let applied = outcome?;
    if applied.changed {
        state.revision += 1;
    }
    Ok(applied)
}

fn carry_out(state: &mut PoolConfig, command: Command) -> Result<Applied, Refusal> {
    match command {
        Command::Form { pool_id, member, born } => form(state, pool_id, member, born),
        Command::RaiseVersion { to } => raise_version(state, to),
        Command::AddMember { member } => Ok(add_member(state, member)),
        Command::RemoveMember { uuid } => remove_member(state, uuid),
        Command::NameMember { uuid, name } => name_member(state, uuid, name),
        Command::UpdateMember { member } => update_member(state, member),
        Command::CreateVolume(new) => create_volume(state, &new),
        Command::StartVolume { name, force } => start_volume(state, &name, force),
        Command::StopVolume { name, force } => stop_volume(state, &name, force),
        Command::DeleteVolume { name } => delete_volume(state, &name),
        Command::SetOptions { volume, options } => set_options(state, &volume, &options),
        Command::ResetOptions { volume, key, force } => {
            reset_options(state, &volume, key.as_deref(), force).inspect(|_| fence::follow_bricks(state, &volume))
        }
        Command::SetHealOption { volume, key, value } => set_heal_option(state, &volume, &key, value),
        Command::AddBricks(request) => {
            let applied = change::add(state, &request).map(|volume| enter(state, volume));
            applied.inspect(|_| fence::follow_bricks(state, &request.volume))
        }
        Command::StartRemoval(request) => {
            snapshot::check_sets_stay(state, change::start_removal(state, &request)?).map(|volume| enter(state, volume))
        }
        Command::StopRemoval { volume, bricks } => {
            change::stop_removal(state, &volume, &bricks).map(|volume| enter(state, volume))
        }
        Command::RemoveBricks(request) => {
            let volume = snapshot::check_sets_stay(state, change::commit(state, &request)?);
            let applied = volume.map(|volume| enter(state, volume));
            applied.inspect(|_| fence::follow_bricks(state, &request.volume))
        }
        Command::ReplaceBrick(request) => change::replace(state, &request).map(|volume| enter(state, volume)),
        Command::StartReset(request) => change::start_reset(state, &request, false).map(|volume| enter(state, volume)),
        Command::BeginReplacement(request) => {
            change::start_reset(state, &request, true).map(|volume| enter(state, volume))
        }
        Command::CommitReset { reset, to } => {
            change::commit_reset(state, &reset, &to).map(|volume| enter(state, volume))
        }
        Command::StartTask(request) => change::start_task(state, &request).map(|volume| enter(state, volume)),
        Command::SteerTask { volume, what } => {
            change::steer(state, &volume, what).map(|volume| enter_if_changed(state, volume))
        }
        Command::ReportTask(report) => {
            let volume = change::report(state, &report);
            Ok(enter_if_changed(state, volume))
        }
        Command::Fence { volume, brick } => fence::fence(state, &volume, &brick),
        Command::LiftFence { volume, brick, number, done } => fence::lift(state, &volume, &brick, number, done),
        Command::Recover { survivor, pool_id, state: kept } => recover(state, survivor, pool_id, *kept),
        Command::ChangeAccess(change) => access::apply(state, change),
        Command::RotateKeys(change) => super::rotation::apply(&mut state.access, &change),
        Command::ChangeQuota { volume, change } => {
            let volume = volume_mut(state, &volume)?;
            quota::apply(volume, change).map(|()| changed_volume(volume))
        }
        Command::ChangeBitrot { volume, change } => {
            let volume = volume_mut(state, &volume)?;
            super::bitrot::apply(volume, change)?;
            Ok(changed_volume(volume))
        }
        Command::ChangeSnapshots { change: snapshot::SnapshotChange::Prepare, .. } => Ok(Applied::default()),
        Command::ChangeSnapshots { volume, change } => snapshot::apply(state, &volume, change).map(changed_volume),
        Command::ConfigureSnapshots(wanted) => snapshot::configure(state, &wanted).map(|()| changed()),
        Command::DefaultToChecksums { volume } => {
            let volume = volume_mut(state, &volume)?;
            volume.has_checksums_by_default = true;
            volume.version += 1;
            Ok(changed_volume(volume))
        }
        Command::ChangeMirrors { volume, change } => {
            let volume = volume_mut(state, &volume)?;
            super::mirror::apply(volume, change)?;
            Ok(changed_volume(volume))
        }
        Command::ChangeSpares(change) => spares::apply(state, change).map(|()| changed()),
        Command::ChangeGrowth { volume, change } => {
            growth::apply(state, &volume, change).map(|volume| enter(state, volume))
        }
    }
}

/// What [`apply`] would say, without doing it.
///
/// # Errors
/// As [`apply`].
pub fn check(state: &PoolConfig, command: &Command) -> Result<Applied, Refusal> {
    apply(&mut state.clone(), command.clone())
}

fn changed() -> Applied {
    Applied { changed: true, ..Applied::default() }
}

fn changed_volume(volume: &Volume) -> Applied {
    Applied { volume: Some((volume.name.clone(), volume.id)), changed: true, warnings: Vec::new() }
}

fn form(state: &mut PoolConfig, pool_id: Uuid, member: Member, born: u32) -> Result<Applied, Refusal> {
    if !state.pool_id.is_nil() {
        return Err(Refusal::AlreadyFormed);
    }
    state.pool_id = pool_id;
    state.born = born;
    state.members.insert(member.uuid, member);
    Ok(changed())
}

fn raise_version(state: &mut PoolConfig, to: u32) -> Result<Applied, Refusal> {
    if to > version::NEWEST {
        return Err(Refusal::UnknownVersion(to));
    }
    let is_newer = to > state.version();
    if is_newer {
        state.version = to;
    }
    Ok(Applied { changed: is_newer, ..Applied::default() })
}

fn add_member(state: &mut PoolConfig, member: Member) -> Applied {
    state.removed.remove(&member.uuid);
    let same = state.members.get(&member.uuid) == Some(&member);
    state.members.insert(member.uuid, member);
    Applied { changed: !same, ..Applied::default() }
}

fn remove_member(state: &mut PoolConfig, uuid: Uuid) -> Result<Applied, Refusal> {
    let member = state.members.get(&uuid).ok_or_else(|| Refusal::NotAMember(uuid.to_string()))?;
    if state.members.len() == 1 {
        return Err(Refusal::LastMember(member.hostname.clone()));
    }
    if state.volumes.values().flat_map(|volume| &volume.bricks).any(|brick| brick.node == uuid) {
        return Err(Refusal::PeerHasBricks(member.hostname.clone()));
    }
    if let Some(volume) = state.volumes.values().find(|it| it.growth_under_way().is_some_and(|it| it.needs(uuid))) {
        return Err(growth::GrowthRefusal::NeedsHost(volume.name.clone()).into());
    }
    forget_member(state, uuid);
    Ok(changed())
}

fn forget_member(state: &mut PoolConfig, uuid: Uuid) {
    state.members.remove(&uuid);
    state.access.forget_member(uuid);
    state.spares.folders.retain(|spare| spare.node != uuid);
    state.removed.insert(uuid);
}

fn name_member(state: &mut PoolConfig, uuid: Uuid, name: String) -> Result<Applied, Refusal> {
    let member = state.members.get_mut(&uuid).ok_or_else(|| Refusal::NotAMember(name.clone()))?;
    if member.is_named(&name) {
        return Ok(Applied::default());
    }
    member.other_names.push(name);
    Ok(changed())
}

fn update_member(state: &mut PoolConfig, member: Member) -> Result<Applied, Refusal> {
    match state.members.get_mut(&member.uuid) {
        None => Err(Refusal::NotAMember(member.hostname)),
        Some(known) if *known == member => Ok(Applied::default()),
        Some(known) => {
            // The host may be adopted again with another key.
            if member.is_left_to_glusterfs() {
                state.access.forget_member(member.uuid);
            }
            *known = member;
            Ok(changed())
        }
    }
}

fn create_volume(state: &mut PoolConfig, new: &NewVolume) -> Result<Applied, Refusal> {
    let volume = create::volume(state, new)?;
    debug_assert!(!state.volumes.contains_key(&volume.name), "a new volume never takes the place of an existing one");
    let applied = changed_volume(&volume);
    state.volumes.insert(volume.name.clone(), volume);
    Ok(applied)
}

/// Puts a changed volume in the place of the old one.
fn enter(state: &mut PoolConfig, mut volume: Volume) -> Applied {
    let old = state.volumes.get(&volume.name);
    debug_assert!(old.is_none_or(|old| old.id == volume.id), "a changed volume keeps its id, which its bricks carry");
    debug_assert!(
        old.is_none_or(|old| old.next_brick <= volume.next_brick),
        "brick numbers never go back, because changelogs are named by them"
    );
    if old.is_some_and(|old| has_changed_a_set(old, &volume)) {
        volume.roster_version = volume.version;
    }
    let applied = changed_volume(&volume);
    state.volumes.insert(volume.name.clone(), volume);
    applied
}

/// Adding or removing whole sets does not count.
fn has_changed_a_set(old: &Volume, new: &Volume) -> bool {
    let has_moved =
        old.bricks.iter().zip(&new.bricks).any(|(old, new)| (&old.host, &old.path) != (&new.host, &new.path));
    old.layout != new.layout || old.bricks.len() == new.bricks.len() && has_moved
}

fn enter_if_changed(state: &mut PoolConfig, volume: Option<Volume>) -> Applied {
    volume.map_or_else(Applied::default, |volume| enter(state, volume))
}

fn volume_mut<'a>(state: &'a mut PoolConfig, name: &str) -> Result<&'a mut Volume, Refusal> {
    state.volumes.get_mut(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))
}

fn start_volume(state: &mut PoolConfig, name: &str, force: bool) -> Result<Applied, Refusal> {
    let volume = volume_mut(state, name)?;
    if volume.state == VolumeState::Started {
        if !force {
            return Err(Refusal::AlreadyStarted(name.to_owned()));
        }
        return Ok(Applied { changed: false, ..changed_volume(volume) });
    }
    volume.state = VolumeState::Started;
    volume.version += 1;
    Ok(changed_volume(volume))
}

fn stop_volume(state: &mut PoolConfig, name: &str, force: bool) -> Result<Applied, Refusal> {
    let volume = volume_mut(state, name)?;
    if volume.state != VolumeState::Started {
        if !force {
            return Err(Refusal::NotStarted(name.to_owned()));
        }
        return Ok(Applied { changed: false, ..changed_volume(volume) });
    }
    if volume.task_in_progress().is_some() && !force {
        return Err(change::ChangeRefusal::RebalanceSession(name.to_owned()).into());
    }
    volume.state = VolumeState::Stopped;
    volume.snapshots.restoring.iter_mut().for_each(|restoring| restoring.is_closed = false);
    volume.version += 1;
    Ok(changed_volume(volume))
}

fn delete_volume(state: &mut PoolConfig, name: &str) -> Result<Applied, Refusal> {
    let volume = volume_mut(state, name)?;
    if volume.state == VolumeState::Started {
        return Err(Refusal::DeleteStarted(name.to_owned()));
    }
    if let count @ 1.. = volume.snapshots.kept.len() {
        return Err(snapshot::SnapshotRefusal::KeepVolume { volume: name.to_owned(), count }.into());
    }
    let applied = changed_volume(volume);
    if let Some(volume) = state.volumes.remove(name) {
        fence::forget(state, &volume);
        state.access.forget_volume(volume.id);
    }
    Ok(applied)
}

fn set_options(state: &mut PoolConfig, name: &str, wanted: &[(String, String)]) -> Result<Applied, Refusal> {
    if wanted.is_empty() {
        return Err(Refusal::NoOptions);
    }
    if name == "all" {
        let resolved = validate::global(wanted)?;
        for (key, value) in &resolved {
            put(&mut state.global_options, key, value);
        }
        return Ok(changed());
    }
    let members = state.members.len();
    let volume = volume_mut(state, name)?;
    // All are checked before the first is set.
    let resolved = validate::of_volume(volume, wanted)?;
    if volume.has_quota() {
        quota::check_fit(volume, &resolved)?;
    }
    let (id, shards) = (volume.id, |(key, value): &(String, String)| key == "features.shard" && is_on(value));
    if resolved.iter().any(shards) && state.access.has_folders(id) {
        return Err(AccessRefusal::FolderOfSharded(name.to_owned()).into());
    }
    let volume = volume_mut(state, name)?;
    if let Some((_, value)) = resolved.iter().find(|(key, _)| key == fence::OPTION) {
        if value == fence::WITNESS && members < fence::MEMBERS_MIN {
            return Err(Refusal::NoWitness { members });
        }
        // Setting `witness` again must not lift the fence of a brick that has missed changes.
        if value != fence::WITNESS || volume.option(fence::OPTION) != Some(fence::WITNESS) {
            let volume = volume.clone();
            fence::forget(state, &volume);
        }
    }
    let volume = volume_mut(state, name)?;
    let rehashes = rehashes(volume, &resolved);
    for (key, value) in &resolved {
        volume.put(key, value);
    }
    volume.version += 1;
    if !rehashes {
        return Ok(changed_volume(volume));
    }
    volume.put("cluster.lookup-optimize", "off");
    let mut applied = changed_volume(volume);
    applied.warnings.push(REHASHED.to_owned());
    Ok(applied)
}

/// The warning after an option has changed how names hash.
const REHASHED: &str = "Names hash differently now, so cluster.lookup-optimize was set to off: files are looked for on all \
                        bricks. Run 'volume rebalance VOLNAME start', and when it has completed \
                        'volume reset VOLNAME cluster.lookup-optimize'.";

/// Whether existing files may no longer be where their names belong. With `lookup-optimize`, clients would not look for
/// them elsewhere.
fn rehashes(volume: &Volume, options: &[(String, String)]) -> bool {
    let changes = |(key, value): &(String, String)| {
        matches!(key.as_str(), "cluster.extra-hash-regex" | "cluster.rsync-hash-regex")
            && volume.option(key) != Some(value.as_str())
    };
    volume.subvolumes() > 1
        && volume.state != VolumeState::Created
        && volume.option("cluster.lookup-optimize").is_none_or(|value| crate::values::boolean(value) != Some(false))
        && options.iter().any(changes)
}

fn set_heal_option(state: &mut PoolConfig, name: &str, key: &str, value: String) -> Result<Applied, Refusal> {
    let volume = volume_mut(state, name)?;
    validate::value_of(volume, key, &value)?;
    volume.put(key, &value);
    volume.version += 1;
    Ok(changed_volume(volume))
}

fn reset_options(state: &mut PoolConfig, name: &str, key: Option<&str>, force: bool) -> Result<Applied, Refusal> {
    let key = key.filter(|key| *key != "all");
    let known = key.map(|key| validate::key_to_reset(key, if name == "all" { Scope::Pool } else { Scope::Volume }));
    if name == "all" {
        let known = known.transpose()?;
        state.global_options.retain(|(set, _)| known.is_some_and(|known| known != set));
        return Ok(changed());
    }
    let volume = volume_mut(state, name)?;
    let known = known.transpose()?;
    let was: Vec<(String, String)> = volume.options.clone();
    let mut protected = false;
    let mut dropped = false;
    volume.options.retain(|(set, _)| {
        if known.is_some_and(|known| known != set) {
            return true;
        }
        let keep = options::find(set).is_some_and(|option| option.never_reset() || (option.needs_force() && !force));
        protected |= keep;
        dropped |= !keep;
        keep
    });
    if protected
        && !dropped
        && let Some(known) = known
    {
        return Err(Refusal::Protected(known.to_owned()));
    }
    let of_quota = volume.has_quota().then_some(&(quota::DEEM_STATFS, "on"));
    for (key, value) in create::defaults_after_reset().iter().chain(of_quota) {
        if known.is_none_or(|known| known == *key) {
            volume.put(key, value);
        }
    }
    volume.version += 1;
    let gone = was.into_iter().filter(|(key, _)| volume.option(key).is_none()).collect::<Vec<_>>();
    let rehashes = rehashes(volume, &gone);
    if rehashes {
        volume.put("cluster.lookup-optimize", "off");
    }
    let mut applied = changed_volume(volume);
    if rehashes {
        applied.warnings.push(REHASHED.to_owned());
    }
    if protected {
        applied
            .warnings
            .push("All unprotected fields were reset. To reset the protected fields, use 'force'.".to_owned());
    }
    Ok(applied)
}

fn recover(state: &mut PoolConfig, survivor: Uuid, pool_id: Uuid, kept: PoolConfig) -> Result<Applied, Refusal> {
    if !kept.members.contains_key(&survivor) {
        return Err(Refusal::NotAMember(survivor.to_string()));
    }
    *state = kept;
    // Members with bricks stay known: their bricks still belong to volumes, and they come back by being probed.
    let with_bricks: std::collections::BTreeSet<Uuid> =
        state.volumes.values().flat_map(|volume| volume.bricks.iter().map(|brick| brick.node)).collect();
    let gone: Vec<Uuid> =
        state.members.keys().copied().filter(|uuid| *uuid != survivor && !with_bricks.contains(uuid)).collect();
    for uuid in gone {
        forget_member(state, uuid);
    }
    debug_assert!(state.members.contains_key(&survivor), "the survivor stays a member of the recovered pool");
    state.previous_pools.insert(state.pool_id);
    state.pool_id = pool_id;
    Ok(changed())
}
