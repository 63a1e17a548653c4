//! A site with nested limits is adopted under load, and given back.

use std::time::Duration;

use anyhow::Result;
use mortar_testkit::{needs, wait};

use super::site::{GLUSTER, Site};
use super::troubles::says;
use crate::{cluster, quota};

const CREATE: [&str; 1] = ["create v replica 2 gfs1:/srv/gfs/a gfs2:/srv/gfs/a gfs1:/srv/gfs/b gfs2:/srv/gfs/b"];
const LIMITS: [&str; 5] = [
    "enable",
    "limit-usage /home 30MB",
    "limit-usage /home/anna 10MB 50",
    "limit-objects /home/anna 500",
    "limit-usage /gone 1MB",
];

fn adopted_with_limits() -> Result<()> {
    let site = Site::start(&["gfs1", "gfs2"], &CREATE)?;
    let (gfs1, client) = (site.host("gfs1"), site.host("webmail"));
    let writers = site.serve(&["v"])?;
    client
        .ok("cd /var/spool/v && mkdir -p home/anna gone && head -c 4M /dev/zero > home/anna/old && sync home/anna/*")?;
    for words in LIMITS {
        // GlusterFS sets a limit through a mount that may not be ready.
        let set = || gfs1.ok(&format!("{GLUSTER} volume quota v {words}"));
        if !wait::until(Duration::from_secs(30), || set().is_ok()) {
            set()?;
        }
    }
    client.ok("rmdir /var/spool/v/gone && mv /var/spool/v/home /var/spool/v/users")?;
    says(&site, "gfs1", "adopt --check", 0, "Its limits are kept")?;
    site.adopt("gfs1")?;
    writers.go_on()?;
    quota::says(gfs1, "(mortar status; true)", "gfs2 is not adopted")?;
    site.adopt("gfs2")?;
    writers.go_on()?;
    let rows = "/users 30.0MB 80%(24.0MB) 4.0MB 26.0MB No No /users/anna 10.0MB 50%(5.0MB) 4.0MB 6.0MB No No";
    quota::says(gfs1, "gluster volume quota v list | xargs", rows)?;
    quota::says(gfs1, "gluster volume quota v list-objects | xargs", "/users/anna 500 80%(400) 1 1 498")?;
    quota::says(client, "! (head -c 7M /dev/zero > /var/spool/v/users/anna/new)", "Disk quota exceeded")?;
    quota::says(gfs1, "(mortar release --check; true)", "gluster volume quota v limit-usage /users/anna 10485760 50")?;
    for host in ["gfs1", "gfs2"] {
        site.release(host, &["v"])?;
    }
    writers.go_on()?;
    writers.have_lost_nothing()
}

#[test]
fn a_site_keeps_its_limits() {
    if needs::met("a_site_keeps_its_limits", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(adopted_with_limits());
    }
}
