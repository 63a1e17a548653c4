//! Keeps bricks from serving contents that are older than what they have acknowledged ([`mortar_logic::pool::age`]).
//!
//! Before a brick's process starts, its node compares the brick's age with what the bricks of the same replica set remember,
//! raises it and tells the others. While the brick runs this is repeated, every minute and whenever a member is back.
//!
//! ```text
//!  older than the others remember:   mortar-joins is left on the brick        (on disk; what follows is repeated after a crash)
//!                                    the roots of the good bricks accuse it   (on disk)
//!                                    mortar-doubts is left on the brick       (on disk)
//!                                    the age is raised, the process starts and sets the old contents aside
//! ```
//! A brick that the admin adds to a set comes with `mortar-joins` and takes the same way.
//!
//! When both hosts of a pair have lost their power, the one that lived longer may have changes that the other one lacks. Where no witness
//! decides, a brick whose host was down therefore waits for the other one before it serves
//! ([`mortar_logic::replicate::outage`] is the same for clients that were there).

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::age::{AgeVerdict, FORMAT, Other, Record, catch_up, good_ones, judge};
use mortar_logic::pool::{Volume, VolumeState, fence};
use mortar_logic::replicate::outage::ABSENT_MAX;
use mortar_sys::brick_state::{self, Joining};
use mortar_sys::disk_session;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

use crate::bricks::mark_empty_bricks::{Accuser, Marking, accuse, fence_empty};
use crate::bricks::testimony::may_be_behind;
use crate::bricks::{mark_role, volume_id_of};
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::channel::is_unknown_request;
use crate::paths::replace_file;
use crate::supervisor::{Admission, Key, Refused, Supervisor};

/// The time between two raises of a running brick's age. A snapshot that is restored within this time of being taken
/// may look current.
const INTERVAL: Duration = Duration::from_secs(60);
/// How often to check whether a member has reconnected.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long a brick's first start waits for members that may be starting too.
const MEMBERS_GRACE: Duration = Duration::from_secs(3);
const MEMBERS_POLL: Duration = Duration::from_millis(50);
/// How often a waiting brick asks for the other brick. Clients wait longer than this for the second brick.
const BRICKS_POLL: Duration = Duration::from_millis(250);
/// The timeout for reading and writing a brick's record, which is a small file.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const REPLACED: &str = "The brick has left its replica set, and its host has not got that change yet.";

/// A brick tells its age to the bricks of its set that the asked node has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Meet {
    volume: String,
    /// `VOL-client-K`
    brick: String,
    age: u64,
    /// The asker's [`Volume::roster_version`]. 0 from older programs.
    #[serde(default)]
    roster_version: u64,
}

impl Operation for Meet {
    const PATH: &'static str = "internal/ages";
    type Answer = Vec<Other>;
}

/// A good brick is about to start, and remembers `age` of the brick at `path` on the asked node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Outdate {
    volume: Uuid,
    path: String,
    age: u64,
}

impl Operation for Outdate {
    const PATH: &'static str = "internal/ages/outdate";
    type Answer = ();
}

/// What this node keeps in memory about the ages of its bricks. The records themselves are on the bricks.
#[derive(Debug)]
pub(crate) struct Ages {
    node: Arc<Node>,
    /// A lock per brick, held while its record is changed.
    records: Mutex<HashMap<PathBuf, Arc<Mutex<()>>>>,
    /// Bricks that were set back or may lack changes, and wait for a good one.
    waiting: Mutex<HashSet<PathBuf>>,
    /// Waiting bricks that the admin has started with `force`. Not kept over a restart of the daemon.
    forced: Mutex<HashSet<PathBuf>>,
}

impl Ages {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node, records: Mutex::default(), waiting: Mutex::default(), forced: Mutex::default() }
    }

    fn lock_of(&self, brick: &Path) -> Arc<Mutex<()>> {
        Arc::clone(self.records.lock().entry(brick.to_owned()).or_default())
    }

    /// Lets those of `bricks` that wait for a good brick start with their contents, however old.
    pub(crate) fn force<'a>(&self, bricks: impl Iterator<Item = &'a str>) {
        let waiting = self.waiting.lock();
        self.forced.lock().extend(bricks.map(PathBuf::from).filter(|brick| waiting.contains(brick)));
    }
}

