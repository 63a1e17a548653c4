//! A sole client answers changes before the bricks have them, except where the difference could be noticed.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, SPOOL, brick_path};
use crate::script::Script;

const PATIENCE: Duration = Duration::from_secs(90);

/// Works in a new folder for a while, so that the mount becomes its sole client and answers changes early.
fn alone_in(kolab: &Host, folder: &str) {
    kolab
        .ok(&format!(
            "mkdir {SPOOL}/{folder} && cd {SPOOL}/{folder} && for n in $(seq 20); do echo > w$n; sleep 0.1; done"
        ))
        .unwrap();
}

fn spool() -> Lab {
    let lab = cluster::imap0().unwrap();
    cluster::mount_spool(&lab).unwrap();
    cluster::both_bricks_written(&lab).unwrap();
    lab
}

#[test]
fn an_unmounted_volume_has_everything() {
    if !needs::met("an_unmounted_volume_has_everything", &needs::LAB) {
        return;
    }
    let lab = spool();
    let kolab = lab.host("kolab");
    // With `-c`, as systemd calls it, umount(8) leaves the work to the mount's helper.
    for (round, unmount) in ["umount", "umount -c"].into_iter().enumerate() {
        let folder = format!("d{round}");
        alone_in(kolab, &folder);
        let mount = kolab.processes().into_iter().map(|(pid, _)| pid.to_string()).collect::<Vec<_>>().join(" ");
        let write = format!("for n in $(seq 300); do echo mail > {SPOOL}/{folder}/$n.; done");
        kolab.ok(&format!("{write}; {unmount} {SPOOL}; kill -KILL {mount} || true")).unwrap();
        for host in ["gfs1", "gfs2"] {
            let brick = brick_path(&lab, host).join(&folder);
            let whole =
                (1..=300).filter(|n| std::fs::read(brick.join(format!("{n}."))).is_ok_and(|mail| mail == b"mail\n"));
            assert_eq!(whole.count(), 300, "{unmount}: {host}");
        }
        kolab.ok("mount -a -t glusterfs").unwrap();
    }
}

#[test]
fn changed_options_count_at_once_in_a_folder_that_a_mount_has_for_itself() {
    if !needs::met("changed_options_count_at_once_in_a_folder_that_a_mount_has_for_itself", &needs::LAB) {
        return;
    }
    let lab = spool();
    let (kolab, gfs1) = (lab.host("kolab"), lab.host("gfs1"));
    alone_in(kolab, "d");
    kolab.ok(&format!("cd {SPOOL}/d && rm w1 && mv w2 w1")).unwrap();
    gfs1.ok("gluster volume set imap0 features.worm on").unwrap();
    let mut number = 0;
    let is_told = wait::until(Duration::from_secs(10), || {
        number += 1;
        kolab.ok(&format!("cd {SPOOL}/d && echo > new{number} && rm new{number}")).is_err()
    });
    assert!(is_told, "the bricks keep what they have, and nobody is told");
    kolab.ok(&format!("test -e {SPOOL}/d/new{number}")).unwrap();
}

/// Loses its server, changes files in `d`, and syncs them when the file in its third argument exists.
const CHANGES_WHEN_CUT_OFF: &str = r#"
import itertools, os, subprocess, sys, threading, time
spool, server, go_on = sys.argv[1:]
def route(verb):
    subprocess.run(["ip", "route", verb, "blackhole", server], check=True)

def prepare():
    os.mkdir(f"{spool}/d")
    os.chdir(f"{spool}/d")
    for n in range(20):
        with open(f"w{n}", "w") as file:
            file.write("alone")
        time.sleep(0.1)
    for name in [f"{kind}{n}" for kind in ["written", "copied", "own", "removed", "moved"] for n in range(6)]:
        files[name] = os.open(name, os.O_RDWR | os.O_CREAT)
        os.write(files[name], b"old")
        os.fsync(files[name])
    for name in ["anew", "filled", "first"]:
        os.mkdir(name)
    os.rmdir("first")
    files["filled"] = os.open("filled", os.O_RDONLY)
    os.rename("w1", "w2")
    os.unlink("w2")
    os.statvfs(".")

