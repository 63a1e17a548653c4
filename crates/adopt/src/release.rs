//! `mortar release`.
//!
//! ```text
//!  1. start the daemon, judge, heal, wait   Mortar serves; its bricks have replayed their intent logs
//!  2. give up the vote                      a restart of the daemon gets it back
//!  3. write GlusterFS's files               Mortar does not read these
//!  4. end the daemon and the bricks         nobody serves
//!  5. remove node.json and the database     without node.json the host is GlusterFS's
//! ```
//!
//! Until step 5 the host is Mortar's: the command can be repeated, and `mortar adopt` undoes it.

use std::path::Path;

use mortar_logic::pool::{PoolConfig, VolumeState};
use mortar_pool::Options;
use mortar_pool::switch::needs_replay;
use uuid::Uuid;

use crate::host::{self, daemon, glusterfs};
use crate::report::{Finding, Report, Topic, Verdict, worst};
use crate::store::{Edit, Files, disk, give_back, node_of};
use crate::watch::{Patience, Watch};
use crate::{Error, judge};

const NO_NODE: &str = "This host is no node of Mortar, so there is nothing to give back.";

/// Finds what [`run`] would find, and changes nothing.
///
/// # Errors
/// When a configuration or a brick cannot be read.
pub async fn check() -> Result<Report, Error> {
    host::must_be_root()?;
    let Some(node) = daemon::files().uuid()? else { return Ok(Report::new(Vec::new(), NO_NODE)) };
    let state = daemon::configuration().await?;
    let mut found = obstacles(&disk::read(&disk::settings()?.dir())?, &state, node);
    if daemon::runs() {
        found.extend(unreplayed(&state, node));
    }
    found.extend(Watch::begin(node, state.volumes.values()).await?.survey().await?);
    Ok(Report::of_check(found, "release"))
}

/// Gives this host back. `say` hears of each step.
///
/// # Errors
/// When a step fails. The command can then be repeated, or undone by `mortar adopt`.
pub async fn run(patience: Patience, say: &dyn Fn(&str)) -> Result<Report, Error> {
    let _alone = host::lock()?;
    let Some(node) = daemon::files().uuid()? else { return Ok(Report::new(Vec::new(), NO_NODE)) };
    let dir = &disk::settings()?.dir();
    if glusterfs::runs(node)? {
        return finish_beside_glusterfs(node).await;
    }
    let found = prepare(node, patience, say).await?;
    if !patience.accepts(&found) {
        return Ok(Report::of_refusal(found));
    }
    if let Err(error) = daemon::leave().await
        && !patience.force
    {
        let text = format!("It cannot give up its vote, so the other hosts may be left without a quorum. {error}");
        return Ok(Report::of_refusal(vec![Finding::new(Verdict::Wait, Topic::Host, "this host", text)]));
    }
    // The configuration may have changed during the wait.
    let (files, state) = (disk::read(dir)?, daemon::configuration().await?);
    let found = obstacles(&files, &state, node);
    if worst(&found) == Verdict::Stop {
        daemon::stop()?;
        daemon::start()?;
        return Ok(Report::of_refusal(found));
    }
    say(&format!("Writing the configuration to {}.", dir.display()));
    disk::edit(dir, &edits(&files, &state, node))?;
    say("Ending Mortar's daemon, bricks and healer.");
    let notes = end()?;
    Ok(Report::new(notes, next_steps(&state, node)))
}

/// Step 1.
async fn prepare(node: Uuid, patience: Patience, say: &dyn Fn(&str)) -> Result<Vec<Finding>, Error> {
    let mut found = Vec::new();
    if !daemon::runs() {
        say("Starting Mortar's daemon and bricks: after a power cut they have files to put in place.");
        daemon::start()?;
        let lacking = daemon::until_it_serves(node).await?.into_iter();
        found
            .extend(lacking.map(|text| {
                Finding::new(Verdict::Wait, Topic::Host, "this host", text).advise("See 'mortar status'.")
            }));
    }
    let state = daemon::configuration().await?;
    found.extend(obstacles(&disk::read(&disk::settings()?.dir())?, &state, node));
    if !patience.accepts(&found) {
        return Ok(found);
    }
    found.iter().filter(|finding| finding.verdict == Verdict::Note).for_each(|note| say(&note.to_string()));
    let mut found = Watch::of_own(node, &state).await?.settle(patience, say).await?;
    found.extend(unreplayed(&state, node));
    Ok(found)
}