/// A brick of this node, as its volume knows it.
#[derive(Clone)]
struct LocalBrick {
    volume: Volume,
    index: usize,
    path: PathBuf,
}

/// Why a brick's record cannot be used.
enum Unfit {
    /// The contents are another brick's.
    OfBrick(String),
    /// The record was written by a newer release, or cannot be read or written now.
    Unusable(String),
}

impl LocalBrick {
    fn find(node: &Node, volume_id: Uuid, path: &str) -> Option<Self> {
        let view = node.view();
        let volume = view.state.volumes.values().find(|volume| volume.id == volume_id)?;
        let index = volume.bricks.iter().position(|brick| brick.node == node.uuid() && brick.path == path)?;
        Some(Self { volume: volume.clone(), index, path: path.into() })
    }

    fn id(&self) -> &str {
        &self.volume.bricks[self.index].brick_id
    }

    /// The indexes of the other bricks of this brick's replica set.
    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let (heals, index) = (self.volume.layout.heals(), self.index);
        self.volume.set_of(index).filter(move |other| heals && *other != index)
    }

    /// Applies `change` to the record, and writes the record if `change` returns true. Blocks the thread.
    fn record(&self, ages: &Ages, change: impl FnOnce(&mut Record) -> bool) -> Result<Record, Unfit> {
        let lock = ages.lock_of(&self.path);
        let _one_at_a_time = lock.lock();
        let file = brick_state::age_file(&self.path);
        let unusable = |error: &dyn std::fmt::Display| Unfit::Unusable(format!("{}: {error}", file.display()));
        let found = match std::fs::read(&file) {
            Ok(text) => parse(&text).map_err(|error| unusable(&error))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(unusable(&error)),
        };
        // Ignore a record that another volume has left.
        let mut record = match found.filter(|found| found.volume == self.volume.id) {
            Some(found) if found.brick != self.id() => return Err(Unfit::OfBrick(found.brick)),
            Some(found) => found,
            None => Record::new(self.volume.id, self.id()),
        };
        if change(&mut record) {
            let text = serde_json::to_vec(&record).map_err(|error| unusable(&error))?;
            replace_file(&file, &text).map_err(|error| unusable(&error))?;
        }
        Ok(record)
    }

    /// Runs [`Self::record`] on a blocking thread, with a timeout.
    async fn change(
        &self,
        ages: &Arc<Ages>,
        change: impl FnOnce(&mut Record) -> bool + Send + 'static,
    ) -> Result<Record, Unfit> {
        let (own, ages) = (self.clone(), Arc::clone(ages));
        let changing = tokio::task::spawn_blocking(move || own.record(&ages, change));
        match tokio::time::timeout(ANSWER_TIMEOUT, changing).await {
            Ok(Ok(changed)) => changed,
            Ok(Err(error)) => Err(Unfit::Unusable(error.to_string())),
            Err(_) => Err(Unfit::Unusable(format!("{} does not answer", self.path.display()))),
        }
    }
}

/// Parses a record. `None`: it is damaged, which is treated as missing.
fn parse(text: &[u8]) -> Result<Option<Record>, String> {
    #[derive(Deserialize)]
    struct RecordFormat {
        format: u32,
    }
    let Ok(RecordFormat { format }) = serde_json::from_slice(text) else { return Ok(None) };
    if format > FORMAT {
        return Err(format!("has format {format}, which a newer release has written"));
    }
    Ok(serde_json::from_slice(text).ok())
}

