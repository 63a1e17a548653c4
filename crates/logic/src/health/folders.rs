//! Folders, users and groups that near their limits.

use std::collections::BTreeMap;

use mortar_api::quota::{FillingFolder, LimitId, Subject, Unit};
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
    let (amounts, subject) = match limit.id.unit {
        Unit::Bytes => (format!("{} of {}", size(used), size(limit.hard)), format!("{name}:{path}")),
        Unit::Objects => {
            (format!("{used} of {} files and directories", limit.hard), format!("{name}:{path} (objects)"))
        }
    };
    let (verb, target) = match (limit.id.subject, limit.id.unit) {
        (Subject::Folder(_), Unit::Bytes) => ("limit-usage", path.clone()),
        (Subject::Folder(_), Unit::Objects) => ("limit-objects", path.clone()),
        (Subject::User(uid), _) => ("limit-user", uid.to_string()),
        (Subject::Group(gid), _) => ("limit-group", gid.to_string()),
    };
    let doubled = limit.hard.max(used).saturating_mul(2).to_string();
    let look = (target == *path).then(|| remedy(&["mortar", "du", name, path], "what takes the room?"));
    let raise = remedy(&["mortar", "volume", "quota", name, verb, &target, &doubled], "makes room for as much again");
    (used > volume.bounds(limit).soft).then(|| Finding {
        volume: Some(name.clone()),
        effect: (used >= limit.hard).then(|| "Nothing can be added to it".to_owned()),
        remedies: look.into_iter().chain([raise]).collect(),
        ..finding(&faults::FOLDER_FILLING, subject, format!("{path} on volume {name} holds {amounts}"))
    })
}
