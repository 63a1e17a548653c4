//! The limits and schedules of snapshots, in all three outputs.

use mortar_api::snapshot::{ConfigureSnapshots, SnapshotRules, SnapshotSettings, VolumeSnapshotSettings};

use super::table::{row, table};
use super::xml_element::{Element, leaf, node};

const fn switch(is_on: bool) -> &'static str {
    if is_on { "enable" } else { "disable" }
}

fn of_pool(SnapshotRules { hard_limit, soft_percent, auto_delete, activate_on_create }: SnapshotRules) -> String {
    format!(
        "snap-max-hard-limit : {hard_limit}\nsnap-max-soft-limit : {soft_percent}%\nauto-delete : {}\nactivate-on-create : {}\n\n",
        switch(auto_delete),
        switch(activate_on_create)
    )
}

pub(super) fn gluster(wanted: &ConfigureSnapshots, told: &SnapshotSettings) -> String {
    let of = wanted.volume.as_deref().unwrap_or("System");
    let set = match (wanted.hard_limit, wanted.soft_percent) {
        (Some(_), Some(_)) => "snap-max-hard-limit & snap-max-soft-limit for system set successfully".to_owned(),
        (Some(_), None) => format!("snap-max-hard-limit for {of} set successfully"),
        (None, Some(_)) => format!("snap-max-soft-limit for {of} set successfully"),
        _ if wanted.auto_delete.is_some() => "auto-delete successfully set".to_owned(),
        _ if wanted.activate_on_create.is_some() => "activate-on-create successfully set".to_owned(),
        _ => {
            let of_volume = |it: &VolumeSnapshotSettings| {
                format!(
                    "\nVolume : {}\nsnap-max-hard-limit : {}\nEffective snap-max-hard-limit : {}\nEffective snap-max-soft-limit : {} ({}%)\n",
                    it.name, it.hard_limit, it.effective_hard_limit, it.soft_limit, told.pool.soft_percent
                )
            };
            let volumes: String = told.volumes.iter().map(of_volume).collect();
            return format!(
                "\nSnapshot System Configuration:\n{}Snapshot Volume Configuration:\n{volumes}",
                of_pool(told.pool)
            );
        }
    };
    format!("snapshot config: {set}\n")
}

pub(super) fn xml(wanted: &ConfigureSnapshots, told: &SnapshotSettings) -> Element {
    if !wanted.only_asks() {
        let set = [
            wanted.volume.as_ref().map(|name| leaf("name", name)),
            wanted.hard_limit.map(|limit| leaf("newHardLimit", limit)),
            wanted.soft_percent.map(|percent| leaf("newSoftLimit", percent)),
            wanted.auto_delete.map(|is_on| leaf("autoDelete", switch(is_on))),
            wanted.activate_on_create.map(|is_on| leaf("activateOnCreate", switch(is_on))),
        ];
        let tag = if wanted.volume.is_some() { "volumeConfig" } else { "systemConfig" };
        return node("snapConfig", vec![node(tag, set.into_iter().flatten().collect())]);
    }
    let pool = vec![
        leaf("hardLimit", told.pool.hard_limit),
        leaf("softLimit", format!("{}%", told.pool.soft_percent)),
        leaf("autoDelete", switch(told.pool.auto_delete)),
        leaf("activateOnCreate", switch(told.pool.activate_on_create)),
    ];
    let of_volume = |it: &VolumeSnapshotSettings| {
        let limits = [
            ("hardLimit", it.hard_limit),
            ("effectiveHardLimit", it.effective_hard_limit),
            ("softLimit", it.soft_limit),
        ];
        node(
            "volume",
            [leaf("name", &it.name)].into_iter().chain(limits.map(|(tag, limit)| leaf(tag, limit))).collect(),
        )
    };
    node(
        "snapConfig",
        vec![node("systemConfig", pool), node("volumeConfig", told.volumes.iter().map(of_volume).collect())],
    )
}

fn volumes<const N: usize>(
    told: &SnapshotSettings,
    head: [&str; N],
    of: fn(&VolumeSnapshotSettings) -> [u32; N],
) -> String {
    let line =
        |it: &VolumeSnapshotSettings| [it.name.clone()].into_iter().chain(of(it).map(|it| it.to_string())).collect();
    table(
        &[row(&[&["VOLUME"], &head[..]].concat())].into_iter().chain(told.volumes.iter().map(line)).collect::<Vec<_>>(),
    )
}

pub(super) fn plain(told: &SnapshotSettings) -> String {
    of_pool(told.pool) + &volumes(told, ["HARD LIMIT", "SOFT LIMIT"], |it| [it.effective_hard_limit, it.soft_limit])
}

pub(super) fn schedules(told: &SnapshotSettings) -> String {
    volumes(told, ["HOURLY", "DAILY", "WEEKLY"], |it| [it.schedule.hourly, it.schedule.daily, it.schedule.weekly])
}
