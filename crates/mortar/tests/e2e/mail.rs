//! Real mail: Cyrus with its spool on the volume takes and gives out messages while a node dies and returns.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::{cyrus, wait};

use crate::cluster::{self, Systems};
use crate::script::Script;

const USERS: &str = "anna berta clara dora";

/// How much mail, and how long the node is away.
struct Size {
    messages: usize,
    outage: Duration,
}

impl Size {
    /// Small enough for every run; `MORTAR_MAIL_MESSAGES` and `MORTAR_MAIL_OUTAGE_SECONDS` ask for more.
    fn from_env() -> Self {
        let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
        Self {
            messages: number("MORTAR_MAIL_MESSAGES").unwrap_or(400),
            outage: Duration::from_secs(number("MORTAR_MAIL_OUTAGE_SECONDS").unwrap_or(10) as u64),
        }
    }

    /// Messages a second, so that a quarter comes before the outage, half during and a quarter after it.
    fn rate(&self) -> f64 {
        self.messages as f64 / (2.0 * self.outage.as_secs_f64())
    }
}

pub(crate) fn needs() -> Vec<Need> {
    let mut wanted = needs::LAB.to_vec();
    wanted.push(Need::Program("python3", "python3"));
    wanted.push(Need::Program("/usr/lib/cyrus/bin/imapd", "cyrus-imapd"));
    wanted
}

pub(crate) fn acknowledged(ledger: &PathBuf) -> usize {
    fs::read_to_string(ledger).unwrap_or_default().lines().count()
}

fn mail_survives_the_death_of_a_node(systems: Systems, size: &Size) -> Result<()> {
    let lab = cluster::imap0_of(systems)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    cyrus::start(lab.host("kolab"), "/var/spool/imap", USERS)?;

    let (ledger, stop) = (lab.dir().join("ledger"), lab.dir().join("stop"));
    let args = format!("{} {} {} {} {USERS}", cyrus::LMTP, ledger.display(), size.messages, size.rate());
    let mut deliver = Script::start(&lab, "kolab", "deliver", include_str!("mail/deliver.py"), &args)?;
    let args = format!("{} {USERS}", stop.display());
    let mut fetch = Script::start(&lab, "kolab", "fetch", include_str!("mail/fetch.py"), &args)?;
    let flows = wait::until(size.outage + Duration::from_secs(60), || acknowledged(&ledger) > size.messages / 4);
    ensure!(flows, "mail does not flow:\n{}\n{}", deliver.output(), fetch.output());

    lab.host("gfs2").kill_all();
    let before = acknowledged(&ledger);
    cluster::peer_is(&lab, "gfs1", "Disconnected")?;
    std::thread::sleep(size.outage);
    ensure!(acknowledged(&ledger) > before, "no mail while gfs2 is away:\n{}", deliver.output());
    ensure!(deliver.runs() && fetch.runs(), "mail stopped:\n{}\n{}", deliver.output(), fetch.output());
    cluster::peer_is(&lab, "gfs1", "Disconnected")?;
    cluster::start_daemon(lab.host("gfs2"))?;
    cluster::peer_is(&lab, "gfs1", "Connected")?;

    let limit = 4 * size.outage + Duration::from_secs(120);
    print!("{}", deliver.finish(limit)?);
    fs::write(&stop, "")?;
    print!("{}", fetch.finish(Duration::from_secs(60))?);
    cluster::healed(&lab, limit)?;
    print!(
        "{}",
        Script::run(&lab, "kolab", "verify", include_str!("mail/verify.py"), &ledger.display().to_string(), limit)?
    );
    cyrus::stop(lab.host("kolab"))?;
    cluster::healed(&lab, limit)?;
    cluster::bricks_are_identical(&lab)
}

#[test]
fn acknowledged_mail_survives_the_death_of_a_node() {
    if needs::met("acknowledged_mail_survives_the_death_of_a_node", &needs()) {
        cluster::must(mail_survives_the_death_of_a_node(Systems::OURS, &Size::from_env()));
    }
}

#[test]
#[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
fn acknowledged_mail_survives_the_death_of_a_node_on_glusterfs() {
    if needs::met("acknowledged_mail_survives_the_death_of_a_node_on_glusterfs", &cluster::with_glusterfs(&needs())) {
        cluster::must(mail_survives_the_death_of_a_node(Systems::GLUSTERFS, &Size::from_env()));
    }
}
