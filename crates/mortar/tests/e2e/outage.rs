//! A node dies, mail goes on, it returns and repairs itself; the whole cluster loses power and comes back.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, System, Systems};
use crate::ledger::Ledger;
use crate::script::Script;
use crate::steps;

/// Timeout for the writer's progress, enough for debug builds on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const HEAL_LIMIT: Duration = Duration::from_secs(120);

fn a_node_dies(systems: Systems) -> Result<()> {
    let lab = cluster::imap0_of(systems)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let ledger = Ledger::start(&lab, 100_000)?;
    ledger.grows(200, PATIENCE)?;
    lab.host("gfs2").kill_all();
    ledger.grows(200, PATIENCE)?;
    cluster::peer_is(&lab, "gfs1", "Disconnected")?;
    cluster::start_daemon(lab.host("gfs2"))?;
    ledger.grows(200, PATIENCE)?;
    let promises = ledger.stopped(PATIENCE)?;
    cluster::healed(&lab, HEAL_LIMIT)?;
    promises.kept()?;
    match systems.servers {
        System::Mortar => cluster::bricks_are_identical(&lab),
        System::Glusterfs => cluster::bricks_are_identical_but_parked(&lab),
    }
}

fn the_cluster_loses_power(systems: Systems) -> Result<()> {
    let lab = cluster::imap0_of(systems)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let ledger = Ledger::start(&lab, 100_000)?;
    ledger.grows(300, PATIENCE)?;
    for host in ["kolab", "gfs1", "gfs2"] {
        lab.host(host).kill_all();
    }
    let promises = ledger.killed();
    lab.host("kolab").run("umount -l /var/spool/imap")?;
    for host in ["gfs1", "gfs2"] {
        cluster::start_daemon(lab.host(host))?;
    }
    let mounted = wait::until(Duration::from_secs(20), || lab.host("kolab").ok("mount -a -t glusterfs").is_ok());
    ensure!(mounted, "the spool cannot be mounted again\n{}", cluster::logs(lab.host("gfs1")));
    promises.kept()?;
    cluster::healed(&lab, HEAL_LIMIT)?;
    promises.kept()?;
    match systems.servers {
        System::Mortar => cluster::bricks_are_identical(&lab),
        System::Glusterfs => cluster::bricks_are_identical_but_parked(&lab),
    }
}

/// Writes, and syncs only when the file in its second argument exists.
const SYNCS_LATER: &str = r#"
import errno, os, sys, time
file = os.open(sys.argv[1] + "/unsynced", os.O_RDWR | os.O_CREAT)
os.fsync(file)
os.write(file, b"x" * 5000)
os.statvfs(sys.argv[1])  # Returns when the bricks have the write.
print("written", flush=True)
while not os.path.exists(sys.argv[2]):
    time.sleep(0.05)
try:
    os.fsync(file)
except OSError as error:
    assert error.errno == errno.EIO, error
    os.fsync(file)
else:
    for brick in sys.argv[3:]:
        assert open(brick + "/unsynced", "rb").read() == b"x" * 5000, "fsync has vouched for a lost write"
"#;

fn an_fsync_follows_a_power_cut() -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let (servers, go_on) = (["gfs1", "gfs2"].map(|name| lab.host(name)), lab.dir().join("go-on"));
    let bricks = servers.map(|server| cluster::brick_path(&lab, server.name()).display().to_string());
    let args = format!("{SPOOL} {} {}", go_on.display(), bricks.join(" "));
    let script = Script::start(&lab, "kolab", "syncs-later", SYNCS_LATER, &args)?;
    ensure!(wait::until(PATIENCE, || script.output().contains("written")), "{}", script.output());
    // Without its links, the mount cannot sync the file on one server while the other one is being cut off.
    servers.iter().try_for_each(|server| server.link(false))?;
    servers.iter().try_for_each(|server| server.cut_power())?;
    for server in servers {
        server.restore_power()?;
        cluster::start_daemon(server)?;
    }
    cluster::both_bricks_written(&lab)?;
    cluster::healed(&lab, HEAL_LIMIT)?;
    std::fs::write(&go_on, "")?;
    script.finish(PATIENCE).map(drop)
}

#[test]
fn an_fsync_does_not_vouch_for_a_write_that_a_power_cut_of_all_servers_has_lost() {
    if needs::met("an_fsync_does_not_vouch_for_a_write_that_a_power_cut_of_all_servers_has_lost", &needs::LAB) {
        cluster::must(an_fsync_follows_a_power_cut());
    }
}

