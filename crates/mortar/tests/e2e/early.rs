//! A sole client answers changes before the bricks have them, except where the difference could be noticed.

use std::time::Duration;

use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, SPOOL, brick_path};

/// Works in a new folder for a while, so that the mount becomes its sole client and answers changes early.
fn alone_in(kolab: &Host, folder: &str) {
    kolab
        .ok(&format!(
            "mkdir {SPOOL}/{folder} && cd {SPOOL}/{folder} && for n in $(seq 20); do echo > w$n; sleep 0.1; done"
        ))
        .unwrap();
}

fn spool() -> Lab {
    let lab = cluster::imap0().unwrap();
    cluster::mount_spool(&lab).unwrap();
    cluster::both_bricks_written(&lab).unwrap();
    lab
}

#[test]
fn an_unmounted_volume_has_everything() {
    if !needs::met("an_unmounted_volume_has_everything", &needs::LAB) {
        return;
    }
    let lab = spool();
    let kolab = lab.host("kolab");
    // With `-c`, as systemd calls it, umount(8) leaves the work to the mount's helper.
    for (round, unmount) in ["umount", "umount -c"].into_iter().enumerate() {
        let folder = format!("d{round}");
        alone_in(kolab, &folder);
        let mount = kolab.processes().into_iter().map(|(pid, _)| pid.to_string()).collect::<Vec<_>>().join(" ");
        let write = format!("for n in $(seq 300); do echo mail > {SPOOL}/{folder}/$n.; done");
        kolab.ok(&format!("{write}; {unmount} {SPOOL}; kill -KILL {mount} || true")).unwrap();
        for host in ["gfs1", "gfs2"] {
            let brick = brick_path(&lab, host).join(&folder);
            let whole =
                (1..=300).filter(|n| std::fs::read(brick.join(format!("{n}."))).is_ok_and(|mail| mail == b"mail\n"));
            assert_eq!(whole.count(), 300, "{unmount}: {host}");
        }
        kolab.ok("mount -a -t glusterfs").unwrap();
    }
}

#[test]
fn changed_options_count_at_once_in_a_folder_that_a_mount_has_for_itself() {
    if !needs::met("changed_options_count_at_once_in_a_folder_that_a_mount_has_for_itself", &needs::LAB) {
        return;
    }
    let lab = spool();
    let (kolab, gfs1) = (lab.host("kolab"), lab.host("gfs1"));
    alone_in(kolab, "d");
    kolab.ok(&format!("cd {SPOOL}/d && rm w1 && mv w2 w1")).unwrap();
    gfs1.ok("gluster volume set imap0 features.worm on").unwrap();
    let mut number = 0;
    let is_told = wait::until(Duration::from_secs(10), || {
        number += 1;
        kolab.ok(&format!("cd {SPOOL}/d && echo > new{number} && rm new{number}")).is_err()
    });
    assert!(is_told, "the bricks keep what they have, and nobody is told");
    kolab.ok(&format!("test -e {SPOOL}/d/new{number}")).unwrap();
}
