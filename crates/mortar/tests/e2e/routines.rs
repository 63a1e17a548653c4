//! Routine work on hosts and folders, which must lock nobody out and hide no file.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Host;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, System, must};
use crate::doors::{can_run, lab, refusal, says};

const PATIENCE: Duration = Duration::from_secs(60);

fn soon(host: &Host, line: &str) -> Result<()> {
    ensure!(wait::until(PATIENCE, || host.ok(line).is_ok()), "{:?}", host.ok(line));
    Ok(())
}

fn hosts_change() -> Result<()> {
    let lab = lab(4, "")?;
    let [gfs1, gfs2, gfs3, kolab, laptop] = ["gfs1", "gfs2", "gfs3", "kolab", "laptop"].map(|name| lab.host(name));
    cluster::create_imap0(&lab, System::Mortar)?;
    cluster::mount_spool(&lab)?;
    gfs1.ok("gluster peer probe gfs3 && gluster peer probe gfs4 && mortar pool secure --yes")?;

    cluster::mount_at(&lab, "gfs3", SPOOL)?;
    soon(gfs1, "grep -q 'process.*gfs3:' <<<$(mortar status --json)")?;
    gfs1.ok("gluster --mode=script peer detach gfs3 && gluster --mode=script peer detach gfs4")?;
    gfs3.ok(&format!("sleep 2; echo mail >{SPOOL}/1. && sync {SPOOL}/1. && umount {SPOOL}"))?;
    cluster::mount_at(&lab, "gfs3", SPOOL)?;
    ensure!(!gfs1.ok("mortar client list")?.contains("gfs4"), "a detached host without a mount is let in");

    let mount = format!("mount -t glusterfs -o mount-timeout=2 gfs1:/imap0 {SPOOL}");
    says(&refusal(laptop, &format!("mount -t tmpfs -o ro none /var/lib/mortar; {mount}"))?, "MORTAR_KEY_DIR")?;

    ensure!(!gfs1.ok("mortar status --json || true")?.contains("key-cloned"), "no key is cloned yet");
    let copy = lab.dir().join("host.key");
    kolab.ok(&format!("cp /var/lib/mortar/host.key {}", copy.display()))?;
    laptop.ok(&format!("umount /var/lib/mortar && cp {} /var/lib/mortar/", copy.display()))?;
    cluster::mount_at(&lab, "laptop", SPOOL)?;
    soon(gfs1, "grep -q key-cloned <<<$(mortar status --json)")?;

    gfs2.kill_all();
    let library = "$(faketime -f +0 printenv LD_PRELOAD)";
    gfs2.ok(&format!("FAKETIME=-$(($(date +%s) - 600)) FAKETIME_DONT_FAKE_MONOTONIC=1 LD_PRELOAD={library} glusterd"))?;
    soon(gfs2, "gluster volume set imap0 user.year 1970")
}

#[test]
fn a_detached_a_read_only_a_cloned_and_a_clockless_host() {
    let test = "a_detached_a_read_only_a_cloned_and_a_clockless_host";
    if can_run(test) && needs::met(test, &[Need::Program("faketime", "faketime")]) {
        must(hosts_change());
    }
}

fn servers_change() -> Result<()> {
    let lab = lab(3, "")?;
    let [gfs1, gfs2, gfs3, kolab] = ["gfs1", "gfs2", "gfs3", "kolab"].map(|name| lab.host(name));
    gfs1.ok("gluster volume create imap0 gfs1:/srv/gfs/brick && gluster volume start imap0")?;
    // One name leads to each server in turn.
    let mount_from = |server: &Host| {
        let name = format!(
            "grep -v ' store$' /etc/hosts >/run/hosts; echo {} store | cat /run/hosts - >/etc/hosts",
            server.address()
        );
        format!("{name}; mount -t glusterfs -o mount-timeout=10 store:/imap0 {SPOOL}")
    };
    kolab.ok(&format!("{} && echo mail >{SPOOL}/1. && umount {SPOOL}", mount_from(gfs1)))?;
    says(&refusal(kolab, &mount_from(gfs3))?, "does not know")?;
    gfs1.ok("gluster peer probe gfs2")?;
    gfs2.ok("gluster peer probe gfs3")?;
    says(&kolab.ok(&format!("{} && cat {SPOOL}/1. && umount {SPOOL}", mount_from(gfs3)))?, "mail")?;

    // This server misses its revocation, and is also asked under a name that the client has never used.
    gfs3.link(false)?;
    soon(gfs1, "mortar peer revoke gfs3 --yes")?;
    kolab.ok(&format!("{} && umount {SPOOL}", mount_from(gfs1)))?;
    [gfs1, gfs2].iter().try_for_each(|host| host.link(false))?;
    gfs3.link(true)?;
    says(&refusal(kolab, &mount_from(gfs3))?, "revoked")?;
    says(&refusal(kolab, &format!("mount -t glusterfs -o mount-timeout=10 gfs3:/imap0 {SPOOL}"))?, "revoked")
}

