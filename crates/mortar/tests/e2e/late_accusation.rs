//! GlusterFS's client accuses an absent copy only when it pauses. Mortar's mounts must not read that copy meanwhile.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, Systems, must};
use crate::script::Script;

const PATIENCE: Duration = Duration::from_secs(60);

const WRITER: &str = "
import os, sys, time
file = os.open(sys.argv[1], os.O_WRONLY | os.O_DSYNC)
os.pwrite(file, b'new', 0)
print('written', flush=True)
while True:
    os.pwrite(file, b'new', 0)
    time.sleep(0.01)
";

#[test]
fn a_copy_that_glusterfs_leaves_out_is_not_read() {
    let programs = [Need::Program("python3", "python3"), Need::Program("nft", "nftables")];
    let wanted = cluster::with_glusterfs(&[&needs::LAB[..], &programs].concat());
    if needs::met("a_copy_that_glusterfs_leaves_out_is_not_read", &wanted) {
        must(is_not_read());
    }
}

fn is_not_read() -> Result<()> {
    let lab = cluster::imap0_of(Systems::THEIR_CLIENT)?;
    let (gfs2, kolab, file) = (lab.host("gfs2"), lab.host("kolab"), format!("{SPOOL}/page"));
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    kolab.ok(&format!("printf old >{file} && sync {file}"))?;
    cluster::bricks_are_identical(&lab)?;
    // A healer would ask for the lock, and so end the writer's delay.
    gfs2.ok("gluster volume set imap0 cluster.self-heal-daemon off")?;
    let refusal = format!("type filter hook input priority 0; ip saddr {} ip protocol tcp", kolab.address());
    gfs2.ok(&format!("nft 'table ip cut {{ chain in {{ {refusal} reject with tcp reset; }}; }}'"))?;
    // The client finds out that the brick is gone before it writes: a write that fails is recorded at once.
    kolab.ok(&format!("stat -f {SPOOL}"))?;

    let writer = Script::start(&lab, "kolab", "writer", WRITER, &file)?;
    ensure!(wait::until(PATIENCE, || writer.output() == "written\n"), "the writer says: {}", writer.output());
    // This mount prefers the brick of its own host.
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    let read = gfs2.ok(&format!("cat /srv/gfs/brick/page {file}; dd status=none iflag=direct if={file}"))?;
    ensure!(read == "oldnewnew", "the brick, the mount and a direct read show {read:?}");
    Ok(())
}
