//! Commands that would lose data are refused, and each refusal has a way on.

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;

use crate::cluster::{self, SPOOL};
use crate::steps::{PATIENCE, in_fresh_mount, run, soon, started, stop_brick, volume};

fn refused(outcome: Result<String>, why: &str) -> Result<()> {
    ensure!(outcome.as_ref().is_err_and(|said| format!("{said:#}").contains(why)), "wanted {why:?}: {outcome:?}");
    Ok(())
}

#[test]
fn the_only_good_copy_stays_in_its_set() {
    run("the_only_good_copy_stays_in_its_set", || {
        let lab = started("replica 2 @a @b")?;
        volume(&lab, "heal imap0 disable")?;
        in_fresh_mount(&lab, "echo old > mail")?;
        volume(&lab, "reset-brick imap0 @b start")?;
        in_fresh_mount(&lab, "echo new > mail")?;
        refused(volume(&lab, "reset-brick imap0 @a start"), "b is out of service")?;
        volume(&lab, "reset-brick imap0 @b stop")?;
        for words in [
            "reset-brick imap0 @a start",
            "replace-brick imap0 @a @c commit force",
            "remove-brick imap0 replica 1 @a force",
        ] {
            refused(volume(&lab, words), "b has missed changes, such as one of /mail")?;
        }
        volume(&lab, "reset-brick imap0 @a start accept-loss")?;
        refused(volume(&lab, "reset-brick imap0 @a @a commit force"), "a stop' puts that brick back")?;
        volume(&lab, "reset-brick imap0 @a stop")?;
        volume(&lab, "heal imap0 enable")?;
        volume(&lab, "replace-brick imap0 @a @c commit force")?;
        volume(&lab, "remove-brick imap0 replica 1 @b force")?;
        in_fresh_mount(&lab, "grep new mail")
    });
}

#[test]
fn a_disk_that_dies_while_it_fills_another_can_be_given_up() {
    run("a_disk_that_dies_while_it_fills_another_can_be_given_up", || {
        let lab = started("replica 2 @a @b")?;
        volume(&lab, "heal imap0 disable")?;
        volume(&lab, "replace-brick imap0 @b @c commit force")?;
        refused(volume(&lab, "reset-brick imap0 @a start"), "c is still being filled")?;
        volume(&lab, "reset-brick imap0 @a start accept-loss")?;
        lab.host("gfs1").ok("rm -r /srv/gfs/a")?;
        in_fresh_mount(&lab, "echo saved > mail")?;
        refused(volume(&lab, "reset-brick imap0 @a stop"), "cannot return as it is")?;
        refused(volume(&lab, "reset-brick imap0 @a @a commit"), "c is still being filled")?;
        volume(&lab, "reset-brick imap0 @a @a commit accept-loss")?;
        volume(&lab, "heal imap0 enable")?;
        volume(&lab, "remove-brick imap0 replica 1 @c force")?;
        in_fresh_mount(&lab, "grep saved mail")
    });
}

#[test]
fn a_lost_node_whose_partner_is_behind_is_replaced_only_on_demand() {
    run("a_lost_node_whose_partner_is_behind_is_replaced_only_on_demand", || {
        let lab = cluster::lab(3)?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("gluster peer probe gfs2 && gluster peer probe gfs3")?;
        volume(&lab, "create imap0 replica 2 @a gfs2:/srv/gfs/a")?;
        volume(&lab, "start imap0")?;
        in_fresh_mount(&lab, "echo old > mail")?;
        volume(&lab, "reset-brick imap0 @a start")?;
        in_fresh_mount(&lab, "echo new > mail")?;
        lab.host("gfs2").kill_all();
        soon(gfs1, "gluster peer status | grep Disconnected")?;
        soon(gfs1, "mortar volume reset-brick imap0 gfs1:/srv/gfs/a stop")?;
        refused(gfs1.ok("mortar pool replace-node gfs2 gfs3"), "clients have worked without gfs1:/srv/gfs/a")?;
        gfs1.ok("mortar pool replace-node gfs2 gfs3 accept-loss")?;
        in_fresh_mount(&lab, "grep old mail")?;
        soon(lab.host("gfs3"), "grep old /srv/gfs/a/mail")
    });
}

