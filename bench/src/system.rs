//! The systems under comparison, each set up by the same commands.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::wait;

use crate::{peers, work};

/// Timeout for daemons to start and to find each other.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// Where the volume is mounted on `kolab`.
pub(crate) const BRICK: &str = "/srv/gfs/brick";
pub(crate) const SPOOL: &str = "/var/spool/imap";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub(crate) enum System {
    /// A folder on the same kind of disk, for scale
    Local,
    /// libfuse's passthrough_ll on the same kind of disk: what FUSE alone costs
    Fuse,
    /// Debian's GlusterFS
    Glusterfs,
    /// Debian's MooseFS
    Moosefs,
    /// Another build of Mortar, chosen with `--baseline`.
    #[value(skip)]
    Baseline,
    /// Mortar with a volume that is not secured, and so not encrypted
    Open,
    /// Mortar with quota, and limits on the root that the work does not near
    Quota,
    Mortar,
}

impl System {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Fuse => "fuse",
            Self::Moosefs => "moosefs",
            Self::Glusterfs => "glusterfs",
            Self::Baseline => "baseline",
            Self::Open => "open",
            Self::Quota => "quota",
            Self::Mortar => "mortar",
        }
    }

    /// Whether the system has volumes and bricks, and answers GlusterFS's commands.
    pub(crate) const fn has_bricks(self) -> bool {
        matches!(self, Self::Glusterfs | Self::Baseline | Self::Open | Self::Quota | Self::Mortar)
    }

    /// Where the work is done on a client.
    pub(crate) const fn folder(self) -> &'static str {
        if matches!(self, Self::Local) { "/srv/gfs/local" } else { SPOOL }
    }

    pub(crate) fn lab_options(self, servers: usize, mortar: &Path) -> Options {
        Options::howto(
            servers,
            matches!(self, Self::Baseline | Self::Open | Self::Quota | Self::Mortar).then(|| mortar.to_owned()),
        )
    }

    /// Hosts that run this system, nothing started yet.
    pub(crate) fn lab(self, servers: usize, mortar: &Path) -> Result<Lab> {
        Lab::start(&self.lab_options(servers, mortar))
    }

    /// The lab with the volume mounted on `kolab`.
    pub(crate) fn start(self, mortar: &Path) -> Result<Lab> {
        let lab = self.lab(2, mortar)?;
        self.set_up(&lab)?;
        Ok(lab)
    }

    /// Starts the servers and mounts the volume on `kolab`; a bare directory needs neither.
    pub(crate) fn set_up(self, lab: &Lab) -> Result<()> {
        match self {
            Self::Local => Ok(()),
            Self::Fuse => peers::start_fuse(lab),
            Self::Moosefs => peers::start_moosefs(lab),
            Self::Glusterfs | Self::Baseline | Self::Mortar => cluster(lab),
            Self::Open => {
                cluster(lab)?;
                lab.host("gfs1").ok("mortar pool open imap0")?;
                self.mount_anew(lab.host("kolab"))
            }
            Self::Quota => {
                cluster(lab)?;
                let words = ["enable", "limit-usage / 1TB", "limit-objects / 100000000"];
                words
                    .iter()
                    .try_for_each(|words| lab.host("gfs1").ok(&format!("gluster volume quota imap0 {words}")).map(drop))
            }
        }
    }

    /// Gives a client a fresh mount, which has nothing in its caches.
    pub(crate) fn mount_anew(self, client: &Host) -> Result<()> {
        let Some(mount) = self.mount() else { return Ok(()) };
        client.ok(&format!("! mountpoint -q {SPOOL} || umount {SPOOL}"))?;
        ensure!(wait::until(PATIENCE, || client.ok(&mount).is_ok()), "{mount} fails");
        Ok(())
    }

    /// The command with which a client mounts this system; `None` for a local directory.
    fn mount(self) -> Option<String> {
        match self {
            Self::Local => None,
            Self::Fuse => Some(peers::mount_fuse()),
            Self::Moosefs => Some(peers::MOUNT_MOOSEFS.to_owned()),
            Self::Glusterfs | Self::Baseline | Self::Open | Self::Quota | Self::Mortar => {
                Some(format!("mount -t glusterfs gfs1:/imap0 {SPOOL}"))
            }
        }
    }
}

