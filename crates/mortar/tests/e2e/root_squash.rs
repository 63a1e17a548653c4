//! A user works with private files on a volume that squashes root, as which a mount takes its own steps.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, must};
use crate::script::Script;
use crate::steps;

const LIMIT: Duration = Duration::from_secs(120);

/// Works through the same descriptors after each event.
const USER: &str = "
import fcntl, os, sys, time
home, events = sys.argv[1], os.open(sys.argv[2], os.O_RDONLY)
os.setgid(1000); os.setuid(1000); os.umask(0o077); os.chdir(home)
folder, files = os.open('.', os.O_RDONLY), [os.open(f'f{n}', os.O_RDWR | os.O_CREAT, (0o400, 0o600)[n % 2]) for n in range(12)]
fcntl.lockf(files[0], fcntl.LOCK_EX)
for event in range(4):
    while os.fstat(events).st_size < event:
        time.sleep(0.05)
    for n, file in enumerate(files):
        os.pwrite(file, b'xy', event); os.ftruncate(file, event + 1); os.fsync(file)
        os.mkdir(f'd{n}', (0, 0o700)[n % 2]); os.rmdir(f'd{n}')
        open(f'g{n}', 'w').close()
        os.rename(f'f{n}', f'g{n}'); os.link(f'g{n}', f'f{n}'); os.unlink(f'g{n}')
        assert os.stat(f'f{n}').st_size == event + 1
    os.fchmod(files[1], 0o4700); os.pwrite(files[1], b'x', 0)
    assert os.fstat(files[1]).st_mode & 0o7777 == 0o700
    os.fsync(folder)
    assert len(os.listdir()) == len(files), os.listdir()
    print('worked', event, flush=True)
";

const EVENTS: [&str; 3] = [
    "gluster volume set imap0 cluster.eager-lock off",
    "gluster --mode=script volume stop imap0 && gluster volume start imap0",
    "gluster --mode=script volume add-brick imap0 gfs1:/srv/gfs/more gfs2:/srv/gfs/more force \
     && gluster volume rebalance imap0 start force \
     && while gluster volume rebalance imap0 status | grep -q 'in progress'; do sleep 0.2; done",
];

#[test]
fn private_files_outlast_changes_of_a_volume_that_squashes_root() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat();
    if needs::met("private_files_outlast_changes_of_a_volume_that_squashes_root", &wanted) {
        must(private_files());
    }
}

fn private_files() -> Result<()> {
    let lab = cluster::imap0()?;
    let (kolab, gfs1) = (lab.host("kolab"), lab.host("gfs1"));
    let (home, events) = (format!("{SPOOL}/home"), format!("{}/events", lab.dir().display()));
    cluster::mount_with(&lab, "kolab", SPOOL, "hard")?;
    kolab.ok(&format!("install -d -m 700 -o 1000 -g 1000 {home} && touch {events}"))?;
    gfs1.ok("gluster volume set imap0 server.root-squash on")?;
    let user = Script::start(&lab, "kolab", "user", USER, &format!("{home} {events}"))?;
    for (done, event) in EVENTS.iter().enumerate() {
        let has_worked = || user.output().contains(&format!("worked {done}"));
        wait::until(LIMIT, || has_worked() || user.output().contains("Error"));
        ensure!(has_worked(), "{}", user.output());
        gfs1.ok_within(LIMIT, &format!("{event} && echo >> {events}"))?;
    }
    user.finish(LIMIT)?;
    for forbidden in ["touch new", "mv f1 f2", "rm -f f3", "echo x | dd of=f4 conv=fsync"] {
        let done = kolab.run(&format!("cd {home} && {forbidden}"))?;
        ensure!(!done.status.success(), "root may {forbidden}");
    }
    kolab.ok(&format!("setpriv --reuid 1000 --regid 1000 --clear-groups chmod 777 {home} && umount {SPOOL}"))?;
    cluster::mount_with(&lab, "kolab", SPOOL, "hard")?;
    for forbidden in ["cat f5", "mknod null c 1 3"] {
        let done = kolab.run(&format!("cd {home} && {forbidden}"))?;
        ensure!(!done.status.success(), "root may {forbidden}");
    }
    Ok(())
}

/// Changes large private files in every way until the event.
const CHANGER: &str = "
import os, sys
home, event = sys.argv[1:]
os.setgid(1000); os.setuid(1000); os.chdir(home)
files = [os.open(f'f{n}', os.O_RDWR | os.O_CREAT, 0o600) for n in range(8)]
for file in files:
    os.write(file, b'x' * (16 << 20)); os.fsync(file)
print('filled', flush=True)
while not os.path.exists(event):
    for n, file in enumerate(files):
        os.setxattr(file, 'user.a', b'1'); os.removexattr(file, 'user.a'); os.fchmod(file, 0o640)
        os.truncate(f'f{n}', 16 << 20); os.utime(file); os.fsync(file)
";

#[test]
fn a_user_changes_files_that_move_on_a_volume_that_squashes_root() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat();
    if needs::met("a_user_changes_files_that_move_on_a_volume_that_squashes_root", &wanted) {
        must(moving_files());
    }
}

fn moving_files() -> Result<()> {
    let lab = steps::started("@a @b")?;
    let (home, event) = (format!("{SPOOL}/home"), format!("{}/event", lab.dir().display()));
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    lab.host("kolab").ok(&format!("install -d -m 700 -o 1000 -g 1000 {home}"))?;
    steps::volume(&lab, "set imap0 server.root-squash on")?;
    let user = Script::start(&lab, "kolab", "user", CHANGER, &format!("{home} {event}"))?;
    ensure!(wait::until(LIMIT, || user.output().contains("filled")), "{}", user.output());
    steps::volume(&lab, "remove-brick imap0 @b start")?;
    steps::soon(lab.host("gfs1"), "gluster volume remove-brick imap0 gfs1:/srv/gfs/b status | grep completed")?;
    std::fs::write(&event, "")?;
    user.finish(LIMIT).map(drop)
}
