//! Options of volumes and of the pool: set, shown, returned to their defaults.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use mortar_api::volume as api;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Applied, Brick, Command, PoolConfig, Volume, VolumeState, apply, check};
use mortar_logic::pool::{fence, groups, options, served};
use mortar_logic::values::is_on;

use super::departure::named;
use super::hooks;
use super::routing::route;
use super::volume::changed;
use crate::bricks::testimony::may_be_behind;
use crate::hooks::Operation;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::volgen;

/// The size limit of a group file. A real one has a few dozen lines.
const GROUP_BYTES_MAX: u64 = 64 << 10;

pub(super) const SHARD: &str = "features.shard";

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: api::Set| async move { set(&mortard.node, request).await });
    let router = route(router, |mortard, request: api::Reset| async move { reset(&mortard.node, request).await });
    let router = route(router, |mortard, request: api::Get| async move { get(&mortard.node, &request) });
    route(router, |_, _: api::OptionHelp| async move { Ok(option_help()) })
}

async fn set(node: &Node, request: api::Set) -> Result<api::Changed, Error> {
    let view = node.view();
    let volume = request.name;
    let (wanted, group) = match group_of(&request.options) {
        Some(name) => (options_of_group(node, name)?, Some(name.to_owned())),
        None => (request.options, None),
    };
    let wanted: Vec<_> = wanted.iter().map(|(key, value)| options::spelled(key, value)).collect();
    let command =
        |options: &[(String, String)]| Command::SetOptions { volume: volume.clone(), options: options.to_vec() };
    // First refuse unknown options and invalid values, with GlusterFS's messages.
    check(&view.state, &command(&wanted)).map_err(|refusal| refusal_error(&refusal))?;
    let mut judged = served::judge(&wanted);
    if let Some(volume) = view.state.volumes.get(&volume).filter(|_| group.is_some()) {
        judged.refused.extend(groups::spare_quorum(volume, &mut judged.taken));
        judged.notes.extend(groups::note_on_local_reads(volume, &judged.taken));
    }
    if judged.taken.is_empty() || (group.is_none() && !judged.refused.is_empty()) {
        return Err(Error::new(ErrorKind::Invalid, judged.refused.join("\n")));
    }
    let command = command(&judged.taken);
    fits_our_processes(&view.state, &command, &volume)?;
    if ends_sharding(&view.state, &command, &volume) {
        return Err(sharding_stays(&volume));
    }
    let behind = unfenced_by(&view.state, &command, &volume);
    let setting = node.write(command);
    let mut answer = changed(hooks::around(node, Operation::Set, &volume, &judged.taken, setting).await?);
    if let Some(group) = group {
        answer.warnings.extend(judged.refused.iter().map(|why| format!("Left out of group {group}: {why}")));
    }
    answer.warnings.extend(judged.notes);
    answer.warnings.extend(behind.map(|bricks| may_serve_alone(&bricks, &volume)));
    // Also if the witness was set before: that command may have failed between its entries of the log.
    if judged.taken.iter().any(|(_, value)| value == fence::WITNESS) {
        answer.warnings.extend(fence_those_behind(node, &volume).await);
    }
    Ok(answer)
}

/// Tells a new witness of the bricks that have missed changes before. Returns warnings for the admin.
///
/// A volume also gets a new witness when three copies become two. Without a fence, a brick that is behind could then
/// serve alone.
pub(super) async fn fence_those_behind(node: &Node, name: &str) -> Vec<String> {
    let view = node.view();
    let Some(volume) = view.state.volumes.get(name).filter(|volume| fence::is_used(volume)) else { return Vec::new() };
    let mut warnings = Vec::new();
    let is_fenced = |brick: &Brick| fence::fenced(&view.state, volume).any(|fenced| fenced == brick.brick_id);
    for pair in volume.sets().filter(|pair| !pair.iter().any(is_fenced)) {
        let why = match &may_be_behind(node, volume, &pair.iter().collect::<Vec<_>>()).await[..] {
            [] => continue,
            [brick] => match node.write(Command::Fence { volume: name.to_owned(), brick: brick.clone() }).await {
                Ok(_) => continue,
                Err(error) => error.message,
            },
            _ => "each may lack changes of the other".to_owned(),
        };
        let bricks: Vec<String> = pair.iter().map(named).collect();
        warnings.push(format!(
            "The witness cannot protect {} yet ({why}). Keep both up until 'volume heal {name} info' lists nothing.",
            bricks.join(" and ")
        ));
    }
    warnings
}

