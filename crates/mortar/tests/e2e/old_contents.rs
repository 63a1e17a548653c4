//! A brick comes back with stale contents: by `add-brick`, and from a backup of its disk. The stale contents never win
//! a heal and are never read.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::{needs, wait};

use crate::cluster::{self, SPOOL};

const HEAL_LIMIT: Duration = Duration::from_secs(120);
const START_LIMIT: Duration = Duration::from_secs(30);

/// Checks that the mount shows `text` in the file `c`, and does not list `gone`.
fn shows(lab: &Lab, text: &str) -> Result<()> {
    let found = lab.host("kolab").ok(&format!("cat {SPOOL}/c; ls {SPOOL}"))?;
    ensure!(
        found.lines().next() == Some(text) && !found.contains("gone"),
        "wanted {text:?}, and no \"gone\":\n{found}"
    );
    Ok(())
}

/// Checks that the mount keeps showing `text` while the brick starts and is healed.
fn comes_back(lab: &Lab, text: &str) -> Result<()> {
    let gfs1 = lab.host("gfs1");
    let mut wrong = None;
    let is_up = wait::until(START_LIMIT, || {
        wrong = shows(lab, text).err();
        let status = gfs1.ok("gluster volume status imap0").unwrap_or_default();
        let bricks: Vec<&str> = status.lines().filter(|line| line.starts_with("Brick gfs")).collect();
        wrong.is_some() || bricks.len() == 2 && bricks.iter().all(|line| line.contains(" Y "))
    });
    ensure!(is_up, "the brick does not start\n{}", cluster::logs(lab.host("gfs2")));
    wrong.map_or(Ok(()), Err)?;
    for _ in 0..20 {
        shows(lab, text)?;
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster::healed(lab, HEAL_LIMIT)?;
    shows(lab, text)?;
    // A brick that is added again gets a new number, so changelogs against its old one stay.
    cluster::bricks_are_identical_without(lab, Some("imap0-client-1"))
}

fn old_contents_lose() -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
    kolab.ok(&format!(
        "cd {SPOOL}; echo old-and-longer > c; echo x > gone; mkdir d; head -c 3000000 /dev/urandom > d/large"
    ))?;
    gfs1.ok("gluster --mode=script volume remove-brick imap0 replica 1 gfs2:/srv/gfs/brick force")?;
    kolab.ok(&format!("cd {SPOOL}; echo later > c; rm gone; echo new > d/new"))?;
    gfs1.ok("gluster --mode=script volume add-brick imap0 replica 2 gfs2:/srv/gfs/brick force")?;
    comes_back(&lab, "later").context("after add-brick")?;

    gfs2.kill_all();
    gfs2.ok("cp -a /srv/gfs/brick /srv/gfs/backup")?;
    cluster::start_daemon(gfs2)?;
    cluster::healed(&lab, HEAL_LIMIT)?;
    kolab.ok(&format!("cd {SPOOL}; echo latest > c; echo y > d/newer; rm d/new"))?;
    cluster::healed(&lab, HEAL_LIMIT)?;
    gfs2.kill_all();
    gfs2.ok("rm -rf /srv/gfs/brick && mv /srv/gfs/backup /srv/gfs/brick")?;
    cluster::start_daemon(gfs2)?;
    comes_back(&lab, "latest").context("after the backup was put back")
}

#[test]
fn old_contents_of_a_brick_lose_however_they_come_back() {
    if needs::met("old_contents_of_a_brick_lose_however_they_come_back", &needs::LAB) {
        cluster::must(old_contents_lose());
    }
}
