//! How many messages real programs cost. On a busy machine kept locks expire and fewer changes are joined, so CI runs this
//! test alone. The exact requests are in `volume::write_behind::tests::batches`.

use anyhow::{Result, ensure};
use mortar_testkit::messages::Messages;
use mortar_testkit::needs::{self, Need};

use crate::cluster::{self, SPOOL};

const PROGRAMS: &str = include_str!("../../../../bench/src/programs/programs.sh");

/// A function of the benchmark's script, how many transactions or files it has, and the most messages for each.
const COUNTS: [(&str, f64, f64); 6] = [
    ("sqlite_journal", 100.0, 11.0),
    ("sqlite_wal", 500.0, 2.5),
    ("sqlite_select", 1500.0, 0.2),
    ("copy", 760.0, 3.0),
    ("commit", 760.0, 4.0),
    ("clone", 1520.0, 3.3),
];

/// A pause of the machine or the disk only adds messages, so the least count of these many is judged.
const ATTEMPTS: usize = 5;

fn programs_send_few_messages() -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let (kolab, script) = (lab.host("kolab"), lab.dir().join("programs.sh"));
    std::fs::write(&script, PROGRAMS)?;
    let run = |step| {
        kolab.ok(&format!("mkdir -p {SPOOL}/w && cd {SPOOL}/w && bash {} {step} && stat -f .", script.display()))
    };
    let mut least = [f64::INFINITY; COUNTS.len()];
    let is_within = |least: &[f64]| COUNTS.iter().zip(least).all(|((.., limit), each)| each <= limit);
    for attempt in 0..ATTEMPTS {
        kolab.ok(&format!("cd {SPOOL} && if [ -e w ]; then mv w w{attempt}; fi"))?;
        for ((step, units, _), least) in COUNTS.into_iter().zip(&mut least) {
            let messages = Messages::count(kolab, lab.host("gfs1"))?;
            run(step)?;
            let each = messages.sent()? as f64 / units;
            println!("{step}: {each:.2} messages each");
            *least = least.min(each);
        }
        if is_within(&least) {
            break;
        }
    }
    ensure!(is_within(&least), "the least counts are {least:.2?}, and the limits {COUNTS:?}");
    // A new mount has only what the bricks have.
    kolab.ok(&format!("umount {SPOOL}; mount {SPOOL}"))?;
    let differences =
        kolab.ok(&format!("rsync -ainc --exclude .git --omit-dir-times /usr/include/linux/ {SPOOL}/w/copy"))?;
    ensure!(differences.is_empty(), "{differences}");
    kolab.ok(&format!("cd {SPOOL}/w/clone && git fsck && git diff --exit-code HEAD"))?;
    cluster::bricks_are_identical(&lab)
}

#[test]
fn real_programs_send_few_messages() {
    let programs = [("sqlite3", "sqlite3"), ("rsync", "rsync"), ("git", "git"), ("nft", "nftables")];
    let wanted = [&needs::LAB[..], &programs.map(|(name, package)| Need::Program(name, package))].concat();
    if needs::met("real_programs_send_few_messages", &wanted) {
        cluster::must(programs_send_few_messages());
    }
}
