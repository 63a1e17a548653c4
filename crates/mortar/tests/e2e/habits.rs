//! What admins of GlusterFS type and keep: any name of a host, blanks in values, their own groups of options, the daemon's socket,
//! several servers in fstab, project quotas.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::{tree, wait};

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

#[test]
fn a_line_of_fstab_with_several_servers_is_mounted_once() {
    if needs::met("a_line_of_fstab_with_several_servers_is_mounted_once", &needs::LAB) {
        must(several_servers());
    }
}

fn several_servers() -> Result<()> {
    let lab = cluster::imap0()?;
    let kolab = lab.host("kolab");
    kolab.ok(&format!("echo 'gfs1,gfs2:/imap0 {SPOOL} glusterfs defaults,_netdev 0 0' > /etc/fstab"))?;
    for _ in 0..2 {
        kolab.ok("mount -a")?;
        let sources = kolab.ok(&format!("findmnt --noheadings --output SOURCE --mountpoint {SPOOL}"))?;
        ensure!(sources == "gfs1,gfs2:/imap0\n", "mounted there: {sources}");
    }
    kolab.ok(&format!("echo mail > {SPOOL}/1.")).map(drop)
}

#[test]
fn a_symlink_is_made_in_a_directory_with_a_project_of_its_own() {
    let xfs = [Need::Program("mkfs.xfs", "xfsprogs"), Need::Program("xfs_io", "xfsprogs")];
    if needs::met("a_symlink_is_made_in_a_directory_with_a_project_of_its_own", &[&needs::LAB[..], &xfs].concat()) {
        must(project());
    }
}

/// The project's id alone makes XFS refuse links from outside, so no limit is set, and the kernel needs no quotas.
fn project() -> Result<()> {
    let lab = cluster::lab(1)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    gfs1.ok("truncate -s 512M /srv/xfs.img && mkfs.xfs -q /srv/xfs.img && mkdir /srv/xfs")?;
    if let Err(error) = gfs1.ok("mount -o loop /srv/xfs.img /srv/xfs") {
        needs::skip(&format!("a symlink in a project's directory: needs a kernel with XFS: {error}"));
        return Ok(());
    }
    gfs1.ok("gluster volume create imap0 gfs1:/srv/xfs/brick && gluster volume start imap0")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    kolab.ok(&format!("mkdir {SPOOL}/user && stat -f {SPOOL}"))?;
    gfs1.ok("xfs_io -c 'chproj 5' -c 'chattr +P' /srv/xfs/brick/user")?;
    says(gfs1, "cd /srv/xfs && ln -s there outside && ! ln -P outside brick/user/", "Invalid cross-device link")?;

    kolab.ok(&format!("ln -s inbox/1. {SPOOL}/user/latest && umount {SPOOL}"))?;
    says(gfs1, "readlink /srv/xfs/brick/user/latest", "inbox/1.")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    says(kolab, &format!("readlink {SPOOL}/user/latest"), "inbox/1.")
}

#[test]
fn scripts_find_pid_files_and_the_marks_of_a_new_brick() {
    if needs::met("scripts_find_pid_files_and_the_marks_of_a_new_brick", &needs::QUICK_LAB) {
        must(pid_files_and_marks());
    }
}

fn pid_files_and_marks() -> Result<()> {
    let lab = Lab::start(&Options::howto(1, Some(cluster::binary())))?;
    let gfs1 = lab.host("gfs1");
    let gluster = |words: &str| gfs1.ok(&format!("gluster --mode=script volume {words}"));
    let mark = |brick: &str, key: &str| -> Result<Vec<u8>> {
        let xattrs = tree::xattrs(&cluster::seen_from_outside(&lab, "gfs1", brick))?;
        let value = xattrs.into_iter().find(|(name, _)| *name == format!("trusted.afr.{key}"));
        Ok(value.map(|(_, value)| value.into_iter().skip(3).step_by(4).collect()).unwrap_or_default())
    };
    for (granular, wanted) in [("on", [1, 1, 1]), ("off", [0, 1, 1])] {
        gfs1.kill_all();
        gfs1.ok("rm -rf /var/lib/mortar/* /srv/gfs/[abc]")?;
        cluster::start_daemon(gfs1)?;
        gluster("create v replica 2 gfs1:/srv/gfs/a gfs1:/srv/gfs/b force")?;
        gluster(&format!("set v cluster.granular-entry-heal {granular} self-heal-daemon off build-pgfid on"))?;
        gluster("start v")?;
        gfs1.ok("grep -qa /srv/gfs/a /proc/$(cat /var/run/gluster/vols/v/gfs1-srv-gfs-a.pid)/cmdline")?;
        gluster("replace-brick v gfs1:/srv/gfs/b gfs1:/srv/gfs/c commit force")?;
        let marks = (mark("/srv/gfs/a", "v-client-1")?, mark("/srv/gfs/c", "dirty")?);
        ensure!(marks == (wanted.to_vec(), vec![0, 0, 1]), "with granular entry heal {granular}: {marks:?}");
    }
    Ok(())
}

#[test]
fn a_thin_image_that_is_larger_than_any_brick_leaves_its_brick() {
    if needs::met("a_thin_image_that_is_larger_than_any_brick_leaves_its_brick", &needs::QUICK_LAB) {
        must(thin_image());
    }
}

