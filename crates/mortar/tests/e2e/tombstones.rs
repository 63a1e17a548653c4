//! What was removed while a copy was away does not come back under a name that only this copy has.

use anyhow::Result;
use mortar_testkit::needs::{self, Need};

use crate::cluster::{self, SPOOL, Systems, must};
use crate::steps::{PATIENCE, in_fresh_mount, run, soon, started, stop_brick, volume};

#[test]
fn a_removed_file_stays_away_although_one_copy_has_it_in_another_directory() {
    run("a_removed_file_stays_away_although_one_copy_has_it_in_another_directory", || {
        let lab = started("replica 3 @a @b @c")?;
        let gfs1 = lab.host("gfs1");
        in_fresh_mount(&lab, "mkdir new cur && echo 1 > new/removed && echo 2 > new/kept && ln new/kept cur/")?;
        stop_brick(&lab, "c")?;
        // As after a power cut of all, only c has kept a rename.
        gfs1.ok("cd /srv/gfs && mv c/new/removed c/cur/")?;
        in_fresh_mount(&lab, "rm new/removed new/kept")?;
        // A file that has lost only one name to a client is restored if the bricks lose the other.
        gfs1.ok("cd /srv/gfs && for brick in a b; do rm $(find $brick -samefile $brick/cur/kept); done")?;
        volume(&lab, "start imap0 force")?;
        soon(
            gfs1,
            "gluster volume heal imap0 full && test -e /srv/gfs/a/cur/kept && test ! -e /srv/gfs/c/cur/removed",
        )?;
        in_fresh_mount(&lab, "test \"$(find . -type f)\" = ./cur/kept")
    });
}

#[test]
fn an_outdated_accusation_brings_no_removed_tree_back() {
    run("an_outdated_accusation_brings_no_removed_tree_back", || {
        let lab = started("replica 3 @a @b @c")?;
        let gfs1 = lab.host("gfs1");
        in_fresh_mount(&lab, "mkdir -p top/tree && echo 1 > top/tree/mail")?;
        stop_brick(&lab, "c")?;
        // As if a and b had been healed without c. The heal then merges the three copies.
        gfs1.ok("for n in 0 1; do \
            setfattr -n trusted.afr.imap0-client-$n -v 0x000000000000000000000001 /srv/gfs/c/top; done")?;
        in_fresh_mount(&lab, "rm -r top/tree")?;
        volume(&lab, "start imap0 force")?;
        cluster::healed(&lab, PATIENCE)?;
        gfs1.ok("! find /srv/gfs/[abc]/top -mindepth 1 | grep .").map(drop)
    });
}

#[test]
fn a_mail_that_glusterfs_has_removed_does_not_come_back_empty() {
    let wanted = cluster::with_glusterfs(&[&needs::LAB[..], &[Need::Program("nft", "nftables")]].concat());
    if needs::met("a_mail_that_glusterfs_has_removed_does_not_come_back_empty", &wanted) {
        must(does_not_come_back_empty());
    }
}

fn does_not_come_back_empty() -> Result<()> {
    let lab = cluster::imap0_of(Systems::THEIR_CLIENT)?;
    let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
    // The test empties a file in a brick's folder.
    volume(&lab, "bitrot imap0 disable")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    kolab.ok(&format!("cd {SPOOL} && mkdir cur && echo 1 | tee cur/unfilled cur/whole && sync cur/* cur"))?;
    gfs2.ok("gluster volume set imap0 cluster.self-heal-daemon off")?;
    let refusal = format!("type filter hook input priority 0; ip saddr {} ip protocol tcp", kolab.address());
    gfs2.ok(&format!("nft 'table ip cut {{ chain in {{ {refusal} reject with tcp reset; }}; }}'"))?;
    kolab.ok(&format!("stat -f {SPOOL} && rm {SPOOL}/cur/* && umount {SPOOL}"))?;
    // As if the client had failed before its accusation, while a heal had made one of the files and not yet filled it.
    gfs1.ok("setfattr -x trusted.afr.imap0-client-1 /srv/gfs/brick/cur")?;
    gfs2.ok(": >/srv/gfs/brick/cur/unfilled && gluster volume set imap0 cluster.self-heal-daemon on")?;
    soon(gfs1, "gluster volume heal imap0 full && test -s /srv/gfs/brick/cur/whole")?;
    soon(gfs2, "test ! -e /srv/gfs/brick/cur/unfilled")?;
    gfs1.ok("test ! -e /srv/gfs/brick/cur/unfilled").map(drop)
}