#[test]
fn a_new_brick_makes_no_quorum_with_one_that_was_behind() {
    run("a_new_brick_makes_no_quorum_with_one_that_was_behind", || {
        let lab = cluster::lab(3)?;
        let (gfs1, gfs3, kolab) = (lab.host("gfs1"), lab.host("gfs3"), lab.host("kolab"));
        gfs1.ok("gluster peer probe gfs2 && gluster peer probe gfs3")?;
        volume(&lab, "create imap0 replica 3 gfs3:/srv/gfs/a @b @c force")?;
        volume(&lab, "start imap0")?;
        volume(&lab, "heal imap0 disable")?;
        in_fresh_mount(&lab, "echo old > mail && echo gone > removed && sync mail removed .")?;
        stop_brick(&lab, "b")?;
        in_fresh_mount(&lab, "echo new > mail && rm removed && sync mail .")?;
        volume(&lab, "replace-brick imap0 @c @d commit force")?;
        soon(gfs1, "test -d /srv/gfs/d/.glusterfs/mortar/aside")?;
        gfs3.kill_all();
        soon(gfs1, "gluster peer status | grep Disconnected")?;
        volume(&lab, "start imap0 force")?;
        volume(&lab, "heal imap0 enable")?;

        let read = kolab.ok(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL} && timeout 20 cat {SPOOL}/mail"));
        ensure!(read.is_err(), "the brick that was behind is read: {read:?}");
        kolab.run(&format!("umount {SPOOL}"))?;
        refused(volume(&lab, "replace-brick imap0 gfs3:/srv/gfs/a @e commit force"), "b may have been behind")?;
        gfs1.ok("test ! -e /srv/gfs/d/mail")?;

        cluster::start_daemon(gfs3)?;
        soon(gfs1, "cd /srv/gfs && grep new b/mail && grep new d/mail && test ! -e d/.glusterfs/mortar/aside")?;
        gfs3.kill_all();
        in_fresh_mount(&lab, "grep new mail && test ! -e removed")
    });
}

#[test]
fn a_new_brick_is_filled_although_the_only_brick_that_accused_it_leaves() {
    run("a_new_brick_is_filled_although_the_only_brick_that_accused_it_leaves", || {
        let lab = started("replica 3 @a @b @c")?;
        volume(&lab, "heal imap0 disable")?;
        in_fresh_mount(&lab, "mkdir box && echo text > box/mail && sync box/mail")?;
        stop_brick(&lab, "b")?;
        volume(&lab, "replace-brick imap0 @c @d commit force")?;
        soon(lab.host("gfs1"), "test -d /srv/gfs/d/.glusterfs/mortar/aside")?;
        // Otherwise the daemon would go on trying to make b accuse the new brick.
        lab.host("gfs1").kill_all();
        cluster::start_daemon(lab.host("gfs1"))?;
        soon(lab.host("gfs1"), "test $(gluster volume status imap0 | grep -c '^Brick.* Y ') = 3")?;
        let remove = "remove-brick imap0 replica 2 @a force accept-loss";
        volume(&lab, "stop imap0")?;
        refused(volume(&lab, remove), "still being filled")?;
        volume(&lab, "start imap0")?;
        volume(&lab, remove)?;
        volume(&lab, "heal imap0 enable")?;
        soon(lab.host("gfs1"), "grep text /srv/gfs/d/box/mail")
    });
}

#[test]
fn a_brick_that_starts_empty_is_filled_although_its_age_cannot_be_read() {
    run("a_brick_that_starts_empty_is_filled_although_its_age_cannot_be_read", || {
        let lab = started("replica 2 @a @b")?;
        in_fresh_mount(&lab, "echo text > mail && sync mail .")?;
        soon(lab.host("gfs1"), "test $(gluster volume heal imap0 info | grep -c 'entries: 0') = 2")?;
        volume(&lab, "heal imap0 disable")?;
        volume(&lab, "stop imap0")?;
        // The state after a daemon has died between finding an old disk and accusing it.
        let planted = "echo 'set back' > mortar-joins && rm mortar-age && mkdir mortar-age";
        lab.host("gfs1").ok(&format!("cd /srv/gfs/b/.glusterfs && {planted}"))?;
        volume(&lab, "start imap0")?;
        soon(lab.host("gfs1"), "test -d /srv/gfs/b/.glusterfs/mortar/aside")?;
        lab.host("gfs1").ok("getfattr -e hex -n trusted.afr.imap0-client-1 /srv/gfs/a | grep '=0x0*[1-9]'")?;
        volume(&lab, "heal imap0 enable")?;
        soon(lab.host("gfs1"), "grep text /srv/gfs/b/mail")
    });
}

