//! The locks of GlusterFS's client, beside Mortar's mount.

use anyhow::{Result, bail};
use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, Systems};
use crate::script::Script;
use crate::steps::{PATIENCE, soon, stop_brick, volume};

/// `KIND FILE`: waits for a lock, and holds it until `/run/unlock-KIND-NAME` exists.
const HOLD: &str = "
import errno, fcntl, os, sys, time
kind, path = sys.argv[1:]
fd, name = os.open(path, os.O_RDWR), f'{kind}-{os.path.basename(path)}'
os.mkdir(f'/run/asks-{name}')
try:
    getattr(fcntl, kind)(fd, fcntl.LOCK_EX)
except OSError as error:
    assert error.errno == errno.ENOLCK
    getattr(fcntl, kind)(fd, fcntl.LOCK_EX)
os.mkdir(f'/run/has-{name}')
while not os.path.exists(f'/run/unlock-{name}'):
    time.sleep(0.1)
";

/// `FILE TARGET`: opens a file, and writes to it while `/run/write` exists. Locks it when `/run/go` exists, or as soon as a
/// move has made `TARGET` the file: the source then still looks as if it were being copied.
const LATE: &str = "
import fcntl, os, sys, time
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT | os.O_SYNC)
os.write(fd, b'x')
os.mkdir('/run/opened')
while not os.path.exists('/run/go'):
    if os.path.exists('/run/write'):
        os.write(fd, b'x')
    if os.path.exists(sys.argv[2]) and os.stat(sys.argv[2]).st_mode & 0o1600 == 0o600:
        break
    time.sleep(0.001)
fcntl.flock(fd, fcntl.LOCK_EX)
os.mkdir('/run/locked')
time.sleep(600)
";

/// `FILE`: makes and removes a file, while another host does the same.
const CHURN: &str = "
import contextlib, os, sys
for _ in range(200):
    with contextlib.suppress(OSError):
        os.close(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT))
        os.unlink(sys.argv[1])
";

/// Two replicas with this value of `features.shard`, mounted on kolab by GlusterFS's client and on gfs1 by Mortar.
fn run(test: &str, shard: &str, work: impl FnOnce(&Lab) -> Result<()>) {
    let wanted = cluster::with_glusterfs(&[&needs::LAB[..], &[Need::Program("python3", "python3")]].concat());
    if !needs::met(test, &wanted) {
        return;
    }
    let lab = cluster::lab_of(Options::howto(1, Some(cluster::binary())), |host| Systems::THEIR_CLIENT.of(host));
    cluster::must(lab.and_then(|lab| {
        for words in ["create imap0 replica 2 @a @b force", &format!("set imap0 features.shard {shard}"), "start imap0"]
        {
            volume(&lab, words)?;
        }
        ["kolab", "gfs1"].iter().try_for_each(|host| cluster::mount_at(&lab, host, SPOOL))?;
        work(&lab)
    }));
}

/// Starts [`HOLD`], and waits until it `asks` for the lock or `has` it.
fn hold(lab: &Lab, host: &str, (kind, name): (&str, &str), state: &str) -> Result<Script> {
    let script = Script::start(lab, host, &format!("{host}-{name}"), HOLD, &format!("{kind} {SPOOL}/{name}"))?;
    soon(lab.host(host), &format!("test -e /run/{state}-{kind}-{name}"))?;
    Ok(script)
}

fn change_graph(lab: &Lab, words: &str, changes: u32) -> Result<()> {
    volume(lab, words)?;
    soon(
        lab.host("kolab"),
        &format!("ls {SPOOL}; test $(cat /var/log/glusterfs/*.log | grep -c 'switched to graph') -gt {changes}"),
    )
}