#[test]
fn a_client_trusts_servers_that_joined_while_it_was_off() {
    if can_run("a_client_trusts_servers_that_joined_while_it_was_off") {
        must(servers_change());
    }
}

fn files_were_there(host: &str) -> Result<()> {
    const LIST: &str = "find user -printf '%p %y %U %m\\n' -type f -exec md5sum {} + | sort";
    let lab = cluster::lab(2)?;
    let before = lab.host(host).ok(&format!(
        "set -e; mkdir -p /srv/gfs/brick/user/{{a,b,empty}}; cd /srv/gfs/brick
         for n in $(seq 80); do seq $((n * n * 9)) >user/a/$n.; done
         ln user/a/1. user/b/1.; ln -s ../a/2. user/b/2.; chown -R 8 user/a; {LIST}"
    ))?;
    let other = lab.host(if host == "gfs1" { "gfs2" } else { "gfs1" });
    // A brick gives no gfid to a younger inode.
    std::thread::sleep(Duration::from_secs(2));
    cluster::create_imap0(&lab, System::Mortar)?;
    cluster::mount_spool(&lab)?;
    says(&lab.host("kolab").ok(&format!("cd {SPOOL}; {LIST}"))?, &before)?;
    cluster::healed(&lab, PATIENCE)?;
    lab.host(host).ok("mkdir /srv/gfs/two && echo one >/srv/gfs/two/f")?;
    other.ok("mkdir /srv/gfs/two && echo another >/srv/gfs/two/f")?;
    says(
        &refusal(other, "gluster --mode=script volume create two replica 2 gfs{1,2}:/srv/gfs/two")?,
        "different files",
    )?;
    ["gfs1", "gfs2"]
        .iter()
        .try_for_each(|host| says(&lab.host(host).ok(&format!("cd /srv/gfs/brick; {LIST}"))?, &before))
}

#[test]
fn a_folder_with_files_becomes_a_volume_with_those_files() {
    if needs::met("a_folder_with_files_becomes_a_volume_with_those_files", &needs::LAB) {
        must(["gfs1", "gfs2"].into_iter().try_for_each(files_were_there));
    }
}

/// Shows `argv[1]` at `argv[2]` as a container's runtime does for a user namespace whose root is 100000.
const MAP_IDS: &str = r#"
import ctypes, os, struct, subprocess, sys
holder = subprocess.Popen(["unshare", "-U", "sh", "-c", "echo; read x"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
holder.stdout.readline()
for name in "uid_map", "gid_map":
    with open(f"/proc/{holder.pid}/{name}", "w") as ids: ids.write("0 100000 65536")
call, OPEN_TREE, MOVE_MOUNT, MOUNT_SETATTR = ctypes.CDLL(None, use_errno=True).syscall, 428, 429, 442
tree = call(OPEN_TREE, -100, sys.argv[1].encode(), 1)
idmap = struct.pack("4Q", 0x100000, 0, 0, os.open(f"/proc/{holder.pid}/ns/user", os.O_RDONLY))
if call(MOUNT_SETATTR, tree, b"", 0x1000, idmap, 32) or call(MOVE_MOUNT, tree, b"", -100, sys.argv[2].encode(), 4):
    sys.exit(os.strerror(ctypes.get_errno()))
"#;

fn ids_are_mapped() -> Result<()> {
    let lab = cluster::lab(2)?;
    cluster::create_imap0(&lab, System::Mortar)?;
    let kolab = lab.host("kolab");
    kolab.ok(&format!("mount -t glusterfs -o idmap gfs1:/imap0 {SPOOL} && mkdir /run/pod"))?;
    if kolab.ok("grep -r 'idmap has no effect' /var/log").is_ok() {
        return says(&kolab.ok("(uname -r; echo 6.12) | sort -V | tail -1")?, "6.12\n");
    }
    kolab.ok(&format!("python3 -c '{MAP_IDS}' {SPOOL} /run/pod && cd {SPOOL} && install -d -m 770 -g 8 mail"))?;
    kolab.ok(&format!("cd {SPOOL} && install -m 600 /etc/hosts secret && install -m 4777 /etc/hosts tool"))?;
    let as_user =
        |line| format!("cd /run/pod && setpriv --reuid 100007 --regid 100007 --groups 100008 sh -ec '{line}'");
    kolab.ok(&as_user("echo a >mail/1; mkdir mail/d; mv mail/1 mail/d; sync mail/d/1; fallocate -l 1M tool"))?;
    for line in ["cat secret", "touch new"] {
        says(&refusal(kolab, &as_user(line))?, "Permission denied")?;
    }
    says(&kolab.ok("cd /run/pod && stat -c %u mail/d/1 && stat -c mode=%a tool")?, "100007\nmode=777")?;
    says(&lab.host("gfs2").ok("stat -c owner=%u:%g /srv/gfs/brick/mail/d/1")?, "owner=7:7")
}

#[test]
fn a_mount_is_id_mapped_or_says_that_the_kernel_is_too_old() {
    if needs::met("a_mount_is_id_mapped_or_says_that_the_kernel_is_too_old", &needs::LAB) {
        must(ids_are_mapped());
    }
}