#[test]
fn a_file_whose_contents_are_away_is_not_read_as_empty() {
    run("a_file_whose_contents_are_away_is_not_read_as_empty", || {
        let lab = started("replica 3 arbiter 1 @a @b @c")?;
        let within = |command: &str| lab.host("kolab").ok(&format!("cd {SPOOL} && {command}"));
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        within("touch early && sync early .")?;
        stop_brick(&lab, "b")?;
        within("echo text | tee early > late && sync early late .")?;
        // Brick a cannot start without its directory.
        stop_brick(&lab, "a")?;
        lab.host("gfs1").ok("mv /srv/gfs/a /srv/gfs/away")?;
        lab.host("gfs1").run("gluster --mode=script volume start imap0 force")?;
        soon(lab.host("kolab"), &format!("ls {SPOOL} | grep late"))?;
        for name in ["early", "late"] {
            let read = within(&format!("cat {name}"));
            ensure!(!read.as_ref().is_ok_and(|text| text != "text\n"), "{name}: {read:?}");
        }
        lab.host("gfs1").ok("mv /srv/gfs/away /srv/gfs/a")?;
        volume(&lab, "start imap0 force")?;
        soon(lab.host("kolab"), &format!("grep text {SPOOL}/early && grep text {SPOOL}/late"))
    });
}

#[test]
fn a_new_witness_knows_which_brick_is_behind() {
    run("a_new_witness_knows_which_brick_is_behind", || {
        let lab = cluster::lab(3)?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("gluster peer probe gfs2")?;
        volume(&lab, "create imap0 replica 2 @a gfs2:/srv/gfs/a")?;
        volume(&lab, "start imap0")?;
        in_fresh_mount(&lab, "echo old > mail")?;
        stop_brick(&lab, "a")?;
        in_fresh_mount(&lab, "echo new > mail")?;
        gfs1.ok("gluster peer probe gfs3")?;
        volume(&lab, "set imap0 cluster.quorum-type witness")?;
        lab.host("gfs2").kill_all();
        soon(gfs1, "gluster peer status | grep Disconnected")?;
        soon(gfs1, "gluster --mode=script volume start imap0 force")?;
        let read =
            lab.host("kolab").ok(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL} && timeout 20 cat {SPOOL}/mail"));
        ensure!(read.is_err(), "the brick that was behind is read: {read:?}");
        cluster::start_daemon(lab.host("gfs2"))?;
        soon(gfs1, "grep new /srv/gfs/a/mail")
    });
}

#[test]
fn setting_the_witness_again_fences_a_brick_that_the_first_attempt_has_missed() {
    run("setting_the_witness_again_fences_a_brick_that_the_first_attempt_has_missed", || {
        let lab = cluster::lab(3)?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("gluster peer probe gfs2 && gluster peer probe gfs3")?;
        volume(&lab, "create imap0 replica 2 @a gfs2:/srv/gfs/a")?;
        volume(&lab, "start imap0")?;
        volume(&lab, "heal imap0 disable")?;
        // The witness is set, and the second brick is accused but not fenced.
        let accuse = "setfattr -n trusted.afr.imap0-client-1 -v 0x000000000000000000000001 .";
        let list = "touch .glusterfs/indices/xattrop/00000000-0000-0000-0000-000000000001";
        gfs1.ok(&format!("cd /srv/gfs/a && {accuse} && {list}"))?;
        volume(&lab, "set imap0 cluster.quorum-type witness")?;
        gfs1.kill_all();
        soon(lab.host("gfs2"), "gluster peer status | grep Disconnected")?;
        let changed =
            lab.host("kolab").ok(&format!("mount -t glusterfs gfs2:/imap0 {SPOOL} && timeout 20 mkdir {SPOOL}/d"));
        ensure!(changed.is_err(), "the brick that was behind is used alone");
        Ok(())
    });
}

#[test]
fn a_directory_with_other_files_does_not_join_a_set() {
    run("a_directory_with_other_files_does_not_join_a_set", || {
        let lab = started("replica 2 @a @b")?;
        lab.host("gfs1").ok("mkdir -p /srv/gfs/home/ann && echo text > /srv/gfs/home/ann/thesis")?;
        for words in ["replace-brick imap0 @b @home commit force", "add-brick imap0 replica 3 @home force"] {
            refused(volume(&lab, words), "such as /srv/gfs/home/ann/thesis")?;
        }
        Ok(())
    });
}