/// Appends one line again and again, until the file in its second argument exists.
const REPEATS_A_LINE: &str = r#"
import os, sys, time
log = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
count = 0
while not os.path.exists(sys.argv[2]):
    os.write(log, b"alive\n")
    os.fsync(log)
    count += 1
    print(count, flush=True)
    time.sleep(0.05)
found = open(sys.argv[1]).read().count("alive")
assert found == count, f"{found} of {count} lines"
"#;

/// Another host's lines make the offsets lag that the logger's kernel sends.
fn a_logger_is_cut_off() -> Result<()> {
    let lab = cluster::imap0()?;
    let (client, log, stop) = (lab.host("kolab"), format!("{SPOOL}/log"), lab.dir().join("stop"));
    cluster::mount_spool(&lab)?;
    cluster::mount_at(&lab, "gfs1", SPOOL)?;
    let script = Script::start(&lab, "kolab", "logger", REPEATS_A_LINE, &format!("{log} {}", stop.display()))?;
    let writes = |lines: usize| {
        let wanted = script.output().lines().count() + lines;
        ensure!(wait::until(PATIENCE, || script.output().lines().count() >= wanted), "{}", script.output());
        Ok(())
    };
    writes(1)?;
    lab.host("gfs1").ok(&format!("seq 100 >> {log} && umount {SPOOL}"))?;
    for _ in 0..2 {
        // Long enough for the mount to be the sole client.
        writes(100)?;
        client.link(false)?;
        std::thread::sleep(Duration::from_secs(3));
        client.link(true)?;
    }
    writes(2)?;
    std::fs::write(&stop, "")?;
    script.finish(PATIENCE).map(drop)
}

#[test]
fn an_append_in_an_outage_is_not_taken_for_the_equal_line_before_it() {
    if needs::met("an_append_in_an_outage_is_not_taken_for_the_equal_line_before_it", &needs::LAB) {
        cluster::must(a_logger_is_cut_off());
    }
}

/// A mount waits for servers that are silent, and with `hard` also for those that are known to be down.
fn applications_wait() -> Result<()> {
    let lab = cluster::imap0()?;
    let (client, servers) = (lab.host("kolab"), ["gfs1", "gfs2"].map(|name| lab.host(name)));
    for kind in ["soft", "hard"] {
        let place = format!("/srv/{kind}");
        cluster::mount_with(&lab, "kolab", &place, kind)?;
        if kind == "soft" {
            client.link(false)?;
        } else {
            servers.iter().for_each(|server| server.kill_all());
        }
        let deliver = format!("echo mail >> {place}/tmp && sync {place}/tmp && mv {place}/tmp {place}/{kind}");
        // The shell prints the status only when the killed process has ended.
        let killed = client.ok(&format!("cat {place}/other & sleep 5; kill -9 $!; wait $!; echo $?"))?;
        ensure!(killed.trim() == "137", "{kind}: {killed}");
        let mut delivery = client.spawn(&deliver)?;
        std::thread::sleep(Duration::from_secs(2));
        if kind == "soft" {
            client.link(true)?;
        } else {
            servers.iter().try_for_each(|server| cluster::start_daemon(server))?;
        }
        let is_delivered =
            wait::until(PATIENCE, || delivery.try_wait().is_ok_and(|end| end.is_some_and(|end| end.success())));
        ensure!(
            is_delivered && client.ok(&format!("cat {place}/{kind}"))?.trim() == "mail",
            "{}",
            cluster::logs(client)
        );
    }
    Ok(())
}

#[test]
fn applications_wait_while_no_copy_answers_unless_they_are_killed() {
    if needs::met("applications_wait_while_no_copy_answers_unless_they_are_killed", &needs::LAB) {
        cluster::must(applications_wait());
    }
}

/// The mount drops the file's pages when it loses the bricks, which waits in the kernel for the read.
fn killed_while_waiting() -> Result<()> {
    let lab = cluster::imap0()?;
    let client = lab.host("kolab");
    client.ok("mkdir -p /srv/m && glusterfs -s gfs1 --volfile-id imap0 -p /run/m.pid /srv/m")?;
    client.ok("dd if=/dev/zero of=/srv/m/f bs=1M count=32 oflag=direct conv=fsync")?;
    let mut reader = client
        .spawn("exec < /srv/m/f; head -c 1 > /run/open; until [ -e /run/cut ]; do sleep 0.02; done; cat > /dev/null")?;
    ensure!(wait::until(PATIENCE, || client.ok("test -s /run/open").is_ok()));
    client.link(false)?;
    client.ok("touch /run/cut; sleep 4; kill -9 $(cat /run/m.pid)")?;
    ensure!(wait::until(PATIENCE, || reader.try_wait().is_ok_and(|end| end.is_some())), "{}", cluster::logs(client));
    Ok(())
}

