//! What admins of GlusterFS type and keep: any name of a host, blanks in values, their own groups of options, the daemon's socket.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Host;
use mortar_testkit::{needs, wait};

use crate::cluster::{self, SPOOL, System, must};

/// What a command that succeeds says on both of its outputs.
fn said(host: &Host, line: &str) -> Result<String> {
    host.ok(&format!("{line} 2>&1"))
}

fn says(host: &Host, line: &str, words: &str) -> Result<()> {
    let text = said(host, line)?;
    ensure!(text.contains(words), "{line} does not say {words:?}:\n{text}");
    Ok(())
}

#[test]
fn a_brick_is_found_by_every_name_of_its_host() {
    if needs::met("a_brick_is_found_by_every_name_of_its_host", &needs::LAB) {
        must(names());
    }
}

fn names() -> Result<()> {
    let lab = cluster::imap0()?;
    let gfs1 = lab.host("gfs1");
    for host in ["GFS2".to_owned(), lab.host("gfs2").address().to_string()] {
        for command in ["status imap0", "top imap0 open brick", "heal imap0 statistics heal-count replica"] {
            says(gfs1, &format!("gluster volume {command} {host}:/srv/gfs/brick"), "gfs2:/srv/gfs/brick")?;
        }
        gfs1.ok(&format!("gluster volume log imap0 rotate {host}:/srv/gfs/brick"))?;
        gfs1.ok(&format!("gluster volume heal imap0 split-brain source-brick {host}:/srv/gfs/brick"))?;
    }
    says(gfs1, "! gluster volume status imap0 kolab:/srv/gfs/brick", "No brick kolab:/srv/gfs/brick")
}

#[test]
fn options_are_set_as_admins_are_used_to() {
    if needs::met("options_are_set_as_admins_are_used_to", &needs::LAB) {
        must(options());
    }
}

fn options() -> Result<()> {
    let lab = cluster::lab(3)?;
    cluster::create_imap0(&lab, System::Mortar)?;
    let gfs1 = lab.host("gfs1");
    gfs1.ok("gluster peer probe gfs3 && gluster volume set imap0 cluster.quorum-type witness")?;
    let has = |option: &str| says(gfs1, "gluster volume info imap0", &format!("\n{option}\n"));

    says(gfs1, "gluster volume set imap0 group virt", "cluster.quorum-type stays as it is")?;
    has("cluster.quorum-type: witness")?;
    has("network.ping-timeout: 20")?;

    gfs1.ok("gluster volume set imap0 auth.allow '10.*, 127.0.0.1,' performance.cache-size '1 GB'")?;
    has("auth.allow: 10.*,127.0.0.1")?;
    has("performance.cache-size: 1GB")?;

    for (folder, seconds) in [("glusterd", 7), ("mortar", 8)] {
        let groups = format!("/var/lib/{folder}/groups");
        gfs1.ok(&format!("mkdir -p {groups} && echo network.ping-timeout={seconds} > {groups}/own"))?;
        gfs1.ok("gluster volume set imap0 group own")?;
        has(&format!("network.ping-timeout: {seconds}"))?;
    }
    says(gfs1, "gluster volume reset imap0", "no witness now")
}

#[test]
fn the_daemon_answers_on_the_socket_of_glusterd() {
    if needs::met("the_daemon_answers_on_the_socket_of_glusterd", &cluster::with_glusterfs(&needs::LAB)) {
        must(socket());
    }
}

fn socket() -> Result<()> {
    const SOCKET: &str = "/var/run/glusterd.socket";
    let lab = cluster::imap0()?;
    let gfs1 = lab.host("gfs1");
    says(gfs1, &format!("gluster --glusterd-sock={SOCKET} volume list"), "imap0")?;

    // Copy GlusterFS's client: on the server, `/usr/sbin/glusterfs` is Mortar.
    let theirs = lab.dir().join("glusterfs");
    std::fs::copy("/usr/sbin/glusterfs", &theirs)?;
    // GlusterFS forgets a transport that is named before the server.
    let words = format!("--volfile-server={SOCKET} --volfile-server-transport=unix --volfile-id=imap0");
    gfs1.ok(&format!("mkdir /run/spool && {} {words} /run/spool", theirs.display()))?;
    says(gfs1, "echo mail > /run/spool/1. && umount /run/spool && cat /srv/gfs/brick/1.", "mail")?;
    says(gfs1, &format!("glusterfs {words} /run/spool && cat /run/spool/1. && umount /run/spool"), "mail")?;

    gfs1.ok("pid=$(cat /run/mortar/mortard.pid) && kill $pid && while test -e /proc/$pid/exe; do sleep 0.1; done")?;
    gfs1.ok(&format!("! test -L {SOCKET}")).map(drop)
}

#[test]
fn a_full_heal_puts_back_what_was_deleted_in_a_running_brick() {
    if needs::met("a_full_heal_puts_back_what_was_deleted_in_a_running_brick", &needs::LAB) {
        must(deleted());
    }
}

fn deleted() -> Result<()> {
    const COMPARED: &str = "cat /srv/gfs/brick/user/inbox/1. /srv/gfs/brick/other/2.";
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let (kolab, gfs2) = (lab.host("kolab"), lab.host("gfs2"));
    kolab.ok(&format!("cd {SPOOL} && mkdir -p user/inbox other && echo one > user/inbox/1. && echo two > other/2."))?;
    kolab.ok(&format!("stat -f {SPOOL}"))?;
    for victim in ["user", "*"] {
        gfs2.ok(&format!("{COMPARED} && rm -rf /srv/gfs/brick/{victim} && gluster volume heal imap0 full"))?;
        let is_back = || gfs2.ok(COMPARED).is_ok_and(|text| text == "one\ntwo\n");
        ensure!(wait::until(Duration::from_secs(60), is_back), "after rm -rf {victim}: {:?}", gfs2.ok(COMPARED));
    }
    Ok(())
}
