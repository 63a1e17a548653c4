//! Limits on folders, through real mounts. `find` is the judge of what the bricks have counted.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, System, must};

const MIB: u64 = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(120);

/// Fills a folder with files of a given size until write(2) says EDQUOT. Any other error, also of a close, is a failure.
const FILL: &str = r#"
import errno, os, sys
folder, name, size = sys.argv[1], sys.argv[2], int(sys.argv[3])
for number in range(10**6):
    fd = os.open(f"{folder}/{name}{number}", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
    try:
        for _ in range(max(1, size >> 16)):
            os.write(fd, b"x" * min(size, 1 << 16))
    except OSError as error:
        assert error.errno == errno.EDQUOT, error
        os.fsync(fd)
        break
    finally:
        os.close(fd)
os.fsync(os.open(folder, os.O_RDONLY))
"#;

/// Writes to a file with 100 names until write(2) says EDQUOT. All that was acknowledged must be there.
const MANY_NAMES: &str = r#"
import errno, os
fd = os.open("file", os.O_CREAT | os.O_WRONLY)
written = sum(os.write(fd, b"x") for _ in range(100))
for number in range(99):
    os.link("file", f"name{number}")
try:
    while True:
        written += os.write(fd, b"x" * 65536)
except OSError as error:
    assert error.errno == errno.EDQUOT, error
os.fsync(fd)
assert os.stat("name0").st_size == written > 1 << 20
"#;

/// Moves directories into a limit of 10 MiB while a thread writes in them. All that was acknowledged must be there.
const MOVE_WHILE_WRITTEN: &str = r#"
import errno, os, shutil, threading
def fits(call, *arguments):
    try:
        call(*arguments)
        return True
    except OSError as error:
        assert error.errno == errno.EDQUOT, error
        return False
def write():
    while len(written) < 40 and fits(lambda: written.append(os.write(fd, b"x" * 2**20))):
        if len(written) > number % 4:
            begun.set()
moves = 0
for number in range(8):
    os.mkdir("growing")
    fd, written, begun = os.open("growing/file", os.O_CREAT | os.O_WRONLY), [], threading.Event()
    os.fsync(fd)
    writer = threading.Thread(target=write)
    writer.start()
    begun.wait()
    has_moved = fits(os.rename, "growing", "q/growing")
    writer.join()
    os.fsync(fd)
    assert os.fstat(fd).st_size == sum(written)
    # One write may be under way during the move, and the last may exceed the limit.
    assert not has_moved or sum(written) <= 12 * 2**20, sum(written)
    os.close(fd)
    shutil.rmtree("q/growing" if has_moved else "growing")
    moves += has_moved
print(moves, "moves")
"#;

fn quota(lab: &Lab, words: &str) -> Result<String> {
    lab.host("gfs1").ok(&format!("gluster --mode=script volume quota imap0 {words}"))
}

pub(crate) fn says(host: &Host, line: &str, words: &str) -> Result<()> {
    let text = host.ok(&format!("{line} 2>&1"))?;
    ensure!(text.contains(words), "{line} does not say {words:?}:\n{text}");
    Ok(())
}

/// A started volume of these bricks with quota, mounted at `/mnt/v` on `kolab`.
fn volume(servers: usize, words: &str) -> Result<Lab> {
    let lab =
        cluster::lab_of(Options { disk_bytes: 2 << 30, ..Options::howto(servers, Some(cluster::binary())) }, |_| {
            System::Mortar
        })?;
    let gfs1 = lab.host("gfs1");
    (2..=servers).try_for_each(|number| gfs1.ok(&format!("gluster peer probe gfs{number}")).map(drop))?;
    gfs1.ok(&format!("gluster --mode=script volume create imap0 {words} force && gluster volume start imap0"))?;
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    quota(&lab, "enable")?;
    Ok(lab)
}

/// Runs two writers for each of `mounts` on `kolab`.
fn fill(lab: &Lab, mounts: &[&str], folder: &str, name: &str) -> Result<()> {
    let script = lab.dir().join("fill.py");
    std::fs::write(&script, FILL)?;
    let writers = mounts.iter().flat_map(|mount| [(mount, 300_000), (mount, 4 * MIB)]).enumerate();
    let start = |(at, (mount, size))| {
        format!("python3 {} {mount}/{folder} {name}{at}- {size} & all+=\" $!\";", script.display())
    };
    let line = format!("{} for one in $all; do wait $one || exit 1; done", writers.map(start).collect::<String>());
    lab.host("kolab").ok_within(PATIENCE * 2, &line).map(drop)
}

/// The bytes in a folder, if `find` and the bricks agree on them and on the numbers of files and directories.
fn agreed(lab: &Lab, folder: &str) -> Result<u64> {
    let found = lab.host("kolab").ok(&format!("find /mnt/v/{folder} -printf '%y %s\\n'"))?;
    let mut sums = [0; 3];
    for (kind, size) in found.lines().filter_map(|line| line.split_once(' ')) {
        sums[0] += if kind == "f" { size.parse::<u64>()?.next_multiple_of(512) } else { 0 };
        sums[1 + usize::from(kind == "d")] += 1;
    }
    let told: serde_json::Value =
        serde_json::from_str(&lab.host("gfs1").ok(&format!("mortar du imap0 /{folder} --json"))?)?;
    let counted = ["bytes", "files", "directories"].map(|key| told["folder"]["used"][key].as_u64());
    ensure!(counted == sums.map(Some), "find has {sums:?}, and the bricks {told}");
    Ok(sums[0])
}

fn is_full(lab: &Lab, folder: &str, limit: u64) -> Result<()> {
    let bytes = agreed(lab, folder)?;
    ensure!((limit * 99 / 100..=limit + MIB).contains(&bytes), "{folder} has {bytes} bytes in a limit of {limit}");
    Ok(())
}

fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait::until(PATIENCE, || check().is_ok());
    check()
}