/// Records a brick's age on this node's bricks of the same replica set, and returns their records. A brick that is out
/// of service is not written, and answers only to tell that the asker was set back.
///
/// # Errors
/// If the brick on the node `from` was replaced, so that it does not start.
pub(crate) async fn meet(ages: &Arc<Ages>, from: Uuid, request: &Meet) -> Result<Vec<Other>, Error> {
    let node = &ages.node;
    let view = node.view();
    let Some(volume) = view.state.volumes.get(&request.volume) else { return Ok(Vec::new()) };
    let place = volume.bricks.iter().position(|brick| brick.brick_id == request.brick && brick.node == from);
    let Some(index) = place else {
        let is_replaced = volume.roster_version > request.roster_version;
        return if is_replaced { Err(Error::new(ErrorKind::Conflict, REPLACED)) } else { Ok(Vec::new()) };
    };
    let asker = LocalBrick { volume: volume.clone(), index, path: PathBuf::new() };
    let own = asker.others().filter(|other| volume.bricks[*other].node == node.uuid());
    let heard = own.map(|index| async move {
        let own = LocalBrick { index, path: volume.bricks[index].path.clone().into(), volume: volume.clone() };
        if volume_id_of(&own.path) != Some(volume.id) {
            return None;
        }
        let (brick, age, serves) = (request.brick.clone(), request.age, !volume.bricks[index].reset);
        let record = own.change(ages, move |record| serves && record.hear(&brick, age)).await.ok()?;
        let answers = serves || record.remembers(&request.brick) > age;
        answers.then(|| Other { record, is_whole: brick_state::is_whole(&own.path) })
    });
    Ok(join_all(heard).await.into_iter().flatten().collect())
}

/// Sends a brick's age to the other bricks of its replica set. Returns the records of those that answer.
async fn tell(ages: &Arc<Ages>, own: &LocalBrick, age: u64) -> Vec<Other> {
    tell_unless_replaced(ages, own, age).await.unwrap_or_default()
}

/// `None` if a member knows that the brick has left its set, which this node has not learned yet.
async fn tell_unless_replaced(ages: &Arc<Ages>, own: &LocalBrick, age: u64) -> Option<Vec<Other>> {
    let node = &ages.node;
    let mut owners: Vec<Uuid> = own.others().map(|other| own.volume.bricks[other].node).collect();
    owners.sort_unstable();
    owners.dedup();
    let (volume, roster_version) = (own.volume.name.clone(), own.volume.roster_version);
    let request = Meet { volume, brick: own.id().to_owned(), age, roster_version };
    let asked = owners.into_iter().filter(|owner| node.peers.is_connected(*owner)).map(|owner| {
        let request = &request;
        async move {
            let answer = match owner == node.uuid() {
                true => meet(ages, owner, request).await,
                false => ask(node, owner, request, ANSWER_TIMEOUT).await,
            };
            // An older release does not know this request.
            answer.map_or_else(|error| (error.message != REPLACED).then(Vec::new), Some)
        }
    });
    Some(join_all(asked).await.into_iter().collect::<Option<Vec<_>>>()?.concat())
}

/// Raises the age on the brick first and then sends it: no other brick may remember a higher age than this brick has
/// stored.
async fn raise(ages: &Arc<Ages>, own: &LocalBrick, others: &[Other]) {
    if others.is_empty() {
        return;
    }
    let known = others.to_vec();
    let raised = own.change(ages, move |record| {
        catch_up(record, &known);
        record.age += 1;
        record.is_alone = false;
        true
    });
    match raised.await {
        Ok(record) => drop(tell(ages, own, record.age).await),
        Err(unfit) => tracing::warn!(brick = own.id(), reason = unfit.text(), "the brick's age cannot be raised"),
    }
}

impl Unfit {
    fn text(&self) -> &str {
        match self {
            Self::OfBrick(text) | Self::Unusable(text) => text,
        }
    }
}