#[test]
fn locks_outlive_a_change_of_glusterfs_s_graph() {
    run("locks_outlive_a_change_of_glusterfs_s_graph", "on", |lab| {
        let (kolab, gfs1) = (lab.host("kolab"), lab.host("gfs1"));
        let locks = [("flock", "a"), ("lockf", "b"), ("flock", "awaited")];
        kolab.ok(&format!("cd {SPOOL} && touch a b awaited"))?;
        let _holders = [
            hold(lab, "gfs1", locks[2], "has")?,
            hold(lab, "kolab", locks[2], "asks")?,
            hold(lab, "kolab", locks[0], "has")?,
            hold(lab, "kolab", locks[1], "has")?,
        ];
        change_graph(lab, "add-brick imap0 @c @d force", 1)?;
        gfs1.ok("touch /run/unlock-flock-awaited")?;
        soon(kolab, "test -e /run/has-flock-awaited")?;
        change_graph(lab, "set imap0 performance.open-behind off", 2)?;
        let ended = "grep -c 'disconnected.*HOST:kolab' /var/log/mortar/bricks/srv-gfs-a.log | grep -x 2";
        // A brick keeps the locks of an ended connection for a second.
        soon(gfs1, &format!("{ended} && sleep 2"))?;
        for (kind, name) in locks {
            let file = format!("open(\"{SPOOL}/{name}\", \"r+\")");
            let attempt = format!("python3 -c 'import fcntl; fcntl.{kind}({file}, fcntl.LOCK_EX | fcntl.LOCK_NB)'");
            gfs1.ok(&format!("{attempt} 2>&1 | grep BlockingIOError"))?;
            kolab.ok(&format!("touch /run/unlock-{kind}-{name}"))?;
            soon(gfs1, &attempt)?;
        }
        Ok(())
    });
}

/// Has GlusterFS's client open and write a file, and lock it after `meanwhile`. Mortar's mount must not get it after `then`.
fn locks_late(lab: &Lab, meanwhile: impl FnOnce() -> Result<()>, then: impl FnOnce() -> Result<()>) -> Result<()> {
    let kolab = lab.host("kolab");
    let target = cluster::seen_from_outside(lab, "gfs1", "/srv/gfs/c/f");
    let _holder = Script::start(lab, "kolab", "late", LATE, &format!("{SPOOL}/f {}", target.display()))?;
    soon(kolab, "test -e /run/opened")?;
    meanwhile()?;
    soon(kolab, "touch /run/go; test -e /run/locked")?;
    then()?;
    lab.host("gfs1").ok(&format!("flock -n -E 7 {SPOOL}/f true; test $? = 7")).map(drop)
}

#[test]
fn glusterfs_locks_a_file_where_it_has_moved() {
    run("glusterfs_locks_a_file_where_it_has_moved", "off", |lab| {
        lab.host("kolab").ok(&format!("touch {SPOOL}/f"))?;
        change_graph(lab, "add-brick imap0 @c @d force", 1)?;
        let moves = || {
            volume(lab, "remove-brick imap0 @a @b start")?;
            soon(lab.host("gfs1"), "gluster volume status imap0 tasks | grep completed && test -s /srv/gfs/c/f")
        };
        locks_late(lab, moves, || Ok(()))
    });
}

#[test]
fn glusterfs_locks_on_a_brick_that_was_away_at_the_open() {
    run("glusterfs_locks_on_a_brick_that_was_away_at_the_open", "off", |lab| {
        let kolab = lab.host("kolab");
        stop_brick(lab, "a")?;
        let returns = || {
            volume(lab, "start imap0 force")?;
            soon(kolab, "test $(cat /var/log/glusterfs/*.log | grep -c 'client-0: Connected') -ge 2")?;
            cluster::healed(lab, PATIENCE)?;
            // A write has the client open the file on the brick.
            kolab.ok("touch /run/write && sleep 2 && rm /run/write")?;
            cluster::healed(lab, PATIENCE)
        };
        locks_late(lab, returns, || stop_brick(lab, "b"))
    });
}

#[test]
fn both_kinds_of_client_remove_one_sharded_file() {
    run("both_kinds_of_client_remove_one_sharded_file", "on", |lab| {
        let start = |host| Script::start(lab, host, host, CHURN, &format!("{SPOOL}/f"));
        let mut scripts = [start("kolab")?, start("gfs1")?];
        if !wait::until(PATIENCE, || !scripts.iter_mut().any(Script::runs)) {
            // No signal ends a call that a mount has begun.
            volume(lab, "stop imap0")?;
            bail!("the clients wait for each other");
        }
        scripts.into_iter().try_for_each(|script| script.finish(PATIENCE).map(drop))
    });
}
