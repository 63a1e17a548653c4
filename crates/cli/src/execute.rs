//! Asking the daemon: a command in, its answer out.

use std::collections::BTreeMap;

use mortar_api::access::{AuditTrail, ClientList, DueKeys, Invited, ServedHost};
use mortar_api::bitrot::ScrubStatus;
use mortar_api::brick::Removal;
use mortar_api::growth::{GrowthPlan, GrowthReport};
use mortar_api::heal::{
    BrickCrawls, BrickPending, GetHealInfo, GetHealProgress, Heal, NodeProgress, Settle, Settled, Statistics, Verified,
    Verify,
};
use mortar_api::peer::{Detach, List, Members, Probe, Probed, Recover};
use mortar_api::pool::{PoolVersions, ReplacedNode, Save, Saved, Versions};
use mortar_api::profile::{BrickProfile, BrickTop, Profile, Top};
use mortar_api::quota::{LimitList, Sizes};
use mortar_api::rebalance::{self, Started};
use mortar_api::snapshot::{ChangeList, CopiedSnapshot, SnapshotList, SnapshotSettings};
use mortar_api::spares::{ListSpares, SpareList};
use mortar_api::status::{GetPoolStatus, PoolStatus};
use mortar_api::volume::{
    Changed, Delete, Get, GetSpec, GetVolumeStatus, Info, Names, OptionHelp, OptionValue, Reset, Set, Start, Stop,
    Volume, VolumeStatus,
};

use crate::Command;
use crate::client::{CallError, Client};
use crate::command::StatusView;
use crate::growth::Growth;

/// What the daemon answered, by shape.
#[derive(Clone, Debug, serde::Serialize)]
#[serde(untagged)]
pub enum Answer {
    Done,
    Probed(Probed),
    Members(Members),
    Versions(PoolVersions),
    ReplacedNode(ReplacedNode),
    Saved(Saved),
    Changed(Changed),
    Volumes(Vec<Volume>),
    Names(Vec<String>),
    Status(Vec<VolumeStatus>),
    Options(Vec<OptionValue>),
    OptionHelp(BTreeMap<String, String>),
    Pending(Vec<BrickPending>),
    Removal(Removal),
    GrowthPlan(GrowthPlan),
    Growth(GrowthReport),
    Spares(SpareList),
    Started(Started),
    Rebalance(rebalance::RebalanceReport),
    Settled(Vec<Settled>),
    Crawls(Vec<BrickCrawls>),
    HealProgress(Vec<NodeProgress>),
    Verified(Verified),
    Pool(Box<PoolStatus>),
    Profile(Vec<BrickProfile>),
    Top(Vec<BrickTop>),
    Limits(LimitList),
    Sizes(Sizes),
    Scrub(ScrubStatus),
    Mirrors(Vec<mortar_api::mirror::ListedMirror>),
    Snapshots(SnapshotList),
    SnapshotSettings(SnapshotSettings),
    Copied(Box<CopiedSnapshot>),
    Changes(ChangeList),
    Clients(ClientList),
    Invited(Invited),
    /// By volume.
    Hosts(BTreeMap<String, Vec<ServedHost>>),
    DueKeys(DueKeys),
    Audit(AuditTrail),
    Text(String),
}

impl Answer {
    /// The warnings that came with a successful answer.
    pub fn warnings(&self) -> &[String] {
        match self {
            Self::Changed(changed) => &changed.warnings,
            Self::Removal(removal) => &removal.warnings,
            Self::Started(started) => &started.warnings,
            Self::Limits(list) => &list.warnings,
            Self::Scrub(status) => &status.warnings,
            Self::Sizes(sizes) => &sizes.warnings,
            Self::Snapshots(list) => &list.warnings,
            Self::Copied(copied) => &copied.warnings,
            Self::Members(members) => &members.notes,
            _ => &[],
        }
    }
}

/// Replaces the brick's host in `heal-count replica BRICK` by the name that the daemon lists. That command finds its
/// brick in the answer by name, and only the daemon knows all names of a host. An unknown brick stays as it was typed.
pub async fn with_brick_as_listed(client: &Client, command: &Command) -> Command {
    let mut command = command.clone();
    if let Command::HealCount { name, replica: Some(brick) } = &mut command {
        let status =
            GetVolumeStatus { name: Some(name.clone()), brick: Some(brick.clone()), detail: false, clients: false };
        let volumes = client.call(&status).await.unwrap_or_default();
        if let Some(listed) = volumes.into_iter().flat_map(|volume| volume.processes).next() {
            brick.host = listed.host;
        }
    }
    command
}