/// Makes the bricks in `good` accuse this brick of missing everything. Returns the indexes of those that do.
async fn accuse_from(node: &Node, own: &LocalBrick, good: &[String], marking: Marking) -> Result<Vec<usize>, String> {
    let empty = vec![own.id().to_owned()];
    let witnesses: Vec<Accuser> = own
        .others()
        .filter(|other| good.contains(&own.volume.bricks[*other].brick_id))
        .map(|brick| Accuser { brick, empty: empty.clone() })
        .collect();
    if witnesses.is_empty() {
        return Err("no other brick of its replica set that has everything can be asked".to_owned());
    }
    accuse(node, &own.volume, &witnesses, false, marking).await.map_err(|error| error.message)
}

/// Waits until members that have bricks of the same set answer, for as long as they may still be starting.
async fn wait_for_members(node: &Node, own: &LocalBrick) {
    let is_there = || own.others().all(|other| node.peers.is_connected(own.volume.bricks[other].node));
    while !is_there() && node.started.elapsed() < MEMBERS_GRACE {
        tokio::time::sleep(MEMBERS_POLL).await;
    }
}

/// Waits until the other bricks report their records, because one of them may have later changes. A start with `force`,
/// or `ABSENT_MAX`, ends the wait.
async fn wait_for_bricks(ages: &Arc<Ages>, own: &LocalBrick, record: &Record) {
    let count = own.others().filter(|other| !own.volume.bricks[*other].reset).count();
    ages.waiting.lock().insert(own.path.clone());
    let (begun, mut is_told) = (Instant::now(), false);
    while tell(ages, own, record.age).await.len() < count
        && begun.elapsed() < ABSENT_MAX
        && !ages.forced.lock().contains(&own.path)
    {
        if !is_told {
            is_told = true;
            let seconds = ABSENT_MAX.as_secs();
            tracing::warn!(brick = own.id(), seconds, "waits for the other brick, which may have later changes");
        }
        tokio::time::sleep(BRICKS_POLL).await;
    }
    ages.waiting.lock().remove(&own.path);
}

/// The check of a brick's age that the supervisor runs before it starts the brick's process.
pub(crate) struct Gate(pub(crate) Weak<Ages>);

#[async_trait]
impl Admission for Gate {
    async fn admit(&self, volume: Uuid, path: &str) -> Result<(), Refused> {
        let Some(ages) = self.0.upgrade() else { return Ok(()) };
        let Some(own) = LocalBrick::find(&ages.node, volume, path) else { return Ok(()) };
        if volume_id_of(&own.path) != Some(volume) {
            // Let the brick's process start: it reports the wrong volume id itself.
            return Ok(());
        }
        admit(&ages, &own).await
    }
}

