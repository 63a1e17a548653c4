//! Checks the console in Chromium, the metrics in Prometheus, and the commands that show client activity: first on a
//! healthy pool with hostile names, then after all processes of a server were killed.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, must};
use crate::script::Script;

const PROGRAMS: [Need; 5] = [
    Need::Program("python3", "python3"),
    Need::Program("setfattr", "attr"),
    Need::Program("/usr/bin/chromium", "chromium"),
    Need::Program("/usr/bin/prometheus", "prometheus"),
    Need::Program("/usr/bin/promtool", "prometheus"),
];
const PATIENCE: Duration = Duration::from_secs(90);

/// A file's name with markup, quotes, a line break and both forms of a terminal's escape, as a word for bash.
const FILE: &str = r#"$'secret-name<img src=x>"\'\n\e[31m\xc2\x9b'"#;
/// How commands show [`FILE`].
const FILE_SHOWN: &str = r#"/inbox/secret-name<img src=x>"'\n\u{1b}[31m\u{9b}"#;
/// Names of volumes have only letters, digits, `-` and `_`, but can be too long for a phone.
const VOLUME: &str = "a_name_that_is_much_longer_than_one_line_on_the_screen_of_a_phone";
/// Paths of bricks have no blanks, double quotes or control characters. The last character reverses what follows.
const BRICK: &str = r"$'/srv/gfs/<img>&amp;\'\xe2\x80\xae'";
const BRICK_SHOWN: &str = r"gfs1:/srv/gfs/<img>&amp;'\u{202e}";

/// Runs the line until it says all of `words`. Nothing that it says may control a terminal.
fn shows(host: &Host, line: &str, words: &[&str]) -> Result<String> {
    let mut text = String::new();
    let shown = wait::until(PATIENCE, || {
        text = host.ok(line).unwrap_or_else(|error| format!("{error:#}"));
        words.iter().all(|words| text.contains(words))
    });
    ensure!(shown, "{line} does not show {words:?}:\n{text}");
    let controls = |character: char| character.is_control() && !matches!(character, '\n' | '\t');
    ensure!(!text.contains(controls), "{line} prints control characters: {text:?}");
    Ok(text)
}

/// The console of `gfs1` in Chromium. The page is loaded once and stays open.
struct Console<'a> {
    lab: &'a Lab,
    browser: Script,
}

impl<'a> Console<'a> {
    fn open(lab: &'a Lab) -> Result<Self> {
        let args = format!("http://localhost:24010/ {}/console", lab.dir().display());
        Ok(Self { lab, browser: Script::start(lab, "gfs1", "browser", include_str!("browser.py"), &args)? })
    }

    /// Waits until a desktop and a phone show a verdict that begins so, and all of `words` and none of `stale`.
    /// Nothing may stick out at the side, and no name may have become an element.
    fn shows(&self, verdict: &str, words: &[&str], stale: &[&str]) -> Result<()> {
        let layout = format!("no sideways scrolling; 0 beyond the edge; 0 foreign elements; verdict {verdict}");
        for (screen, width) in [("desktop", 1280), ("phone", 375)] {
            let line = format!("cat {}/console/{screen}", self.lab.dir().display());
            let first = format!("{width} wide; {layout}");
            let text = shows(self.lab.host("gfs1"), &line, &[&[&*first], words].concat())
                .with_context(|| self.browser.output())?;
            ensure!(
                !stale.iter().any(|words| text.contains(words)),
                "the {screen} still shows one of {stale:?}:\n{text}"
            );
        }
        Ok(())
    }
}

