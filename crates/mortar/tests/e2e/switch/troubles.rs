//! A switch that is refused, interrupted by a power cut, repeated and undone.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::{needs, wait};
use rustix::process::Signal;

use super::site::{GLUSTER, Site};
use crate::cluster;

const CREATE: &str = "create pair replica 2 gfs1:/srv/gfs/pair gfs2:/srv/gfs/pair";
const FILES: &str = "find /var/lib/glusterd /var/lib/mortar -type f | LC_ALL=C sort | xargs sha256sum";

pub(super) fn says(site: &Site, host: &str, words: &str, code: i32, wanted: &str) -> Result<()> {
    let (found, said) = site.mortar(host, words)?;
    ensure!(found == code && said.contains(wanted), "{host}# mortar {words}\n{said}(exit code {found})");
    Ok(())
}

fn troubled() -> Result<()> {
    let site = Site::start(&["gfs1", "gfs2"], &[CREATE])?;
    let (gfs1, gfs2) = (site.host("gfs1"), site.host("gfs2"));
    gfs1.ok(&format!("{GLUSTER} volume set pair cluster.server-quorum-type server"))?;
    let before = gfs1.ok(FILES)?;
    says(&site, "gfs1", "adopt --check --json", 2, "\"verdict\": \"stop\"")?;
    says(&site, "gfs1", "adopt --force", 2, "gluster volume reset pair cluster.server-quorum-type")?;
    ensure!(gfs1.ok(FILES)? == before, "a check or a refusal has changed a file");
    gfs1.ok(&format!("{GLUSTER} volume reset pair cluster.server-quorum-type force"))?;
    let writers = site.serve(&["pair"])?;

    // The power fails while adopt waits for the end of GlusterFS's healer. After the boot, Mortar starts without a pool.
    ensure!(gfs1.signal("--process-name glustershd", Signal::STOP) == 1, "GlusterFS's healer does not run");
    gfs1.install()?;
    let mut adopting = gfs1.spawn("exec mortar adopt")?;
    let has_ended = || gfs1.processes().iter().all(|(_, words)| !words.starts_with("glusterd"));
    ensure!(wait::until(Duration::from_secs(90), has_ended), "adopt does not end GlusterFS's daemon");
    gfs1.cut_power()?;
    adopting.wait()?;
    gfs1.restore_power()?;
    cluster::start_daemon(gfs1)?;
    says(&site, "gfs1", "adopt", 0, "Starting Mortar's daemon")?;
    // A release that is cut off leaves a volume without its `info`.
    gfs1.ok("mkdir -p /var/lib/glusterd/vols/half/bricks && touch /var/lib/glusterd/vols/half/bricks/gfs1:-half")?;
    says(&site, "gfs1", "adopt", 0, "Still to adopt, one after the other: gfs2.")?;
    says(&site, "gfs1", "volume set pair user.note x", 1, "GlusterFS still serves on gfs2")?;
    writers.go_on()?;

    // The host that has not been adopted gets a change, which the pool must not undo.
    gfs2.ok(&format!("{GLUSTER} volume set pair user.note later"))?;
    says(&site, "gfs2", "adopt --force", 2, "GlusterFS has changed it")?;
    site.release("gfs1", &["pair"])?;
    says(&site, "gfs1", "release", 0, "nothing to give back")?;
    site.peers_are_friends()?;
    let has_learned = || site.described("gfs1").is_ok_and(|said| said.contains("user.note: later"));
    ensure!(wait::until(Duration::from_secs(60), has_learned), "{}", site.described("gfs1")?);
    writers.go_on()?;
    writers.have_lost_nothing()?;
    site.healed("gfs1", &["pair"])
}

fn with_certificates() -> Result<()> {
    let site = Site::start(&["gfs1", "gfs2"], &[CREATE, "start pair"])?;
    let gfs1 = site.host("gfs1");
    site.healed("gfs1", &["pair"])?;
    ensure!(gfs1.signal("--brick-name", Signal::STOP) == 1, "GlusterFS's brick does not run");
    says(&site, "gfs1", "adopt --check", 1, "runs but does not answer")?;
    gfs1.signal("--brick-name", Signal::CONT);

    let new = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes";
    gfs1.ok(&format!(
        "set -e; cd /run; {new} -x509 -keyout ca.key -subj /CN=ca -out ca.pem; {new} -keyout own.key -subj /CN=gfs1 -out own.csr
         {GLUSTER} volume stop pair
         {GLUSTER} volume set pair ssl.own-cert /run/own.pem ssl.private-key /run/own.key ssl.ca-list /run/ca.pem server.ssl on"
    ))?;
    for (hash, code, wanted) in [("sha512", 2, "own.pem cannot be used"), ("sha384", 0, "")] {
        gfs1.ok(&format!("cd /run; openssl x509 -req -in own.csr -{hash} -CA ca.pem -CAkey ca.key -out own.pem"))?;
        says(&site, "gfs1", "adopt --check", code, wanted)?;
    }
    Ok(())
}

#[test]
fn a_silent_brick_and_an_unusable_certificate_are_in_the_way() {
    let wanted = cluster::with_glusterfs(&[&needs::LAB[..], &[needs::Need::Program("openssl", "openssl")]].concat());
    if needs::met("a_silent_brick_and_an_unusable_certificate_are_in_the_way", &wanted) {
        cluster::must(with_certificates());
    }
}

#[test]
fn a_switch_is_refused_cut_off_repeated_and_undone() {
    if needs::met("a_switch_is_refused_cut_off_repeated_and_undone", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(troubled());
    }
}
