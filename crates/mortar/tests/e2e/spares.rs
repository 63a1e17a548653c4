//! The pool replaces a lost brick by itself while mail is written, and keeps one that may have the only good copy.

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab};

use crate::cluster::{self, SPOOL};
use crate::ledger::Ledger;
use crate::steps::{PATIENCE, run, soon, volume};

fn status_says(host: &Host, words: &str) -> Result<()> {
    soon(host, &format!("said=$(mortar status || true); echo \"$said\" >&2; [[ $said = *'{words}'* ]]"))
}

fn has_brick(lab: &Lab, brick: &str) -> Result<()> {
    soon(
        lab.host("gfs1"),
        &format!("gluster volume info imap0 | grep -F ': {brick}' || {{ mortar status >&2; false; }}"),
    )
}

fn restart(host: &Host) -> Result<()> {
    host.restore_power()?;
    cluster::start_daemon(host)
}

#[test]
fn a_lost_host_is_replaced_but_not_in_maintenance_or_with_the_only_good_copy() {
    run("a_lost_host_is_replaced_but_not_in_maintenance_or_with_the_only_good_copy", || {
        let lab = cluster::lab(3)?;
        let (gfs1, gfs2, gfs3) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("gfs3"));
        gfs1.ok("gluster peer probe gfs3")?;
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        gfs1.ok("mortar volume set imap0 cluster.quorum-type witness && mortar pool spare add gfs3:/srv/gfs/spare")?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;

        // Only gfs2 gets this file.
        volume(&lab, "heal imap0 disable")?;
        gfs1.cut_power()?;
        lab.host("kolab").ok(&format!("echo late > {SPOOL}/late && sync {SPOOL}/late {SPOOL}"))?;
        status_says(gfs3, "gfs1:/srv/gfs/brick of volume imap0 will be replaced in 30 min")?;
        restart(gfs1)?;
        gfs2.cut_power()?;
        soon(gfs3, "mortar pool spare wait host 10s")?;
        status_says(gfs3, "is not replaced: it may have the only good copy")?;
        std::thread::sleep(std::time::Duration::from_secs(15));
        has_brick(&lab, "gfs2:/srv/gfs/brick")?;
        gfs3.ok("mortar pool maintenance on")?;
        restart(gfs2)?;
        volume(&lab, "heal imap0 enable")?;
        cluster::healed(&lab, PATIENCE)?;
        soon(gfs1, "test \"$(mortar status | grep -c ^WARNING)\" = 1")?;

        let ledger = Ledger::start_gently(&lab)?;
        ledger.grows(5, PATIENCE)?;
        gfs2.cut_power()?;
        status_says(gfs1, "is not replaced: the pool is in maintenance")?;
        gfs1.ok("mortar pool maintenance off")?;
        has_brick(&lab, "gfs3:/srv/gfs/spare/imap0.0")?;
        ledger.grows(5, PATIENCE)?;
        let promises = ledger.stopped(PATIENCE)?;
        cluster::healed(&lab, PATIENCE)?;
        restart(gfs2)?;
        soon(gfs1, "mortar status")?;
        gfs2.ok("grep late /srv/gfs/brick/late")?;
        ensure!(!gfs2.processes().iter().any(|(_, line)| line.contains("--brick-name")), "the old brick is served");
        gfs1.cut_power()?;
        lab.host("kolab").ok(&format!("grep late {SPOOL}/late"))?;
        promises.kept()
    });
}

#[test]
fn a_failed_disk_is_replaced_in_a_pool_of_two() {
    run("a_failed_disk_is_replaced_in_a_pool_of_two", || {
        let lab = cluster::imap0()?;
        let (gfs1, gfs2) = (lab.host("gfs1"), lab.host("gfs2"));
        let image = lab.dir().join("second.img").display().to_string();
        gfs2.ok(&format!(
            "truncate -s 1G {image} && mkfs.ext4 -q {image} && mkdir /srv/two && mount -o loop {image} /srv/two"
        ))?;
        gfs1.ok("mortar pool spare add gfs2:/srv/two/spare && mortar pool spare wait disk 10s")?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        let ledger = Ledger::start_gently(&lab)?;
        ledger.grows(5, PATIENCE)?;
        gfs2.fail_disk()?;
        has_brick(&lab, "gfs2:/srv/two/spare/imap0.0")?;
        ledger.grows(5, PATIENCE)?;
        let promises = ledger.stopped(PATIENCE)?;
        cluster::healed(&lab, PATIENCE)?;
        gfs1.ok("mortar volume verify imap0 && mortar pool audit | grep 'pool.*replace brick'")?;
        promises.kept()
    });
}