#[test]
fn the_commands_answer_as_glusterfs_does() {
    if needs::met("the_commands_answer_as_glusterfs_does", &needs::LAB) {
        must(commands());
    }
}

fn commands() -> Result<()> {
    let lab = volume(1, "gfs1:/srv/gfs/a")?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    let refuses = |words: &str, why| says(gfs1, &format!("! gluster --mode=script volume quota imap0 {words}"), why);
    kolab.ok("mkdir /mnt/v/q")?;
    ensure!(quota(&lab, "list")? == "quota: No quota configured on volume imap0\n");
    says(gfs1, "! gluster volume info imap0 2>&1 | grep 'not served' && echo served", "served")?;
    says(gfs1, "! mortar du imap0 /mnt/v/q", "Volume imap0 has no folder /mnt/v/q")?;
    refuses("enable", "quota command failed : Quota is already enabled")?;
    refuses("limit-usage /nosuch 10MB", "path /nosuch. Reason : No such file or directory\nplease enter the path")?;
    refuses("limit-usage /q 10X", "such as 500MB")?;
    says(gfs1, "! gluster volume set imap0 storage.gfid2path off", "Quota does not work on a volume without")?;
    ensure!(quota(&lab, "limit-usage /q 20MB 70")? == "volume quota : success\n");
    quota(&lab, "limit-objects /q 100")?;
    let row = "-\n/q                                        20.0MB     70%(14.0MB)   0Bytes  20.0MB              No                   No\n";
    says(gfs1, "gluster volume quota imap0 list /q", row)?;
    let row = "-\n/q                                             100       80%(80)          0         1          99              No                   No\n";
    says(gfs1, "gluster volume quota imap0 list-objects", row)?;
    says(gfs1, "gluster --xml volume quota imap0 list", "<soft_limit_value>14680064</soft_limit_value>")?;

    kolab.ok("cd /mnt/v && truncate -s 15M q/file && mv q moved")?;
    says(kolab, "df -m --output=size,used,itotal,iused /mnt/v/moved | tail -n 1 | xargs", "20 15 100 2")?;
    says(gfs1, "mortar du imap0", "/moved")?;
    eventually(|| says(gfs1, "! mortar status", "holds 15.0 MiB of 20.0 MiB"))?;
    says(gfs1, "gluster volume quota imap0 limit-usage /moved 10MB", "holds 15.0 MiB already")?;
    says(kolab, "! (echo more >> /mnt/v/moved/file)", "Disk quota exceeded")?;
    quota(&lab, "remove /moved")?;
    says(gfs1, "gluster volume quota imap0 list /moved | xargs", "/moved N/A N/A 15.0MB N/A N/A N/A")?;
    kolab.ok("echo more >> /mnt/v/moved/file")?;
    quota(&lab, "disable")?;
    refuses("list", "Quota is disabled, please enable quota")
}

