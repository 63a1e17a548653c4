//! `mortar adopt`.
//!
//! ```text
//!  1. judge, heal, wait                     GlusterFS serves
//!  2. end GlusterFS's processes             nobody serves; its files are untouched, so it can be started again
//!  3. write ports, database and node.json   with node.json the host is Mortar's
//!  4. start the daemon                      Mortar serves
//!  5. hand over this host's rebalances      GlusterFS's files still name them, so a repeat finds them
//! ```
//!
//! The command can be repeated after an interruption anywhere. Step 3 follows step 2 so that no daemon of Mortar ever
//! starts a brick that a process of GlusterFS still serves: each would grant locks without the other.

use std::path::Path;

use futures::future::join_all;
use mortar_api::rebalance::AdoptRebalance;
use mortar_logic::pool::{Member, PoolConfig};
use mortar_pool::switch::Knock;
use mortar_pool::{BRICK_PORTS, volgen};
use tokio::time::{Duration, Instant};
use uuid::Uuid;

use crate::host::{self, daemon, glusterfs};
use crate::judge::peers::Entrance;
use crate::report::{Finding, Report, Topic, Verdict, worst};
use crate::store::{self, Site, disk, is_same_volume};
use crate::watch::{Patience, Watch};
use crate::{Error, judge};

const KNOCK_EVERY: Duration = Duration::from_secs(1);
/// How long the pool may take to record the port of a host that serves already.
const RECORD_TIMEOUT: Duration = Duration::from_secs(20);
const RECORD_POLL: Duration = Duration::from_millis(100);

/// Judges a copy of a host's configuration, without looking at any host.
///
/// # Errors
/// When the copy cannot be read.
pub fn check_copy(dir: &Path) -> Result<Report, Error> {
    Ok(Report::of_check(judge::site::findings(&read(dir)?), "adopt"))
}

/// Finds all that [`run`] would find, and changes nothing.
///
/// # Errors
/// When GlusterFS's configuration or a brick cannot be read.
pub async fn check() -> Result<Report, Error> {
    host::must_be_root()?;
    if let Some(node) = adopted_node()? {
        return Ok(Report::new(served_twice(node)?, "This host is adopted already."));
    }
    let site = read_host()?;
    let own = configuration(&site);
    let mut found = unserved(&site).await?;
    found.extend(knock(&site, &own, false).await.1);
    let runnable = own.volumes.values().filter(|volume| volgen::runs_here(volume).is_ok());
    found.extend(Watch::begin(site.node, runnable).await?.survey().await?);
    Ok(Report::of_check(found, "adopt"))
}

/// Takes this host over. `say` hears of each step.
///
/// # Errors
/// When a step fails. The command can then be repeated, or undone by `mortar release`.
pub async fn run(patience: Patience, say: &dyn Fn(&str)) -> Result<Report, Error> {
    let _alone = host::lock()?;
    if let Some(node) = adopted_node()? {
        let found = served_twice(node)?;
        if !found.is_empty() {
            return Ok(Report::of_refusal(found));
        }
        // After an interrupted `release`, only a new daemon asks for the node's vote again.
        if daemon::runs() && daemon::configuration().await?.members.get(&node).is_some_and(Member::is_left_to_glusterfs)
        {
            daemon::stop()?;
        }
        return serve(node).await;
    }
    let site = read_host()?;
    let entrance = match prepare(&site, patience, say).await? {
        Ok(entrance) => entrance,
        Err(found) => return Ok(Report::of_refusal(found)),
    };
    let first_state = with_limits(&site)?;
    // A daemon without a pool may run, or systemd may be trying to start one.
    daemon::stop()?;
    say("Ending GlusterFS's daemon, bricks and healer.");
    glusterfs::end(site.node)?;
    let ports =
        site.volumes.iter().flat_map(|it| it.ports.iter().map(|(path, port)| (&*it.volume.name, &**path, *port)));
    daemon::files().keep_ports(&site.settings.brick_ports().unwrap_or(BRICK_PORTS), ports)?;
    match &entrance {
        Entrance::Join(invitation) => daemon::files().join_pool(site.node, invitation)?,
        Entrance::Begin => daemon::files().begin_pool(site.node, &first_state)?,
        Entrance::Closed => unreachable!("step 1 refuses a closed pool"),
    }
    say("Starting Mortar's daemon and bricks.");
    serve(site.node).await
}

