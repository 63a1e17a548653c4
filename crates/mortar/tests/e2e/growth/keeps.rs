//! What files and mounts keep while all bricks of a volume are exchanged.

use anyhow::{Result, ensure};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use super::{PATIENCE, REBALANCE_LIMIT};
use crate::cluster::{self, SPOOL};
use crate::script::Script;

/// Makes files that are older than their directory's default ACL, and prints all that is known of them.
const FILES: &str = "
import os, struct, sys
os.chdir(sys.argv[1])
if not os.listdir():
    os.mkdir('dir')
    for name, size in ('small', 9), ('large', 3 << 20), ('capable', 9), ('capable-large', 3 << 20):
        with open(name, 'wb') as file:
            file.write(b'x' * size)
        if 'capable' in name:
            os.setxattr(name, 'security.capability', struct.pack('<5I', 0x2000001, 8192, 0, 0, 0))
    os.mkfifo('fifo')
    os.symlink('small', 'symlink')
    for name in 'fifo', 'symlink':
        os.link(name, name + '2', follow_symlinks=False)
    entries = (1, 7, -1), (2, 7, 1001), (4, 5, -1), (16, 7, -1), (32, 0, -1)
    os.setxattr('.', 'system.posix_acl_default', struct.pack('<I', 2) + b''.join(struct.pack('<HHi', *it) for it in entries))
    os.chmod('.', 0o2775)
for name in sorted(os.listdir()):
    stat = os.lstat(name)
    print(name, oct(stat.st_mode), stat.st_nlink, sorted(os.listxattr(name, follow_symlinks=False)))
";

fn grows_heals_and_shrinks() -> Result<()> {
    let lab = cluster::imap0()?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    let volume = |words: &str| gfs1.ok(&format!("gluster --mode=script volume {words}"));
    let mount = format!("mount -t glusterfs -o acl gfs1:/imap0/a/b {SPOOL}");
    let facts = |name: &str| {
        kolab.ok(&format!("umount {SPOOL} && {mount}"))?;
        Script::start(&lab, "kolab", name, FILES, SPOOL)?.finish(PATIENCE)
    };
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    kolab.ok(&format!("mkdir -p {SPOOL}/a/b"))?;
    let before = facts("made")?;

    for host in ["gfs1", "gfs2"] {
        let replace = format!("replace-brick imap0 {host}:/srv/gfs/brick {host}:/srv/gfs/healed commit force");
        ensure!(wait::until(PATIENCE, || volume(&replace).is_ok()), "{:?}", volume(&replace));
        cluster::healed(&lab, PATIENCE)?;
    }
    let healed = facts("healed")?;
    ensure!(healed == before, "before:\n{before}healed:\n{healed}");

    // No mount of the whole volume makes the directory on the new bricks.
    volume("add-brick imap0 gfs1:/srv/gfs/new gfs2:/srv/gfs/new force")?;
    ensure!(wait::until(PATIENCE, || gfs1.ok("test -d /srv/gfs/new/a/b").is_ok()), "the new brick lacks the directory");

    let remove = |step| volume(&format!("remove-brick imap0 gfs1:/srv/gfs/healed gfs2:/srv/gfs/healed {step}"));
    remove("start")?;
    ensure!(wait::until(REBALANCE_LIMIT, || remove("commit").is_ok()), "{:?}", remove("commit"));
    let moved = facts("moved")?;
    ensure!(moved == before, "before:\n{before}moved:\n{moved}");
    Ok(())
}

#[test]
fn files_keep_their_rights_and_links_through_heals_and_moves() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat();
    if needs::met("files_keep_their_rights_and_links_through_heals_and_moves", &wanted) {
        cluster::must(grows_heals_and_shrinks());
    }
}

fn times_stay() -> Result<()> {
    let lab = cluster::imap0()?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    let volume = |words: &str| gfs1.ok(&format!("gluster --mode=script volume {words}"));
    let times = || {
        kolab.ok(&format!("umount {SPOOL} && mount -t glusterfs gfs1:/imap0 {SPOOL} && stat -c %y {SPOOL} {SPOOL}/*"))
    };
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    kolab.ok(&format!("cd {SPOOL} && mkdir $(seq 12)"))?;
    let (before, added) = (times()?, "gfs1:/srv/gfs/new gfs1:/srv/gfs/second");
    volume(&format!("add-brick imap0 {added} force"))?;
    volume("rebalance imap0 start")?;
    let has_ended = || volume("rebalance imap0 status").is_ok_and(|said| said.matches("completed").count() == 2);
    ensure!(wait::until(REBALANCE_LIMIT, has_ended), "{:?}", volume("rebalance imap0 status"));
    let grown = times()?;
    ensure!(grown == before, "before:\n{before}grown:\n{grown}");

    // Each change moves the time on one replica set only. gfs2 has no part in the removal.
    kolab.ok(&format!("cd {SPOOL} && for dir in *; do : > $dir/$dir && rm $dir/$dir; done"))?;
    let before = times()?;
    let remove = |step| volume(&format!("remove-brick imap0 {added} {step}"));
    remove("start")?;
    ensure!(wait::until(REBALANCE_LIMIT, || remove("commit").is_ok()), "{:?}", remove("commit"));
    let shrunk = times()?;
    ensure!(shrunk == before, "before:\n{before}shrunk:\n{shrunk}");
    Ok(())
}

#[test]
fn directories_keep_their_times_while_the_volume_grows_and_shrinks() {
    if needs::met("directories_keep_their_times_while_the_volume_grows_and_shrinks", &needs::LAB) {
        cluster::must(times_stay());
    }
}
