//! Wrong commands, packets and volfiles, and bricks in a wrong state. Each gets an error message and an exit code (or
//! an RPC error), the volume keeps serving, and nothing is lost.

mod commands;
mod states;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::needs;

use self::commands::{COMMANDS, MOUNTS};
use crate::cluster::{self, System, Systems};
use crate::script::Script;

/// What a command must end with.
#[derive(Clone, Copy, Debug)]
enum Exit {
    Is(i32),
    /// Any failure; but not death by a signal, and not a hang.
    Failure,
}

impl Exit {
    fn fits(self, code: Option<i32>) -> bool {
        match self {
            Self::Is(wanted) => code == Some(wanted),
            Self::Failure => matches!(code, Some(1..=123 | 125 | 255)),
        }
    }
}

/// A row of the result table: what was done, what happened, and what was expected if that was wrong.
struct Row {
    what: String,
    got: String,
    wrong: Option<String>,
}

impl Row {
    /// Runs `line` on a host; it must end with `exit` and print one of the alternatives in `words` (separated by
    /// ` | `).
    fn typed(host: &Host, line: &str, exit: Exit, words: &str) -> Result<Self> {
        let output = host.run(line)?;
        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.push_str(&String::from_utf8_lossy(&output.stderr));
        let code = output.status.code();
        let said = words.split(" | ").any(|alternative| text.contains(alternative));
        let fits = exit.fits(code) && said;
        let first = text.trim().lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" / ");
        Ok(Self {
            what: line.to_owned(),
            got: format!("exit {}: {}", code.map_or_else(|| "by signal".to_owned(), |code| code.to_string()), first),
            wrong: (!fits).then(|| format!("exit {exit:?}, \"{words}\"")),
        })
    }

    fn print(&self) {
        let cut = |text: &str, most: usize| text.chars().take(most).collect::<String>();
        println!(
            "{} {:<64} {}",
            if self.wrong.is_some() { "!" } else { " " },
            cut(&self.what, 64),
            cut(&self.got, 170)
        );
    }
}

fn commands(lab: &Lab) -> Result<Vec<Row>> {
    let gfs1 = lab.host("gfs1");
    gfs1.ok("echo x > /srv/gfs/a-file; mkdir -p /srv/gfs/used /srv/small")?;
    gfs1.ok("setfattr -n trusted.glusterfs.volume-id -v 0x00112233445566778899aabbccddeeff /srv/gfs/used")?;
    COMMANDS.iter().map(|(line, exit, words)| Row::typed(gfs1, line, *exit, words)).collect()
}

fn mounts(lab: &Lab, client: System) -> Result<Vec<Row>> {
    let kolab = lab.host("kolab");
    kolab.ok("mkdir -p /run/here && echo 'volume x is no volfile' > /run/garbage.vol && head -c 3000 /dev/urandom > /run/noise.vol")?;
    kolab.ok(": > /run/empty.vol; printf 'volume a\\n type no/such\\nend-volume\\n' > /run/unknown.vol")?;
    kolab.ok("printf 'volume a\\n type cluster/replicate\\n subvolumes b c\\nend-volume\\n' > /run/dangling.vol")?;
    let mut rows = Vec::new();
    for (line, exit, words) in MOUNTS {
        let mut row = Row::typed(kolab, line, exit, words)?;
        if kolab.ok("grep ' /run/here ' /proc/mounts").is_ok() {
            row.wrong = Some("nothing mounted".to_owned());
            kolab.run("umount -l /run/here")?;
        }
        // GlusterFS's helper may check the mount before its client learns that the folder is missing, and report
        // success.
        if client == System::Glusterfs && line.contains("/no/such/folder") {
            row.wrong = None;
        }
        rows.push(row);
    }
    Ok(rows)
}

fn brick_port(lab: &Lab) -> Result<u16> {
    let text = lab.host("gfs1").ok("gluster volume status imap0")?;
    let line = text.lines().find(|line| line.starts_with("Brick gfs1:")).context("no brick in volume status")?;
    line.split_whitespace().nth(2).context("no port")?.parse().with_context(|| text.clone())
}

