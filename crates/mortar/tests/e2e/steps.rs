//! Steps of tests on the volume `imap0`, whose commands run on gfs1.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, SPOOL};

pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

/// Runs `gluster volume WORDS` on gfs1. `@` stands for the folder of its bricks.
pub(crate) fn volume(lab: &Lab, words: &str) -> Result<String> {
    lab.host("gfs1").ok(&format!("gluster --mode=script volume {} 2>&1", words.replace('@', "gfs1:/srv/gfs/")))
}

pub(crate) fn soon(host: &Host, command: &str) -> Result<()> {
    let holds = || host.ok(command).inspect_err(|_| std::thread::sleep(Duration::from_millis(300))).is_ok();
    ensure!(wait::until(PATIENCE, holds), "{:?}\n{}", host.ok(command), cluster::logs(host));
    Ok(())
}

pub(crate) fn started(bricks: &str) -> Result<Lab> {
    let lab = cluster::lab(1)?;
    volume(&lab, &format!("create imap0 {bricks} force"))?;
    volume(&lab, "start imap0")?;
    Ok(lab)
}

/// Runs a command in a new mount, and waits for the end of the mount's process. That outlives `umount` while it hands its
/// changes over, and would accuse a brick that the test stops meanwhile.
pub(crate) fn in_fresh_mount(lab: &Lab, command: &str) -> Result<()> {
    let kolab = lab.host("kolab");
    let before = kolab.processes();
    cluster::mount_at(lab, "kolab", SPOOL)?;
    let mut own = kolab.processes();
    own.retain(|process| !before.contains(process));
    kolab.ok(&format!("(cd {SPOOL} && {command}) && umount {SPOOL}"))?;
    let has_ended = || !kolab.processes().iter().any(|process| own.contains(process));
    ensure!(wait::until(PATIENCE, has_ended), "the mount does not end: {own:?}\n{}", cluster::logs(kolab));
    Ok(())
}

pub(crate) fn run(test: &str, work: impl FnOnce() -> Result<()>) {
    if needs::met(test, &needs::LAB) {
        cluster::must(work());
    }
}

/// Stops the process of a brick on gfs1 in a way that its daemon takes for intended.
pub(crate) fn stop_brick(lab: &Lab, name: &str) -> Result<()> {
    let status = format!("gluster volume status imap0 gfs1:/srv/gfs/{name} | grep ^Brick");
    lab.host("gfs1").ok(&format!("kill $({status} | awk '{{print $NF}}')"))?;
    soon(lab.host("gfs1"), &format!("{status} | grep -w N"))
}
