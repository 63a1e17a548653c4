//! `mortar status` on a pool with real faults: each is reported within seconds as the only finding, and the suggested
//! command fixes it. When the whole host goes, nothing that it has reported stays.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use mortar_api::status::{Finding, PoolStatus, Rates, Severity};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, must};

/// How soon a fault must be reported: the documented time, plus a margin for debug builds on a busy machine.
const NAMED_WITHIN: Duration = Duration::from_secs(20);
const MENDED_WITHIN: Duration = Duration::from_secs(60);

/// Installs a stub of `systemctl` that starts the daemon.
const SYSTEMCTL: &str = "printf '#!/bin/sh\\n[ \"$1 $2\" = \"start mortard\" ] && exec glusterd\\n' > /usr/sbin/systemctl; chmod +x /usr/sbin/systemctl";

fn status(host: &Host) -> Result<(PoolStatus, Option<i32>)> {
    let output = host.run("mortar status --json")?;
    let status =
        serde_json::from_slice(&output.stdout).with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok((status, output.status.code()))
}

/// Waits until the findings above severity `Note` are exactly `codes`, and returns them.
fn found(host: &Host, codes: &[&str], limit: Duration) -> Result<Vec<Finding>> {
    let (mut last, began) = (Vec::new(), Instant::now());
    let is_so = wait::until(limit, || {
        last = status(host).map(|(status, _)| status.findings).unwrap_or_default();
        last.retain(|finding| finding.severity > Severity::Note);
        last.iter().map(|finding| &*finding.code).eq(codes.iter().copied())
    });
    ensure!(is_so, "expected {codes:?} after {limit:?}, found {last:#?}");
    eprintln!("{codes:?} after {:?}", began.elapsed());
    Ok(last)
}

/// Runs a finding's first remedy on the host that the remedy names.
fn paste(lab: &Lab, finding: &Finding) -> Result<()> {
    let remedy = finding.remedies.first().with_context(|| format!("{finding:#?} has no remedy"))?;
    lab.host(remedy.host.as_deref().unwrap_or("gfs1")).ok(&remedy.command).map(drop)
}

/// Checks that `code` is the only finding, and that its remedy ends it.
fn named_and_mended(lab: &Lab, code: &str) -> Result<()> {
    let gfs1 = lab.host("gfs1");
    let findings = found(gfs1, &[code], NAMED_WITHIN)?;
    paste(lab, &findings[0])?;
    found(gfs1, &[], MENDED_WITHIN).map(drop).with_context(|| format!("after the remedy of {code}"))
}

/// Checks what `gfs1` says once `gfs2` is gone: `code` alone, with the volume that suffers, and nothing of its brick.
fn nothing_stays_of_gfs2(gfs1: &Host, code: &str) -> Result<()> {
    let findings = found(gfs1, &[code], NAMED_WITHIN)?;
    let names_volume = findings[0].effect.as_ref().is_some_and(|effect| effect.contains("imap0"));
    ensure!(findings[0].subject == "gfs2" && names_volume, "{findings:#?}");
    let (gone, exit) = status(gfs1)?;
    let brick = &gone.volumes[0].bricks[1];
    ensure!(exit != Some(0) && !brick.online && brick.disk.is_none() && brick.rates == Rates::default(), "{gone:#?}");
    ensure!(brick.unknown == (code == "node-down"), "unknown only where the host answers: {brick:#?}");
    ensure!(gone.nodes.iter().all(|node| node.connected == (node.name != "gfs2")), "{:#?}", gone.nodes);
    let text = gfs1.ok("! mortar status")?;
    ensure!(text.contains("1 of 2") && !text.contains("2 of 2") && !text.contains("All is well"), "{text}");
    Ok(())
}

#[test]
fn faults_are_named_alone_and_mended_by_their_remedies() {
    if needs::met("status", &needs::LAB) {
        must(faults());
    }
}