def change():
    for n in range(6):
        for kind in ["written", "copied", "own"]:
            os.pwrite(files[f"{kind}{n}"], b"AAA", 0)
        os.unlink(f"removed{n}")
        os.rename(f"moved{n}", f"replaced{n}")
    os.rmdir("anew")
    os.rmdir("filled")

# A mount answers early only for some time after the bricks' last reply. If a busy machine makes a change wait, the server
# comes back and all begins again.
for attempt in itertools.count():
    files = {}
    prepare()
    route("add")
    has_waited = threading.Event()
    rescue = threading.Timer(2, lambda: (has_waited.set(), route("del")))
    rescue.start()
    change()
    rescue.cancel()
    rescue.join()
    if not has_waited.is_set():
        break
    print("a change has waited", flush=True)
    os.rename(f"{spool}/d", f"{spool}/attempt{attempt}")
print("answered", flush=True)
while not os.path.exists(go_on):
    time.sleep(0.05)
route("del")
for n in range(6):
    os.fsync(files[f"own{n}"])
    for kind in ["written", "copied"]:
        try:
            os.fsync(files[f"{kind}{n}"])
            sys.exit(f"fsync has vouched for a write to {kind}{n}, which is newer")
        except OSError:
            pass
os.statvfs(".")
assert os.listdir("filled") == ["new"], "a directory whose removal was refused stays dead"
"#;

fn late_changes_meet_restarted_bricks(bricks: &str) -> Result<()> {
    let lab = cluster::lab(1)?;
    let (gfs1, go_on) = (lab.host("gfs1"), lab.dir().join("go-on"));
    let volume = |words: &str| gfs1.ok(&format!("gluster --mode=script volume {words}"));
    volume(&format!("create imap0 {} force", bricks.replace('@', "gfs1:/srv/gfs/")))?;
    volume("start imap0")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    let args = format!("{SPOOL} {} {}", gfs1.address(), go_on.display());
    let script = Script::start(&lab, "kolab", "cut-off", CHANGES_WHEN_CUT_OFF, &args)?;
    ensure!(wait::until(PATIENCE * 3, || script.output().contains("answered")), "{}", script.output());

    let for_each = |step: &str| gfs1.ok(&format!("cd {SPOOL}/d && for n in $(seq 0 5); do {step} || exit; done"));
    cluster::mount_at(&lab, "gfs1", SPOOL)?;
    for_each("printf BBB | dd of=written$n conv=notrunc,fsync")?;
    for_each("printf BBB | dd of=copied$n conv=notrunc && touch -d 2001-01-01 copied$n && sync copied$n")?;
    for_each("for name in removed replaced; do printf BBB > new && sync new && mv new $name$n; done && sync .")?;
    gfs1.ok(&format!("cd {SPOOL}/d && rmdir anew && mkdir anew && touch filled/new && sync . filled"))?;
    volume("stop imap0")?;
    volume("start imap0")?;
    // A new mount, because the old one may not have found all bricks again.
    gfs1.ok(&format!("umount {SPOOL}"))?;
    cluster::mount_at(&lab, "gfs1", SPOOL)?;
    // The bricks remember these renames, so the newer ctime refuses no write.
    for_each("mv own$n rotated$n")?;
    std::fs::write(&go_on, "")?;
    script.finish(PATIENCE)?;
    let found = for_each("test -d anew && cat written$n copied$n removed$n replaced$n rotated$n moved$n")?;
    ensure!(found == "BBBBBBBBBBBBAAAold".repeat(6), "{bricks}: {found}");
    Ok(())
}

#[test]
fn a_restart_does_not_let_late_changes_replace_another_hosts() {
    if needs::met("a_restart_does_not_let_late_changes_replace_another_hosts", &needs::LAB) {
        for bricks in ["replica 3 @a @b @c", "replica 2 @a @b @c @d"] {
            cluster::must(late_changes_meet_restarted_bricks(bricks));
        }
    }
}
