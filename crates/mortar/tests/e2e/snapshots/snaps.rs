//! `.snaps` on Mortar's mounts, and the schedule that fills it.

use mortar_testkit::lab::Host;

use super::*;

pub(super) fn comes_true(host: &Host, line: &str) -> Result<()> {
    wait::until(PATIENCE, || host.ok(line).is_ok());
    host.ok(line).map(drop)
}

#[test]
fn a_user_fetches_a_deleted_mail_from_snaps() {
    if needs::met("a_user_fetches_a_deleted_mail_from_snaps", &needs::LAB) {
        must(fetch());
    }
}

fn fetch() -> Result<()> {
    let lab = volume(3, "replica 2 gfs{1,2}:/srv/gfs/a gfs{1,2}:/srv/gfs/b")?;
    let (gfs1, gfs3, kolab) = (lab.host("gfs1"), lab.host("gfs3"), lab.host("kolab"));
    let as_anna =
        |line: &str| format!("cd /mnt/v/anna && setpriv --reuid 1000 --regid 1000 --clear-groups sh -ec '{line}'");
    kolab.ok("cd /mnt/v && install -d -o 1000 anna && (umask 077 && echo hidden >anna/secret) && ! ls .snaps")?;
    kolab.ok(&as_anna("mkdir -p box/sub; echo mail >box/1.; head -c 3M /dev/urandom >box/sub/2."))?;
    let before = kolab.ok(&format!("cd /mnt/v/anna/box && {PRINT}"))?;
    gluster(&lab, "volume set imap0 features.uss on")?;
    comes_true(kolab, "test -d /mnt/v/anna/.snaps && ! test -e /mnt/v/anna/.snaps/s && ls /mnt/v/anna/.snaps")?;
    take(&lab, "s")?;
    kolab.ok("cd /mnt/v/anna && rm -r box/* && mkdir later && chmod 644 secret")?;
    says(kolab, &as_anna("ls .snaps; cp -a box/.snaps/s/. box; cat box/1."), "s\nmail")?;
    for path in ["anna/box/.snaps/s", "anna/.snaps/s/box", ".snaps/s/anna/box"] {
        ensure!(kolab.ok(&format!("cd /mnt/v/{path} && {PRINT}"))? == before, "{path} differs");
    }
    says(kolab, &as_anna("! cat .snaps/s/secret 2>&1"), "Permission denied")?;
    says(kolab, "! rm /mnt/v/.snaps/s/anna/box/1.", "Read-only")?;
    kolab.ok(
        "cd /mnt/v/anna && test -z \"$(ls later/.snaps)\" && ! ls -A | grep snaps && ! mv later .snaps && df .snaps/s",
    )?;
    kolab.ok(
        "mkdir -p /mnt/box && mount -t glusterfs gfs2:/imap0/anna/box /mnt/box && cmp /mnt/box/{.snaps/s/,}sub/2.",
    )?;

    // A mount of a snapshot takes a path as it was then. What was moved into a host's folder brings no past along.
    kolab.ok("cd /mnt/v && mkdir -p {cur,next,www,private/dir} && for dir in cur next private/dir; do echo $dir >$dir/f; done")?;
    take(&lab, "p")?;
    kolab.ok("cd /mnt/v && mv cur old && mv next cur && rm private/dir/f && mv private/dir www")?;
    let mount = |path: &str| format!("mkdir -p /mnt/p && mount -t glusterfs gfs1:{path} /mnt/p");
    says(kolab, &format!("{} && cat /mnt/p/f && umount /mnt/p", mount("/snaps/p/imap0/cur")), "cur")?;
    kolab.ok(&format!("! ({})", mount("/snaps/p/imap0/old")))?;
    gfs1.ok("mortar client allow kolab imap0:/www")?;
    kolab
        .ok(&format!("{} && ! cat /mnt/p/.snaps/p/f && ls /mnt/p/.snaps && umount /mnt/p", mount("/imap0/www/dir")))?;
    gfs1.ok("mortar client allow kolab imap0")?;
    gluster(&lab, "snapshot delete p")?;
    comes_true(kolab, "ls /mnt/v/anna")?;

    gfs1.ok("mortar snapshot schedule imap0 hourly 2 daily 3")?;
    comes_true(kolab, "cat /mnt/v/anna/.snaps/auto-imap0_GMT-*/secret")?;
    says(gfs1, "mortar status; true", "2 hourly, 3 daily")?;
    refuses(&lab, "snapshot config imap0 snap-max-hard-limit 5", "would need 6 snapshots")?;
    kolab.ok("mkdir -p /mnt/s && mount -t glusterfs gfs1:/snaps/s/imap0 /mnt/s")?;
    gluster(&lab, "snapshot delete s")?;
    kolab.ok("! cat /mnt/s/anna/secret && umount /mnt/s && sleep 5")?;
    gfs1.ok("! mortar status | grep disk-errors")?;
    comes_true(kolab, "! ls /mnt/v/anna/.snaps | grep -x s")?;

    // The server that the mount names dies, and another member leads.
    take(&lab, "last")?;
    gfs1.kill_all();
    says(kolab, "cat /mnt/v/anna/box/.snaps/last/1.", "mail")?;
    comes_true(gfs3, "gluster --mode=script snapshot delete volume imap0")?;
    comes_true(gfs3, "gluster snapshot list | grep auto-imap0")
}
