//! Checks the console in Chromium, the metrics in Prometheus, and the commands that show client activity: first on a
//! healthy pool, then after all processes of a server were killed.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, must};

const PROGRAMS: [Need; 3] = [
    Need::Program("/usr/bin/chromium", "chromium"),
    Need::Program("/usr/bin/prometheus", "prometheus"),
    Need::Program("/usr/bin/promtool", "prometheus"),
];
const PATIENCE: Duration = Duration::from_secs(90);

/// Runs the line until it says all of `words`.
fn shows(host: &Host, line: &str, words: &[&str]) -> Result<()> {
    let mut text = String::new();
    let shown = wait::until(PATIENCE, || {
        text = host.ok(line).unwrap_or_else(|error| format!("{error:#}"));
        words.iter().all(|words| text.contains(words))
    });
    ensure!(shown, "{line} does not show {words:?}:\n{text}");
    Ok(())
}

/// The line that prints the console's page after its script has run.
fn console(lab: &Lab) -> String {
    let profile = lab.dir().join("chromium");
    let quiet =
        "--no-sandbox --disable-gpu --disable-background-networking --disable-component-update --no-proxy-server";
    format!(
        "HOME={0} chromium --headless {quiet} --user-data-dir={0} --virtual-time-budget=1500 --dump-dom http://localhost:24010/",
        profile.display()
    )
}

/// Starts a Prometheus on the host that scrapes the host's metrics. It ends with the lab.
fn start_prometheus(lab: &Lab, host: &Host) -> Result<()> {
    let (config, data) = (lab.dir().join("prometheus.yml"), lab.dir().join("prometheus"));
    let job = "{job_name: mortar, scrape_interval: 1s, static_configs: [{targets: ['localhost:24010']}]}";
    std::fs::write(&config, format!("scrape_configs: [{job}]\n"))?;
    let places = format!("--config.file={} --storage.tsdb.path={}", config.display(), data.display());
    host.ok(&format!("prometheus {places} --web.listen-address=127.0.0.1:9090 >/dev/null 2>&1 &")).map(drop)
}

fn query(expression: &str) -> String {
    format!("promtool query instant http://127.0.0.1:9090 '{expression}'")
}

#[test]
fn every_view_shows_the_work_and_a_server_that_has_ended() {
    if needs::met("every_view_shows_the_work_and_a_server_that_has_ended", &[&needs::LAB[..], &PROGRAMS].concat()) {
        must(views());
    }
}

fn views() -> Result<()> {
    let lab = cluster::imap0()?;
    let [gfs1, gfs2, kolab] = ["gfs1", "gfs2", "kolab"].map(|name| lab.host(name));
    start_prometheus(&lab, gfs1)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    gfs1.ok("gluster volume profile imap0 start")?;
    kolab.ok(&format!("mkdir {SPOOL}/inbox"))?;
    let deliver = format!("echo mail | dd of={SPOOL}/inbox/secret-name conv=fsync,notrunc");
    kolab.ok(&format!("while sleep 0.2; do {deliver}; done >/dev/null 2>&1 &"))?;

    shows(gfs1, "mortar top", &["kolab", "/inbox/secret-name"])?;
    shows(gfs1, "gluster volume top imap0 write", &["gfs2:/srv/gfs/brick", "/inbox/secret-name"])?;
    shows(gfs1, "gluster volume profile imap0 info", &["gfs2:/srv/gfs/brick", "WRITE"])?;
    shows(kolab, &format!("mortar trace {SPOOL} --slower 0 --for 1"), &["inbox/secret-name took "])?;
    let report = gfs1.ok("mortar doctor --report /run/report >/dev/null; cat /run/report")?;
    ensure!(report.contains("imap0") && !report.contains("secret-name") && !report.contains("PRIVATE KEY"), "{report}");
    shows(gfs1, &console(&lab), &["imap0", "gfs2:/srv/gfs/brick", "✓ serves", "kolab"])?;
    shows(gfs1, &query("sum(mortar_member_connected)"), &["=> 2 "])?;

    gfs2.kill_all();
    shows(
        gfs1,
        "mortar status; true",
        &["node-down", "Nobody sees whether its bricks still run", "1 of 2, 1 unknown"],
    )?;
    shows(gfs1, &console(&lab), &["The daemon of gfs2 does not run", "? unknown"])?;
    shows(gfs1, &query(r#"mortar_finding{code="node-down"}"#), &[r#"subject="gfs2""#])
}
