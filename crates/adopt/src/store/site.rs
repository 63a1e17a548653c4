//! What a host's files say about its site: peers, volumes, options, and what Mortar's configuration cannot express.

use std::collections::BTreeMap;

use mortar_api::rebalance::Mode;
use mortar_logic::pool::version::NEWEST;
use mortar_logic::pool::{Brick, Member, PoolConfig, Task, TaskMode, Volume, VolumeLayout, VolumeState, brick_number};
use mortar_pool::{PEER_PORT, PORT};
use uuid::Uuid;

use super::lines::{Damage, Lines, names_in};
use super::{Files, Settings};

/// The pool-wide option that keeps the site's op-version. A host that is given back must state the same one as the
/// others, also if it never ran GlusterFS.
pub(super) const OP_VERSION: &str = "cluster.op-version";
/// "Peer in Cluster".
pub(super) const BEFRIENDED: u32 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// This host's uuid.
    pub node: Uuid,
    pub op_version: u32,
    pub peers: Vec<SitePeer>,
    /// Options of `all`, oldest first.
    pub options: Vec<(String, String)>,
    pub volumes: Vec<SiteVolume>,
    pub snapshots: Vec<String>,
    /// Paths below `hooks/1`.
    pub hooks: Vec<String>,
    pub groups: Vec<String>,
    /// The daemons and their clients talk TLS.
    pub has_secure_access: bool,
    pub settings: Settings,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SitePeer {
    pub uuid: Uuid,
    /// At least one.
    pub names: Vec<String>,
    pub is_in_cluster: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteVolume {
    pub volume: Volume,
    /// What `volume` leaves out, or says although Mortar does not serve it.
    pub unserved: Vec<Unserved>,
    /// The ports of this host's bricks, by their paths.
    pub ports: BTreeMap<String, u16>,
    pub task: TaskPhase,
    /// Ends the names of the xattrs of quota.
    pub quota_version: u32,
}

/// A property of a volume that is no option, and that Mortar does not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unserved {
    Disperse,
    StripeOrTier,
    ThinArbiter,
    Rdma,
    GeoReplication,
    /// The bricks are volumes of LVM that GlusterFS's daemon mounts.
    RestoredSnapshot,
}

/// This host's part in the volume's last rebalance or removal of bricks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskPhase {
    NoneOrComplete,
    Running {
        id: Uuid,
        mode: Mode,
    },
    /// It was stopped, or has failed.
    Unfinished,
}

impl SiteVolume {
    /// The id and the kind of the rebalance in which this host is at work.
    pub fn rebalance(&self) -> Option<(Uuid, Mode)> {
        let volume = &self.volume;
        let TaskPhase::Running { id, mode } = self.task else { return None };
        let can_run = volume.state == VolumeState::Started && volume.subvolumes() > 1 && !volume.is_removing();
        can_run.then_some((id, mode))
    }
}

impl Site {
    /// # Errors
    /// When a file or a line is missing, or is not as GlusterFS writes it.
    pub fn parse(files: &Files) -> Result<Self, Damage> {
        let own = Lines::of(files, "glusterd.info")?;
        let node = own.required("UUID")?;
        let peers = names_in(files, "peers").into_iter().map(|name| peer(&Lines::of(files, &format!("peers/{name}"))?));
        let peers = peers.collect::<Result<Vec<_>, _>>()?;
        let volumes = names_in(files, "vols").into_iter().map(|name| volume(files, name, node, &peers));
        let owned = |names: Vec<&str>| names.into_iter().map(str::to_owned).collect();
        Ok(Self {
            node,
            op_version: own.required("operating-version")?,
            options: pool_options(files),
            volumes: volumes.collect::<Result<_, _>>()?,
            peers,
            snapshots: owned(names_in(files, "snaps")),
            hooks: owned(files.keys().filter_map(|path| path.strip_prefix("hooks/1/")).collect()),
            groups: owned(names_in(files, "groups")),
            has_secure_access: files.contains_key("secure-access"),
            settings: files.get(Settings::NAME).map(|text| Settings::parse(text)).unwrap_or_default(),
        })
    }

    /// The site as the configuration of a pool in which only this host is adopted. The host is called as in its
    /// bricks, or `host_name` if it has none.
    pub fn configuration(&self, host_name: &str) -> PoolConfig {
        let member = |uuid: Uuid, names: &[String], peer_port| {
            let bricks = self.volumes.iter().flat_map(|it| &it.volume.bricks).filter(|brick| brick.node == uuid);
            let mut names = names.iter().chain(bricks.map(|brick| &brick.host));
            let hostname = names.next().map_or(host_name, String::as_str).to_owned();
            let mut member = Member { uuid, hostname, other_names: Vec::new(), peer_port, port: PORT };
            for name in names {
                if !member.is_named(name) {
                    member.other_names.push(name.clone());
                }
            }
            (uuid, member)
        };
        let peers = self.peers.iter().map(|peer| member(peer.uuid, &peer.names, Member::NO_PEER_PORT));
        let op_version = (OP_VERSION.to_owned(), self.op_version.to_string());
        PoolConfig {
            members: peers.chain([member(self.node, &[], PEER_PORT)]).collect(),
            volumes: self.volumes.iter().map(|it| (it.volume.name.clone(), it.volume.clone())).collect(),
            global_options: self.options.iter().cloned().chain([op_version]).collect(),
            born: NEWEST,
            ..PoolConfig::default()
        }
    }
}