fn faults() -> Result<()> {
    let lab = cluster::lab(3)?;
    let [gfs1, gfs2, gfs3] = ["gfs1", "gfs2", "gfs3"].map(|name| lab.host(name));
    cluster::create_imap0(&lab, cluster::System::Mortar)?;
    gfs1.ok("gluster peer probe gfs3 && mortar pool open imap0")?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    lab.hosts().try_for_each(|host| host.ok(SYSTEMCTL).map(drop))?;

    found(gfs1, &[], MENDED_WITHIN)?;
    // The remedy allows only the clients that the bricks have reported so far, so wait for `kolab`.
    let kolab = lab.host("kolab").ok("hostname -I")?;
    let names_kolab = |status: &PoolStatus| {
        status
            .findings
            .iter()
            .any(|finding| finding.remedies.iter().any(|remedy| remedy.command.contains(kolab.trim())))
    };
    wait::until(NAMED_WITHIN, || status(gfs1).is_ok_and(|(status, _)| names_kolab(&status)));
    let (well, code) = status(gfs1)?;
    ensure!(code == Some(0) && well.findings[0].code == "volume-open" && names_kolab(&well), "{well:#?}");
    paste(&lab, &well.findings[0])?;
    let (open, _) = status(gfs1)?;
    ensure!(open.findings.iter().map(|finding| &*finding.code).eq(["no-witness"]), "{open:#?}");
    paste(&lab, &open.findings[0])?;
    let (guarded, _) = status(gfs1)?;
    ensure!(guarded.findings.is_empty(), "open to today's clients alone, and the pool decides: {guarded:#?}");

    // GlusterFS's guides say `killall glusterfsd`, so the brick must have that name.
    gfs2.ok("pgrep -x glusterfsd")?;
    gfs2.signal("mortar brick", rustix::process::Signal::TERM);
    named_and_mended(&lab, "brick-down")?;

    gfs3.signal("glusterd", rustix::process::Signal::TERM);
    named_and_mended(&lab, "node-down")?;

    gfs1.ok("gluster volume heal imap0 disable")?;
    gfs2.signal("mortar brick", rustix::process::Signal::TERM);
    lab.host("kolab").ok(&format!("echo missed > {}/missed", cluster::SPOOL))?;
    gfs1.ok("gluster volume start imap0 force")?;
    named_and_mended(&lab, "heal-stalled")?;

    // The node loses its data directory, as after a new installation.
    gfs3.signal("glusterd", rustix::process::Signal::TERM);
    wait::until(Duration::from_secs(10), || !gfs3.processes().iter().any(|(_, words)| words.contains("glusterd")));
    gfs3.ok("rm -r /var/lib/mortar/* && glusterd")?;
    named_and_mended(&lab, "certificate-changed")?;

    // A frozen file system reports its free space but blocks every change. It is thawed even if this test fails.
    let write = format!("cd {}; for n in 1 2 3 4 5; do echo late > late$n; sleep 1; done; sync late*", cluster::SPOOL);
    gfs2.ok("fsfreeze --freeze /srv/gfs")?;
    let (writer, slow) = (lab.host("kolab").spawn(&write), found(gfs1, &["disk-slow"], NAMED_WITHIN));
    gfs2.ok("fsfreeze --unfreeze /srv/gfs")?;
    slow?;
    // A write that met the full disk below would free some of the brick's spare room.
    let mut writer = writer?;
    ensure!(wait::until(MENDED_WITHIN, || !matches!(writer.try_wait(), Ok(None))), "the writes do not end");
    found(gfs1, &[], MENDED_WITHIN)?;

    // Also fill the blocks reserved for root, because bricks run as root.
    gfs2.ok("cd /srv/gfs; fallocate -l $(stat -f -c '%f * %S - 33554432' . | xargs expr) filler && ! cat /dev/zero >> filler")?;
    // A sample from the middle of the filling gives only a warning.
    wait::until(NAMED_WITHIN, || status(gfs1).is_ok_and(|(_, exit)| exit == Some(2)));
    let full = found(gfs1, &["disk-full"], NAMED_WITHIN)?;
    ensure!(status(gfs1)?.1 == Some(2) && full[0].severity == Severity::Error, "{full:#?}");

    // Nobody sees the full disk while its host is cut off.
    gfs2.link(false)?;
    nothing_stays_of_gfs2(gfs1, "node-silent")?;
    gfs2.link(true)?;
    found(gfs1, &["disk-full"], MENDED_WITHIN)?;
    gfs2.ok("rm /srv/gfs/filler")?;
    found(gfs1, &[], MENDED_WITHIN)?;

    gfs2.signal("mortar brick", rustix::process::Signal::TERM);
    found(gfs1, &["brick-down"], NAMED_WITHIN)?;
    gfs2.kill_all();
    nothing_stays_of_gfs2(gfs1, "node-down")?;

    // The volume now depends on a brick that nobody sees.
    gfs1.signal("mortar brick", rustix::process::Signal::TERM);
    // Further findings depend on whether the brick of `gfs2` is still fenced.
    let suffers = |finding: &Finding| {
        let effect = finding.effect.as_deref().unwrap_or_default();
        finding.code == "node-down"
            && finding.severity == Severity::Error
            && effect.contains("imap0 has files that cannot be used")
    };
    let is_told = || status(gfs1).is_ok_and(|(status, _)| status.findings.iter().any(suffers));
    ensure!(wait::until(NAMED_WITHIN, is_told), "{:#?}", status(gfs1));
    Ok(())
}