/// Step 1. Returns how the host gets its pool, or the findings that are in the way.
async fn prepare(site: &Site, patience: Patience, say: &dyn Fn(&str)) -> Result<Result<Entrance, Vec<Finding>>, Error> {
    let (own, deadline) = (configuration(site), Instant::now() + patience.wait);
    let is_open =
        |entrance: &Entrance, found: &[Finding]| patience.accepts(found) && !matches!(entrance, Entrance::Closed);
    let mut found = unserved(site).await?;
    if worst(&found) == Verdict::Stop {
        return Ok(Err(found));
    }
    found.iter().filter(|finding| finding.verdict == Verdict::Note).for_each(|note| say(&note.to_string()));
    let entrance = loop {
        let (entrance, of_peers) = knock(site, &own, false).await;
        if worst(&of_peers) != Verdict::Wait || Instant::now() >= deadline {
            found.extend(of_peers);
            break entrance;
        }
        tokio::time::sleep(KNOCK_EVERY).await;
    };
    if !is_open(&entrance, &found) {
        return Ok(Err(found));
    }
    let rest = Patience { wait: deadline.saturating_duration_since(Instant::now()), ..patience };
    found = Watch::of_own(site.node, &own).await?.settle(rest, say).await?;
    if !patience.accepts(&found) {
        return Ok(Err(found));
    }
    // The wait may have been long: GlusterFS may have changed a volume, and another host may have begun the pool.
    if configuration(&read_host()?) != own {
        let text = "GlusterFS has changed its configuration while the command waited.";
        return Ok(Err(vec![Finding::new(Verdict::Wait, Topic::Host, "this host", text)]));
    }
    let (entrance, found) = knock(site, &own, true).await;
    Ok(if is_open(&entrance, &found) { Ok(entrance) } else { Err(found) })
}

/// Steps 4 and 5.
async fn serve(node: Uuid) -> Result<Report, Error> {
    daemon::start()?;
    let mut lacking = daemon::until_it_serves(node).await?;
    let deadline = Instant::now() + RECORD_TIMEOUT;
    let mut state = daemon::configuration().await?;
    while lacking.is_empty() && state.members.get(&node).is_none_or(Member::is_left_to_glusterfs) {
        if Instant::now() >= deadline {
            lacking.push("The pool has not recorded that it is adopted.".to_owned());
        }
        tokio::time::sleep(RECORD_POLL).await;
        state = daemon::configuration().await?;
    }
    if !lacking.is_empty() {
        let found = lacking.into_iter().map(|text| Finding::new(Verdict::Wait, Topic::Host, "this host", text));
        let summary =
            "This host is adopted and does not serve fully. See 'mortar status' before you go on to the next.";
        return Ok(Report::new(found.collect(), summary));
    }
    for job in rebalances(&state) {
        daemon::adopt_rebalance(&job).await?;
    }
    let left = state.members.values().filter(|member| member.is_left_to_glusterfs());
    let mut left: Vec<&str> = left.map(|member| member.hostname.as_str()).collect();
    left.sort_unstable();
    let summary = match left.is_empty() {
        true => "This host is adopted, and so are all others.".to_owned(),
        false => format!("This host is adopted. Still to adopt, one after the other: {}.", left.join(", ")),
    };
    Ok(Report::new(Vec::new(), summary))
}

