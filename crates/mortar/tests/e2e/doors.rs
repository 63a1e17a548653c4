//! Who gets in, and what a listener on the network sees.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, must};
use crate::ledger::Ledger;
use crate::script::Script;

const PATIENCE: Duration = Duration::from_secs(60);
const MARK: &str = "for-your-eyes-only";

pub(crate) fn can_run(test: &str) -> bool {
    needs::met(test, &cluster::with_glusterfs(&[&needs::LAB[..], &[Need::Program("python3", "python3")]].concat()))
}

/// Servers whose daemons have these flags, `kolab`, `laptop`, and `old` with GlusterFS's client.
pub(crate) fn lab(servers: usize, flags: &str) -> Result<Lab> {
    let mut options = Options::howto(servers, Some(cluster::binary()));
    options.hosts.extend(["laptop", "old"].map(str::to_owned));
    let lab = Lab::start(&options.without_binary_on(|host| host == "old"))?;
    for host in lab.hosts().filter(|host| host.name().starts_with("gfs")) {
        host.ok(&format!("glusterd {flags}"))?;
    }
    Ok(lab)
}

/// What a line that must fail says.
pub(crate) fn refusal(host: &Host, line: &str) -> Result<String> {
    let output = host.run(line)?;
    ensure!(!output.status.success(), "{}# {line}\nhas succeeded", host.name());
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub(crate) fn says(text: &str, words: &str) -> Result<()> {
    ensure!(text.contains(words), "{words:?} is not in:\n{text}");
    Ok(())
}

fn mount(source: &str, options: &str) -> String {
    format!("mkdir -p /run/m && mount -t glusterfs -o {options} {source} /run/m")
}

/// The command that a refused mount asks for.
fn yes_for(host: &Host) -> Result<String> {
    let said = refusal(host, &mount("gfs1:/imap0", "mount-timeout=3"))?;
    let (_, command) = said.split_once("On a server, run: ").with_context(|| said.clone())?;
    Ok(command.lines().next().unwrap_or_default().to_owned())
}

/// How many packets at `gfs2` hold [`MARK`] during `work`, which must cause at least 1 MB of traffic there.
pub(crate) fn overheard(lab: &Lab, name: &str, work: impl FnOnce() -> Result<()>) -> Result<u64> {
    let stop = lab.dir().join(format!("{name}.stop"));
    let listener =
        Script::start(lab, "gfs2", name, include_str!("listener.py"), &format!("{MARK} {}", stop.display()))?;
    ensure!(wait::until(PATIENCE, || listener.output().contains("listening")), "{}", listener.output());
    work()?;
    std::fs::write(&stop, "")?;
    let said = listener.finish(PATIENCE)?;
    let numbers: Vec<u64> = said.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    ensure!(numbers.len() == 2 && numbers[0] > 1_000_000, "the listener has seen too little: {said}");
    Ok(numbers[1])
}

/// Writes a file with [`MARK`] in its name and all over its contents.
pub(crate) fn write_marked(host: &Host, folder: &str, number: u32) -> Result<()> {
    host.ok(&format!("yes {MARK} | head -c 2000000 > {folder}/{MARK}.{number} && sync {folder}/{MARK}.{number}"))
        .map(drop)
}

#[test]
fn the_howto_is_encrypted_and_a_later_host_needs_a_yes() {
    if !can_run("the_howto_is_encrypted_and_a_later_host_needs_a_yes") {
        return;
    }
    must((|| {
        let lab = lab(2, "--door 1h")?;
        let [gfs1, gfs2, kolab, laptop, old] = ["gfs1", "gfs2", "kolab", "laptop", "old"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        ensure!(overheard(&lab, "mount", || write_marked(kolab, SPOOL, 1))? == 0, "a mount's traffic can be read");
        gfs2.kill_all();
        write_marked(kolab, SPOOL, 2)?;
        let heal = || cluster::start_daemon(gfs2).and_then(|()| cluster::healed(&lab, PATIENCE));
        ensure!(overheard(&lab, "heal", heal)? == 0, "a heal's traffic can be read");

        says(&gfs2.ok("mortar client list")?, "imap0   open for")?;
        says(&gfs1.ok("mortar pool secure --yes")?, "by its key, encrypted")?;
        let yes = yes_for(laptop)?;
        says(&gfs2.ok("mortar client list")?, "mortar client admit laptop CODE")?;
        says(&refusal(gfs2, "mortar client admit laptop 0000-0000-0000-0000")?, "No host waits with the code")?;
        // The mount waits, and the yes may be given on any member.
        let mut waiting = laptop.spawn(&mount("gfs1:/imap0", "defaults"))?;
        gfs2.ok(&yes)?;
        ensure!(waiting.wait()?.success(), "{}", cluster::logs(laptop));
        laptop.ok(&format!("grep -q {MARK} /run/m/{MARK}.2"))?;

        gfs1.ok("mortar client revoke laptop")?;
        let is_out = || laptop.ok("timeout 20 touch /run/m/late").is_err();
        ensure!(wait::until(PATIENCE, is_out), "a revoked host goes on");
        write_marked(kolab, SPOOL, 3)?;

        refusal(old, &mount("gfs1:/imap0", "defaults"))?;
        says(&gfs1.ok(&format!("mortar client admit old {}", old.address()))?, "not encrypted")?;
        ensure!(wait::until(PATIENCE, || old.ok(&mount("gfs1:/imap0", "defaults")).is_ok()), "{}", cluster::logs(old));
        ensure!(overheard(&lab, "plain", || write_marked(old, "/run/m", 4))? > 0, "the listener finds nothing at all");

        let audit = gfs1.ok("mortar pool audit")?;
        ["create volume", "into imap0 unasked", "refuse laptop", "let laptop", "revoke laptop"]
            .iter()
            .try_for_each(|words| says(&audit, words))
    })());
}

#[test]
fn doors_shut_by_themselves_and_keep_who_has_come() {
    if !can_run("doors_shut_by_themselves_and_keep_who_has_come") {
        return;
    }
    must((|| {
        let lab = lab(2, "--door 20s")?;
        let [gfs1, gfs2, kolab, laptop] = ["gfs1", "gfs2", "kolab", "laptop"].map(|name| lab.host(name));
        gfs2.ok("mortar peer accept gfs1")?;
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        cluster::mount_spool(&lab)?;
        let is_shut = || gfs1.ok("mortar pool audit 3").is_ok_and(|audit| audit.ends_with("shut the door of imap0\n"));
        ensure!(wait::until(PATIENCE, is_shut), "{}", gfs1.ok("mortar pool audit")?);
        yes_for(laptop)?;
        kolab.ok(&format!("umount {SPOOL} && mount -a && touch {SPOOL}/again"))?;

        // Another pool under the same names is not taken for the known one.
        kolab.ok(&format!("umount {SPOOL}"))?;
        for server in [gfs1, gfs2] {
            server.kill_all();
        }
        gfs1.ok("rm -r /var/lib/mortar/* && glusterd && gluster volume create imap0 gfs1:/srv/gfs/new && gluster volume start imap0")?;
        let said = refusal(kolab, &mount("gfs:/imap0", "defaults"))?;
        says(&said, "has a key that this host does not know")?;
        let (_, forget) = said.split_once("run: ").context("a way out")?;
        kolab.ok(forget.lines().next().unwrap_or_default())?;
        kolab.ok(&mount("gfs:/imap0", "defaults")).map(drop)
    })());
}

#[test]
fn a_strict_site_invites_hosts_with_rights() {
    if !can_run("a_strict_site_invites_hosts_with_rights") {
        return;
    }
    must((|| {
        let lab = lab(2, "--door shut")?;
        let [gfs1, gfs2, kolab, laptop] = ["gfs1", "gfs2", "kolab", "laptop"].map(|name| lab.host(name));
        says(&refusal(gfs1, "gluster peer probe gfs2")?, "mortar peer accept 10.77.0.11")?;
        gfs2.ok("mortar peer accept gfs1")?;
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        gfs1.ok(&mount("gfs2:/imap0", "defaults"))?;
        gfs1.ok("cd /run/m && mkdir -m 777 www mail && echo private > www/root && chmod 600 www/root")?;

        let join = gfs1.ok("mortar client invite web imap0:/www squash=root")?;
        kolab.ok(&join)?;
        says(&refusal(laptop, &join)?, "used up")?;
        laptop.ok(&gfs2.ok("mortar client invite reader imap0 ro")?)?;
        says(&refusal(kolab, &mount("gfs1:/imap0", "defaults"))?, "may mount only the folder /www")?;
        kolab.ok(&mount("gfs1:/imap0/www", "defaults"))?;
        laptop.ok(&mount("gfs1:/imap0", "defaults"))?;
        says(&refusal(kolab, "cat /run/m/root")?, "Permission denied")?;
        says(&refusal(laptop, "touch /run/m/mail/x")?, "Read-only")?;

        // The limited host and a member append to one file and rename in one folder, while a brick dies.
        kolab.ok("cd /run/m && mkdir -m 777 tmp new && touch log && chmod 666 log")?;
        let work = |folder: &str| {
            format!(
                "cd {folder} && for n in $(seq 150); do
                   echo $n > tmp/$HOSTNAME.$n && mv tmp/$HOSTNAME.$n new/ && echo $HOSTNAME >> log || exit 1
                 done"
            )
        };
        let mut workers = [kolab.spawn(&work("/run/m"))?, gfs1.spawn(&work("/run/m/www"))?];
        ensure!(wait::until(PATIENCE, || laptop.ok("test -e /run/m/www/new/kolab.30").is_ok()), "nothing is written");
        ensure!(gfs2.kill("--volfile /var/lib/mortar/vols") == 1, "one brick");
        for worker in &mut workers {
            ensure!(worker.wait()?.success(), "{}", lab.hosts().map(cluster::logs).collect::<String>());
        }
        cluster::healed(&lab, PATIENCE)?;
        let counts = laptop.ok("cd /run/m/www && ls new | wc -l && wc -l < log && stat -c %u new/kolab.1")?;
        ensure!(counts == "300\n300\n65534\n", "{counts}");

        gfs1.ok("mortar client allow reader imap0")?;
        ensure!(wait::until(PATIENCE, || laptop.ok("touch /run/m/mail/x").is_ok()), "new rights need a new mount");
        Ok(())
    })());
}

#[test]
fn an_open_volume_is_secured_and_opened_while_mail_arrives() {
    if !can_run("an_open_volume_is_secured_and_opened_while_mail_arrives") {
        return;
    }
    must((|| {
        let lab = lab(2, "--door none")?;
        let [gfs1, kolab, laptop, old] = ["gfs1", "kolab", "laptop", "old"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        old.ok(&mount("gfs1:/imap0", "defaults"))?;
        ensure!(overheard(&lab, "open", || write_marked(kolab, SPOOL, 1))? > 0, "an open volume is encrypted");
        let ledger = Ledger::start(&lab, usize::MAX)?;
        ledger.grows(20, PATIENCE)?;

        let mut holder = kolab.spawn(&format!("exec 9> {SPOOL}/lock && flock -w 60 9 && exec sleep 600"))?;
        let is_locked = || old.ok("test -e /run/m/lock && ! flock -n /run/m/lock true").is_ok();
        ensure!(wait::until(PATIENCE, is_locked), "the lock is not taken");

        let shown = gfs1.ok("echo n | mortar pool secure")?;
        says(&shown, "by its address, not encrypted")?;
        says(&gfs1.ok("mortar client list")?, "imap0   none")?;
        gfs1.ok("echo y | mortar pool secure imap0")?;
        let list = gfs1.ok("mortar client list")?;
        ["imap0   shut", "kolab   key ", &format!("address {}", old.address())]
            .iter()
            .try_for_each(|it| says(&list, it))?;
        ensure!(list.matches("kolab").count() == 1, "the host with a key is let in by its address too:\n{list}");
        ledger.grows(20, PATIENCE)?;
        ensure!(overheard(&lab, "secured", || write_marked(kolab, SPOOL, 2))? == 0, "the mount has stayed plain");
        ensure!(is_locked() && holder.try_wait()?.is_none(), "the lock was lost with the plain connections");
        write_marked(old, "/run/m", 3)?;
        yes_for(laptop)?;

        gfs1.ok("mortar pool open imap0")?;
        laptop.ok(&mount("gfs1:/imap0", "defaults"))?;
        ledger.grows(20, PATIENCE)?;
        ledger.stopped(PATIENCE)?.kept()?;
        cluster::healed(&lab, PATIENCE)
    })());
}

#[test]
fn a_stolen_node_is_shut_out_and_replaced() {
    if !can_run("a_stolen_node_is_shut_out_and_replaced") {
        return;
    }
    must((|| {
        let lab = lab(2, "--door 1h")?;
        let [gfs1, gfs2, kolab] = ["gfs1", "gfs2", "kolab"].map(|name| lab.host(name));
        cluster::create_imap0(&lab, cluster::System::Mortar)?;
        kolab.ok(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL}"))?;
        cluster::both_bricks_written(&lab)?;
        gfs2.ok(&mount("gfs2:/imap0", "defaults"))?;
        gfs1.ok("mortar pool secure --yes && mortar peer revoke gfs2 --yes")?;

        // The stolen node goes on running with its keys, its password and the pool's authority.
        let count = std::cell::Cell::new(0);
        let reaches = |from: &Host, folder: &str, brick: &str| {
            let name = format!("probe-{}", count.replace(count.get() + 1));
            from.ok(&format!("timeout 20 touch {folder}/{name} && sync {folder}/{name}")).is_ok()
                && cluster::brick_path(&lab, brick).join(&name).exists()
        };
        ensure!(wait::until(PATIENCE, || !reaches(kolab, SPOOL, "gfs2")), "a client still writes to the stolen node");
        ensure!(wait::until(PATIENCE, || !reaches(gfs2, "/run/m", "gfs1")), "the stolen node still writes");
        ensure!(reaches(kolab, SPOOL, "gfs1"), "{}", cluster::logs(kolab));
        refusal(gfs2, "gluster --remote-host=gfs1 volume list")?;
        says(&refusal(gfs1, "gluster peer probe gfs2")?, "is revoked")?;

        gfs2.kill_all();
        gfs2.ok("umount -l /run/m; rm -r /var/lib/mortar/* /srv/gfs/brick")?;
        cluster::start_daemon(gfs2)?;
        gfs1.ok("mortar pool replace-node gfs2")?;
        ensure!(wait::until(PATIENCE, || reaches(kolab, SPOOL, "gfs2")), "{}", cluster::logs(kolab));
        cluster::healed(&lab, PATIENCE)?;
        cluster::bricks_are_identical(&lab)
    })());
}