async fn admit(ages: &Arc<Ages>, own: &LocalBrick) -> Result<(), Refused> {
    let joining = brick_state::joining(&own.path);
    let added_at = (joining == Some(Joining::Added)).then_some(own.volume.version);
    let begin = move |record: &mut Record| added_at.map(|version| record.succeed(version)).is_some() || record.age == 0;
    let record = match own.change(ages, begin).await {
        Ok(record) => record,
        Err(Unfit::OfBrick(other)) => return Err(Refused::Never(strange_contents(own, &other))),
        Err(Unfit::Unusable(reason)) => {
            tracing::warn!(brick = own.id(), reason, "the brick's age is not known");
            if joining.is_none() {
                return Ok(());
            }
            // It starts empty, so it must be accused whatever its age.
            Record::new(own.volume.id, own.id())
        }
    };
    note_role(own).await;
    if own.others().next().is_none() {
        return Ok(());
    }
    let session = disk_session::of(&own.path);
    wait_for_members(&ages.node, own).await;
    if fence::may_split(&own.volume) && record.may_lack_changes(session.as_deref()) {
        wait_for_bricks(ages, own, &record).await;
    }
    // If this cannot be written, the next start does not wait.
    let _written =
        own.change(ages, move |record| std::mem::replace(&mut record.session, session.clone()) != session).await;
    let others = tell_unless_replaced(ages, own, record.age).await.ok_or_else(|| Refused::Now(REPLACED.to_owned()))?;
    let good = match judge(&record, &others) {
        _ if joining == Some(Joining::Added) => fillers(own, &record, &others),
        _ if joining.is_some() => good_ones(&record, &others),
        AgeVerdict::Current => {
            outdate_others(&ages.node, own, &record, &others).await?;
            raise(ages, own, &others).await;
            return Ok(());
        }
        AgeVerdict::NoneIsBetter => {
            tracing::warn!(
                brick = own.id(),
                "its contents are older than what it has acknowledged, as are those of every other brick of its set that answers"
            );
            raise(ages, own, &others).await;
            return Ok(());
        }
        AgeVerdict::SetBack { good } => good,
    };
    if joining != Some(Joining::Added) && ages.forced.lock().contains(&own.path) {
        tracing::warn!(
            brick = own.id(),
            "its contents are older than what it has acknowledged; it starts because the admin forces it"
        );
        return brick_state::unmark_joining(&own.path).map_err(|errno| Refused::Now(errno.to_string()));
    }
    if joining.is_none() {
        tracing::warn!(brick = own.id(), "its disk has been set back to an older state; it is healed as a whole");
        brick_state::mark_joining(&own.path, Joining::SetBack).map_err(|errno| Refused::Now(errno.to_string()))?;
    }
    ages.waiting.lock().insert(own.path.clone());
    // The command that has added a brick has accused it already, unless the volume was stopped.
    let marking = if joining == Some(Joining::Added) { Marking::Again } else { Marking::Anew };
    let accusers = accuse_from(&ages.node, own, &good, marking).await.map_err(|reason| {
        let advice = "Its contents are older than what it has acknowledged. It starts when a good brick of its replica set is \
                      up, or as it is by 'volume start VOLUME force'.";
        Refused::Now(format!("{} ({reason})", advice.replace("VOLUME", &own.volume.name)))
    })?;
    fence_empty(&ages.node, &own.volume, own.index, true).await.map_err(|error| Refused::Now(error.message))?;
    note_doubts(&ages.node, own, &accusers)
        .await
        .map_err(|error| Refused::Now(format!("{}: {error}", brick_state::DOUBTS)))?;
    ages.waiting.lock().remove(&own.path);
    raise(ages, own, &others).await;
    Ok(())
}

/// A brick that cannot be written starts all the same.
async fn note_role(own: &LocalBrick) {
    let (path, is_arbiter) = (own.path.clone(), own.volume.bricks[own.index].arbiter);
    let marking = tokio::task::spawn_blocking(move || mark_role(&path, is_arbiter));
    if !matches!(tokio::time::timeout(ANSWER_TIMEOUT, marking).await, Ok(Ok(Ok(())))) {
        tracing::warn!(brick = own.id(), is_arbiter, "the brick's role cannot be noted on its disk");
    }
}

/// Before a good brick starts: stops the old ones that have served without it. A heal would spread their contents.
async fn outdate_others(node: &Node, own: &LocalBrick, record: &Record, others: &[Other]) -> Result<(), Refused> {
    if own.volume.bricks[own.index].arbiter || !brick_state::is_whole(&own.path) {
        return Ok(());
    }
    for brick in own.others().map(|other| &own.volume.bricks[other]) {
        let age = record.remembers(&brick.brick_id);
        if others.iter().any(|other| other.record.brick == brick.brick_id && other.record.age < age) {
            let request = Outdate { volume: own.volume.id, path: brick.path.clone(), age };
            // An older release does not know this request, and finds out within a minute.
            if let Err(error) = ask(node, brick.node, &request, 2 * ANSWER_TIMEOUT).await
                && !is_unknown_request(&error)
            {
                let (host, path) = (&brick.host, &brick.path);
                return Err(Refused::Now(format!(
                    "{host}:{path} may still serve old contents ({error}). This brick starts when they are gone, or \
                     when {host} is switched off."
                )));
            }
        }
    }
    Ok(())
}

