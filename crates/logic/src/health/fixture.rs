//! Pools for the tests of findings: all is well until a test says otherwise.

use std::collections::BTreeMap;

use mortar_api::spares::SpareReport;
use mortar_api::status::{
    BrickProcess, BrickReport, Disk, Finding, HealReport, NodeReport, PoolStatus, Rates, Trouble,
};
use uuid::Uuid;

use super::{Observation, SeenMember, look};
use crate::pool::spares::{Spare, SpareChange};
use crate::pool::{
    Brick, Command, Member, NodePart, PoolConfig, Task, TaskMode, TaskState, Volume, VolumeLayout, VolumeState, apply,
};

const MINUTE_MS: u64 = 60_000;

#[derive(Clone)]
pub(super) struct Pool {
    state: PoolConfig,
    nodes: BTreeMap<Uuid, SeenMember>,
    local: Uuid,
    has_quorum: bool,
}

fn member(number: u128) -> Member {
    let hostname = format!("gfs{number}");
    Member { uuid: Uuid::from_u128(number), hostname, other_names: Vec::new(), peer_port: 24008, port: 24007 }
}

fn brick(number: u128) -> Brick {
    Brick {
        host: format!("gfs{number}"),
        node: Uuid::from_u128(number),
        path: "/srv/gfs/brick".to_owned(),
        brick_id: format!("imap0-client-{}", number - 1),
        arbiter: false,
        decommissioned: false,
        reset: false,
        is_being_replaced: false,
    }
}

fn report() -> NodeReport {
    let disk = Disk {
        device: "/dev/vdb".to_owned(),
        mounted_at: "/srv/gfs".to_owned(),
        bytes_total: 1000,
        bytes_free: 900,
        inodes_total: 1000,
        inodes_free: 900,
        ..Disk::default()
    };
    let brick = BrickReport {
        volume: "imap0".to_owned(),
        path: "/srv/gfs/brick".to_owned(),
        process: BrickProcess::Running { for_ms: MINUTE_MS },
        disk: Some(disk),
        clients: Vec::new(),
        refused: Vec::new(),
        rates: Rates::default(),
        waiting: 0,
        doubts: Vec::new(),
        accuses: false,
        is_whole: true,
        has_ended_clean: false,
        filling: Vec::new(),
        past: None,
        damage: None,
    };
    NodeReport {
        program: "0.1.0".to_owned(),
        bricks: vec![brick],
        heals: vec![HealReport { volume: "imap0".to_owned(), runs: true, ..HealReport::default() }],
        ..NodeReport::default()
    }
}

fn reporting(report: NodeReport) -> SeenMember {
    SeenMember { report: Some(report), connected: true, clock_ahead_ms: Some(0), ..SeenMember::default() }
}

impl Pool {
    fn of(count: u128) -> Self {
        let members = (1..=count).map(member);
        let volume = Volume {
            name: "imap0".to_owned(),
            id: Uuid::from_u128(99),
            state: VolumeState::Started,
            layout: VolumeLayout::Replicate { replica: u32::try_from(count).expect("a few"), arbiter: 0 },
            bricks: (1..=count).map(brick).collect(),
            options: Vec::new(),
            username: Uuid::nil(),
            password: Uuid::nil(),
            next_brick: 9,
            version: 1,
            roster_version: 0,
            created_ms: 0,
            task: None,
            limits: Vec::new(),
            snapshots: Default::default(),
            growth: None,
            has_checksums_by_default: false,
            mirrors: Default::default(),
        };
        let state = PoolConfig {
            members: members.map(|member| (member.uuid, member)).collect(),
            volumes: BTreeMap::from([("imap0".to_owned(), volume)]),
            ..PoolConfig::default()
        };
        let nodes = (1..=count).map(|number| (Uuid::from_u128(number), reporting(report()))).collect();
        Self { state, nodes, local: Uuid::from_u128(1), has_quorum: true }
    }

    pub(super) fn replica_2() -> Self {
        Self::of(2)
    }

    pub(super) fn replica_3() -> Self {
        Self::of(3)
    }

    pub(super) fn volume(&mut self) -> &mut Volume {
        self.state.volumes.get_mut("imap0").expect("is there")
    }

    pub(super) fn seen(&mut self, node: u128) -> &mut SeenMember {
        self.nodes.get_mut(&Uuid::from_u128(node)).expect("is a member")
    }

    /// Restricts `auth.allow` and gives two replicas a witness, so that the pool has no findings.
    pub(super) fn guarded(self) -> Self {
        let mut pool = self.option("auth.allow", "10.0.0.*");
        if pool.state.members.len() != 2 {
            return pool;
        }
        let (third, report) = (member(3), NodeReport { bricks: Vec::new(), heals: Vec::new(), ..report() });
        pool.nodes.insert(third.uuid, reporting(report));
        pool.state.members.insert(third.uuid, third);
        pool.option("cluster.quorum-type", "witness")
    }