fn packets(lab: &Lab, servers: System) -> Result<Vec<Row>> {
    let args = format!("gfs1 {} /srv/gfs/brick", brick_port(lab)?);
    let limit = Duration::from_secs(240);
    let text = Script::run(lab, "kolab", "packets", include_str!("bad_input/packets.py"), &args, limit)?;
    let mut rows = Vec::new();
    for line in text.lines() {
        let (what, got) = line.split_once('\t').with_context(|| text.clone())?;
        let wanted = commands::packet_answer(what);
        let fits = wanted.split(" | ").any(|answer| answer == got);
        // Only Mortar is judged: GlusterFS has no peer port, and Mortar need not copy its codes for packets that no
        // real peer sends.
        let counts = servers == System::Mortar;
        rows.push(Row {
            what: what.to_owned(),
            got: got.to_owned(),
            wrong: (counts && !fits).then(|| wanted.to_owned()),
        });
    }
    Ok(rows)
}

/// Writes thirty files of various sizes, and saves their digests.
fn write_treasure(lab: &Lab) -> Result<()> {
    let kolab = lab.host("kolab");
    let spool = cluster::SPOOL;
    kolab.ok(&format!(
        "mkdir {spool}/treasure && for i in $(seq 30); do head -c $((i * 7919)) /dev/urandom > {spool}/treasure/$i; done \
         && sync && cd {spool} && sha256sum treasure/* > {}/treasure.sums",
        lab.dir().display()
    ))?;
    Ok(())
}

fn all_is_well(lab: &Lab, after: &str) -> Result<()> {
    let kolab = lab.host("kolab");
    let spool = cluster::SPOOL;
    let check = format!(
        "cd {spool} && sha256sum --quiet -c {}/treasure.sums && ! test -e evil && ! test -e ../evil",
        lab.dir().display()
    );
    kolab.ok(&check).with_context(|| format!("after {after}"))?;
    kolab.ok(&format!("echo {after} > {spool}/alive && grep -q {after} {spool}/alive && rm {spool}/alive"))?;
    let text = lab.host("gfs1").ok("gluster volume info imap0")?;
    ensure!(text.contains("Status: Started"), "after {after}:\n{text}");
    Ok(())
}

fn bad_input(systems: Systems) -> Result<()> {
    let lab = cluster::imap0_of(systems)?;
    cluster::mount_at(&lab, "kolab", cluster::SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    write_treasure(&lab)?;
    let mut rows = commands(&lab)?;
    all_is_well(&lab, "commands")?;
    rows.extend(packets(&lab, systems.servers)?);
    all_is_well(&lab, "packets")?;
    rows.extend(mounts(&lab, systems.client)?);
    all_is_well(&lab, "mounts")?;
    if systems.servers == System::Mortar {
        rows.extend(states::brick_volfiles(&lab)?);
    }
    rows.extend(states::brick_states(&lab, systems.servers)?);
    all_is_well(&lab, "states")?;
    cluster::healed(&lab, Duration::from_secs(60))?;
    rows.iter().for_each(Row::print);
    let wrong: Vec<String> = rows
        .iter()
        .filter_map(|row| {
            row.wrong.as_ref().map(|wanted| format!("{}\n    wanted: {wanted}\n    got:    {}", row.what, row.got))
        })
        .collect();
    println!("{} rows, {} wrong", rows.len(), wrong.len());
    ensure!(rows.len() >= 25, "only {} rows", rows.len());
    ensure!(wrong.is_empty(), "{} of {} rows are wrong:\n{}", wrong.len(), rows.len(), wrong.join("\n"));
    cluster::bricks_are_identical(&lab)
}

#[test]
fn bad_input_gets_a_sentence_and_harms_nothing() {
    if needs::met("bad_input_gets_a_sentence_and_harms_nothing", &needs::LAB) {
        cluster::must(bad_input(Systems::OURS));
    }
}

#[test]
#[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
fn glusterfs_answers_bad_input() {
    if needs::met("glusterfs_answers_bad_input", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(bad_input(Systems::GLUSTERFS));
    }
}
