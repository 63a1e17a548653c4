//! Whether a brick's file system is set up as `docs/bricks.md` asks.

use std::os::fd::AsFd as _;
use std::process::Command;

use mortar_api::status::{BrickSummary, Disk};
use mortar_sys::file_system::{FileSystemKind, Order};

use super::Check;

const WHAT: &str = "fs";
const ANOTHER_DISK: &str = "mortar brick prepare DEVICE --mount DIR makes a disk ready for a brick";

pub(super) fn checks((brick, disk): (&BrickSummary, &Disk)) -> Vec<Check> {
    let (at, dir) = (brick.at.to_string(), std::fs::File::open(&brick.at.path).ok());
    let found = dir.and_then(|dir| FileSystemKind::of(dir.as_fd()).ok().zip(Order::of(dir.as_fd()).ok()));
    let is_on = |what| format!("{at} is on {what}");
    vec![match found {
        None => Check::doubtful(WHAT, format!("{at} cannot be read"), "Run this as root, and see: mortar status"),
        Some((FileSystemKind::Zfs, _)) => return judge_zfs(&disk.device, |name| zfs_property(&disk.device, name)),
        Some((FileSystemKind::Xfs, _)) => Check::good(WHAT, is_on("XFS")),
        Some((FileSystemKind::Btrfs, _)) => Check::good(WHAT, is_on("btrfs")),
        Some((FileSystemKind::Ext4, Order::Unproven)) => Check::doubtful(
            WHAT,
            is_on("an ext4 that is not known to keep changes in order"),
            "Give it a journal and data=ordered, and let the brick read its device.",
        ),
        Some((FileSystemKind::Ext4, _)) => Check::good(WHAT, is_on("ext4")),
        Some((FileSystemKind::Other, _)) => Check::doubtful(WHAT, is_on("an untested file system"), ANOTHER_DISK),
    }]
}

const LOGS_XATTRS: &str = "feature@zilsaxattr";

fn pool_of(dataset: &str) -> &str {
    dataset.split_once('/').map_or(dataset, |(pool, _)| pool)
}

/// Empty if the property is not known. `None` if ZFS's commands cannot be run.
fn zfs_property(dataset: &str, name: &str) -> Option<String> {
    let (program, subject) = if name == LOGS_XATTRS { ("zpool", pool_of(dataset)) } else { ("zfs", dataset) };
    let output = Command::new(program).args(["get", "-H", "-o", "value", name, subject]).output().ok()?;
    let value = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let on_means_sa = || {
        let version = std::fs::read_to_string("/sys/module/zfs/version").unwrap_or_default();
        version.split('.').map_while(|part| part.parse::<u32>().ok()).ge([2, 3])
    };
    Some(if name == "xattr" && value == "on" && on_means_sa() { "sa".to_owned() } else { value })
}

fn judge_zfs(dataset: &str, property: impl Fn(&str) -> Option<String>) -> Vec<Check> {
    let [Some(sync), Some(xattr), Some(feature), Some(acl)] = ["sync", "xattr", LOGS_XATTRS, "acltype"].map(property)
    else {
        return vec![Check::doubtful(WHAT, format!("the properties of {dataset} cannot be read"), "Install zfs(8).")];
    };
    let (mut checks, pool) = (Vec::new(), pool_of(dataset));
    let set = |setting| format!("zfs set {setting} {dataset}");
    if sync == "disabled" {
        checks.push(Check::bad(WHAT, format!("{dataset} ignores fsync"), set("sync=standard")));
    }
    if xattr != "sa" {
        checks.push(Check::bad(WHAT, format!("{dataset} keeps xattrs where fsync misses them"), set("xattr=sa")));
    }
    if !matches!(&*feature, "enabled" | "active") {
        let remedy = format!("With OpenZFS 2.2 or later: zpool set {LOGS_XATTRS}=enabled {pool}");
        checks.push(Check::bad(WHAT, format!("fsync stores no xattrs in pool {pool}"), remedy));
    }
    if !acl.starts_with("posix") {
        checks.push(Check::doubtful(WHAT, format!("{dataset} stores no ACLs"), set("acltype=posix")));
    }
    if checks.is_empty() {
        checks.push(Check::good(WHAT, format!("{dataset} is a ZFS that syncs xattrs")));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_wrong_property_of_zfs_gets_its_command() {
        let good = [("sync", "standard"), ("xattr", "sa"), (LOGS_XATTRS, "active"), ("acltype", "posix")];
        let remedies = |changed: (&str, &str)| -> String {
            let value = |name: &str| Some([changed].iter().chain(&good).find(|(key, _)| *key == name)?.1.to_owned());
            judge_zfs("tank/b", value).into_iter().filter_map(|check| check.remedy).collect()
        };
        assert_eq!(remedies(("sync", "always")), "");
        assert_eq!(remedies(("sync", "disabled")), "zfs set sync=standard tank/b");
        assert_eq!(remedies(("xattr", "on")), "zfs set xattr=sa tank/b");
        assert_eq!(remedies(("acltype", "off")), "zfs set acltype=posix tank/b");
        assert!(remedies((LOGS_XATTRS, "")).ends_with("zpool set feature@zilsaxattr=enabled tank"));
    }
}