#[test]
fn a_limit_holds_while_the_volume_doubles_and_while_servers_are_away() {
    if needs::met("a_limit_holds_while_the_volume_doubles_and_while_servers_are_away", &needs::LAB) {
        must(growth_and_outages());
    }
}

fn growth_and_outages() -> Result<()> {
    let lab = volume(4, "replica 2 gfs1:/srv/gfs/a gfs2:/srv/gfs/a")?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    gfs1.ok("gluster volume set imap0 network.ping-timeout 10")?;
    kolab.ok("mkdir -p /mnt/v/large /mnt/v/small/a /mnt/v/few")?;
    for words in ["limit-usage /large 150MB", "limit-usage /small 10MB", "limit-objects /few 30"] {
        quota(&lab, words)?;
    }
    // The mount is alone, so it answers early until the limit is near.
    fill(&lab, &["/mnt/v"], "large", "one")?;
    is_full(&lab, "large", 150 * MIB).context("one set")?;

    gfs1.ok("gluster --mode=script volume add-brick imap0 gfs3:/srv/gfs/a gfs4:/srv/gfs/a force")?;
    gfs1.ok("gluster volume rebalance imap0 start")?;
    eventually(|| says(gfs1, "! gluster volume rebalance imap0 status | grep 'in progress' && echo done", "done"))?;
    fill(&lab, &["/mnt/v"], "large", "two")?;
    is_full(&lab, "large", 150 * MIB).context("after the rebalance")?;
    kolab.ok("cd /mnt/v/large && for name in *; do mv $name moved-$name || exit 1; done && rm *")?;
    fill(&lab, &["/mnt/v"], "large", "three")?;
    is_full(&lab, "large", 150 * MIB).context("two sets")?;
    says(kolab, "df -m --output=size,avail /mnt/v/large/three0-0 | tail -n 1 | xargs", "150 0")?;
    says(kolab, "cd /mnt/v/few && mkdir {1..9} && ! touch f{1..40}", "Disk quota exceeded")?;
    says(kolab, "ls /mnt/v/few | wc -l", "29")?;

    cluster::mount_at(&lab, "kolab", "/mnt/w")?;
    kolab.ok("cd /mnt/v/small && touch {a..p}. && sync . *")?;
    for host in ["gfs3", "gfs4"] {
        lab.host(host).cut_power()?;
    }
    eventually(|| says(gfs1, "gluster volume quota imap0 list", "its files are not counted"))?;
    // Only the files of the first set can be reached.
    let append = "(head -c 20M /dev/zero >> $name) 2>&1";
    says(kolab, &format!("cd /mnt/v/small && for name in {{a..p}}.; do {append}; done; true"), "Disk quota exceeded")?;
    for host in ["gfs3", "gfs4"] {
        lab.host(host).restore_power()?;
        cluster::start_daemon(lab.host(host))?;
    }
    eventually(|| {
        cluster::healed(&lab, PATIENCE)?;
        let bytes = agreed(&lab, "small")?;
        ensure!((4 * MIB..=6 * MIB).contains(&bytes), "one set of two has taken {bytes} bytes");
        Ok(())
    })?;
    fill(&lab, &["/mnt/v", "/mnt/w"], "small/a", "four")?;
    is_full(&lab, "small", 10 * MIB).context("two mounts")?;
    cluster::healed(&lab, PATIENCE)
}

#[test]
fn a_limit_holds_while_a_brick_runs_without_its_daemon() {
    if needs::met("a_limit_holds_while_a_brick_runs_without_its_daemon", &needs::LAB) {
        must(without_daemon());
    }
}

