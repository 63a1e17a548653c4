//! A mount reaches the bricks but no daemon while the volume grows.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use super::job::Job;
use super::{PATIENCE, REBALANCE_LIMIT, filled};
use crate::cluster::{self, SPOOL};
use crate::script::Script;

const CUT: &str = "nft 'table ip cut { chain in { type filter hook input priority 0; tcp sport 24007 drop; }; }'";

/// Creates the mails that it does not find.
const APPENDER: &str = "
import os, sys
for number in range(1, 31):
    file = os.open(f'{sys.argv[1]}/{number}.mail:2,S', os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(file, b'\\nappended\\n')
    os.fsync(file)
    assert os.fstat(file).st_size > 1000, f'mail {number} was created anew'
";

fn waits_for_the_volfile() -> Result<()> {
    let lab = filled(1)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    gfs1.ok("gluster peer probe gfs3 && gluster peer probe gfs4")?;
    kolab.ok(CUT)?;
    std::thread::sleep(Duration::from_secs(2));
    // The bricks serve without a daemon while the volume is as it was.
    kolab.ok_within(PATIENCE, &format!("echo served >{SPOOL}/note && sync {SPOOL}/note"))?;

    Job::Grow.start(&lab)?;
    let end = Job::Grow.completed(&lab, REBALANCE_LIMIT)?;
    ensure!(end.files > 0, "no mail has moved: {end:?}");
    let mut appender = Script::start(&lab, "kolab", "appender", APPENDER, &format!("{SPOOL}/user/1/cur"))?;
    ensure!(!wait::until(Duration::from_secs(5), || !appender.runs()), "it has not waited: {}", appender.output());
    kolab.ok("nft delete table ip cut")?;
    appender.finish(PATIENCE)?;

    cluster::mount_at(&lab, "gfs3", SPOOL)?;
    let appended = lab.host("gfs3").ok(&format!("cat {SPOOL}/user/1/cur/* | grep -c appended"))?;
    ensure!(appended == "30\n", "{appended} lines were appended");
    Ok(())
}

#[test]
fn a_mount_without_a_daemon_waits_once_the_volume_has_grown() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3"), Need::Program("nft", "nftables")]].concat();
    if needs::met("a_mount_without_a_daemon_waits_once_the_volume_has_grown", &wanted) {
        cluster::must(waits_for_the_volfile());
    }
}
