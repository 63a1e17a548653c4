//! A mount acts as sole client only while it really is one, whether the hosts mount the volume or a folder of it.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs;

use super::{HOSTS, mounted_twice};
use crate::cluster;

/// Where the hosts mount a folder of the volume.
const INSIDE: &str = "/mnt/inside";

#[test]
fn a_mount_is_alone_only_while_it_is() {
    if !needs::met("a_mount_is_alone_only_while_it_is", &needs::LAB) {
        return;
    }
    cluster::must(mounted_twice().and_then(|(lab, [kolab, gfs1])| {
        fs::create_dir(kolab.join("folder"))?;
        let [inside, _] = mount_inside(&lab, "folder")?;
        two_mounts_of_a_folder_are_one(&lab)?;
        a_mount_of_the_folder_and_one_of_the_volume_are_one(&inside, &gfs1.join("folder"))
    }));
}

fn mount_inside(lab: &Lab, folder: &str) -> Result<[std::path::PathBuf; 2]> {
    for host in HOSTS {
        lab.host(host).ok(&format!("mkdir -p {INSIDE} && mount -t glusterfs gfs1:/imap0/{folder} {INSIDE}"))?;
    }
    Ok(HOSTS.map(|host| cluster::seen_from_outside(lab, host, INSIDE)))
}

fn two_mounts_of_a_folder_are_one(lab: &Lab) -> Result<()> {
    let [one, other] = HOSTS.map(|host| cluster::seen_from_outside(lab, host, INSIDE));
    for number in 0..100 {
        File::create_new(one.join(number.to_string()))?;
        ensure!(other.join(number.to_string()).exists(), "file {number} is not there for the other host");
        // Leave time for the mount to claim the folder.
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn a_mount_of_the_folder_and_one_of_the_volume_are_one(inside: &Path, folder: &Path) -> Result<()> {
    for number in 0..50 {
        let (made, seen) = if number % 2 == 0 { (inside, folder) } else { (folder, inside) };
        let name = format!("both{number}");
        File::create_new(made.join(&name))?;
        ensure!(File::create_new(seen.join(&name)).is_err(), "{name} was made twice");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
