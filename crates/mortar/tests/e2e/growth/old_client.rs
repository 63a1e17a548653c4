//! Debian's unmodified GlusterFS client stays mounted while a Mortar volume grows and shrinks, and always sees the same tree.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::needs;

use super::job::{self, Job};
use super::tree::Tree;
use super::whole;
use crate::cluster::{self, SPOOL, System};

const FILES: usize = 300;

/// The process that serves a host's mount.
fn mounter(lab: &Lab, host: &str) -> Result<u32> {
    let serves = |words: &str| words.contains("--volfile-id=/imap0") || words.contains("--volfile-id=imap0");
    let found = lab.host(host).processes().into_iter().find(|(_, words)| serves(words));
    found.map(|(pid, _)| pid).with_context(|| format!("{:?}", lab.host(host).processes()))
}

fn debians_client_sees_the_same_tree() -> Result<()> {
    let lab = cluster::lab_of(Options::howto(4, Some(cluster::binary())), |host| match host {
        "kolab" => System::Glusterfs,
        _ => System::Mortar,
    })?;
    cluster::create_imap0(&lab, System::Mortar)?;
    for host in ["gfs3", "gfs4"] {
        lab.host("gfs1").ok(&format!("gluster peer probe {host}"))?;
    }
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    let client = mounter(&lab, "kolab")?;
    job::work_without_rests(&lab)?;
    let tree = Tree::make(&lab, FILES)?;
    for job in [Job::Grow, Job::Shrink] {
        let watch = tree.look("kolab")?;
        job.start(&lab)?;
        let end = job.completed(&lab, whole(FILES))?;
        let listings = watch.end().with_context(|| format!("{job:?}"))?;
        println!("{job:?}: {end:?}; {}", listings.trim());
        ensure!(end.files > 100 && end.failures == 0, "{end:?}");
        tree.check("kolab").with_context(|| format!("after {job:?}"))?;
        job.commit(&lab)?;
        // GlusterFS's client and the kernel each cache attributes and names for a second.
        std::thread::sleep(Duration::from_secs(2));
        tree.check("kolab").with_context(|| format!("after the end of {job:?}"))?;
    }
    ensure!(mounter(&lab, "kolab")? == client, "the client has been started anew");
    Ok(())
}

#[test]
fn debians_client_stays_mounted_while_the_volume_grows_and_shrinks() {
    let needs = cluster::with_glusterfs(&needs::LAB);
    if needs::met("debians_client_stays_mounted_while_the_volume_grows_and_shrinks", &needs) {
        cluster::must(debians_client_sees_the_same_tree());
    }
}