/// A system that is up.
pub(crate) struct Running {
    pub(crate) system: System,
    lab: Lab,
}

impl Running {
    pub(crate) fn start(system: System, mortar: &Path) -> Result<Self> {
        Ok(Self { system, lab: system.start(mortar)? })
    }

    /// Prints how to enter the hosts, and keeps the system up until standard input ends.
    pub(crate) fn hold(&self) -> Result<()> {
        println!("{}", self.system.folder());
        for host in self.lab.hosts() {
            println!("{}: nsenter -t {} --net --mount --uts", host.name(), host.holder_pid());
        }
        std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
        Ok(())
    }

    /// Runs one operation of a round and returns its rate. The round's earlier operations must have been run.
    pub(crate) fn measure(&self, own: &Path, operation: &str, round: usize, files: usize) -> Result<f64> {
        let folder = format!("{}/round{round}", self.system.folder());
        if work::wants_new_mount(operation) {
            self.forget()?;
        }
        let text = self.lab.host("kolab").ok(&format!("{} work '{operation}' {folder} {files}", own.display()))?;
        text.trim().parse().with_context(|| text.clone())
    }

    /// Empties the caches of the client and of its kernel.
    fn forget(&self) -> Result<()> {
        let kolab = self.lab.host("kolab");
        self.system.mount_anew(kolab)?;
        kolab.ok("sync; echo 3 >/proc/sys/vm/drop_caches")?;
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The lab kills its processes; a mount without its process would keep their folder busy.
        let _ = self.lab.host("kolab").run(&format!("umount -l {SPOOL}"));
    }
}

/// Starts the daemon as `service glusterd start` would, and waits until it answers.
pub(crate) fn start_daemon(host: &Host) -> Result<()> {
    host.ok("glusterd")?;
    let up = wait::until(PATIENCE, || host.ok("gluster peer status").is_ok());
    ensure!(up, "{}: glusterd does not answer", host.name());
    Ok(())
}

/// Makes a host a peer of `gfs1`.
pub(crate) fn join(lab: &Lab, name: &str) -> Result<()> {
    start_daemon(lab.host(name))?;
    let gfs1 = lab.host("gfs1");
    gfs1.ok(&format!("gluster peer probe {name}"))?;
    let is_joined = |host: &Host| {
        host.ok("gluster peer status").is_ok_and(|text| {
            let peers = text.lines().filter(|line| line.starts_with("State:")).count();
            peers > 0 && text.matches("Peer in Cluster (Connected)").count() == peers
        })
    };
    let joined = wait::until(PATIENCE, || [gfs1, lab.host(name)].into_iter().all(is_joined));
    ensure!(joined, "{name} and the others do not find each other");
    // Real glusterd answers before its handshakes have finished, and a failed create leaves its xattrs on the bricks.
    std::thread::sleep(Duration::from_secs(2));
    Ok(())
}

/// Volume `imap0` on the first two hosts, mounted on `kolab`.
pub(crate) fn cluster(lab: &Lab) -> Result<()> {
    start_daemon(lab.host("gfs1"))?;
    join(lab, "gfs2")?;
    let gfs1 = lab.host("gfs1");
    gfs1.ok("gluster --mode=script volume create imap0 replica 2 gfs1:/srv/gfs/brick gfs2:/srv/gfs/brick")?;
    gfs1.ok("gluster volume start imap0")?;
    let kolab = lab.host("kolab");
    let mounted = wait::until(PATIENCE, || kolab.ok(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL}")).is_ok());
    ensure!(mounted, "the volume cannot be mounted");
    // Both bricks must be connected before anything is measured.
    std::thread::sleep(Duration::from_secs(4));
    Ok(())
}
