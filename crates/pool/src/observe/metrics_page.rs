//! Prometheus's page of a node: all its processes, and what is wrong in the whole pool.

use std::collections::BTreeSet;

use mortar_api::quota::Unit;
use mortar_api::status::PoolStatus;
use mortar_observe::metrics::{Page, Scope, names};

use super::process::{Figures, figures};
use super::sample::{Kind, Sample};
use crate::members::node::Node;

pub(super) fn of(node: &Node, sample: &Sample, status: &PoolStatus) -> Page {
    let mut page = Page::default();
    pool(&mut page, node, status);
    process(&mut page, "mortard", Some(std::process::id()));
    for one in &sample.processes {
        process(&mut page, &one.name, one.pid);
        let labels = [&*one.volume, &*one.name];
        match one.kind {
            Kind::Brick => page.counted(&Scope::BRICK, &labels, &one.observed.counted),
            Kind::Mount => page.counted(&Scope::MOUNT, &labels, &one.observed.counted),
            Kind::Healer | Kind::Rebalance => {}
        }
    }
    bricks(&mut page, node, sample);
    limits(&mut page, node, sample);
    for heal in &sample.report.heals {
        let labels = [&*heal.volume];
        page.add(names::HEAL_PENDING, &labels, heal.heal.pending as f64);
        page.add(names::HEAL_SPLIT_BRAIN, &labels, heal.heal.split_brain as f64);
        page.add(names::HEALED, &labels, heal.healed as f64);
        page.add(names::HEALED_BYTES, &labels, heal.healed_bytes as f64);
    }
    for (volume, job) in &sample.report.jobs {
        let labels = [&**volume];
        page.add(names::REBALANCE_RUNS, &labels, flag(!job.state.is_final()));
        page.add(names::REBALANCED, &labels, job.files as f64);
        page.add(names::REBALANCED_BYTES, &labels, job.bytes as f64);
        page.add(names::REBALANCE_FAILED, &labels, job.failures as f64);
    }
    page
}

fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

fn pool(page: &mut Page, node: &Node, status: &PoolStatus) {
    let mut told = BTreeSet::new();
    for finding in &status.findings {
        let volume = finding.volume.as_deref().unwrap_or_default();
        // A series that comes twice spoils the whole page.
        if !told.insert((&finding.code, finding.severity, volume, &finding.subject)) {
            continue;
        }
        page.add(names::FINDING, &[&finding.code, finding.severity.as_str(), volume, &finding.subject], 1.0);
    }
    for member in &status.nodes {
        page.add(names::MEMBER_CONNECTED, &[&member.name], flag(member.connected));
        if let Some(ahead) = member.clock_ahead_ms {
            page.add(names::CLOCK_AHEAD, &[&member.name], ahead as f64 / 1000.0);
        }
    }
    for (name, snapshots) in status.volumes.iter().filter_map(|it| Some((&*it.name, it.snapshots.as_ref()?))) {
        page.add(names::SNAPSHOTS, &[name], snapshots.count as f64);
        page.add(names::SNAPSHOT_BYTES, &[name], snapshots.bytes as f64);
        if let Some(newest_ms) = snapshots.newest_ms {
            page.add(names::SNAPSHOT_AGE, &[name], status.taken_ms.saturating_sub(newest_ms) as f64 / 1000.0);
        }
    }
    for (volume, mirror) in status.volumes.iter().flat_map(|it| it.mirrors.iter().map(move |mirror| (it, mirror))) {
        if let Some(lag_ms) = mirror.lag_ms {
            page.add(names::MIRROR_LAG, &[&volume.name, &mirror.other.to_string()], lag_ms as f64 / 1000.0);
        }
    }
    let view = node.view();
    page.add(names::POOL_QUORUM, &[], flag(node.freshness().quorum));
    page.add(names::POOL_LEADER, &[], flag(node.metrics().current_leader == Some(node.uuid())));
    page.add(names::POOL_LOG_APPLIED, &[], view.applied_index as f64);
    page.add(names::POOL_REVISION, &[], view.state.revision as f64);
}

fn process(page: &mut Page, name: &str, pid: Option<u32>) {
    let known = pid.and_then(figures);
    page.add(names::PROCESS_UP, &[name], flag(known.is_some()));
    let Some(Figures { cpu_s, began_s, memory_bytes, open_files }) = known else { return };
    page.add(names::PROCESS_START, &[name], began_s);
    page.add(names::PROCESS_CPU, &[name], cpu_s);
    page.add(names::PROCESS_MEMORY, &[name], memory_bytes as f64);
    page.add(names::PROCESS_FILES, &[name], open_files as f64);
}

fn limits(page: &mut Page, node: &Node, sample: &Sample) {
    let (view, mut told) = (node.view(), BTreeSet::new());
    for brick in &sample.report.bricks {
        let limits = view.state.volumes.get(&brick.volume).map_or(&[][..], |volume| &volume.limits);
        for filling in &brick.filling {
            let unit = if filling.limit.unit == Unit::Bytes { "bytes" } else { "objects" };
            let labels = [&*brick.volume, &filling.path, unit];
            if let Some(limit) = limits.iter().find(|limit| limit.id == filling.limit).filter(|_| told.insert(labels)) {
                page.add(names::LIMIT_USED, &labels, filling.used as f64 / limit.hard as f64);
            }
        }
    }
}

fn bricks(page: &mut Page, node: &Node, sample: &Sample) {
    let view = node.view();
    for brick in &sample.report.bricks {
        let (Some(disk), Some(volume)) = (&brick.disk, view.state.volumes.get(&brick.volume)) else { continue };
        let own = volume.bricks.iter().find(|known| known.node == node.uuid() && known.path == brick.path);
        let Some(own) = own else { continue };
        let name = format!("{}:{}", own.host, own.path);
        let labels = [&*brick.volume, &*name];
        page.add(names::DISK_SIZE, &labels, disk.bytes_total as f64);
        page.add(names::DISK_FREE, &labels, disk.bytes_free as f64);
        page.add(names::DISK_INODES, &labels, disk.inodes_total as f64);
        page.add(names::DISK_INODES_FREE, &labels, disk.inodes_free as f64);
    }
}