/// The rebalances that GlusterFS's files name as running on this host, of volumes that have not changed since. An
/// interrupted `release` may have left the files unreadable; the jobs were handed over before it then.
fn rebalances(state: &PoolConfig) -> Vec<AdoptRebalance> {
    let mut stored = read_host().map(|site| site.volumes).unwrap_or_default();
    stored.retain(|it| state.volumes.get(&it.volume.name).is_some_and(|volume| is_same_volume(volume, &it.volume)));
    let jobs = stored.into_iter().filter_map(|it| Some((it.rebalance()?, it.volume.name)));
    jobs.map(|((task, mode), volume)| AdoptRebalance { volume, task, mode }).collect()
}

/// This host's uuid if step 3 is done. GlusterFS's other files do not count then: an interrupted `release` may have left
/// them half written.
fn adopted_node() -> Result<Option<Uuid>, Error> {
    let of_glusterfs = store::node_of(&disk::read(&disk::settings()?.dir())?);
    Ok(daemon::files().uuid()?.filter(|node| of_glusterfs == Some(*node)))
}

fn read_host() -> Result<Site, Error> {
    let settings = disk::settings()?;
    let site = read(&settings.dir())?;
    Ok(Site { settings, ..site })
}

fn read(dir: &Path) -> Result<Site, Error> {
    let files = disk::read(dir)?;
    if !files.contains_key("glusterd.info") {
        return Err(Error::NoStore(dir.to_owned()));
    }
    Ok(Site::parse(&files)?)
}

fn configuration(site: &Site) -> PoolConfig {
    site.configuration(&rustix::system::uname().nodename().to_string_lossy())
}

/// [`configuration`], with the limits that this host's bricks have.
fn with_limits(site: &Site) -> Result<PoolConfig, Error> {
    let mut site = site.clone();
    for stored in site.volumes.iter_mut().filter(|it| it.volume.has_quota()) {
        stored.volume.limits = host::limits::read(&site.settings.dir(), stored, site.node)?;
    }
    Ok(configuration(&site))
}

/// The findings about the configuration, and about what runs on this host.
async fn unserved(site: &Site) -> Result<Vec<Finding>, Error> {
    let mut found = judge::site::findings(site);
    found.extend(site.volumes.iter().filter_map(|it| host::certificates::unusable(&it.volume, site.node)));
    // GlusterFS records a rebalance some time after it has started the process.
    for volume in glusterfs::rebalanced(site.node)? {
        let stored = site.volumes.iter().find(|it| it.volume.name == volume);
        if !stored.is_some_and(|it| it.volume.is_removing() || it.rebalance().is_some()) {
            found.push(judge::site::job_is_not_recorded(&volume));
        }
    }
    // Without node.json, a database is what an interrupted run has left.
    if daemon::files().uuid()?.is_some() {
        let state = daemon::configuration().await?;
        if state.members.len() > 1 || !state.volumes.is_empty() {
            let text = "It is a node of another pool of Mortar, which has volumes or further members.";
            let advice = "Detach it from that pool, or stop mortard and move /var/lib/mortar away.";
            found.push(Finding::new(Verdict::Stop, Topic::Host, "this host", text).advise(advice));
        }
    }
    Ok(found)
}

/// The finding for an adopted host on which GlusterFS has been started again.
fn served_twice(node: Uuid) -> Result<Vec<Finding>, Error> {
    let finding = Finding::new(Verdict::Stop, Topic::Host, "this host", "It is adopted, and GlusterFS runs on it too.")
        .advise("To stay with GlusterFS, run 'mortar release'. Otherwise end its daemon, bricks and healer.");
    Ok(glusterfs::runs(node)?.then_some(finding).into_iter().collect())
}

async fn knock(site: &Site, own: &PoolConfig, enters: bool) -> (Entrance, Vec<Finding>) {
    let (node, knock) = (site.node, Knock::new(site.node, &own.volumes, enters));
    let peers = own.members.values().filter(|member| member.uuid != node);
    let replies = join_all(peers.map(async |peer| (peer.hostname.clone(), knock.send(peer, own).await))).await;
    let (entrance, mut found) = judge::peers::entrance(node, own, &replies);
    found.extend(judge::quota::unreadable(site).filter(|_| matches!(entrance, Entrance::Begin)));
    (entrance, found)
}
