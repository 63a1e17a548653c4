//! `mortar status` on a pool with real faults: each is reported within seconds as the only finding, and the suggested
//! command fixes it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use mortar_api::status::{Finding, PoolStatus, Severity};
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
    gfs1.ok("gluster peer probe gfs3")?;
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
    wait::until(Duration::from_secs(10), || gfs3.run("pgrep glusterd").is_ok_and(|output| !output.status.success()));
    gfs3.ok("rm -r /var/lib/mortar/* && glusterd")?;
    named_and_mended(&lab, "certificate-changed")?;

    // A frozen file system reports its free space but blocks every change. It is thawed even if this test fails.
    gfs2.ok("(fsfreeze --freeze /srv/gfs; sleep 8; fsfreeze --unfreeze /srv/gfs) >/dev/null 2>&1 &")?;
    lab.host("kolab").ok(&format!("(echo late > {}/late) >/dev/null 2>&1 &", cluster::SPOOL))?;
    found(gfs1, &["disk-slow"], NAMED_WITHIN)?;
    found(gfs1, &[], MENDED_WITHIN)?;

    gfs2.link(false)?;
    found(gfs1, &["node-silent"], NAMED_WITHIN)?;
    gfs2.link(true)?;
    found(gfs1, &[], MENDED_WITHIN)?;

    // Also fill the blocks reserved for root, because bricks run as root.
    gfs2.ok("cd /srv/gfs; fallocate -l $(stat -f -c '%f * %S - 33554432' . | xargs expr) filler && ! cat /dev/zero >> filler")?;
    let full = found(gfs1, &["disk-full"], NAMED_WITHIN)?;
    ensure!(status(gfs1)?.1 == Some(2) && full[0].severity == Severity::Error, "{full:#?}");
    gfs2.ok("rm /srv/gfs/filler")?;
    found(gfs1, &[], MENDED_WITHIN).map(drop)
}