#[test]
fn commit_finds_a_file_that_the_job_has_left() {
    run("commit_finds_a_file_that_the_job_has_left", || {
        let lab = started("@a @b")?;
        let gfs1 = lab.host("gfs1");
        in_fresh_mount(&lab, "mkdir box && for n in $(seq 20); do echo $n > box/$n; done")?;
        let empty = || {
            volume(&lab, "remove-brick imap0 @b start")?;
            soon(gfs1, "gluster volume remove-brick imap0 gfs1:/srv/gfs/b status | grep completed")
        };
        empty()?;
        // The file comes back with its handle.
        gfs1.ok("cd /srv/gfs/a && f=$(find . -samefile box/1) && cp -dl --parents $f ../b && rm $f")?;
        refused(volume(&lab, "remove-brick imap0 @b commit"), "still holds files, such as /box/1")?;
        volume(&lab, "remove-brick imap0 @b stop")?;
        empty()?;
        volume(&lab, "remove-brick imap0 @b commit")?;
        in_fresh_mount(&lab, "test $(cat box/* | wc -l) = 20")
    });
}

#[test]
fn a_brick_that_has_left_brings_no_removed_name_back() {
    run("a_brick_that_has_left_brings_no_removed_name_back", || {
        let lab = started("replica 2 @a @b @c @d")?;
        in_fresh_mount(&lab, "mkdir -p old/inner && touch kept removed")?;
        volume(&lab, "remove-brick imap0 @c @d start")?;
        soon(lab.host("gfs1"), "gluster --mode=script volume remove-brick imap0 gfs1:/srv/gfs/{c,d} commit")?;
        in_fresh_mount(&lab, "rm -r old")?;
        volume(&lab, "add-brick imap0 @c @d force")?;
        in_fresh_mount(&lab, "test \"$(echo *)\" = 'kept removed'")?;

        volume(&lab, "remove-brick imap0 replica 1 @a @c force")?;
        in_fresh_mount(&lab, "rm removed")?;
        refused(volume(&lab, "add-brick imap0 @c force"), "c has left its replica set")?;
        volume(&lab, "stop imap0")?;
        volume(&lab, "delete imap0")?;
        refused(volume(&lab, "create imap0 replica 2 @a @b force"), "a has left its replica set")?;
        volume(&lab, "create imap0 replica 2 @new @b force")?;
        volume(&lab, "start imap0")?;
        volume(&lab, "replace-brick imap0 @new @newer commit force")?;
        refused(volume(&lab, "add-brick imap0 @new @newest force"), "new has left its replica set")
    });
}

#[test]
fn an_empty_brick_that_is_added_beside_a_used_one_is_filled() {
    run("an_empty_brick_that_is_added_beside_a_used_one_is_filled", || {
        let lab = started("replica 2 @a @b @c @d")?;
        in_fresh_mount(&lab, "mkdir box && for n in $(seq 20); do echo $n > box/$n; done")?;
        volume(&lab, "remove-brick imap0 @c @d force")?;
        volume(&lab, "add-brick imap0 @new @d force")?;
        soon(lab.host("gfs1"), "diff -r /srv/gfs/new/box /srv/gfs/d/box")?;
        in_fresh_mount(&lab, "test $(ls box | wc -l) = 20")
    });
}

#[test]
fn a_set_that_is_added_again_keeps_its_pending_heals() {
    run("a_set_that_is_added_again_keeps_its_pending_heals", || {
        let lab = started("replica 2 @a @b @c @d")?;
        in_fresh_mount(&lab, "for n in $(seq 20); do echo old | tee $n > removed$n; done")?;
        stop_brick(&lab, "c")?;
        in_fresh_mount(&lab, "rm removed* && for n in $(seq 20); do echo new | dd of=$n conv=notrunc,fsync; done")?;
        volume(&lab, "remove-brick imap0 @c @d force")?;
        volume(&lab, "add-brick imap0 @c @d force")?;
        in_fresh_mount(&lab, "test \"$(cat * | uniq -c | xargs)\" = '20 new'")?;
        soon(lab.host("gfs1"), "cd /srv/gfs && diff -r -x '.glusterfs*' c d && ! grep -l old c/*")?;
        cluster::healed(&lab, PATIENCE)
    });
}

