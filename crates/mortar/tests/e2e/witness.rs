//! Two replicas whose witness is a pool of three.

use anyhow::Result;
use mortar_testkit::needs;

use crate::cluster::{self, SPOOL};

/// `gfs1` has founded the pool, and so leads it.
fn lose_the_leader() -> Result<()> {
    let lab = cluster::lab(3)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    for host in ["gfs2", "gfs3"] {
        gfs1.ok(&format!("gluster peer probe {host}"))?;
    }
    gfs1.ok("gluster --mode=script volume create imap0 replica 2 gfs1:/srv/gfs/brick gfs2:/srv/gfs/brick")?;
    gfs1.ok("gluster volume get imap0 cluster.quorum-type | grep -w witness && gluster volume start imap0")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    // No connection is closed: the others must notice the silence.
    gfs1.link(false)?;
    gfs1.kill_all();
    kolab.ok(&format!("echo mail | dd of={SPOOL}/1. conv=fsync"))?;
    lab.host("gfs2").ok("grep mail /srv/gfs/brick/1.").map(drop)
}

#[test]
fn a_write_goes_on_when_the_leader_of_the_pool_loses_power() {
    if needs::met("a_write_goes_on_when_the_leader_of_the_pool_loses_power", &needs::LAB) {
        cluster::must(lose_the_leader());
    }
}
