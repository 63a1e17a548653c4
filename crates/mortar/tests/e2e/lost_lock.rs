//! A host that holds a lock is cut off: the lock must pass to a host that waits for it, and the first owner must be told.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;
use rustix::process::Signal;

use crate::cluster::{self, SPOOL, must};
use crate::script::Script;
use crate::{steps, witness};

/// Bricks give the client up after about 6 s. The rest is a margin for a busy machine.
const PASSES_WITHIN: Duration = Duration::from_secs(60);

const HOLDER: &str = "
import errno, fcntl, os, sys, time
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.lockf(file, fcntl.LOCK_EX)
os.write(file, b'first ')
os.fsync(file)
print('holds', flush=True)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.05)
try:
    os.pwrite(file, b'stale', 0)
    sys.exit('the owner of a lost lock has written')
except OSError as error:
    assert error.errno == errno.EBADFD, error
fcntl.lockf(file, fcntl.LOCK_UN)
fcntl.lockf(file, fcntl.LOCK_EX)
assert os.pread(file, 100, 0) == b'first second'
";

const WAITER: &str = "
import fcntl, os, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_APPEND)
try:
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    sys.exit('the lock has two owners')
except BlockingIOError:
    print('waits', flush=True)
fcntl.lockf(file, fcntl.LOCK_EX)
os.write(file, b'second')
os.fsync(file)
print(os.pread(file, 100, 0).decode())
";

fn wanted() -> Vec<Need> {
    [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat()
}

#[test]
fn the_lock_of_a_host_that_is_cut_off_passes_on() {
    if needs::met("the_lock_of_a_host_that_is_cut_off_passes_on", &wanted()) {
        must(passes_on(|_| Ok(())));
    }
}

#[test]
fn a_host_learns_of_its_lost_lock_although_all_servers_have_lost_power_since() {
    if needs::met("a_host_learns_of_its_lost_lock_although_all_servers_have_lost_power_since", &wanted()) {
        must(passes_on(|lab| {
            let servers = ["gfs1", "gfs2"].map(|name| lab.host(name));
            servers.iter().try_for_each(|server| server.cut_power())?;
            for server in servers {
                server.restore_power()?;
                cluster::start_daemon(server)?;
            }
            cluster::healed(lab, PASSES_WITHIN)
        }));
    }
}

fn says(script: &Script, word: &str) -> Result<()> {
    ensure!(wait::until(PASSES_WITHIN, || script.output().contains(word)), "no {word:?} in: {}", script.output());
    Ok(())
}

/// `meanwhile` runs after the second owner has ended, and before the first one is back.
fn passes_on(meanwhile: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    let kolab = lab.host("kolab");
    pass_on(&lab, ["kolab", "gfs2"], || kolab.link(false), || meanwhile(&lab).and_then(|()| kolab.link(true)))
}

/// Has the first of `hosts` take a lock, which the second one gets and gives back between `cut` and `mend`.
fn pass_on(
    lab: &Lab,
    hosts: [&str; 2],
    cut: impl FnOnce() -> Result<()>,
    mend: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let file = format!("{SPOOL}/mbox");
    let go_on = lab.dir().join("go-on");
    let holder = Script::start(lab, hosts[0], "holder", HOLDER, &format!("{file} {}", go_on.display()))?;
    says(&holder, "holds")?;
    let waiter = Script::start(lab, hosts[1], "waiter", WAITER, &file)?;
    says(&waiter, "waits")?;

    cut()?;
    let began = Instant::now();
    let said = waiter.finish(PASSES_WITHIN);
    eprintln!("the waiter ends {:?} after the cut", began.elapsed());
    mend()?;
    let said = said?;
    ensure!(said == "waits\nfirst second\n", "{said}");
    std::fs::write(go_on, "")?;
    holder.finish(PASSES_WITHIN).map(drop)
}

/// The restarted brick has granted the lock to nobody else, and is the only one that the holder reaches.
#[test]
fn a_brick_that_was_fenced_while_a_lock_passed_on_does_not_prove_the_lock() {
    const CUT: &str = "nft 'table ip cut { chain in { type filter hook input priority 0; ip saddr gfs2 drop; }; }'";
    let wanted = [wanted(), vec![Need::Program("nft", "nftables")]].concat();
    if needs::met("a_brick_that_was_fenced_while_a_lock_passed_on_does_not_prove_the_lock", &wanted) {
        must(witness::mounted().and_then(|lab| {
            let gfs1 = lab.host("gfs1");
            cluster::mount_at(&lab, "gfs3", SPOOL)?;
            let cut = || {
                gfs1.kill_all();
                lab.host("kolab").ok(CUT).map(drop)
            };
            pass_on(&lab, ["kolab", "gfs3"], cut, || {
                cluster::start_daemon(gfs1)?;
                // This succeeds once gfs1 is healed and may serve alone.
                steps::soon(lab.host("kolab"), &format!("echo mail | dd of={SPOOL}/1. conv=fsync"))
            })
        }));
    }
}

/// The holder's connection to its own server's brick lasts, and that brick keeps the lock.
#[test]
fn a_mount_that_stood_still_while_its_server_was_cut_off_learns_of_its_lost_lock() {
    if needs::met("a_mount_that_stood_still_while_its_server_was_cut_off_learns_of_its_lost_lock", &wanted()) {
        must(witness::mounted().and_then(|lab| {
            let gfs1 = lab.host("gfs1");
            cluster::mount_at(&lab, "gfs1", SPOOL)?;
            let cut = || signal_mount(gfs1, Signal::STOP).and_then(|()| gfs1.link(false));
            pass_on(&lab, ["gfs1", "kolab"], cut, || {
                let healed = gfs1.link(true).and_then(|()| cluster::healed(&lab, PASSES_WITHIN));
                signal_mount(gfs1, Signal::CONT).and(healed)
            })
        }));
    }
}

fn signal_mount(host: &Host, signal: Signal) -> Result<()> {
    ensure!(host.signal("mount", signal) == 1, "not one mount: {:?}", host.processes());
    Ok(())
}
