//! Routine work on hosts and folders, which must lock nobody out and hide no file.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Host;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, System, must};
use crate::doors::{can_run, lab, refusal, says};

const PATIENCE: Duration = Duration::from_secs(60);

fn soon(host: &Host, line: &str) -> Result<()> {
    ensure!(wait::until(PATIENCE, || host.ok(line).is_ok()), "{:?}", host.ok(line));
    Ok(())
}

fn hosts_change() -> Result<()> {
    let lab = lab(4, "")?;
    let [gfs1, gfs2, gfs3, kolab, laptop] = ["gfs1", "gfs2", "gfs3", "kolab", "laptop"].map(|name| lab.host(name));
    cluster::create_imap0(&lab, System::Mortar)?;
    cluster::mount_spool(&lab)?;
    gfs1.ok("gluster peer probe gfs3 && gluster peer probe gfs4 && mortar pool secure --yes")?;

    cluster::mount_at(&lab, "gfs3", SPOOL)?;
    soon(gfs1, "grep -q 'process.*gfs3:' <<<$(mortar status --json)")?;
    gfs1.ok("gluster --mode=script peer detach gfs3 && gluster --mode=script peer detach gfs4")?;
    gfs3.ok(&format!("sleep 2; echo mail >{SPOOL}/1. && sync {SPOOL}/1. && umount {SPOOL}"))?;
    cluster::mount_at(&lab, "gfs3", SPOOL)?;
    ensure!(!gfs1.ok("mortar client list")?.contains("gfs4"), "a detached host without a mount is let in");

    let mount = format!("mount -t glusterfs -o mount-timeout=2 gfs1:/imap0 {SPOOL}");
    says(&refusal(laptop, &format!("mount -t tmpfs -o ro none /var/lib/mortar; {mount}"))?, "MORTAR_KEY_DIR")?;

    ensure!(!gfs1.ok("mortar status --json || true")?.contains("key-cloned"), "no key is cloned yet");
    let copy = lab.dir().join("host.key");
    kolab.ok(&format!("cp /var/lib/mortar/host.key {}", copy.display()))?;
    laptop.ok(&format!("umount /var/lib/mortar && cp {} /var/lib/mortar/", copy.display()))?;
    cluster::mount_at(&lab, "laptop", SPOOL)?;
    soon(gfs1, "grep -q key-cloned <<<$(mortar status --json)")?;

    gfs2.kill_all();
    let library = "$(faketime -f +0 printenv LD_PRELOAD)";
    gfs2.ok(&format!("FAKETIME=-$(($(date +%s) - 600)) FAKETIME_DONT_FAKE_MONOTONIC=1 LD_PRELOAD={library} glusterd"))?;
    soon(gfs2, "gluster volume set imap0 user.year 1970")
}

#[test]
fn a_detached_a_read_only_a_cloned_and_a_clockless_host() {
    let test = "a_detached_a_read_only_a_cloned_and_a_clockless_host";
    if can_run(test) && needs::met(test, &[Need::Program("faketime", "faketime")]) {
        must(hosts_change());
    }
}

fn files_were_there(host: &str) -> Result<()> {
    const LIST: &str = "find user -printf '%p %y %U %m\\n' -type f -exec md5sum {} + | sort";
    let lab = cluster::lab(2)?;
    let before = lab.host(host).ok(&format!(
        "set -e; mkdir -p /srv/gfs/brick/user/{{a,b,empty}}; cd /srv/gfs/brick
         for n in $(seq 80); do seq $((n * n * 9)) >user/a/$n.; done
         ln user/a/1. user/b/1.; ln -s ../a/2. user/b/2.; chown -R 8 user/a; {LIST}"
    ))?;
    // A brick gives no gfid to a younger inode.
    std::thread::sleep(Duration::from_secs(2));
    cluster::create_imap0(&lab, System::Mortar)?;
    cluster::mount_spool(&lab)?;
    says(&lab.host("kolab").ok(&format!("cd {SPOOL}; {LIST}"))?, &before)?;
    cluster::healed(&lab, PATIENCE)?;
    ["gfs1", "gfs2"]
        .iter()
        .try_for_each(|host| says(&lab.host(host).ok(&format!("cd /srv/gfs/brick; {LIST}"))?, &before))
}

#[test]
fn a_folder_with_files_becomes_a_volume_with_those_files() {
    if needs::met("a_folder_with_files_becomes_a_volume_with_those_files", &needs::LAB) {
        must(["gfs1", "gfs2"].into_iter().try_for_each(files_were_there));
    }
}