fn thin_image() -> Result<()> {
    let lab = cluster::lab(1)?;
    let gfs1 = lab.host("gfs1");
    let gluster = |words: &str| gfs1.ok(&format!("gluster --mode=script volume {words}"));
    gluster("create imap0 gfs1:/srv/gfs/a")?;
    gluster("start imap0")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    lab.host("kolab").ok(&format!("echo end | dd of={SPOOL}/image bs=1G seek=20 && umount {SPOOL}"))?;
    gluster("add-brick imap0 gfs1:/srv/gfs/b")?;
    gluster("remove-brick imap0 gfs1:/srv/gfs/a start")?;
    let is_committed =
        wait::until(Duration::from_secs(60), || gluster("remove-brick imap0 gfs1:/srv/gfs/a commit").is_ok());
    ensure!(is_committed, "{}", gluster("remove-brick imap0 gfs1:/srv/gfs/a status")?);
    says(gfs1, "tail -c 4 /srv/gfs/b/image", "end")
}

#[test]
fn an_emptied_folder_of_glusterd_makes_the_node_new() {
    if needs::met("an_emptied_folder_of_glusterd_makes_the_node_new", &needs::LAB) {
        must(emptied_folder());
    }
}

fn emptied_folder() -> Result<()> {
    let lab = Lab::start(&Options::howto(1, Some(cluster::binary())))?;
    let gfs1 = lab.host("gfs1");
    gfs1.ok("mkdir -p /var/lib/glusterd && rm -rf /var/lib/glusterd/* && glusterd")?;
    gfs1.ok("gluster volume create one gfs1:/srv/gfs/one && gluster volume start one")?;
    let stop = || {
        gfs1.ok("kill $(cat /run/mortar/mortard.pid)")?;
        ensure!(wait::until(Duration::from_secs(20), || gfs1.ok("test ! -e /run/mortar/mortard.pid").is_ok()));
        Ok(())
    };
    stop()?;
    gfs1.ok("rm -r /var/lib/glusterd/*")?;
    says(gfs1, "glusterd", "Its configuration is kept in /var/lib/mortar/former-1")?;
    says(gfs1, "gluster volume list", "No volumes present")?;

    // The way back, as `docs/stored.md` tells it.
    stop()?;
    gfs1.ok("cp -a /var/lib/mortar/former-1/. /var/lib/mortar && glusterd")?;
    says(gfs1, "gluster volume list", "one")
}

#[test]
fn a_mount_follows_its_volume_through_options_shrinking_and_removal() {
    if needs::met("a_mount_follows_its_volume_through_options_shrinking_and_removal", &needs::LAB) {
        must(life_of_a_volume());
    }
}

fn life_of_a_volume() -> Result<()> {
    let lab = cluster::lab(1)?;
    let gfs1 = lab.host("gfs1");
    let volume = |line: &str| gfs1.ok(&format!("gluster --mode=script volume {line}"));
    let bricks = |names: &[&str]| names.iter().map(|name| format!("gfs1:/srv/gfs/{name} ")).collect::<String>();
    volume(&format!("create v replica 2 {} force", bricks(&["a", "b", "c", "d", "e", "f"])))?;
    volume("set v storage.create-mask 0644 cluster.self-heal-daemon off")?;
    volume("start v")?;
    gfs1.ok("mkdir -p /mnt/v && mount -t glusterfs gfs1:/v /mnt/v")?;

    // The later of these changes would be answered before the bricks have them.
    let modes = gfs1.ok("cd /mnt/v && for n in $(seq 20); do touch $n; chmod 777 $n; stat -c %a $n; done | sort -u")?;
    ensure!(modes.trim() == "644", "the mount shows modes that the mask forbids: {modes}");

    let leaving = bricks(&["c", "d", "e", "f"]);
    volume(&format!("remove-brick v {leaving} start"))?;
    let is_done = || volume(&format!("remove-brick v {leaving} status")).is_ok_and(|text| text.contains("completed"));
    ensure!(wait::until(Duration::from_secs(60), is_done), "two replica sets do not leave at once");
    volume(&format!("remove-brick v {leaving} commit"))?;
    gfs1.ok("test $(ls /srv/gfs/a | wc -l) = 20")?;

    // Without a healer, a lookup heals its name before it returns.
    gfs1.ok("kill $(cat /run/mortar/vols/v/gfs1-srv-gfs-b.pid)")?;
    let is_offline = || volume("status v gfs1:/srv/gfs/b --xml").is_ok_and(|text| text.contains("<status>0"));
    ensure!(wait::until(Duration::from_secs(20), is_offline), "the brick does not end");
    gfs1.ok("ln -s 1 /mnt/v/link && umount /mnt/v")?;
    volume("start v force")?;
    gfs1.ok("mount -t glusterfs gfs1:/v /mnt/v && stat /mnt/v/link && stat /srv/gfs/b/link")?;

    volume("stop v")?;
    volume("delete v")?;
    volume(&format!("create v {}", bricks(&["new"])))?;
    volume("start v")?;
    let is_written = || gfs1.ok("touch /mnt/v/late").is_ok();
    ensure!(!wait::until(Duration::from_secs(5), is_written), "the mount writes to another volume of the same name");
    says(gfs1, "! touch /mnt/v/late 2>&1", "Transport endpoint is not connected")
}