/// Succeeds when the brick no longer serves its old contents.
pub(crate) async fn outdate(ages: &Arc<Ages>, supervisor: &Supervisor, request: &Outdate) -> Result<(), Error> {
    let Some(own) = LocalBrick::find(&ages.node, request.volume, &request.path) else { return Ok(()) };
    if own.change(ages, |_| false).await.map_err(|unfit| Error::internal(unfit.text()))?.age >= request.age {
        return Ok(());
    }
    let key = Key::Brick { volume: own.volume.name.clone(), path: request.path.clone() };
    if supervisor.running(&key).is_some() || ages.forced.lock().contains(&own.path) {
        restart_empty(ages, supervisor, &own, &key);
    }
    // An earlier request may have begun the restart.
    tokio::time::timeout(ANSWER_TIMEOUT, supervisor.predecessor_ended(&key))
        .await
        .map_err(|_| Error::new(ErrorKind::Conflict, "its process has not ended yet"))
}

/// Records on a brick that starts empty which others may be behind, because their accusations on it are lost
/// ([`mortar_logic::replicate::doubts`]). It also doubts those that are no `accusers`: they do not know what it lacks.
async fn note_doubts(node: &Node, own: &LocalBrick, accusers: &[usize]) -> std::io::Result<()> {
    let others: Vec<_> = own.others().map(|other| &own.volume.bricks[other]).collect();
    let behind = if others.len() > 1 { may_be_behind(node, &own.volume, &others).await } else { Vec::new() };
    let ids = own.others().map(|other| (other, own.volume.bricks[other].brick_id.as_str()));
    let doubted = ids.filter(|(other, id)| !accusers.contains(other) || behind.iter().any(|behind| behind == id));
    let doubts: Vec<String> = doubted.map(|(_, id)| id.to_owned()).collect();
    if !doubts.is_empty() {
        tracing::warn!(brick = own.id(), ?doubts, "until it is filled, it makes no quorum with only these bricks");
    }
    let file = own.path.join(brick_state::DOUBTS);
    tokio::task::spawn_blocking(move || replace_file(&file, doubts.join(" ").as_bytes())).await?
}

/// The bricks that fill one which the admin has added. If the set has lost its last whole copy, half-filled ones do.
fn fillers(own: &LocalBrick, record: &Record, others: &[Other]) -> Vec<String> {
    let good = good_ones(record, others);
    let has_data = own.volume.bricks.iter().any(|brick| !brick.arbiter && good.contains(&brick.brick_id));
    if has_data || others.len() < own.others().count() {
        return good;
    }
    others.iter().map(|other| other.record.brick.clone()).collect()
}

fn strange_contents(own: &LocalBrick, of: &str) -> String {
    let place = |brick: &mortar_logic::pool::Brick| format!("{}:{}", brick.host, brick.path);
    let here = place(&own.volume.bricks[own.index]);
    let other = own.volume.bricks.iter().find(|brick| brick.brick_id == of).map_or_else(|| of.to_owned(), place);
    format!(
        "{here} holds the contents of brick {other}. Mount the right disk there; or have it filled anew: 'volume reset-brick {0} \
         {here} start', then 'volume reset-brick {0} {here} {here} commit force'.",
        own.volume.name
    )
}

/// Compares and raises the ages of the bricks that run, until dropped.
pub(crate) async fn keep(ages: Arc<Ages>, supervisor: Arc<Supervisor>) {
    let node = &ages.node;
    let mut last = Instant::now();
    let mut connected: HashSet<Uuid> = HashSet::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let members = node.view().state.members.keys().copied().collect::<Vec<_>>();
        let now: HashSet<Uuid> = members.into_iter().filter(|member| node.peers.is_connected(*member)).collect();
        let is_back = now.difference(&connected).next().is_some();
        connected = now;
        if !is_back && last.elapsed() < INTERVAL {
            continue;
        }
        last = Instant::now();
        let view = node.view();
        for volume in view.state.volumes.values().filter(|volume| volume.state == VolumeState::Started) {
            let own = volume.bricks.iter().enumerate().filter(|(_, brick)| brick.node == node.uuid() && !brick.reset);
            for (index, brick) in own {
                let key = Key::Brick { volume: volume.name.clone(), path: brick.path.clone() };
                if volume.layout.heals() && supervisor.running(&key).is_some() {
                    look_after(
                        &ages,
                        &supervisor,
                        &LocalBrick { volume: volume.clone(), index, path: brick.path.clone().into() },
                        &key,
                    )
                    .await;
                }
            }
        }
    }
}

