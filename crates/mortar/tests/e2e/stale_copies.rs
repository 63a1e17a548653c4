//! Programs meet a copy that is not healed yet.

use crate::steps::{in_fresh_mount, run, soon, started, volume};

/// cp(1) would fall back on reads and writes by itself, and older ones do not use this call.
const COPY: &str = "python3 -c 'import os; \
    assert os.copy_file_range(os.open(\"mail\", os.O_RDONLY), os.open(\"copy\", os.O_WRONLY | os.O_CREAT), 4) == 4'";

#[test]
fn copy_file_range_takes_no_old_contents() {
    run("copy_file_range_takes_no_old_contents", || {
        let lab = started("replica 2 @a @b")?;
        volume(&lab, "heal imap0 disable")?;
        in_fresh_mount(&lab, "echo old > mail")?;
        volume(&lab, "reset-brick imap0 @b start")?;
        in_fresh_mount(&lab, "echo new > mail")?;
        volume(&lab, "reset-brick imap0 @b stop")?;
        for kind in ["data", "metadata", "entry"] {
            volume(&lab, &format!("set imap0 cluster.{kind}-self-heal off"))?;
        }
        soon(lab.host("gfs1"), "gluster volume status imap0 gfs1:/srv/gfs/b | grep ^Brick | grep -w Y")?;
        in_fresh_mount(&lab, &format!("sleep 3 && {COPY}"))?;
        lab.host("gfs1").ok("cd /srv/gfs && grep old b/mail && grep new a/copy && grep new b/copy").map(drop)
    });
}
