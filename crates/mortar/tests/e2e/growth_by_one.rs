//! `mortar volume grow`, while mail is written and daemons are killed.

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Lab, Options};

use crate::cluster::{self, SPOOL};
use crate::ledger::Ledger;
use crate::steps::{PATIENCE, run, soon, volume};

const FILES: u32 = 600;

fn fill(lab: &Lab) -> Result<()> {
    cluster::mount_spool(lab)?;
    let write = format!("for i in $(seq {FILES}); do echo $i > old/$((i % 20))/$i.; done");
    lab.host("kolab").ok(&format!("cd {SPOOL} && mkdir -p old/{{0..19}} && {write}")).map(drop)
}

fn check_files(lab: &Lab) -> Result<()> {
    let read = format!("for i in $(seq {FILES}); do test \"$(< old/$((i % 20))/$i.)\" = $i || exit; done");
    lab.host("kolab").ok(&format!("cd {SPOOL} && {read}"))?;
    lab.host("gfs1").ok("mortar volume verify imap0").map(drop)
}

fn completes(lab: &Lab) -> Result<()> {
    let line = "said=$(mortar volume grow imap0 status); echo \"$said\" >&2; [[ $said = *'growth is completed'* ]]";
    soon(lab.host("gfs1"), line).or_else(|_| soon(lab.host("gfs1"), line))?;
    cluster::healed(lab, PATIENCE)
}

/// Checks that each of the first `servers` has its share of the files, and no more.
fn check_even(lab: &Lab, servers: u32, copies: u32) -> Result<()> {
    let count = |number| -> Result<u32> {
        let line = "find /srv/gfs -name .glusterfs -prune -o -path '*/old/*' -type f -size +0 -print | wc -l";
        Ok(lab.host(&format!("gfs{number}")).ok(line)?.trim().parse()?)
    };
    let counts = (1..=servers).map(count).collect::<Result<Vec<u32>>>()?;
    let share = FILES * copies / servers;
    // Five standard deviations of the hashes.
    ensure!(
        counts.iter().sum::<u32>() == FILES * copies && counts.iter().all(|it| it.abs_diff(share) < 62),
        "{counts:?}"
    );
    Ok(())
}

fn restart_daemons(lab: &Lab, servers: u32) -> Result<()> {
    let hosts = || (1..=servers).map(|number| lab.host(&format!("gfs{number}")));
    for host in hosts() {
        ensure!(host.kill("glusterd") > 0, "{:?}", host.processes());
    }
    hosts().try_for_each(cluster::start_daemon)
}

fn size_of_mount(lab: &Lab) -> Result<f64> {
    let size = lab.host("kolab").ok(&format!("df --output=size {SPOOL} | tail -1"))?;
    size.trim().parse().context(size)
}

#[test]
fn two_servers_become_three_and_four() {
    run("two_servers_become_three_and_four", || {
        let lab = cluster::lab(4)?;
        let gfs1 = lab.host("gfs1");
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        fill(&lab)?;
        let (size, ledger) = (size_of_mount(&lab)?, Ledger::start_gently(&lab)?);
        gfs1.ok("gluster peer probe gfs3 && gluster peer probe gfs4")?;
        soon(gfs1, "echo n | mortar volume grow imap0 gfs3:/srv/gfs/bricks | grep '0 -> 2'")?;
        lab.host("gfs3").ok("test ! -e /srv/gfs/bricks")?;
        for servers in [3, 4] {
            gfs1.ok(&format!("echo y | mortar volume grow imap0 gfs{servers}:/srv/gfs/bricks"))?;
            restart_daemons(&lab, servers)?;
            ledger.grows(5, PATIENCE)?;
            ledger.held(|| completes(&lab))?;
            check_even(&lab, servers, 2)?;
            let gain = size_of_mount(&lab)? / size;
            ensure!((gain - f64::from(servers) / 2.0).abs() < 0.02, "the mount has grown by the factor {gain}");
        }
        ledger.stopped(PATIENCE)?.kept()?;
        soon(gfs1, "mortar status")?;
        check_files(&lab)
    });
}

#[test]
fn whole_bricks_of_three_copies_move_to_a_fourth_server_with_their_snapshots() {
    run("whole_bricks_of_three_copies_move_to_a_fourth_server_with_their_snapshots", || {
        let lab = cluster::lab(4)?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("for host in gfs{2,3,4}; do gluster peer probe $host; done")?;
        volume(&lab, "create imap0 replica 3 $(for set in a b c d; do echo gfs{1,2,3}:/srv/gfs/$set; done)")?;
        volume(&lab, "start imap0")?;
        fill(&lab)?;
        soon(gfs1, "mortar snapshot create before imap0 no-timestamp")?;
        let ledger = Ledger::start_gently(&lab)?;
        // The last brick that moves has another disk mounted in it.
        let (gfs3, inside) = (lab.host("gfs3"), "/srv/gfs/c/.glusterfs/other");
        gfs3.ok(&format!("mkdir {inside} && mount -t tmpfs other {inside} && touch {inside}/kept"))?;
        soon(gfs1, "mortar --yes volume grow imap0 gfs4:/srv/gfs/bricks")?;
        soon(gfs1, "gluster volume info imap0 | grep gfs4")?;
        restart_daemons(&lab, 4)?;
        let waits = format!("mortar volume grow imap0 status | grep 'first unmount {inside}'");
        soon(gfs1, &waits).or_else(|_| soon(gfs1, &waits))?;
        gfs3.ok(&format!("test -e {inside}/kept && umount {inside}"))?;
        completes(&lab)?;
        ledger.stopped(PATIENCE)?.kept()?;
        check_even(&lab, 4, 3)?;
        ensure!(volume(&lab, "info imap0")?.contains("4 x 3 = 12"), "no set is added");
        soon(gfs1, "mortar status")?;
        check_files(&lab)
    });
}

#[test]
fn a_pair_that_is_full_grows() {
    run("a_pair_that_is_full_grows", || {
        let lab =
            cluster::lab_of(Options { disk_bytes: 200 << 20, ..Options::howto(3, Some(cluster::binary())) }, |_| {
                cluster::System::Mortar
            })?;
        let gfs1 = lab.host("gfs1");
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        cluster::mount_spool(&lab)?;
        // Bricks notice their reserve only every few seconds.
        let fill = "while (($(stat -f -c %a .) > 0)); do dd if=/dev/zero of=$((++n)) bs=512K count=1 conv=fsync; done";
        lab.host("kolab").ok(&format!("cd {SPOOL} && {fill}"))?;
        gfs1.ok("gluster peer probe gfs3")?;
        soon(gfs1, "mortar --yes volume grow imap0 gfs3:/srv/gfs/bricks")?;
        completes(&lab)?;
        for host in ["gfs1", "gfs2", "gfs3"] {
            let used: u32 = lab.host(host).ok("df --output=pcent /srv/gfs | tr -dc 0-9")?.trim().parse()?;
            ensure!(
                (45..88).contains(&used),
                "{host} is {used} % full\n{}",
                gfs1.ok("mortar volume grow imap0 status")?
            );
        }
        Ok(())
    });
}
