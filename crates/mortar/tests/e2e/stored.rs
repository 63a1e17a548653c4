//! What earlier releases stored is opened whole.
//!
//! `fixtures/version-1.tar.xz` was written by the last program that knew pool version 1: `/var/lib/mortar` of a node `gfs1` with
//! volume `imap0`, replica 2, and its bricks `/srv/gfs/a` and `/srv/gfs/b`. Their intent logs promise three files, of which
//! `late1` is missing on both, as after a power cut.

use std::path::Path;
use std::time::Duration;

use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster;

#[test]
fn a_node_of_version_1_goes_on_with_its_pool_and_its_bricks() {
    let mut wanted = needs::LAB.to_vec();
    wanted.extend([Need::Program("xz", "xz-utils"), Need::Program("getfattr", "attr")]);
    if !needs::met("a_node_of_version_1_goes_on_with_its_pool_and_its_bricks", &wanted) {
        return;
    }
    let lab = Lab::start(&Options::howto(1, Some(cluster::binary()))).unwrap();
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/version-1.tar.xz");
    gfs1.ok(&format!(
        "cd /srv/gfs && tar --xattrs --xattrs-include='*' --numeric-owner -xJf {} && mkdir -p /var/lib/mortar \
         && cp -a mortar/. /var/lib/mortar && rm -r mortar",
        archive.display()
    ))
    .unwrap();
    // The daemon tests the disks of bricks that do not run yet. That must not look like a later program's health check.
    gfs1.ok("cd /srv/gfs && touch -r a/user/alice/late2 a/.glusterfs/health_check b/.glusterfs/health_check").unwrap();
    cluster::start_daemon(gfs1).unwrap();
    let info = gfs1.ok("gluster volume info imap0").unwrap();
    assert!(
        info.contains("Volume ID: f8e0875d-bae4-4cc7-88e0-6c1897c689fd") && info.contains("Status: Started"),
        "{info}"
    );
    assert!(info.contains("network.ping-timeout: 20"), "{info}");

    let mounted = || kolab.ok("mkdir -p /mnt/v && mount -t glusterfs gfs1:/imap0 /mnt/v").is_ok();
    assert!(wait::until(Duration::from_secs(20), mounted), "{}", cluster::logs(gfs1));
    kolab.ok("cd /mnt/v/user/alice && grep -q first 1. && grep -q first hard && test $(readlink soft) = 1.").unwrap();
    assert_eq!(kolab.ok("stat -c '%a %u:%g %h' /mnt/v/user/alice/1.").unwrap(), "640 1000:8 2\n");
    assert_eq!(
        kolab.ok("getfattr --absolute-names --only-values -n user.seen /mnt/v/user/alice/1. 2>&1").unwrap(),
        "yes"
    );
    assert_eq!(kolab.ok("cat /mnt/v/user/alice/late?").unwrap(), "late mail 0\nlate mail 1\nlate mail 2\n");

    // An upgraded pool keeps its version until its admin raises it.
    let versions = gfs1.ok("mortar pool versions").unwrap();
    assert!(versions.contains("The pool has version 1."), "{versions}");
    gfs1.ok("mortar pool upgrade --yes").unwrap();
    assert!(gfs1.ok("mortar pool versions").unwrap().contains("The pool has version 10."));

    // Its bricks take a snapshot as they are.
    gfs1.ok("gluster snapshot create old imap0 no-timestamp").unwrap();
    kolab.ok("rm -r /mnt/v/user/alice").unwrap();
    gfs1.ok("mortar --yes snapshot restore old path /user/alice").unwrap();
    kolab.ok("cd /mnt/v/user/alice && grep -q first hard && test $(readlink soft) = 1.").unwrap();
    assert_eq!(kolab.ok("stat -c '%a %u:%g %h' /mnt/v/user/alice/1.").unwrap(), "640 1000:8 2\n");
}