#[test]
fn a_mount_that_is_killed_while_a_read_waits_lets_the_reader_go() {
    if needs::met("a_mount_that_is_killed_while_a_read_waits_lets_the_reader_go", &needs::LAB) {
        cluster::must(killed_while_waiting());
    }
}

/// The mount is idle during the cut, so only its volfile server's silence can tell it.
fn cut_off_during_a_growth() -> Result<()> {
    let lab = cluster::imap0()?;
    let (client, gfs1) = (lab.host("kolab"), lab.host("gfs1"));
    cluster::mount_with(&lab, "kolab", "/srv/m", "soft")?;
    let append = |word| client.ok(&format!("cd /srv/m/d && for n in $(seq 20); do echo {word} >> $n; done && sync *"));
    client.ok("mkdir /srv/m/d")?;
    append("old")?;
    client.ok(
        "sleep 4; nft 'add table ip cut; add chain ip cut in { type filter hook input priority 0; policy drop; }'",
    )?;
    gfs1.ok("gluster --mode=script volume add-brick imap0 gfs1:/srv/gfs/more gfs2:/srv/gfs/more force")?;
    gfs1.ok("gluster volume rebalance imap0 start force")?;
    let status = || gfs1.ok("gluster volume rebalance imap0 status").unwrap_or_default();
    ensure!(wait::until(PATIENCE, || status().matches("completed").count() == 2), "{}", status());
    ensure!(!gfs1.ok("ls /srv/gfs/more/d")?.is_empty(), "no file has moved");
    client.ok("nft delete table ip cut")?;
    append("new")?;
    let stored = gfs1.ok("cat /srv/gfs/*/d/*")?;
    ensure!(stored == "old\nnew\n".repeat(20), "{stored}\n{}", cluster::logs(client));
    Ok(())
}

#[test]
fn a_mount_that_has_missed_a_growth_finds_the_files_that_have_moved() {
    if needs::met("a_mount_that_has_missed_a_growth_finds_the_files_that_have_moved", &needs::LAB) {
        cluster::must(cut_off_during_a_growth());
    }
}

#[test]
fn a_brick_is_not_replaced_by_another_name_of_the_one_that_stays() {
    if !needs::met("a_brick_is_not_replaced_by_another_name_of_the_one_that_stays", &needs::LAB) {
        return;
    }
    let lab = cluster::imap0().unwrap();
    let gfs2 = lab.host("gfs2");
    gfs2.ok("mkdir /srv/alias && mount --bind /srv/gfs /srv/alias").unwrap();
    let replace =
        "gluster volume replace-brick imap0 gfs1:/srv/gfs/brick gfs2:/srv/alias/brick commit force accept-loss";
    let said = gfs2.ok(&format!("! {replace} 2>&1")).unwrap();
    assert!(said.contains("contained by an existing brick"), "{said}");
}

/// Whether the brick of `gfs1` runs, as that node says.
fn is_up(lab: &Lab) -> bool {
    let status = lab.host("gfs1").ok("gluster volume status imap0").unwrap_or_default();
    status.lines().any(|line| line.starts_with("Brick gfs1") && line.contains(" Y "))
}

/// After both hosts have lost power, the first one back may lack changes that only the other one accepted just before.
fn the_first_brick_waits_for_the_other_one() -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    for was_alone in [true, false] {
        for host in ["gfs1", "gfs2"] {
            lab.host(host).kill_all();
            // Pretend that the disk has been remounted since.
            let age = cluster::brick_path(&lab, host).join(".glusterfs/mortar-age");
            let mut record: serde_json::Value = serde_json::from_slice(&std::fs::read(&age)?)?;
            ensure!(record["session"].is_string(), "{record}");
            record["session"] = "an earlier one".into();
            record["is_alone"] = was_alone.into();
            std::fs::write(&age, record.to_string())?;
        }
        cluster::start_daemon(lab.host("gfs1"))?;
        let is_early = wait::until(Duration::from_secs(15), || is_up(&lab));
        ensure!(is_early == was_alone, "was alone: {was_alone}\n{}", cluster::logs(lab.host("gfs1")));
        cluster::start_daemon(lab.host("gfs2"))?;
        let is_late = wait::until(Duration::from_secs(15), || is_up(&lab));
        ensure!(is_late, "the other one is back\n{}", cluster::logs(lab.host("gfs1")));
    }
    Ok(())
}