fn without_daemon() -> Result<()> {
    let lab = volume(3, "replica 2 gfs1:/srv/gfs/a gfs2:/srv/gfs/a gfs1:/srv/gfs/b gfs3:/srv/gfs/b")?;
    let kolab = lab.host("kolab");
    kolab.ok("mkdir /mnt/v/q && cd /mnt/v/q && touch {a..p} && sync . *")?;
    quota(&lab, "limit-usage /q 20MB")?;
    let on_brick = |brick| lab.host("gfs1").ok(&format!("find /srv/gfs/{brick}/q -type f -printf '%f\\n' | head -n 1"));
    let (first, second) = (on_brick("a")?, on_brick("b")?);
    kolab.ok(&format!("head -c 1M /dev/zero >> /mnt/v/q/{first}"))?;
    lab.host("gfs2").ok("kill -KILL $(cat /run/mortar/mortard.pid)")?;
    // The second set takes the share that the first one's copy on gfs2 still believes to have.
    for name in [second, first] {
        says(kolab, &format!("cd /mnt/v/q && ! (head -c 30M /dev/zero >> {})", name.trim()), "Disk quota exceeded")?;
    }
    is_full(&lab, "q", 20 * MIB)?;
    // Without any daemon, each set goes on with its share.
    kolab.ok("cd /mnt/v/q && truncate -s 0 * && sync *")?;
    for host in ["gfs1", "gfs3"] {
        lab.host(host).ok("kill -KILL $(cat /run/mortar/mortard.pid) && sleep 2")?;
    }
    kolab.ok("cd /mnt/v/q && for name in *; do echo more >> $name || exit 1; done && sync *").map(drop)
}

#[test]
fn a_directory_moves_into_a_limit_whole_or_not_at_all() {
    if needs::met("a_directory_moves_into_a_limit_whole_or_not_at_all", &needs::LAB) {
        must(directory_moves());
    }
}

fn directory_moves() -> Result<()> {
    let lab = volume(1, "replica 2 gfs1:/srv/gfs/a gfs1:/srv/gfs/b gfs1:/srv/gfs/c gfs1:/srv/gfs/d")?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    // Unlike mv, this copies nothing after EXDEV.
    let rename = |from, to| format!("cd /mnt/v && python3 -c 'import os; os.rename(\"{from}\", \"{to}\")'");
    kolab.ok("cd /mnt/v && mkdir -p q few box/{1..9} && truncate -s 1M box/{a..t}")?;
    for words in ["limit-usage /q 18MB", "limit-objects /few 30"] {
        quota(&lab, words)?;
    }
    let times = kolab.ok("stat -c %y /mnt/v/{q,few}")?;
    for too_small in ["q/box", "few/box"] {
        says(kolab, &format!("! ({})", rename("box", too_small)), "Disk quota exceeded")?;
    }
    ensure!(kolab.ok("stat -c %y /mnt/v/{q,few}")? == times, "the directory has moved, and come back");
    // mv asks for RENAME_NOREPLACE, which makes the new name first.
    says(kolab, "cd /mnt/v && ! mv box q", "Disk quota exceeded")?;
    eventually(|| says(gfs1, "cd /srv/gfs && echo ?/box ?/q/*", "a/box b/box c/box d/box ?/q/*"))?;
    ensure!(kolab.ok("ls /mnt/v/q")?.is_empty() && agreed(&lab, "box")? == 20 * MIB);

    for words in ["limit-usage /q 20MB", "limit-objects /few 31"] {
        quota(&lab, words)?;
    }
    says(kolab, &format!("mkdir /mnt/v/q/box && ! ({})", rename("box", "q/box")), "Invalid cross-device link")?;
    kolab.ok(&format!("rmdir /mnt/v/q/box && {}", rename("box", "q/box")))?;
    ensure!(agreed(&lab, "q")? == 20 * MIB);
    says(kolab, "cd /mnt/v/q/box && for name in {a..t}; do ! truncate -s 2M $name || exit 1; done", "quota exceeded")?;
    kolab.ok("cd /mnt/v && inode=$(stat -c %i q/box) && mv q/box few && [ $(stat -c %i few/box) = $inode ]")?;
    says(kolab, "cd /mnt/v/few && for name in {a..h}; do ! touch $name || exit 1; done", "quota exceeded")?;
    kolab.ok("truncate -s 20M /mnt/v/q/new")?;
    agreed(&lab, "few")?;
    cluster::healed(&lab, PATIENCE)
}

