//! Hosts replace their keys while they work: on command, and by themselves.

use std::time::Duration;

use anyhow::ensure;
use mortar_testkit::lab::Host;
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, must};
use crate::doors::{can_run, lab, refusal, says};
use crate::ledger::Ledger;

const PATIENCE: Duration = Duration::from_secs(90);
const KEY: &str = "/var/lib/mortar/host.key";

/// Mounts at `/run/NAME/m` as a host of its own, whose key is in `/run/NAME`.
fn mount_as(name: &str) -> String {
    format!(
        "mkdir -p /run/{name}/m && MORTAR_KEY_DIR=/run/{name} mount -t glusterfs -o mount-timeout=8 gfs1:/imap0 /run/{name}/m"
    )
}

/// How often the host has replaced its key: each time adds 96 bytes to its lineage.
fn rotations(host: &Host) -> usize {
    host.ok(&format!("sed -n 's/^lineage //p' {KEY}")).map_or(0, |digits| digits.len() / 192)
}

#[test]
fn copies_of_keys_end_and_hosts_that_were_away_come_back() {
    if !can_run("copies_of_keys_end_and_hosts_that_were_away_come_back") {
        return;
    }
    must((|| {
        let lab = lab(3, "--door 1h")?;
        let [gfs1, gfs2, gfs3, kolab, laptop] = ["gfs1", "gfs2", "gfs3", "kolab", "laptop"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        gfs1.ok("gluster peer probe gfs3")?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        laptop.ok(&format!("{} && umount /run/away/m", mount_as("away")))?;
        gfs1.ok(&format!("mortar pool secure --yes && {}", mount_as("member")))?;
        // The copies are read-only, so that they do not race the true hosts for the new keys.
        let copies = [("of-client", kolab), ("of-member", gfs2)];
        for (name, host) in copies {
            let key = host.ok(&format!("cat {KEY}"))?;
            laptop.ok(&format!(
                "mkdir /run/{name} && echo '{key}' > /run/{name}/host.key && chmod 400 /run/{name}/host.key"
            ))?;
            laptop.ok(&format!("{} && touch /run/{name}/m/{name}", mount_as(name)))?;
        }
        let invitation = gfs1.ok("mortar client invite back-door imap0")?;
        let ledger = Ledger::start_gently(&lab)?;
        let mut holder = kolab.spawn(&format!("exec 9> {SPOOL}/lock && flock -w 60 9 && exec sleep 600"))?;
        let is_locked = || gfs1.ok("test -e /run/member/m/lock && ! flock -n /run/member/m/lock true").is_ok();
        ensure!(wait::until(PATIENCE, is_locked), "the lock is not taken");
        let mut waiter = gfs1.spawn("flock /run/member/m/lock true")?;
        gfs3.kill_all();

        for round in 1..=2 {
            let said = refusal(gfs1, "mortar pool rotate")?;
            says(&said, "gfs3 counts until").and_then(|()| says(&said, "laptop counts until"))?;
            let have_rotated = || [gfs1, gfs2, kolab].map(rotations) == [round; 3];
            ensure!(wait::until(PATIENCE, have_rotated), "{}", gfs1.ok("mortar pool audit")?);
        }
        for (name, _) in copies {
            let is_out = || {
                laptop
                    .ok(&format!("timeout 20 touch /run/{name}/m/{name} && timeout 20 sync /run/{name}/m/{name}"))
                    .is_err()
            };
            ensure!(wait::until(PATIENCE, is_out), "the copy {name} goes on");
            says(&refusal(laptop, &format!("umount -l /run/{name}/m; {}", mount_as(name)))?, "is not let into")?;
        }
        refusal(laptop, &invitation)?;
        ledger.grows(5, PATIENCE)?;
        ensure!(is_locked() && waiter.try_wait()?.is_none(), "the lock was lost with the old keys");
        ensure!(
            kolab.kill("sleep 600") == 1 && !holder.wait()?.success() && waiter.wait()?.success(),
            "the waiter has failed"
        );

        cluster::start_daemon(gfs3)?;
        laptop.ok(&mount_as("away"))?;
        let are_all_new =
            || gfs3.ok("mortar client list").is_ok_and(|list| !list.contains("old key")) && rotations(gfs3) == 1;
        ensure!(wait::until(PATIENCE, are_all_new), "{}{}", gfs1.ok("mortar client list")?, cluster::logs(gfs3));
        let audit = gfs3.ok("mortar pool audit")?;
        says(&audit, "replace the key").and_then(|()| says(&audit, "refuse at the brick"))?;
        ledger.stopped(PATIENCE)?.kept()?;
        cluster::healed(&lab, PATIENCE)
    })());
}

#[test]
fn keys_rotate_by_themselves_and_no_connection_ends() {
    if !can_run("keys_rotate_by_themselves_and_no_connection_ends") {
        return;
    }
    must((|| {
        let lab = lab(2, "--rotate 8s")?;
        let [gfs1, gfs2, kolab] = ["gfs1", "gfs2", "kolab"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        gfs1.ok("mortar pool secure --yes")?;
        let ledger = Ledger::start_gently(&lab)?;
        let connections = || kolab.ok("ss -Htn state established 'dport >= :49152' | awk '{print $3, $4}' | sort");
        let before = connections()?;
        let first = [gfs1, gfs2, kolab].map(|host| (host, rotations(host)));
        let have_rotated = || first.iter().all(|(host, first)| rotations(host) >= first + 2);
        ensure!(wait::until(PATIENCE, have_rotated), "{}", gfs1.ok("mortar pool audit")?);
        ledger.grows(5, PATIENCE)?;
        ensure!(connections()? == before && before.lines().count() == 2, "{before}{}", connections()?);

        // A node that starts again, and a new mount, have the newest keys.
        gfs2.kill_all();
        ledger.grows(5, PATIENCE)?;
        cluster::start_daemon(gfs2)?;
        ledger.stopped(PATIENCE)?.kept()?;
        kolab.ok(&format!("umount {SPOOL} && mount -a"))?;
        cluster::both_bricks_written(&lab)?;
        cluster::healed(&lab, PATIENCE)
    })());
}

#[test]
fn a_mount_goes_on_if_keys_rotate_just_after_a_copy_is_lost() {
    if !can_run("a_mount_goes_on_if_keys_rotate_just_after_a_copy_is_lost") {
        return;
    }
    must((|| {
        let lab = lab(3, "--door 1h")?;
        let [gfs1, gfs2, kolab] = ["gfs1", "gfs2", "kolab"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        gfs1.ok("gluster peer probe gfs3")?;
        kolab.ok(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL}"))?;
        cluster::both_bricks_written(&lab)?;
        let ledger = Ledger::start_gently(&lab)?;
        let connection = || {
            kolab
                .ok(&format!("ss -Htn state established 'dst {} dport >= :49152' | awk '{{print $3}}'", gfs1.address()))
        };
        let before = connection()?;
        ledger.grows(20, PATIENCE)?;
        gfs2.kill_all();
        says(&refusal(gfs1, "mortar pool rotate")?, "gfs2 counts until")?;
        let is_renewed = || connection().is_ok_and(|now| now.lines().count() == 1 && now != before);
        ensure!(wait::until(PATIENCE, is_renewed), "{}", cluster::logs(kolab));
        ledger.grows(20, Duration::from_secs(30))?;
        ledger.stopped(PATIENCE)?.kept()
    })());
}

#[test]
fn hosts_that_wait_for_one_lock_never_hold_it_together_while_keys_rotate() {
    if !can_run("hosts_that_wait_for_one_lock_never_hold_it_together_while_keys_rotate") {
        return;
    }
    must((|| {
        let lab = lab(2, "--door 1h")?;
        let [gfs1, gfs2, kolab] = ["gfs1", "gfs2", "kolab"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        gfs1.ok("gluster volume create single gfs2:/srv/gfs/single && gluster volume start single")?;
        let (dir, mut workers) = (lab.dir().display(), Vec::new());
        for (volume, host) in
            ["imap0", "single"].into_iter().flat_map(|volume| [gfs1, gfs2, kolab].map(|host| (volume, host)))
        {
            host.ok(&format!("mkdir /run/{volume} && mount -t glusterfs gfs1:/{volume} /run/{volume}"))?;
            // The directory is outside the volume, so a second holder finds it whatever the mounts have cached.
            let turn = format!("mkdir {dir}/{volume}.held && sleep 0.02 && rmdir {dir}/{volume}.held");
            let work =
                format!("while flock /run/{volume}/lock sh -c '{turn}' || exit 1; [ ! -e {dir}/stop ]; do :; done");
            workers.push((volume, host.name(), host.spawn(&work)?));
        }
        for _ in 0..10 {
            // Under load a host may answer only after the command has ended.
            gfs2.run("mortar pool rotate")?;
        }
        ensure!(rotations(kolab) >= 5, "{}", gfs1.ok("mortar pool audit")?);
        std::fs::write(lab.dir().join("stop"), "")?;
        for (volume, host, worker) in &mut workers {
            let has_ended = wait::until(PATIENCE, || worker.try_wait().is_ok_and(|status| status.is_some()));
            ensure!(has_ended && worker.wait()?.success(), "{host} has not had the lock of {volume} alone");
        }
        Ok(())
    })());
}
