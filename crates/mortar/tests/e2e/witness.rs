//! Two replicas whose witness is a pool of three.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;
use rustix::process::Signal;

use crate::cluster::{self, SPOOL};
use crate::script::Script;

const LIMIT: Duration = Duration::from_secs(60);

const SCRATCH_FILE: &str = "
import os, sys, time
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.fsync(file); os.unlink(sys.argv[1])
while True:
    os.write(file, b'x'); os.fsync(file); print('written', flush=True); time.sleep(0.5)
";

pub(crate) fn mounted() -> Result<Lab> {
    let lab = cluster::lab(3)?;
    let gfs1 = lab.host("gfs1");
    for host in ["gfs2", "gfs3"] {
        gfs1.ok(&format!("gluster peer probe {host}"))?;
    }
    gfs1.ok("gluster --mode=script volume create imap0 replica 2 gfs1:/srv/gfs/brick gfs2:/srv/gfs/brick")?;
    gfs1.ok("gluster volume get imap0 cluster.quorum-type | grep -w witness && gluster volume start imap0")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    Ok(lab)
}

/// `gfs1` has founded the pool, and so leads it.
fn lose_the_leader(lab: &Lab) -> Result<()> {
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    // No connection is closed: the others must notice the silence.
    gfs1.link(false)?;
    gfs1.kill_all();
    kolab.ok(&format!("echo mail | dd of={SPOOL}/1. conv=fsync"))?;
    lab.host("gfs2").ok("grep mail /srv/gfs/brick/1.").map(drop)
}

#[test]
fn a_write_goes_on_when_the_leader_of_the_pool_loses_power() {
    if needs::met("a_write_goes_on_when_the_leader_of_the_pool_loses_power", &needs::LAB) {
        cluster::must(mounted().and_then(|lab| lose_the_leader(&lab)));
    }
}

#[test]
fn writes_go_on_while_the_daemon_of_the_last_brick_stands_still() {
    crate::steps::run("writes_go_on_while_the_daemon_of_the_last_brick_stands_still", || {
        let lab = mounted()?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("kill -STOP $(cat /run/mortar/mortard.pid)")?;
        ensure!(lab.host("gfs2").signal("/srv/gfs/brick", Signal::STOP) > 0, "gfs2 has no brick");
        let write = format!("for mail in $(seq 20); do echo $mail | dd of={SPOOL}/$mail. conv=fsync || exit; done");
        let written = lab.host("kolab").ok_within(LIMIT, &write);
        gfs1.signal("", Signal::CONT);
        written.map(drop)
    });
}

#[test]
fn a_removed_file_that_is_written_keeps_no_brick_fenced() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat();
    if needs::met("a_removed_file_that_is_written_keeps_no_brick_fenced", &wanted) {
        cluster::must(mounted().and_then(|lab| lose_both_in_turn(&lab)));
    }
}

fn lose_both_in_turn(lab: &Lab) -> Result<()> {
    let writer = Script::start(lab, "kolab", "scratch", SCRATCH_FILE, &format!("{SPOOL}/scratch"))?;
    ensure!(wait::until(LIMIT, || writer.output().contains("written")), "{}", writer.output());
    lab.host("gfs2").kill_all();
    lab.host("kolab").ok(&format!("echo mail | dd of={SPOOL}/0. conv=fsync"))?;
    cluster::start_daemon(lab.host("gfs2"))?;
    cluster::healed(lab, LIMIT)?;
    ensure!(!writer.output().contains("Error"), "{}", writer.output());
    lose_the_leader(lab)
}

#[test]
fn a_reset_of_all_options_keeps_a_fence() {
    if needs::met("a_reset_of_all_options_keeps_a_fence", &needs::LAB) {
        cluster::must(mounted().and_then(|lab| reset_while_fenced(&lab)));
    }
}

fn reset_while_fenced(lab: &Lab) -> Result<()> {
    let gfs1 = lab.host("gfs1");
    gfs1.ok("gluster volume set imap0 network.ping-timeout 7")?;
    lab.host("gfs2").kill_all();
    lab.host("kolab").ok(&format!("echo mail | dd of={SPOOL}/0. conv=fsync"))?;
    gfs1.ok("gluster volume reset imap0 2>&1 | grep 'witness stays.* gfs2:/srv/gfs/brick'")?;
    let info = gfs1.ok("gluster volume info imap0")?;
    ensure!(info.contains("quorum-type: witness") && !info.contains("ping-timeout"), "{info}");
    gfs1.ok("gluster volume set imap0 cluster.quorum-type none 2>&1 | grep 'missing on gfs2:/srv/gfs/brick'").map(drop)
}

#[test]
fn healers_that_take_turns_lift_a_fence() {
    if needs::met("healers_that_take_turns_lift_a_fence", &needs::LAB) {
        cluster::must(mounted().and_then(|lab| heal_in_turns(&lab)));
    }
}

/// The first step of one healer voids that of another. Here each healer of the pool takes it while the last one waits
/// for its second step.
fn heal_in_turns(lab: &Lab) -> Result<()> {
    const TURN: Duration = Duration::from_millis(2400);
    let servers = ["gfs1", "gfs2", "gfs3"].map(|name| lab.host(name));
    let [gfs1, gfs2, _] = servers;
    gfs2.kill_all();
    lab.host("kolab").ok(&format!("echo mail | dd of={SPOOL}/0. conv=fsync"))?;
    cluster::start_daemon(gfs2)?;
    ensure!(wait::until(LIMIT, || gfs2.ok("grep mail /srv/gfs/brick/0.").is_ok()), "{}", cluster::logs(gfs1));
    for server in servers {
        ensure!(wait::until(LIMIT, || server.signal("heald", Signal::STOP) > 0), "{} has no healer", server.name());
    }
    // Every wait of the healers ends meanwhile.
    std::thread::sleep(TURN * 2);
    for server in servers {
        server.signal("heald", Signal::CONT);
        std::thread::sleep(TURN);
    }
    // The command keeps the healers from resting between their attempts.
    let is_healed = "gluster volume heal imap0 && ! gluster volume heal imap0 info | grep 'Number of entries: [1-9]'";
    ensure!(wait::until(LIMIT, || gfs1.ok(is_healed).is_ok()), "the fence stays\n{}", cluster::logs(gfs1));
    lose_the_leader(lab)
}
