//! Folders that near their limits.

use std::collections::BTreeMap;

use mortar_api::quota::{FillingFolder, LimitId, Unit};
use mortar_api::status::Finding;

use super::{Observation, faults, finding, remedy};
use crate::pool::Volume;
use crate::pool::quota::Limit;
use crate::values::size;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for volume in observed.started() {
        let mut fullest: BTreeMap<LimitId, &FillingFolder> = BTreeMap::new();
        let reports = volume.bricks.iter().filter_map(|brick| observed.brick_report(volume, brick));
        for folder in reports.flat_map(|report| &report.filling) {
            if fullest.get(&folder.limit).is_none_or(|known| known.used < folder.used) {
                fullest.insert(folder.limit, folder);
            }
        }
        findings.extend(volume.limits.iter().filter_map(|limit| filling(volume, limit, fullest.get(&limit.id)?)));
    }
    findings
}

/// `None` if the limit has been raised since the report.
fn filling(volume: &Volume, limit: &Limit, folder: &FillingFolder) -> Option<Finding> {
    let (name, path, used) = (&volume.name, &folder.path, folder.used);
    let (amounts, subject, verb) = match limit.id.unit {
        Unit::Bytes => (format!("{} of {}", size(used), size(limit.hard)), format!("{name}:{path}"), "limit-usage"),
        Unit::Objects => (
            format!("{used} of {} files and directories", limit.hard),
            format!("{name}:{path} (objects)"),
            "limit-objects",
        ),
    };
    let doubled = limit.hard.saturating_mul(2).to_string();
    (used > volume.bounds(limit).soft).then(|| Finding {
        volume: Some(name.clone()),
        effect: (used >= limit.hard).then(|| "Nothing can be added to it".to_owned()),
        remedies: vec![
            remedy(&["mortar", "du", name, path], "what takes the room?"),
            remedy(&["mortar", "volume", "quota", name, verb, path, &doubled], "doubles the limit"),
        ],
        ..finding(&faults::FOLDER_FILLING, subject, format!("{path} on volume {name} holds {amounts}"))
    })
}