/// Makes `/split/FILE` and lets its copies blame each other, as after writes on both sides of a cut network.
fn split_a_file(lab: &Lab) -> Result<()> {
    lab.host("kolab").ok(&format!("cd {SPOOL} && mkdir split && echo mail | dd of=split/{FILE} conv=fsync"))?;
    cluster::bricks_are_identical(lab)?;
    for (host, other) in [("gfs1", 1), ("gfs2", 0)] {
        lab.host(host).ok(&format!(
            "setfattr -n trusted.afr.imap0-client-{other} -v 0x000000010000000000000000 /srv/gfs/brick/split/{FILE}"
        ))?;
    }
    // The indexes come last: a sweep that found only one accusation would heal the file.
    for host in ["gfs1", "gfs2"] {
        lab.host(host).ok(&format!(
            r"set -e; cd /srv/gfs/brick
              touch .glusterfs/indices/xattrop/$(find .glusterfs -samefile split/{FILE} -printf %f)"
        ))?;
    }
    lab.host("gfs1").ok("gluster volume heal imap0").map(drop)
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
    let console = Console::open(&lab)?;
    gfs1.ok(&format!("gluster volume create {VOLUME} gfs1:{BRICK} && gluster volume start {VOLUME}"))?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    console.shows("✓ All is well", &["imap0", "gfs2:/srv/gfs/brick", "✓ serves", "kolab", VOLUME, BRICK_SHOWN], &[])?;

    split_a_file(&lab)?;
    gfs1.ok("gluster volume profile imap0 start")?;
    kolab.ok(&format!("mkdir {SPOOL}/inbox"))?;
    let deliver = format!("echo mail | dd of={SPOOL}/inbox/{FILE} conv=fsync,notrunc");
    kolab.ok(&format!("while sleep 0.2; do {deliver}; done >/dev/null 2>&1 &"))?;

    for line in ["mortar volume info", "gluster volume info", "mortar volume status"] {
        shows(gfs1, line, &[BRICK_SHOWN])?;
    }
    shows(gfs1, "mortar top", &["kolab", FILE_SHOWN, BRICK_SHOWN])?;
    shows(gfs1, "gluster volume top imap0 write", &["gfs2:/srv/gfs/brick", FILE_SHOWN])?;
    shows(gfs1, "gluster volume profile imap0 info", &["gfs2:/srv/gfs/brick", "WRITE"])?;
    shows(kolab, &format!("mortar trace {SPOOL} --slower 0 --for 1"), &[&format!("{FILE_SHOWN} took ")])?;
    let report = gfs1.ok("mortar doctor --report /run/report >/dev/null; cat /run/report")?;
    ensure!(report.contains("imap0") && !report.contains("secret-name") && !report.contains("PRIVATE KEY"), "{report}");
    shows(gfs1, &query("sum(mortar_member_connected)"), &["=> 2 "])?;
    shows(gfs1, &query("mortar_brick_disk_free_bytes"), &["gfs1:/srv/gfs/<img>&amp;'"])?;

    let to_paste = r#"latest-mtime $'/split/secret-name<img src=x>"\'\x0a\x1b[31m\xc2\x9b'"#;
    shows(gfs1, "mortar status; true", &["split-brain", to_paste])?;
    shows(gfs1, "mortar volume heal imap0 info", &["SPLIT-BRAIN", to_paste])?;
    for line in
        ["mortar volume heal imap0 info", "gluster volume heal imap0 info", "gluster --xml volume heal imap0 info"]
    {
        let text = gfs1.ok(line)?;
        ensure!(text.contains("secret-name") && !text.contains(['\x1b', '\u{9b}']), "{line}: {text:?}");
    }
    console.shows("✕ 1 error", &[to_paste], &[])?;
    // Both copies have the same time, so one is chosen by its brick.
    let choice = to_paste.replace("latest-mtime", "source-brick gfs1:/srv/gfs/brick");
    gfs1.ok(&format!("mortar volume heal imap0 split-brain {choice}"))?;
    console.shows("✓ All is well", &[], &[to_paste])?;

    kolab.ok(&format!("mkdir {SPOOL}/{FILE} && truncate -s 9M {SPOOL}/{FILE}/large"))?;
    gfs1.ok(&format!("mortar volume quota imap0 enable && mortar volume quota imap0 limit-usage /{FILE} 10MB"))?;
    let folder = FILE_SHOWN.trim_start_matches("/inbox");
    console.shows(
        "! 1 warning",
        &["holds 9.0 MiB of 10.0 MiB", "Largest folders", "9 MiB in 1 file: /secret-name<img"],
        &[],
    )?;
    for line in ["mortar du imap0", "mortar volume quota imap0 list", "gluster volume quota imap0 list"] {
        shows(gfs1, line, &[folder])?;
    }
    shows(gfs1, &query("mortar_limit_used_ratio"), &["=> 0.9 "])?;
    gfs1.ok("mortar volume quota imap0 disable --yes")?;

    gfs2.kill_all();
    shows(
        gfs1,
        "mortar status; true",
        &["node-down", "Nobody sees whether its bricks still run", "1 of 2, 1 unknown"],
    )?;
    console.shows("! 1 warning", &["The daemon of gfs2 does not run", "? unknown"], &["✓ gfs2"])?;
    shows(gfs1, &query(r#"mortar_finding{code="node-down"}"#), &[r#"subject="gfs2""#])?;

    // The node that serves the page ends, and returns.
    gfs1.kill("glusterd");
    console.shows("✕ This node does not answer", &["gfs1 last answered at"], &["✓", "The daemon of gfs2"])?;
    cluster::start_daemon(gfs1)?;
    console.shows("", &["✓ gfs1", "✓ serves", "The daemon of gfs2 does not run"], &["This node does not answer"])
}
