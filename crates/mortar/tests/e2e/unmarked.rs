//! Changes of attributes that reached one copy only, because their client or mover died.

use crate::cluster::{self, SPOOL};
use crate::steps::{in_fresh_mount, run, soon, started};

#[test]
fn names_are_made_in_a_directory_whose_copies_differ_in_their_layout() {
    run("names_are_made_in_a_directory_whose_copies_differ_in_their_layout", || {
        let lab = started("replica 2 @a @b @c @d")?;
        in_fresh_mount(&lab, "mkdir touch mkdir mkfifo")?;
        lab.host("gfs1").ok("for dir in /srv/gfs/[ad]/*; do
            range=$(getfattr -e hex -n trusted.glusterfs.dht $dir | sed -n 's/.*=0x........//p')
            setfattr -n trusted.glusterfs.dht -v 0x12345678$range $dir || exit
        done")?;
        in_fresh_mount(&lab, "for make in *; do $make $make/new && sync $make || exit; done")
    });
}

#[test]
fn lookups_have_a_half_made_chmod_healed() {
    run("lookups_have_a_half_made_chmod_healed", || {
        let lab = started("replica 2 @a @b")?;
        in_fresh_mount(&lab, "touch file")?;
        lab.host("gfs1").ok("chmod 600 /srv/gfs/a/file")?;
        cluster::mount_at(&lab, "gfs1", SPOOL)?;
        soon(lab.host("gfs1"), &format!("stat {SPOOL}/file && stat -c %a /srv/gfs/b/file | grep -x 600"))
    });
}