#[test]
fn the_first_brick_after_an_outage_waits_for_the_other_one_unless_it_was_alone() {
    if needs::met("the_first_brick_after_an_outage_waits_for_the_other_one_unless_it_was_alone", &needs::LAB) {
        cluster::must(the_first_brick_waits_for_the_other_one());
    }
}

/// A file that a healthy client is writing needs no heal, although its changelogs briefly say so. GlusterFS checks the
/// locks before it lists a file (`glfs-heal.c`, `afr_lockless_inspect`).
fn heal_info_is_quiet_while_mail_is_written(systems: Systems) -> Result<()> {
    let lab = cluster::imap0_of(systems)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let ledger = Ledger::start(&lab, 100_000)?;
    let mut listed = Vec::new();
    for _ in 0..5 {
        ledger.grows(100, PATIENCE)?;
        let text = lab.host("gfs1").ok("gluster volume heal imap0 info")?;
        listed.push(text.lines().filter(|line| line.starts_with('/') || line.starts_with("<gfid:")).count());
    }
    ledger.stopped(PATIENCE)?.kept()?;
    // A file may be inspected just while it changes.
    ensure!(listed.iter().all(|count| *count <= 2), "heal info lists files of a healthy volume: {listed:?}");
    Ok(())
}

#[test]
fn heal_info_is_quiet_on_a_healthy_volume_under_writes() {
    if needs::met("heal_info_is_quiet_on_a_healthy_volume_under_writes", &needs::LAB) {
        cluster::must(heal_info_is_quiet_while_mail_is_written(Systems::OURS));
    }
}

#[test]
#[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
fn glusterfs_heal_info_is_quiet_under_writes() {
    if needs::met("glusterfs_heal_info_is_quiet_under_writes", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(heal_info_is_quiet_while_mail_is_written(Systems::GLUSTERFS));
    }
}

#[test]
fn a_node_dies_mail_goes_on_and_the_node_repairs_itself() {
    if needs::met("a_node_dies_mail_goes_on_and_the_node_repairs_itself", &needs::LAB) {
        cluster::must(a_node_dies(Systems::OURS));
    }
}

#[test]
fn the_whole_cluster_loses_power_and_comes_back() {
    if needs::met("the_whole_cluster_loses_power_and_comes_back", &needs::LAB) {
        cluster::must(the_cluster_loses_power(Systems::OURS));
    }
}

#[test]
#[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
fn a_glusterfs_node_dies_and_repairs_itself() {
    if needs::met("a_glusterfs_node_dies_and_repairs_itself", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(a_node_dies(Systems::GLUSTERFS));
    }
}

#[test]
#[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
fn a_glusterfs_cluster_loses_power_and_comes_back() {
    if needs::met("a_glusterfs_cluster_loses_power_and_comes_back", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(the_cluster_loses_power(Systems::GLUSTERFS));
    }
}

#[test]
fn a_call_is_repeated_if_a_brick_that_is_up_fails_like_an_absent_one() {
    let wanted = [&needs::LAB[..], &[Need::Program("strace", "strace")]].concat();
    if !needs::met("a_call_is_repeated_if_a_brick_that_is_up_fails_like_an_absent_one", &wanted) {
        return;
    }
    cluster::must(steps::started("@a").and_then(|lab| {
        let gfs1 = lab.host("gfs1");
        steps::volume(&lab, "set imap0 performance.write-behind off")?;
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        gfs1.ok("setsid -f strace -f -e trace=symlinkat -e inject=symlinkat:error=ENOTCONN:when=1 \
            -p $(cat /run/mortar/vols/imap0/*.pid) >/run/calls 2>&1")?;
        // A mount waits for bricks in its first seconds anyway.
        steps::soon(gfs1, "grep attached /run/calls && sleep 4")?;
        lab.host("kolab").ok(&format!("ln -s mail {SPOOL}/link"))?;
        gfs1.ok("grep INJECTED /run/calls && test -L /srv/gfs/a/link").map(drop)
    }));
}

#[test]
fn a_mount_that_was_never_used_is_unmounted_while_no_brick_answers() {
    steps::run("a_mount_that_was_never_used_is_unmounted_while_no_brick_answers", || {
        let lab = steps::started("replica 2 @a @b")?;
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        lab.host("gfs1").link(false)?;
        std::thread::sleep(Duration::from_secs(3));
        // Less than `network.ping-timeout`.
        lab.host("kolab").ok(&format!("timeout -s KILL 35 umount {SPOOL}")).map(drop)
    });
}