/// Performs the command.
pub async fn execute(client: &Client, command: &Command) -> Result<Answer, CallError> {
    Ok(match command.clone() {
        Command::PeerProbe { host } => Answer::Probed(client.call(&Probe { host }).await?),
        Command::PeerDetach { host, force } => {
            client.call(&Detach { host, force }).await?;
            Answer::Done
        }
        Command::PeerStatus | Command::PoolList => Answer::Members(client.call(&List {}).await?),
        Command::UuidGet => Answer::Text(client.call(&List {}).await?.local.to_string()),
        Command::PoolRecover => {
            client.call(&Recover { confirmed: true }).await?;
            Answer::Done
        }
        Command::PoolReplaceNode(replace) => Answer::ReplacedNode(client.call(&replace).await?),
        Command::PoolSave { .. } => Answer::Saved(client.call(&Save {}).await?),
        // For an upgrade this is only the first step; `crate::upgrade` does the rest.
        Command::PoolVersions | Command::PoolUpgrade => Answer::Versions(client.call(&Versions {}).await?),
        Command::VolumeCreate(create) => Answer::Changed(client.call(&create).await?),
        Command::VolumeStart { name, force } => Answer::Changed(client.call(&Start { name, force }).await?),
        Command::VolumeStop { name, force } => Answer::Changed(client.call(&Stop { name, force }).await?),
        Command::VolumeDelete { name } => Answer::Changed(client.call(&Delete { name }).await?),
        Command::VolumeInfo { name } => Answer::Volumes(client.call(&Info { name }).await?.volumes),
        Command::VolumeList => Answer::Names(client.call(&Names {}).await?),
        Command::VolumeStatus { name, brick, view } => {
            let detail = view == StatusView::Detail;
            let clients = matches!(view, StatusView::Clients | StatusView::ClientList);
            Answer::Status(client.call(&GetVolumeStatus { name, brick, detail, clients }).await?)
        }
        Command::VolumeSet { name, options } => Answer::Changed(client.call(&Set { name, options }).await?),
        Command::VolumeSetHelp => Answer::OptionHelp(client.call(&OptionHelp {}).await?),
        Command::VolumeGet { name, key } => Answer::Options(client.call(&Get { name, key }).await?),
        Command::VolumeReset { name, key, force } => Answer::Changed(client.call(&Reset { name, key, force }).await?),
        Command::Heal { name, action } => {
            client.call(&Heal { volume: name, action }).await?;
            Answer::Done
        }
        Command::HealSettle { name, rule, target } => {
            Answer::Settled(client.call(&Settle { volume: name, rule, target }).await?)
        }
        Command::HealStatistics { name } => Answer::Crawls(client.call(&Statistics { volume: name }).await?),
        Command::HealProgress { name } => Answer::HealProgress(client.call(&GetHealProgress { volume: name }).await?),
        Command::VolumeVerify { name } => Answer::Verified(client.call(&Verify { volume: name }).await?),
        Command::VolumeProfile { name, action, .. } => {
            Answer::Profile(client.call(&Profile { volume: name, action }).await?)
        }
        Command::VolumeTop { name, brick, limit, .. } => {
            Answer::Top(client.call(&Top { volume: name, brick, limit }).await?)
        }
        Command::ChangeQuota(change) => Answer::Changed(client.call(&change).await?),
        Command::ListLimits(list) => Answer::Limits(client.call(&list).await?),
        Command::ChangeBitrot(change) => Answer::Changed(client.call(&change).await?),
        Command::Scrub(scrub) => Answer::Scrub(client.call(&scrub).await?),
        Command::Du(sizes) => Answer::Sizes(client.call(&sizes).await?),
        Command::Snapshot(command) => crate::snapshot::execute(client, command).await?,
        Command::Mirror(command) => crate::mirror::execute(client, command).await?,
        // For `mortar top` this is only the first request; `crate::top` does the rest.
        Command::PoolStatus | Command::PoolTop { .. } => Answer::Pool(Box::new(client.call(&GetPoolStatus {}).await?)),
        Command::HealInfo { name, .. } | Command::HealCount { name, .. } => {
            Answer::Pending(client.call(&GetHealInfo { volume: name }).await?)
        }
        Command::Growth(growth) => grow(client, &growth).await?,
        Command::Grow(grow) => Answer::GrowthPlan(client.call(&grow).await?),
        Command::FollowGrowth(follow) => Answer::Growth(client.call(&follow).await?),
        Command::ListSpares => Answer::Spares(client.call(&ListSpares {}).await?),
        Command::ChangeSpares(change) => {
            client.call(&change).await?;
            Answer::Done
        }
        Command::Access(access) => crate::access::execute(client, &access).await?,
        Command::ClearLocks(clear) => Answer::Names(client.call(&clear).await?),
        Command::RotateLogs(rotate) => {
            client.call(&rotate).await?;
            Answer::Done
        }
        // There is nothing to sync; the call only checks that the daemon runs.
        Command::VolumeSync => {
            client.call(&Names {}).await?;
            Answer::Done
        }
        // `crate::state` makes the requests and writes the file.
        Command::GetState(_) => Answer::Done,
        Command::Getspec { name } => Answer::Text(client.call(&GetSpec { volfile_id: name }).await?),
    })
}

async fn grow(client: &Client, growth: &Growth) -> Result<Answer, CallError> {
    Ok(match growth {
        Growth::Add(add) => Answer::Changed(client.call(add).await?),
        Growth::RemoveStart(start) => Answer::Removal(client.call(start).await?),
        Growth::RemoveStatus(get) => Answer::Rebalance(client.call(get).await?),
        Growth::RemoveStop(stop) => Answer::Rebalance(client.call(stop).await?),
        Growth::RemoveCommit(commit) => Answer::Removal(client.call(commit).await?),
        Growth::Replace(replace) => Answer::Changed(client.call(replace).await?),
        Growth::ResetStart(start) => Answer::Changed(client.call(start).await?),
        Growth::ResetStop(stop) => Answer::Changed(client.call(stop).await?),
        Growth::ResetCommit(commit) => Answer::Changed(client.call(commit).await?),
        Growth::RebalanceStart(start) => Answer::Started(client.call(start).await?),
        Growth::RebalanceStatus(get) => Answer::Rebalance(client.call(get).await?),
        Growth::RebalanceControl(steer) => Answer::Rebalance(client.call(steer).await?),
    })
}
