//! A mount reaches the new bricks of a volume later than the movers do.

use std::time::Duration;

use anyhow::Result;
use mortar_testkit::needs::{self, Need};

use super::job::Job;
use super::{PATIENCE, REBALANCE_LIMIT, filled};
use crate::cluster::{self, SPOOL};
use crate::script::Script;

const CUT: &str =
    "nft 'table ip cut { chain in { type filter hook input priority 0; ip saddr { gfs3, gfs4 } drop; }; }'";

const RENAMER: &str = "
import os, sys
os.chdir(sys.argv[1])
for name in os.listdir():
    os.rename(name, name + 'R')
assert len(os.listdir()) == 30
";

fn waits_for_new_bricks() -> Result<()> {
    let lab = filled(1)?;
    let kolab = lab.host("kolab");
    lab.host("gfs1").ok("gluster peer probe gfs3 && gluster peer probe gfs4")?;
    kolab.ok(CUT)?;
    Job::Grow.start(&lab)?;
    std::thread::sleep(Duration::from_secs(3));
    let renamer = Script::start(&lab, "kolab", "renamer", RENAMER, &format!("{SPOOL}/user/1/cur"))?;
    std::thread::sleep(Duration::from_secs(2));
    kolab.ok("nft delete table ip cut")?;
    renamer.finish(PATIENCE)?;
    Job::Grow.completed(&lab, REBALANCE_LIMIT).map(drop)
}

#[test]
fn calls_wait_for_new_bricks_that_do_not_answer_yet() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3"), Need::Program("nft", "nftables")]].concat();
    if needs::met("calls_wait_for_new_bricks_that_do_not_answer_yet", &wanted) {
        cluster::must(waits_for_new_bricks());
    }
}