#[test]
fn a_brick_that_was_replaced_while_it_was_away_is_no_copy_any_more() {
    run("a_brick_that_was_replaced_while_it_was_away_is_no_copy_any_more", || {
        let lab = started("replica 2 @a @b")?;
        in_fresh_mount(&lab, "echo old | tee kept removed")?;
        stop_brick(&lab, "a")?;
        lab.host("gfs1").ok("mv /srv/gfs/a /srv/gfs/away")?;
        volume(&lab, "replace-brick imap0 @a @c commit force")?;
        in_fresh_mount(&lab, "echo new > kept && rm removed")?;
        cluster::healed(&lab, PATIENCE)?;
        volume(&lab, "stop imap0")?;
        volume(&lab, "delete imap0")?;
        refused(volume(&lab, "create imap0 replica 2 @away @b force"), "away has left its replica set")?;
        volume(&lab, "create imap0 replica 2 @c @b force").map(drop)
    });
}

#[test]
fn a_stale_copy_does_not_become_a_subvolume() {
    run("a_stale_copy_does_not_become_a_subvolume", || {
        let lab = started("replica 2 @a @b")?;
        in_fresh_mount(&lab, "echo old | tee kept removed")?;
        stop_brick(&lab, "a")?;
        in_fresh_mount(&lab, "echo new > kept && rm removed")?;
        volume(&lab, "stop imap0")?;
        volume(&lab, "delete imap0")?;
        refused(volume(&lab, "create imap0 @a @b force"), "are copies of each other")
    });
}

#[test]
fn bricks_with_pending_heals_keep_their_sets() {
    run("bricks_with_pending_heals_keep_their_sets", || {
        let lab = started("replica 2 @a @b @c @d")?;
        in_fresh_mount(&lab, "for n in $(seq 20); do echo old > old$n; done")?;
        stop_brick(&lab, "a")?;
        stop_brick(&lab, "c")?;
        in_fresh_mount(&lab, "rm old* && for n in $(seq 20); do echo new > new$n; done")?;
        volume(&lab, "stop imap0")?;
        volume(&lab, "delete imap0")?;
        refused(volume(&lab, "create imap0 @a @b @c @d force"), "are copies of each other")?;
        refused(volume(&lab, "create imap0 replica 2 @b @d force"), "hold the files of different replica sets")?;
        volume(&lab, "create imap0 replica 2 @a @b @c @d force")?;
        volume(&lab, "start imap0")?;
        in_fresh_mount(&lab, "test \"$(cat * | uniq -c | xargs)\" = '20 new'")
    });
}

/// Uses files that the heal, which is switched off, has not reached.
const USES_ALL: &str = "exec 9>> a/b/locked && flock 9 && touch /run/locked && until [ -e /run/grown ]; do sleep 0.1; done \
    && echo more >&9 && ! flock -n a/b/locked true && echo more >> a/b/mail && sync a/b/mail && chmod 600 a/b/mail \
    && mv a/linked a/moved && rm a/b/link && mkdir c/new && rmdir empty && test $(cat a/b/mail a/moved | wc -l) = 3";

#[test]
fn two_empty_bricks_do_not_outvote_the_one_that_has_the_files() {
    run("two_empty_bricks_do_not_outvote_the_one_that_has_the_files", || {
        let (lab, make) =
            (started("@a")?, "mkdir -p a/b c empty && echo 1 | tee a/b/mail a/linked && ln a/linked a/b/link");
        in_fresh_mount(&lab, make)?;
        volume(&lab, "add-brick imap0 replica 2 @x force")?;
        volume(&lab, "heal imap0 disable")?;
        volume(&lab, "remove-brick imap0 replica 1 @x force")?;
        std::thread::scope(|scope| {
            let user = scope.spawn(|| in_fresh_mount(&lab, USES_ALL));
            let grown = soon(lab.host("kolab"), "test -e /run/locked")
                .and_then(|()| volume(&lab, "add-brick imap0 replica 3 @b @c force"));
            lab.host("kolab").ok("sleep 1; touch /run/grown")?;
            grown?;
            user.join().expect("it does not panic")
        })?;
        volume(&lab, "heal imap0 enable")?;
        cluster::healed(&lab, PATIENCE)?;
        soon(lab.host("gfs1"), "cd /srv/gfs && diff -r -x '.glusterfs*' a b && diff -r -x '.glusterfs*' a c")
    });
}