/// The uuid of the host whose files these are, if they name one.
pub(crate) fn node_of(files: &Files) -> Option<Uuid> {
    Lines::of(files, "glusterd.info").and_then(|own| own.required("UUID")).ok()
}

/// Whether two volumes are the same in all that GlusterFS stores, apart from their versions and limits.
pub(crate) fn is_same_volume(one: &Volume, other: &Volume) -> bool {
    let stored = |volume: &Volume| {
        let mut stored =
            Volume { next_brick: 0, version: 0, roster_version: 0, created_ms: 0, task: None, ..volume.clone() };
        stored.limits.clear();
        stored.options.sort();
        stored
    };
    stored(one) == stored(other)
}

/// Whether the files of host `node` describe the volume as it is.
pub(crate) fn is_stored(files: &Files, wanted: &Volume, node: Uuid) -> bool {
    volume(files, &wanted.name, node, &[]).is_ok_and(|stored| is_same_volume(&stored.volume, wanted))
}

/// The name of a brick's file in `vols/VOLUME/bricks`.
pub(crate) fn brick_file_name(brick: &Brick) -> String {
    format!("{}:{}", brick.host, brick.path.replace('/', "-"))
}

pub(super) fn pool_options(files: &Files) -> Vec<(String, String)> {
    let mut options = Lines::of(files, "options").map(|lines| lines.options()).unwrap_or_default();
    options.retain(|(key, _)| key != OP_VERSION);
    options
}

fn peer(lines: &Lines<'_>) -> Result<SitePeer, Damage> {
    let more = lines.pairs.iter().filter(|(key, _)| key.starts_with("hostname") && *key != "hostname1");
    let names = std::iter::once(lines.required("hostname1")?).chain(more.map(|(_, name)| (*name).to_owned()));
    let is_in_cluster = lines.required::<u32>("state")? == BEFRIENDED;
    Ok(SitePeer { uuid: lines.required("uuid")?, names: names.collect(), is_in_cluster })
}

pub(super) fn volume(files: &Files, name: &str, node: Uuid, peers: &[SitePeer]) -> Result<SiteVolume, Damage> {
    let info = Lines::of(files, &format!("vols/{name}/info"))?;
    let layout = layout(&info)?;
    let count: u32 = info.required("count")?;
    if count == 0 || !count.is_multiple_of(layout.group()) {
        return Err(info.bad("count"));
    }
    let (mut bricks, mut ports, mut next_brick) = (Vec::new(), BTreeMap::new(), 0);
    for index in 0..count {
        let file: String = info.required(&format!("brick-{index}"))?;
        let lines = Lines::of(files, &format!("vols/{name}/bricks/{file}"))?;
        let brick = brick(&lines, layout, index, peers)?;
        let number = brick_number(&brick.brick_id);
        let number = number.filter(|_| bricks.iter().all(|other: &Brick| other.brick_id != brick.brick_id));
        next_brick = next_brick.max(number.ok_or_else(|| lines.bad("brick-id"))?.saturating_add(1));
        if let Some(port) = lines.optional("listen-port")?.filter(|port| *port != 0 && brick.node == node) {
            ports.insert(brick.path.clone(), port);
        }
        bricks.push(brick);
    }
    let id = info.required("volume-id")?;
    let (task_id, task) = task(files, name, id)?;
    // The bricks are gone through again even if GlusterFS has completed: only Mortar's own job allows the commit.
    let leaving = || bricks.iter().filter(|brick| brick.decommissioned).map(|brick| brick.node);
    let removal = leaving().next().map(|_| Task::new(task_id, TaskMode::Decommission, leaving()));
    let volume = Volume {
        name: name.to_owned(),
        id,
        state: match info.required::<u32>("status")? {
            0 => VolumeState::Created,
            1 => VolumeState::Started,
            2 => VolumeState::Stopped,
            _ => return Err(info.bad("status")),
        },
        layout,
        bricks,
        options: info.options(),
        username: info.required("username")?,
        password: info.required("password")?,
        next_brick,
        version: info.required("version")?,
        roster_version: 0,
        created_ms: 0,
        task: removal,
        limits: Vec::new(),
        snapshots: Default::default(),
        growth: None,
        has_checksums_by_default: false,
        mirrors: Default::default(),
    };
    let quota_version = info.optional("quota-version")?.unwrap_or(0);
    Ok(SiteVolume { volume, unserved: unserved(&info)?, ports, task, quota_version })
}