    pub(super) fn option(mut self, key: &str, value: &str) -> Self {
        self.volume().options.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Changes a node's report.
    pub(super) fn told(mut self, node: u128, change: impl FnOnce(&mut NodeReport)) -> Self {
        change(self.seen(node).report.as_mut().expect("has a report"));
        self
    }

    /// Makes the node unreachable for all members.
    pub(super) fn without(mut self, node: u128, trouble: Trouble) -> Self {
        *self.seen(node) = SeenMember::default();
        for seen in self.nodes.values_mut() {
            if let Some(report) = &mut seen.report {
                report.unreached.insert(Uuid::from_u128(node), trouble.clone());
            }
        }
        self
    }

    /// Makes the node report that it reaches all others.
    pub(super) fn reported(self, node: u128) -> Self {
        self.told(node, |report| report.unreached.clear())
    }

    pub(super) fn not_reaching(self, node: u128, target: u128, trouble: Trouble) -> Self {
        self.told(node, |report| drop(report.unreached.insert(Uuid::from_u128(target), trouble)))
    }

    pub(super) fn without_quorum(mut self) -> Self {
        self.has_quorum = false;
        self
    }

    pub(super) fn seen_from(mut self, node: u128) -> Self {
        self.local = Uuid::from_u128(node);
        self
    }

    pub(super) fn clock_ahead(mut self, node: u128, ms: i64) -> Self {
        self.seen(node).clock_ahead_ms = Some(ms);
        self
    }

    pub(super) fn public(mut self, node: u128) -> Self {
        self.seen(node).is_public = true;
        self
    }

    /// Each brick has files of its own.
    pub(super) fn distributed(mut self) -> Self {
        self.volume().layout = VolumeLayout::Distribute;
        self
    }

    /// Makes three bricks a set of 2 + 1.
    pub(super) fn dispersed(mut self) -> Self {
        self.volume().layout = VolumeLayout::Disperse { data: 2, redundancy: 1 };
        self
    }

    /// Clients work without the node's brick.
    pub(super) fn fenced(mut self, node: u128) -> Self {
        let fence = Command::Fence { volume: "imap0".to_owned(), brick: brick(node).brick_id };
        apply(&mut self.state, fence).expect("has a witness");
        self
    }

    /// The brick at this index is between `reset-brick start` and `commit`.
    pub(super) fn taken_out(mut self, brick: usize) -> Self {
        self.volume().bricks[brick].reset = true;
        self
    }

    pub(super) fn on_one_host(mut self) -> Self {
        let second = &mut self.volume().bricks[1];
        (second.host, second.node, second.path) = ("gfs1".to_owned(), Uuid::from_u128(1), "/srv/gfs/other".to_owned());
        self.told(1, |report| {
            let other = BrickReport { path: "/srv/gfs/other".to_owned(), ..report.bricks[0].clone() };
            report.bricks.push(other);
        })
    }

    /// The same bricks' disks hold another volume, too.
    pub(super) fn second_volume(mut self) -> Self {
        let mut second = self.volume().clone();
        "imap1".clone_into(&mut second.name);
        second.bricks.iter_mut().for_each(|brick| "/srv/gfs/second".clone_into(&mut brick.path));
        self.state.volumes.insert(second.name.clone(), second);
        for report in self.nodes.values_mut().filter_map(|seen| seen.report.as_mut()) {
            let (volume, path) = ("imap1".to_owned(), "/srv/gfs/second".to_owned());
            let second = report.bricks.first().map(|first| BrickReport { volume, path, ..first.clone() });
            report.bricks.extend(second);
        }
        self
    }

    pub(super) fn rebalancing(mut self) -> Self {
        let nodes = self.nodes.keys().map(|node| (*node, NodePart::default())).collect();
        self.volume().task = Some(Task {
            id: Uuid::from_u128(7),
            mode: TaskMode::Rebalance,
            path: None,
            dry_run: false,
            paused: false,
            state: TaskState::InProgress,
            nodes,
            reset_by: None,
        });
        self
    }

    pub(super) fn task(mut self, change: impl FnOnce(&mut Task)) -> Self {
        change(self.volume().task.as_mut().expect("rebalances"));
        self
    }

    pub(super) fn look(&self) -> PoolStatus {
        look(&self.observed())
    }

    pub(super) fn observed(&self) -> Observation<'_> {
        let nodes = self.nodes.clone();
        Observation { state: &self.state, local: self.local, now_ms: 0, has_quorum: self.has_quorum, nodes }
    }

    pub(super) fn after(mut self, command: Command) -> Self {
        apply(&mut self.state, command).expect("is accepted");
        self
    }

    /// Gives the node an empty disk with the spare `/spare/bricks`. The node joins the pool if it is no member.
    pub(super) fn spare_on(mut self, node: u128) -> Self {
        let member = member(node);
        let disk =
            report().bricks.remove(0).disk.map(|it| Disk { mounted_at: "/spare".to_owned(), bytes_free: 1000, ..it });
        let empty = NodeReport { bricks: Vec::new(), heals: Vec::new(), ..report() };
        self.nodes.entry(member.uuid).or_insert_with(|| reporting(empty));
        let (host, path, mounted_at) = (member.hostname.clone(), "/spare/bricks".to_owned(), "/spare".to_owned());
        let spare = Spare { host, node: member.uuid, path: path.clone(), mounted_at, force: false };
        let pool = self.after(Command::AddMember { member }).after(Command::ChangeSpares(SpareChange::Add { spare }));
        pool.told(node, |report| report.spares.push(SpareReport { path, disk }))
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        self.look().findings
    }

    /// Code and subject of each finding, the gravest first.
    pub(super) fn found(&self) -> Vec<String> {
        self.findings().iter().map(|finding| format!("{} {}", finding.code, finding.subject)).collect()
    }
}