#[test]
fn a_volume_over_used_bricks_serves_their_files_whole() {
    run("a_volume_over_used_bricks_serves_their_files_whole", || {
        let lab = started("replica 3 arbiter 1 @a @b @c")?;
        volume(&lab, "set imap0 features.shard on features.shard-block-size 4MB")?;
        in_fresh_mount(&lab, "echo start > image && echo end | dd of=image bs=1M seek=9")?;
        volume(&lab, "stop imap0")?;
        volume(&lab, "delete imap0")?;
        for bricks in ["replica 3 @a @b @c", "replica 3 arbiter 1 @c @b @a", "replica 2 @c @new", "@c"] {
            refused(volume(&lab, &format!("create imap0 {bricks} force")), "c holds an arbiter's empty files")?;
        }
        refused(volume(&lab, "create imap0 @a @b force"), "are copies of each other")?;
        let said = volume(&lab, "create imap0 replica 2 @new @a force")?;
        ensure!(said.contains("features.shard is turned on"), "{said}");
        volume(&lab, "reset imap0")?;
        volume(&lab, "start imap0")?;
        soon(lab.host("gfs1"), "grep start /srv/gfs/new/image")?;
        in_fresh_mount(&lab, "tail -c 4 image | grep end")
    });
}

#[test]
fn a_brick_with_an_intent_log_to_replay_is_not_released() {
    run("a_brick_with_an_intent_log_to_replay_is_not_released", || {
        let lab = started("@a")?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("mortar --yes pool open imap0")?;
        cluster::mount_at(&lab, "gfs1", SPOOL)?;
        // A copy of the log from before the stop is what a brick leaves that has lost its power.
        let log = "/srv/gfs/a/.glusterfs/mortar/intents";
        let deliver = format!("echo promised | dd of={SPOOL}/$(date +%N) conv=fsync");
        soon(gfs1, &format!("{deliver} && cp {log} /srv/gfs/log && grep -q promised /srv/gfs/log"))?;
        gfs1.ok(&format!("umount {SPOOL}"))?;
        volume(&lab, "stop imap0")?;
        gfs1.ok(&format!("cp /srv/gfs/log {log}"))?;
        refused(gfs1.ok("mortar release"), "only Mortar puts in place")?;
        volume(&lab, "start imap0 force")?;
        volume(&lab, "stop imap0")?;
        gfs1.ok("mortar release").map(drop)
    });
}

/// Waits until the file on a brick of gfs1 has grown by some lines.
fn grows(lab: &Lab, path: &str) -> Result<()> {
    let gfs1 = lab.host("gfs1");
    soon(gfs1, &format!("test -e {path}"))?;
    let size = gfs1.ok(&format!("stat -c %s {path}"))?;
    soon(gfs1, &format!("test $(stat -c %s {path}) -gt $(({} + 50))", size.trim()))
}

#[test]
fn a_held_lock_reaches_a_new_brick_before_an_old_one_fails() {
    run("a_held_lock_reaches_a_new_brick_before_an_old_one_fails", || {
        let lab = started("replica 2 @a @b")?;
        volume(&lab, "heal imap0 disable")?;
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        let kolab = lab.host("kolab");
        kolab.ok(&format!("mkdir {SPOOL}/box"))?;
        let mut owner =
            kolab.spawn(&format!("exec 9<>{SPOOL}/box/db && flock 9 && while echo line >&9; do sleep 0.1; done"))?;
        grows(&lab, "/srv/gfs/b/box/db")?;
        volume(&lab, "add-brick imap0 replica 3 @c force")?;
        grows(&lab, "/srv/gfs/c/box/db")?;
        stop_brick(&lab, "a")?;
        grows(&lab, "/srv/gfs/b/box/db")?;
        cluster::mount_at(&lab, "gfs1", SPOOL)?;
        lab.host("gfs1").ok(&format!("flock --nonblock --conflict-exit-code 99 {SPOOL}/box/db true; test $? = 99"))?;
        kolab.kill_all();
        Ok(owner.wait().map(drop)?)
    });
}