#[test]
fn the_bytes_of_a_refused_write_are_not_read_back() {
    if needs::met("the_bytes_of_a_refused_write_are_not_read_back", &needs::LAB) {
        must(refused_write());
    }
}

fn refused_write() -> Result<()> {
    let lab = volume(1, "gfs1:/srv/gfs/a")?;
    lab.host("kolab").ok("head -c 1M /dev/zero >/mnt/v/file")?;
    quota(&lab, "limit-usage / 1KB")?;
    let write = "yes | dd of=/mnt/v/file bs=200000 count=1 seek=5 conv=notrunc iflag=fullblock";
    says(lab.host("kolab"), &format!("cat /mnt/v/file >/dev/null && ! {write}"), "Disk quota exceeded")?;
    lab.host("kolab").ok("cmp -n 1M /mnt/v/file /dev/zero").map(drop)
}

#[test]
fn a_directory_brings_no_early_answers_into_a_limit() {
    if needs::met("a_directory_brings_no_early_answers_into_a_limit", &needs::LAB) {
        must(moves_while_written("gfs1:/srv/gfs/a").context("one set"));
        must(moves_while_written("gfs1:/srv/gfs/a gfs1:/srv/gfs/b").context("two sets"));
    }
}

fn moves_while_written(bricks: &str) -> Result<()> {
    let lab = volume(1, bricks)?;
    lab.host("kolab").ok("mkdir /mnt/v/q")?;
    quota(&lab, "limit-usage /q 10MB")?;
    let script = lab.dir().join("move.py");
    std::fs::write(&script, MOVE_WHILE_WRITTEN)?;
    print!("{}", lab.host("kolab").ok(&format!("cd /mnt/v && python3 {}", script.display()))?);
    agreed(&lab, "").map(drop)
}

#[test]
fn write_reports_the_limit_for_a_file_with_many_names() {
    if needs::met("write_reports_the_limit_for_a_file_with_many_names", &needs::LAB) {
        must(many_names());
    }
}

fn many_names() -> Result<()> {
    let lab = volume(1, "replica 2 gfs1:/srv/gfs/a gfs1:/srv/gfs/b")?;
    lab.host("kolab").ok("mkdir /mnt/v/q")?;
    quota(&lab, "limit-usage /q 200MB")?;
    let script = lab.dir().join("names.py");
    std::fs::write(&script, MANY_NAMES)?;
    lab.host("kolab").ok(&format!("cd /mnt/v/q && python3 {}", script.display()))?;
    agreed(&lab, "q").map(drop)
}

#[test]
fn a_sharded_file_counts_with_its_whole_length() {
    if needs::met("a_sharded_file_counts_with_its_whole_length", &needs::LAB) {
        must(sharded());
    }
}

fn sharded() -> Result<()> {
    let lab = volume(1, "replica 2 gfs1:/srv/gfs/a gfs1:/srv/gfs/b gfs1:/srv/gfs/c gfs1:/srv/gfs/d")?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    gfs1.ok("gluster volume set imap0 features.shard on features.shard-block-size 4MB")?;
    kolab.ok("umount /mnt/v")?;
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    kolab.ok("mkdir /mnt/v/q && head -c 9M /dev/zero > /mnt/v/q/old")?;
    quota(&lab, "limit-usage /q 120MB")?;
    for line in ["fallocate -l 200M old", "truncate -s 200M old", "dd if=/dev/zero of=old bs=1M seek=200 count=1"] {
        says(kolab, &format!("cd /mnt/v/q && ! {line}"), "Disk quota exceeded")?;
    }
    says(gfs1, "ls /srv/gfs/[ac]/.shard | grep -c '\\.[0-9]*$'", "2")?;
    says(kolab, "! dd if=/dev/zero of=/mnt/v/q/image bs=128k count=2000", "error writing")?;
    is_full(&lab, "q", 120 * MIB).context("one image")?;
    kolab.ok(
        "cd /mnt/v/q && dd if=/dev/zero of=image bs=1M count=20 conv=notrunc,fsync 2>&1 && truncate -s 50M image",
    )?;
    fill(&lab, &["/mnt/v"], "q", "f")?;
    is_full(&lab, "q", 120 * MIB).context("many files")?;
    kolab.ok("rm /mnt/v/q/image")?;
    agreed(&lab, "")?;
    cluster::healed(&lab, PATIENCE)
}

