//! Systems that are no GlusterFS: a bare FUSE file system for scale, and MooseFS.

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::wait;

use crate::system::{PATIENCE, SPOOL};

/// libfuse's example of a file system that passes everything on, from Debian's `libfuse3-dev`.
const PASSTHROUGH: &str = "/usr/share/doc/libfuse3-dev/examples/passthrough_ll.c";
/// What [`mount_fuse`] runs.
const FUSE_PROGRAM: &str = "/tmp/mortar-bench-passthrough";

pub(crate) const MOUNT_MOOSEFS: &str = "mfsmount /var/spool/imap -H gfs1";

/// Builds the program that [`mount_fuse`] runs.
pub(crate) fn start_fuse(lab: &Lab) -> Result<()> {
    let kolab = lab.host("kolab");
    kolab.ok("mkdir -p /srv/gfs/fuse")?;
    kolab.ok(&format!("cc -O2 {PASSTHROUGH} $(pkg-config fuse3 --cflags --libs) -o {FUSE_PROGRAM}"))?;
    kolab.ok(&mount_fuse())?;
    Ok(())
}

pub(crate) fn mount_fuse() -> String {
    // It keeps a descriptor for each inode that the kernel knows.
    format!("ulimit -n hard; {FUSE_PROGRAM} -o source=/srv/gfs/fuse {SPOOL}")
}

/// A master and two chunk servers, which keep two copies of everything.
pub(crate) fn start_moosefs(lab: &Lab) -> Result<()> {
    let data = "/srv/gfs/mfs";
    let common = format!("WORKING_USER = root\nWORKING_GROUP = root\nDATA_PATH = {data}\n");
    let gfs1 = lab.host("gfs1");
    gfs1.ok(&format!("mkdir -p {data}; cp /var/lib/mfs/metadata.mfs.empty {data}/metadata.mfs; echo '* / rw,maproot=0' >{data}/exports"))?;
    gfs1.ok(&format!(
        "printf '%s' '{common}EXPORTS_FILENAME = {data}/exports\n' >{data}/master; mfsmaster -c {data}/master start"
    ))?;
    for name in ["gfs1", "gfs2"] {
        let host = lab.host(name);
        host.ok(&format!("mkdir -p {data}/chunks; echo {data}/chunks >{data}/disks"))?;
        let own = format!("{common}HDD_CONF_FILENAME = {data}/disks\nMASTER_HOST = gfs1\n");
        host.ok(&format!("printf '%s' '{own}' >{data}/server; mfschunkserver -c {data}/server start"))?;
    }
    let kolab = lab.host("kolab");
    ensure!(wait::until(PATIENCE, || kolab.ok(MOUNT_MOOSEFS).is_ok()), "MooseFS cannot be mounted");
    // Both chunk servers must be known before anything is measured.
    std::thread::sleep(std::time::Duration::from_secs(5));
    Ok(())
}