#[test]
fn a_removed_file_that_is_still_written_is_healed() {
    run("a_removed_file_that_is_still_written_is_healed", || {
        let lab = started("replica 3 @a @b @c")?;
        volume(&lab, "heal imap0 disable")?;
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
        kolab.ok("echo before > /run/line")?;
        let mut writer = kolab.spawn(&format!("exec > {SPOOL}/scratch && while cat /run/line; do sleep 0.1; done"))?;
        soon(gfs1, "grep before /srv/gfs/a/scratch")?;
        stop_brick(&lab, "a")?;
        kolab.ok(&format!("rm {SPOOL}/scratch && echo missed > /run/line"))?;
        soon(gfs1, "grep missed /srv/gfs/b/.glusterfs/unlink/*")?;
        kolab.ok("echo after > /run/line")?;
        soon(gfs1, "grep after /srv/gfs/b/.glusterfs/unlink/*")?;
        volume(&lab, "start imap0 force")?;
        soon(gfs1, "grep -r after /srv/gfs/a")?;
        volume(&lab, "heal imap0 enable")?;
        soon(gfs1, "grep missed /srv/gfs/a/.glusterfs/unlink/*")?;
        // A witness keeps its fence while any accusation stands.
        soon(gfs1, "! getfattr -d -m afr.imap0 -e hex /srv/gfs/?/.glusterfs/unlink/* | grep '=0x0*[1-9a-f]'")?;
        kolab.kill_all();
        Ok(writer.wait().map(drop)?)
    });
}

#[test]
fn a_restored_brick_does_not_pass_for_a_good_copy() {
    run("a_restored_brick_does_not_pass_for_a_good_copy", || {
        let lab = started("replica 2 @a @b")?;
        let gfs1 = lab.host("gfs1");
        in_fresh_mount(&lab, "echo old > mail")?;
        volume(&lab, "stop imap0")?;
        gfs1.ok("cp -a /srv/gfs/b /srv/gfs/backup")?;
        volume(&lab, "start imap0")?;
        in_fresh_mount(&lab, "echo new > mail")?;
        volume(&lab, "reset-brick imap0 @a start")?;
        volume(&lab, "stop imap0")?;
        gfs1.ok("rm -r /srv/gfs/b && mv /srv/gfs/backup /srv/gfs/b")?;
        refused(volume(&lab, "remove-brick imap0 replica 1 @a force"), "b was set back")?;
        gfs1.ok("rm /srv/gfs/b/.glusterfs/mortar-age")?;
        refused(volume(&lab, "remove-brick imap0 replica 1 @a force"), "b was set back")?;
        // No brick can start, which the command may report.
        drop(volume(&lab, "start imap0"));
        refused(volume(&lab, "reset-brick imap0 @a @a commit force"), "only good copy")?;
        volume(&lab, "start imap0 force")?;
        soon(gfs1, "gluster volume status imap0 gfs1:/srv/gfs/b | grep ^Brick | grep -w Y")?;
        in_fresh_mount(&lab, "grep old mail && echo meanwhile >> mail")?;
        let status = |name| format!("gluster volume status imap0 gfs1:/srv/gfs/{name} | grep ^Brick");
        let old = gfs1.ok(&format!("{} | awk '{{print $NF}}'", status("b")))?;
        gfs1.ok(&format!("kill -STOP {}", old.trim()))?;
        // The command may report that the good brick does not start at once.
        drop(volume(&lab, "reset-brick imap0 @a stop"));
        soon(gfs1, &format!("{} | grep -w Y", status("a")))?;
        ensure!(gfs1.ok(&format!("kill -CONT {}", old.trim())).is_err(), "the good brick runs beside the old one");
        soon(gfs1, "grep new /srv/gfs/b/mail")
    });
}

#[test]
fn an_unfilled_brick_does_not_serve_alone_when_three_copies_become_two() {
    run("an_unfilled_brick_does_not_serve_alone_when_three_copies_become_two", || {
        let lab = cluster::lab(3)?;
        lab.host("gfs1").ok("gluster peer probe gfs2 && gluster peer probe gfs3")?;
        volume(&lab, "create imap0 replica 2 @a @b force")?;
        volume(&lab, "set imap0 cluster.quorum-type witness")?;
        volume(&lab, "start imap0")?;
        in_fresh_mount(&lab, "echo text > mail")?;
        volume(&lab, "heal imap0 disable")?;
        volume(&lab, "add-brick imap0 replica 3 @c force")?;
        volume(&lab, "remove-brick imap0 replica 2 @a force")?;
        stop_brick(&lab, "b")?;
        ensure!(in_fresh_mount(&lab, "echo other > mail").is_err(), "the mail was made anew on the empty brick");
        Ok(())
    });
}
