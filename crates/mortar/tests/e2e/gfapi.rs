//! Programs that reach a volume through GlusterFS's library libgfapi go on while a server dies.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::{tree, wait};

use crate::cluster::{self, Systems};

/// Names a folder in which `.ci/unpack-clients` has unpacked what is not installed.
const UNPACKED: &str = "MORTAR_E2E_CLIENTS";
/// Each file that is needed, below `/usr` or its folder of libraries, and its Debian package.
const FILES: [(&str, &str); 7] = [
    ("bin/qemu-img", "qemu-utils"),
    ("qemu/block-gluster.so", "qemu-block-extra"),
    ("bin/fio", "fio"),
    ("samba/vfs/glusterfs.so", "samba and samba-vfs-modules"),
    ("bin/smbclient", "smbclient"),
    ("ganesha/libfsalgluster.so", "nfs-ganesha-gluster"),
    ("bin/nfs-cp", "libnfs-utils"),
];
/// The first two wait for the server's death. The others end after some seconds, so they begin last.
const CLIENTS: [&str; 4] = ["samba", "ganesha", "qemu", "fio"];
/// More than an empty image or a directory takes on a disk.
const BEGUN_BLOCKS: u64 = 1024;
const PATIENCE: Duration = Duration::from_secs(90);

/// One program on `kolab`.
struct Step {
    child: Child,
    output: PathBuf,
}

impl Step {
    fn start(lab: &Lab, verb: &str) -> Result<Self> {
        Self::run(lab, &format!("bash clients.sh {verb}"), verb)
    }

    fn run(lab: &Lab, command: &str, name: &str) -> Result<Self> {
        let line = format!("cd {} && exec {command} >{name}.out 2>&1", lab.dir().display());
        Ok(Self { child: lab.host("kolab").spawn(&line)?, output: lab.dir().join(format!("{name}.out")) })
    }

    fn said(&self) -> String {
        format!("{}:\n{}", self.output.display(), std::fs::read_to_string(&self.output).unwrap_or_default())
    }

    fn finish(mut self) -> Result<()> {
        wait::until(PATIENCE, || !matches!(self.child.try_wait(), Ok(None)));
        ensure!(self.child.try_wait()?.is_some_and(|status| status.success()), "{}", self.said());
        Ok(())
    }
}

/// Starts writers, and waits until each has written something to the server that will die.
fn begin(lab: &Lab, clients: &[&str]) -> Result<Vec<Step>> {
    let steps =
        clients.iter().map(|client| Step::start(lab, &format!("write_{client}"))).collect::<Result<Vec<_>>>()?;
    for (client, step) in clients.iter().zip(&steps) {
        let path = cluster::brick_path(lab, "gfs1").join(client);
        let has_begun = || path.join("2").exists() || path.metadata().is_ok_and(|it| it.blocks() > BEGUN_BLOCKS);
        ensure!(wait::until(PATIENCE, has_begun), "{client} does not begin; {}", step.said());
    }
    Ok(steps)
}

fn outlive_a_server(unpacked: Option<&Path>) -> Result<()> {
    let lab = cluster::imap0_of(Systems::THEIR_CLIENT)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    gfs1.ok("gluster volume set imap0 network.ping-timeout 3")?;
    if let Some(dir) = unpacked {
        kolab.ok(&format!("mount -t overlay overlay -o lowerdir={}/usr:/usr /usr", dir.display()))?;
    }
    std::fs::write(lab.dir().join("clients.sh"), include_str!("gfapi/clients.sh"))?;
    cluster::mount_spool(&lab)?;
    Step::start(&lab, "prepare")?.finish()?;
    kolab.ok(&format!("umount {}", cluster::SPOOL))?;

    let mut writers = begin(&lab, &CLIENTS[..2])?;
    writers.extend(begin(&lab, &CLIENTS[2..])?);
    // No connection is closed: the clients must notice the silence.
    gfs1.link(false)?;
    gfs1.kill_all();
    std::fs::write(lab.dir().join("dead"), "")?;
    writers.into_iter().try_for_each(Step::finish)?;
    for client in CLIENTS {
        let marks = tree::xattrs(&cluster::brick_path(&lab, "gfs2").join(client))?;
        let accuses = marks.get("trusted.afr.imap0-client-0").is_some_and(|mark| mark.iter().any(|byte| *byte != 0));
        ensure!(accuses, "{client} has written nothing without the dead server");
    }

    gfs1.link(true)?;
    cluster::start_daemon(gfs1)?;
    let readers = CLIENTS.map(|client| Step::start(&lab, &format!("check_{client}")));
    readers.into_iter().try_for_each(|reader| reader?.finish())?;
    cluster::healed(&lab, PATIENCE)?;
    cluster::bricks_are_identical(&lab)
}

#[test]
fn qemu_fio_samba_and_ganesha_outlive_a_server() {
    const NAME: &str = "qemu_fio_samba_and_ganesha_outlive_a_server";
    if !needs::met(NAME, &cluster::with_glusterfs(&needs::LAB)) {
        return;
    }
    let unpacked = std::env::var_os(UNPACKED).map(PathBuf::from);
    let libraries = format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let is_there = |file: &str| {
        let roots = unpacked.as_deref().into_iter().chain([Path::new("/")]);
        roots.flat_map(|root| [root.join("usr"), root.join(&libraries)]).any(|dir| dir.join(file).exists())
    };
    let missing: Vec<&str> = FILES.iter().filter(|(file, _)| !is_there(file)).map(|(_, package)| *package).collect();
    if !missing.is_empty() {
        return needs::skip(&format!("{NAME}: needs Debian's {} (see .ci/unpack-clients)", missing.join(", ")));
    }
    cluster::must(outlive_a_server(unpacked.as_deref()));
}

fn close_without_the_thin_arbiter() -> Result<()> {
    let lab = cluster::lab_of(Options::howto(3, Some(cluster::binary())), |host| Systems::THEIR_CLIENT.of(host))?;
    let gfs1 = lab.host("gfs1");
    gfs1.ok("gluster peer probe gfs2 && gluster peer probe gfs3")?;
    gfs1.ok("gluster --mode=script volume create imap0 replica 2 gfs1:/srv/gfs/brick gfs2:/srv/gfs/brick")?;
    gfs1.ok("gluster volume set imap0 features.shard on && gluster volume start imap0")?;
    std::fs::write(lab.dir().join("close.py"), include_str!("gfapi/close.py"))?;
    let program = Step::run(&lab, "python3 close.py", "close")?;
    ensure!(wait::until(PATIENCE, || lab.dir().join("open").exists()), "{}", program.said());
    lab.host("gfs3").kill_all();
    std::fs::write(lab.dir().join("dead"), "")?;
    program.finish()
}

#[test]
fn a_program_ends_although_its_thin_arbiter_is_gone() {
    let wanted = cluster::with_glusterfs(&[&needs::LAB[..], &[Need::Program("python3", "python3")]].concat());
    if needs::met("a_program_ends_although_its_thin_arbiter_is_gone", &wanted) {
        cluster::must(close_without_the_thin_arbiter());
    }
}
