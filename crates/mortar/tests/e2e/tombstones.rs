//! What was removed while a copy was away does not come back under a name that only this copy has.

use crate::steps::{in_fresh_mount, run, soon, started, stop_brick, volume};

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