/// The group's name if the request is `group NAME`, which stands for all options of that group.
fn group_of(options: &[(String, String)]) -> Option<&str> {
    match options {
        [(key, name)] if key == "group" => Some(name),
        _ => None,
    }
}

/// The options of a group: from the admin's file in `groups/` of the data directory or of GlusterFS's, or else built
/// in.
fn options_of_group(node: &Node, name: &str) -> Result<Vec<(String, String)>, Error> {
    let is_name = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    let invalid =
        |file: &Path, why: &dyn std::fmt::Display| Error::new(ErrorKind::Invalid, format!("{}: {why}", file.display()));
    for file in node.paths.admins_dirs().filter(|_| is_name).map(|dir| dir.join("groups").join(name)) {
        match read_bounded(&file) {
            Ok(bytes) => return groups::read(&bytes).map_err(|bad| invalid(&file, &bad)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(invalid(&file, &error)),
        }
    }
    let file = node.paths.data.join("groups").join(name);
    let text = groups::built_in(name).ok_or_else(|| {
        let known: Vec<&str> = groups::names().collect();
        Error::new(ErrorKind::NotFound, format!("Unable to open file '{}'.", file.display()))
            .with_hint(format!("Groups that are there: {}", known.join(", ")))
    })?;
    groups::parse(text).map_err(|bad| invalid(&file, &bad))
}

fn read_bounded(file: &Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    std::fs::File::open(file)?.take(GROUP_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > GROUP_BYTES_MAX {
        return Err(std::io::Error::other(format!("the file is larger than {GROUP_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// Refuses values that GlusterFS's rules allow but Mortar's bricks or mounts cannot read. The volume would otherwise
/// fail at the next start of such a process.
fn fits_our_processes(state: &PoolConfig, command: &Command, name: &str) -> Result<(), Error> {
    let Some(before) = state.volumes.get(name) else { return Ok(()) };
    let mut state = state.clone();
    apply(&mut state, command.clone()).map_err(|refusal| refusal_error(&refusal))?;
    match (state.volumes.get(name).map(volgen::runs_here), volgen::runs_here(before)) {
        (Some(Err(why)), Ok(())) => Err(Error::new(ErrorKind::Invalid, why)),
        // If the volume was invalid before the change, let the admin repair it step by step.
        _ => Ok(()),
    }
}

async fn reset(node: &Node, request: api::Reset) -> Result<api::Changed, Error> {
    let api::Reset { name, key, force } = request;
    let is_insisted = force && key.as_deref().and_then(options::complete).is_some_and(|known| known.key == SHARD);
    let is_of_all = key.as_deref().is_none_or(|key| key == "all");
    let command = Command::ResetOptions { volume: name.clone(), key, force };
    check(&node.view().state, &command).map_err(|refusal| refusal_error(&refusal))?;
    let cuts_files = ends_sharding(&node.view().state, &command, &name);
    let keeps_sharding = cuts_files && is_of_all;
    if cuts_files && !is_insisted && !keeps_sharding {
        return Err(sharding_stays(&name));
    }
    let behind = unfenced_by(&node.view().state, &command, &name);
    let keeps_witness = behind.is_some() && is_of_all;
    let is_kept = |key: &str| (keeps_sharding && key.starts_with(SHARD)) || (keeps_witness && key == fence::OPTION);
    let commands = if keeps_sharding || keeps_witness {
        all_but(is_kept, &node.view().state, command, &name, force)
    } else {
        vec![command]
    };
    let resetting = async {
        let volume = node.view().state.volumes.get(&name).map(|volume| (name.clone(), volume.id));
        let mut applied = Applied { volume, ..Applied::default() };
        for command in commands {
            applied = node.write(command).await?;
        }
        Ok(applied)
    };
    let has_witness = || node.view().state.volumes.get(&name).is_some_and(fence::is_used);
    let had_witness = has_witness();
    let mut answer = changed(hooks::around(node, Operation::Reset, &name, &[], resetting).await?);
    if had_witness && !has_witness() {
        let again = format!("volume set {name} {} {}", fence::OPTION, fence::WITNESS);
        answer.warnings.push(format!(
            "The two replicas have no witness now and may end in split-brain. To have one again: {again}"
        ));
    }
    answer.warnings.extend(behind.map(|bricks| {
        if keeps_witness {
            format!("The witness stays, because changes are missing on {bricks}. Repeat the command after the heal.")
        } else {
            may_serve_alone(&bricks, &name)
        }
    }));
    if keeps_sharding {
        answer.warnings.push(sharding_stays(&name).message);
    } else if cuts_files {
        answer.warnings.push(format!(
            "Sharded files end after their first shard now, and a write damages them. To undo that: volume set {name} {SHARD} on"
        ));
    }
    Ok(answer)
}

/// The fenced bricks, in words, if there are any and the command ends the witness. Only the witness knows that they are
/// behind while their partners are away.
fn unfenced_by(state: &PoolConfig, command: &Command, name: &str) -> Option<String> {
    let volume = state.volumes.get(name)?;
    let is_fenced = |brick: &&Brick| fence::fenced(state, volume).any(|fenced| fenced == brick.brick_id);
    let bricks: Vec<String> = volume.bricks.iter().filter(is_fenced).map(named).collect();
    let mut after = state.clone();
    apply(&mut after, command.clone()).ok()?;
    (!bricks.is_empty() && !fence::is_used(after.volumes.get(name)?)).then(|| bricks.join(" and "))
}

fn may_serve_alone(bricks: &str, name: &str) -> String {
    format!(
        "Changes are missing on {bricks}, which may now serve old files alone. Keep all bricks up, and replace none, \
         until 'volume heal {name} info' lists nothing."
    )
}

/// Whether the command turns sharding off on a volume that may have sharded files. Whether it has any is not known
/// here: a mount may be making the first one.
fn ends_sharding(state: &PoolConfig, command: &Command, name: &str) -> bool {
    let may_have_pieces = |state: &PoolConfig| {
        let volume = state.volumes.get(name);
        volume.is_some_and(|volume| volume.state != VolumeState::Created && volume.option(SHARD).is_some_and(is_on))
    };
    may_have_pieces(state) && {
        let mut after = state.clone();
        apply(&mut after, command.clone()).is_ok() && !may_have_pieces(&after)
    }
}

/// One command for each option that the reset of all options would change, except those that are kept. The command for
/// all cannot spare them: every version of Mortar must apply it in the same way.
fn all_but(is_kept: impl Fn(&str) -> bool, state: &PoolConfig, all: Command, name: &str, force: bool) -> Vec<Command> {
    let mut after = state.clone();
    if apply(&mut after, all).is_err() {
        return Vec::new();
    }
    let (Some(before), Some(after)) = (state.volumes.get(name), after.volumes.get(name)) else { return Vec::new() };
    let changed = before.options.iter().filter(|option| !is_kept(&option.0) && !after.options.contains(option));
    changed.map(|(key, _)| Command::ResetOptions { volume: name.to_owned(), key: Some(key.clone()), force }).collect()
}

fn sharding_stays(name: &str) -> Error {
    let why = format!(
        "{SHARD} stays on: without it, every sharded file would end after its first shard. Copy the files to a volume without \
         sharding. If this one has no sharded file: volume reset {name} {SHARD} force"
    );
    Error::new(ErrorKind::Invalid, why)
}

fn get(node: &Node, request: &api::Get) -> Result<Vec<api::OptionValue>, Error> {
    let view = node.view();
    if request.name == "all" {
        return get_pool_option(&view.state, &request.key);
    }
    let volume = Node::find_volume(&view.state, &request.name)?;
    if request.key == "all" {
        // An option that belongs to two translators is listed twice, as in GlusterFS.
        return Ok(options::all().iter().filter_map(|known| value_of(volume, known)).collect());
    }
    if request.key.starts_with("user.") {
        let value = volume.option(&request.key).map(|value| (value.to_owned(), false));
        let (value, default) = value.unwrap_or_else(|| ("(null)".to_owned(), true));
        return Ok(vec![api::OptionValue { key: request.key.clone(), value, default }]);
    }
    let known = options::complete(&request.key).ok_or_else(|| no_such_option(&request.key))?;
    Ok(value_of(volume, known).into_iter().collect())
}

fn value_of(volume: &Volume, known: &options::OptionDefinition) -> Option<api::OptionValue> {
    let key = known.key.to_owned();
    if let Some(value) = volume.option(known.key) {
        return Some(api::OptionValue { key, value: value.to_owned(), default: false });
    }
    // `performance.client-io-threads` is set at creation on replicated volumes only; the others show `on`.
    let (value, default) = match (known.key, volume.is_replicate()) {
        ("performance.client-io-threads", false) => ("on", false),
        (mortar_logic::pool::bitrot::BITROT, _) if volume.has_checksums_by_default => ("on", true),
        _ => known.shown()?,
    };
    Some(api::OptionValue { key, value: value.to_owned(), default })
}

fn no_such_option(key: &str) -> Error {
    let hint = mortar_logic::pool::hint::did_you_mean(key);
    let hint = hint.map_or_else(String::new, |hint| format!("\nDid you mean {hint}?"));
    Error::new(ErrorKind::NotFound, format!("Option {key} does not exist{hint}"))
}

/// Values of pool-wide options that nothing has set (`glusterd-op-sm.c: valid_all_vol_opts`).
const POOL_DEFAULTS: &[(&str, &str)] = &[
    ("cluster.server-quorum-ratio", "51"),
    ("cluster.enable-shared-storage", "disable"),
    ("cluster.op-version", "100000"),
    ("cluster.max-op-version", "100000"),
    ("cluster.brick-multiplex", "disable"),
    ("cluster.max-bricks-per-process", "250"),
    ("glusterd.vol_count_per_thread", "100"),
    ("cluster.localtime-logging", "disable"),
    ("cluster.daemon-log-level", "INFO"),
];

fn get_pool_option(state: &PoolConfig, key: &str) -> Result<Vec<api::OptionValue>, Error> {
    let value = |(key, default): &(&str, &str)| {
        let set = state.global_options.iter().find(|(known, _)| known == key).map(|(_, value)| value.clone());
        api::OptionValue {
            key: (*key).to_owned(),
            default: set.is_none(),
            value: set.unwrap_or_else(|| (*default).to_owned()),
        }
    };
    if key == "all" {
        return Ok(POOL_DEFAULTS.iter().map(value).collect());
    }
    let known = options::complete(key).ok_or_else(|| no_such_option(key))?;
    match POOL_DEFAULTS.iter().find(|(name, _)| *name == known.key) {
        Some(entry) => Ok(vec![value(entry)]),
        None => Err(Error::new(ErrorKind::Invalid, "Not a valid option for all volumes")),
    }
}

fn option_help() -> BTreeMap<String, String> {
    let documented = options::all().iter().filter(|known| known.documented);
    documented.filter_map(|known| known.shown().map(|(value, _)| (known.key.to_owned(), value.to_owned()))).collect()
}