fn layout(info: &Lines<'_>) -> Result<VolumeLayout, Damage> {
    match info.required::<u32>("type")? {
        // Stripes and tiers are listed as unserved, and their bricks as if they stood alone.
        0 | 1 | 3 | 5 => Ok(VolumeLayout::Distribute),
        2 => match (info.required("replica_count")?, info.optional("arbiter_count")?.unwrap_or(0)) {
            (replica @ 2..=64, arbiter @ 0) | (replica @ 3, arbiter @ 1) => {
                Ok(VolumeLayout::Replicate { replica, arbiter })
            }
            _ => Err(info.bad("replica_count")),
        },
        4 => {
            let redundancy = info.required("redundancy_count")?;
            let data = info.required::<u32>("disperse_count")?.checked_sub(redundancy).filter(|data| *data > 0);
            Ok(VolumeLayout::Disperse { data: data.ok_or_else(|| info.bad("disperse_count"))?, redundancy })
        }
        _ => Err(info.bad("type")),
    }
}

fn brick(lines: &Lines<'_>, layout: VolumeLayout, index: u32, peers: &[SitePeer]) -> Result<Brick, Damage> {
    let host: String = lines.required("hostname")?;
    let path: String = lines.required("path")?;
    if !path.starts_with('/') {
        return Err(lines.bad("path"));
    }
    // GlusterFS writes a nil uuid for a brick whose host it has not looked up yet.
    let stated = lines.optional::<Uuid>("uuid")?.filter(|uuid| !uuid.is_nil());
    let named = || peers.iter().find(|peer| peer.names.contains(&host)).map(|peer| peer.uuid);
    Ok(Brick {
        node: stated.or_else(named).ok_or_else(|| lines.bad("uuid"))?,
        brick_id: lines.required("brick-id")?,
        arbiter: matches!(layout, VolumeLayout::Replicate { replica, arbiter: 1 } if index % replica == replica - 1),
        decommissioned: lines.optional::<u32>("decommissioned")?.is_some_and(|flag| flag != 0),
        reset: false,
        is_being_replaced: false,
        host,
        path,
    })
}

fn unserved(info: &Lines<'_>) -> Result<Vec<Unserved>, Damage> {
    let kind: u32 = info.required("type")?;
    let is_set = |key| Ok::<_, Damage>(info.optional::<u32>(key)?.is_some_and(|number| number != 0));
    // The sessions' keys have another name in later versions.
    let is_session = |key: &str| !key.contains('.') && (key.starts_with("slave") || key.starts_with("secondary"));
    let found = [
        (Unserved::Disperse, kind == 4),
        (Unserved::StripeOrTier, matches!(kind, 1 | 3 | 5)),
        (Unserved::ThinArbiter, is_set("thin_arbiter_count")?),
        (Unserved::Rdma, is_set("transport-type")?),
        (Unserved::GeoReplication, info.pairs.iter().any(|(key, _)| is_session(key))),
        (Unserved::RestoredSnapshot, info.optional::<Uuid>("restored_from_snap")?.is_some_and(|id| !id.is_nil())),
    ];
    Ok(found.into_iter().filter_map(|(what, is_found)| is_found.then_some(what)).collect())
}

/// The id of the volume's last job, or `otherwise` if this host has none, and this host's part in it.
pub(super) fn task(files: &Files, name: &str, otherwise: Uuid) -> Result<(Uuid, TaskPhase), Damage> {
    let Ok(lines) = Lines::of(files, &format!("vols/{name}/node_state.info")) else {
        return Ok((otherwise, TaskPhase::NoneOrComplete));
    };
    let id = lines.optional::<Uuid>("rebalance-id")?.filter(|id| !id.is_nil()).unwrap_or(otherwise);
    // `rebalance_status` holds the command that has begun the job.
    let mode = match lines.optional::<u32>("rebalance_status")? {
        Some(4) => Mode::FixLayout,
        Some(5) => Mode::Force,
        _ => Mode::Rebalance,
    };
    // 1 to 4 are started, stopped, complete and failed; 5 to 8 are the same for `fix-layout`.
    let phase = match lines.optional::<u32>("status")? {
        Some(1) => TaskPhase::Running { id, mode },
        Some(5) => TaskPhase::Running { id, mode: Mode::FixLayout },
        Some(2 | 4 | 6 | 8) => TaskPhase::Unfinished,
        _ => TaskPhase::NoneOrComplete,
    };
    Ok((id, phase))
}