/// This host's bricks that have died and not run since. GlusterFS would serve them without what their intent logs hold.
fn unreplayed(state: &PoolConfig, node: Uuid) -> Vec<Finding> {
    let mut found = Vec::new();
    for volume in state.volumes.values() {
        let down = volume.bricks.iter().filter(|it| it.node == node && !daemon::files().serves(&volume.name, &it.path));
        for brick in down.filter(|brick| needs_replay(Path::new(&brick.path))) {
            let text = "It did not end in order, and has synced data that only Mortar puts in place.";
            let finding =
                Finding::new(Verdict::Wait, Topic::Brick, format!("brick {}:{}", brick.host, brick.path), text);
            found.push(finding.advise(format!("Let it run once: mortar volume start {} force", volume.name)));
        }
    }
    found
}

/// Steps 4 and 5, for a host on which GlusterFS was started before they were done.
async fn finish_beside_glusterfs(node: Uuid) -> Result<Report, Error> {
    if edits(&disk::read(&disk::settings()?.dir())?, &daemon::configuration().await?, node).is_empty() {
        return Ok(Report::new(end()?, "This host is given back, and GlusterFS runs on it."));
    }
    let text = "GlusterFS runs on it with another configuration than Mortar's.";
    let finding = Finding::new(Verdict::Stop, Topic::Host, "this host", text);
    Ok(Report::of_refusal(vec![finding.advise("End GlusterFS's daemon, bricks and healer.")]))
}

/// Steps 4 and 5. Returns notes on the admin's files that could not be moved.
fn end() -> Result<Vec<Finding>, Error> {
    daemon::stop()?;
    daemon::end_bricks()?;
    let (data_dir, dir) = (Options::default().data_dir, disk::settings()?.dir());
    let staying = disk::move_admins_files(&data_dir, &dir)?;
    daemon::files().forget()?;
    let note = |path: String| {
        let topic = if path.starts_with("groups/") { Topic::Group } else { Topic::Hook };
        let text = format!("It stays in {}: {} has another file of that name.", data_dir.display(), dir.display());
        Finding::new(Verdict::Note, topic, path, text)
    };
    Ok(staying.into_iter().map(note).collect())
}

/// Whether the node has a configuration to give. It has none if an `adopt` was interrupted: the daemon has then started
/// as a new node, or has never heard from its pool.
fn has_configuration(files: &Files, state: &PoolConfig, node: Uuid) -> bool {
    let is_new = state.members.len() == 1 && state.volumes.is_empty() && node_of(files) != Some(node);
    state.members.contains_key(&node) && !is_new
}

fn obstacles(files: &Files, state: &PoolConfig, node: Uuid) -> Vec<Finding> {
    if has_configuration(files, state, node) { judge::way_back::findings(files, state, node) } else { Vec::new() }
}

fn edits(files: &Files, state: &PoolConfig, node: Uuid) -> Vec<Edit> {
    if has_configuration(files, state, node) { give_back(files, state, node) } else { Vec::new() }
}

fn next_steps(state: &PoolConfig, node: Uuid) -> String {
    let mut text =
        "This host is given back, and its bricks are down. Install GlusterFS's packages and start glusterd.\n\
         With apt: apt install --reinstall glusterfs-server glusterfs-client glusterfs-cli glusterfs-common"
            .to_owned();
    let started = state.volumes.values().filter(|volume| volume.state == VolumeState::Started);
    let own = started.filter(|volume| volume.bricks.iter().any(|brick| brick.node == node));
    let commands: String = own.map(|volume| format!("\n    gluster volume start {} force", volume.name)).collect();
    // With two peers or more, GlusterFS's daemon starts no brick until it has met one.
    let meets_a_peer = state.members.values().any(|member| member.uuid != node && member.is_left_to_glusterfs());
    if state.members.len() > 2 && !meets_a_peer && !commands.is_empty() {
        text.push_str("\nAs the only glusterd of its pool, it starts no brick by itself. So run there:");
        text.push_str(&commands);
    }
    text
}