/// Compares and raises the age of a running brick. Its host may have been restored from a snapshot that includes
/// memory, or the brick may have started while no other brick could be asked.
async fn look_after(ages: &Arc<Ages>, supervisor: &Supervisor, own: &LocalBrick, key: &Key) {
    let Ok(record) = own.change(ages, |_| false).await else { return };
    let others = tell(ages, own, record.age).await;
    if others.is_empty() && !record.is_alone {
        let _written = own.change(ages, |record| !std::mem::replace(&mut record.is_alone, true)).await;
    }
    let AgeVerdict::SetBack { good } = judge(&record, &others) else { return raise(ages, own, &others).await };
    // While no good brick is up, an old one is better than none.
    if let Err(reason) = accuse_from(&ages.node, own, &good, Marking::Anew).await {
        tracing::warn!(brick = own.id(), reason, "serves contents that are older than what it has acknowledged");
        return;
    }
    restart_empty(ages, supervisor, own, key);
}

fn restart_empty(ages: &Ages, supervisor: &Supervisor, own: &LocalBrick, key: &Key) {
    tracing::warn!(brick = own.id(), "its disk has been set back to an older state; it starts again, to be healed");
    // If this cannot be written, the start finds the brick old, and tries again.
    let _marked = brick_state::mark_joining(&own.path, Joining::SetBack);
    ages.forced.lock().remove(&own.path);
    supervisor.restart(key);
}

#[cfg(test)]
mod tests {
    use mortar_logic::pool::change::ReplaceBrick;
    use mortar_logic::pool::{Command, NewBrick, NewVolume, VolumeLayout};

    use super::*;
    use crate::bricks::{BrickDirectory, make};
    use crate::fixture;

    #[tokio::test]
    async fn the_age_of_a_replaced_brick_is_not_taken_for_its_successors() {
        let (_dir, mortard) = fixture::mortard().await;
        let (node, disk, id) = (&mortard.node, tempfile::tempdir_in("/var/tmp").unwrap(), Uuid::from_u128(7));
        let own = BrickDirectory { host: "own".to_owned(), path: disk.path().join("brick").display().to_string() };
        make(&own, id, true, false, Path::new("/nonexistent")).unwrap();
        let [old, new] = [1, 2].map(fixture::member);
        let on = |node: Uuid| NewBrick { host: node.to_string(), node: Some(node), path: own.path.clone() };
        let (name, layout) = ("v".to_owned(), VolumeLayout::Replicate { replica: 2, arbiter: 0 });
        let bricks = vec![on(node.uuid()), on(old.uuid)];
        let volume = NewVolume { name, id, layout, bricks, force: false, username: id, password: id, created_ms: 0 };
        let replace = ReplaceBrick { volume: "v".to_owned(), from: on(old.uuid), to: on(new.uuid), force: false };
        for command in [
            Command::AddMember { member: old.clone() },
            Command::AddMember { member: new.clone() },
            Command::CreateVolume(volume),
            Command::StartVolume { name: "v".to_owned(), force: false },
            Command::ReplaceBrick(replace),
        ] {
            node.write(command).await.unwrap();
        }
        let told = |age| Meet { volume: "v".to_owned(), brick: "v-client-1".to_owned(), age, roster_version: 0 };
        assert_eq!(meet(&mortard.ages, old.uuid, &told(9)).await.unwrap_err().message, REPLACED);
        let heard = meet(&mortard.ages, new.uuid, &told(3)).await.unwrap();
        assert_eq!(heard[0].record.remembers("v-client-1"), 3);
    }
}