#[test]
fn an_arbiter_follows_the_copies_with_contents() {
    if needs::met("an_arbiter_follows_the_copies_with_contents", &needs::LAB) {
        must(arbiter());
    }
}

fn arbiter() -> Result<()> {
    let lab = volume(1, "replica 3 arbiter 1 gfs1:/srv/gfs/a gfs1:/srv/gfs/b gfs1:/srv/gfs/c")?;
    let kolab = lab.host("kolab");
    kolab.ok("cd /mnt/v && mkdir q && echo data > small && truncate -s 20M large")?;
    quota(&lab, "limit-usage /q 10MB")?;
    kolab.ok("cd /mnt/v && ln small q/linked && mv small q/moved")?;
    says(kolab, "cd /mnt/v && ! ln large q/large", "Disk quota exceeded")?;
    says(kolab, "cd /mnt/v && ! mv large q/large", "Disk quota exceeded")?;
    says(lab.host("gfs1"), "ls /srv/gfs/c/q | xargs", "linked moved")?;
    fill(&lab, &["/mnt/v"], "q", "f")?;
    cluster::healed(&lab, PATIENCE)?;
    is_full(&lab, "q", 10 * MIB)
}

#[test]
fn users_and_groups_have_limits_across_folders_and_sets() {
    if needs::met("users_and_groups_have_limits_across_folders_and_sets", &needs::LAB) {
        must(owners());
    }
}

fn owners() -> Result<()> {
    let lab = volume(1, "replica 2 gfs1:/srv/gfs/a gfs1:/srv/gfs/b gfs1:/srv/gfs/c gfs1:/srv/gfs/d")?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    kolab.ok("cd /mnt/v && mkdir -m 777 one two && truncate -s 4M one/old && chown 1000:70 one/old")?;
    quota(&lab, "limit-user 1000 10MB")?;
    quota(&lab, "limit-group 70 12MB")?;
    let fills = |uid| {
        let writer = "for name in {a..z}; do head -c 1M /dev/zero > /mnt/v/two/$UID$name || exit 0; done; exit 1";
        says(
            kolab,
            &format!("setpriv --reuid {uid} --regid 70 --clear-groups bash -c '{writer}'"),
            "Disk quota exceeded",
        )
    };
    fills(1000)?;
    fills(1001)?;
    says(
        gfs1,
        "mortar volume quota imap0 list-owners | xargs",
        "uid=1000 10.0 MiB 8.0 MiB 10.0 MiB 100% gid=70 12.0 MiB",
    )?;
    // Root's files are answered early, but not their change of owner.
    let gives = "cd /mnt/v/one && for name in a b c; do echo data > $name; done; ! chown 1000 c";
    says(kolab, gives, "Disk quota exceeded")?;
    kolab.ok("cd /mnt/v && mv one/old two/moved && chown 1002 two/moved && chown 1000 one/c")?;
    says(gfs1, "mortar volume quota imap0 list-owners | xargs", "uid=1000 6.0 MiB")?;
    quota(&lab, "remove-group 70")?;
    kolab.ok("truncate -s 50M /mnt/v/two/moved").map(drop)
}

#[test]
fn a_limit_holds_for_the_client_of_glusterfs() {
    if needs::met("a_limit_holds_for_the_client_of_glusterfs", &cluster::with_glusterfs(&needs::LAB)) {
        must(their_client());
    }
}

fn their_client() -> Result<()> {
    let lab = cluster::imap0_of(cluster::Systems::THEIR_CLIENT)?;
    let kolab = lab.host("kolab");
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    kolab.ok("mkdir /mnt/v/q")?;
    quota(&lab, "enable")?;
    quota(&lab, "limit-usage /q 10MB")?;
    let writers =
        "for name in a b c d; do dd if=/dev/zero of=/mnt/v/q/$name bs=128k count=200 conv=fsync 2>&1 & done; wait";
    says(kolab, writers, "Disk quota exceeded")?;
    cluster::healed(&lab, PATIENCE)?;
    eventually(|| is_full(&lab, "q", 10 * MIB))?;
    says(kolab, "df -m --output=size,avail /mnt/v/q | tail -n 1 | xargs", "10 0")
}
