//! Several hosts on one machine: each a network, mount and UTS namespace on one bridge, with its own `/srv/gfs` (a
//! loop-mounted ext4), `/var/lib`, `/var/log`, `/run`, `/etc/fstab`, `/usr/sbin` overlay, and one common `/etc/hosts`.
//!
//! A host lives as long as its holder process; dropping the [`Lab`] kills every process of every host, and the kernel then
//! takes mounts, links and namespaces down. A [`Cleaner`] does the same for a test that is killed. Nothing outside the lab's temporary
//! folder is written.
//!
//! "The HOWTO" in tests is the setup of Kolab's mail on GlusterFS: the volume `imap0` with two replicas on `gfs1` and `gfs2`,
//! mounted by the mail host `kolab` (`crates/mortar/tests/e2e/howto.rs`).

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::program;

/// What lab to build.
#[derive(Clone, Debug)]
pub struct Options {
    /// Host names, in address order from `.11`.
    pub hosts: Vec<String>,
    /// Further names and the hosts that each resolves to (`gfs` → `gfs1`, `gfs2`).
    pub aliases: Vec<(String, Vec<String>)>,
    /// The `mortar` binary to install under all its names; `None`: the machine's own GlusterFS is used.
    pub binary: Option<PathBuf>,
    /// Hosts that keep the machine's own GlusterFS although `binary` is given.
    pub without_binary: Vec<String>,
    /// Size of each host's brick disk, bytes (sparse).
    pub disk_bytes: u64,
    /// Size of an inode on these disks. From 512 bytes on, a brick's xattrs take no block of their own.
    pub inode_bytes: u32,
}

impl Options {
    /// `gfs1` … `gfsN` and `kolab`; `gfs` names the first two.
    pub fn howto(servers: usize, binary: Option<PathBuf>) -> Self {
        let mut hosts: Vec<String> = (1..=servers).map(|number| format!("gfs{number}")).collect();
        hosts.push("kolab".to_owned());
        let gfs = hosts.iter().take(2).cloned().collect();
        let aliases = vec![("gfs".to_owned(), gfs)];
        Self { hosts, aliases, binary, without_binary: Vec::new(), disk_bytes: 2 << 30, inode_bytes: 256 }
    }

    /// The same lab, where the hosts that `keeps` names use the machine's own GlusterFS instead of `binary`.
    #[must_use]
    pub fn without_binary_on(mut self, keeps: impl Fn(&str) -> bool) -> Self {
        self.without_binary = self.hosts.iter().filter(|host| keeps(host)).cloned().collect();
        self
    }

    fn installs_on(&self, host: &str) -> bool {
        self.binary.is_some() && !self.without_binary.iter().any(|kept| kept == host)
    }
}

/// How long [`Host::run`] lets a line run.
pub const LINE_SECONDS_MAX: &str = "120";

/// The names that the binary answers to.
const NAMES: [&str; 13] = [
    "mortar",
    "mortard",
    "gluster",
    "glusterd",
    "glusterfind",
    "glusterfs",
    "glusterfsd",
    "mount.glusterfs",
    "mount.mortar",
    "mount.fuse.glusterfs",
    "mount.fuse.mortar",
    "umount.fuse.glusterfs",
    "umount.fuse.mortar",
];

/// A running lab.
pub struct Lab {
    hosts: Vec<Host>,
    // Declared after the hosts, which must be dropped before their switch and their folder.
    _switch: Holder,
    _cleaner: Cleaner,
    dir: TempDir,
}

/// One host of a lab.
pub struct Host {
    name: String,
    address: Ipv4Addr,
    dir: PathBuf,
    holder: Holder,
    /// Set if the brick disk has another file system than its first ext4.
    format: OnceLock<DiskFormat>,
}

/// A file system for a host's brick disk. Btrfs and ZFS cannot be shut down, so their power cut goes back to a clone of
/// the disk. That needs a temporary folder with reflinks, as on XFS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFormat {
    Xfs,
    Btrfs,
    Zfs,
}

/// A process that keeps namespaces alive, killed when dropped (and by the kernel when its parent thread dies).
struct Holder {
    child: Child,
}

impl Holder {
    fn start(unshare: &[&str]) -> Result<Self> {
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "unshare"])
            .args(unshare)
            .args(["sleep", "infinity"])
            .stdin(Stdio::null())
            .spawn()
            .context("start a namespace holder")?;
        let holder = Self { child };
        let own = fs::read_link("/proc/self/ns/net")?;
        let apart = crate::wait::until(std::time::Duration::from_secs(5), || {
            let comm = fs::read_to_string(format!("/proc/{}/comm", holder.pid())).unwrap_or_default();
            comm.trim() == "sleep" && holder.net().is_ok_and(|net| net != own)
        });
        ensure!(apart, "the namespace holder did not come up");
        Ok(holder)
    }

    fn pid(&self) -> u32 {
        self.child.id()
    }

    fn net(&self) -> Result<PathBuf> {
        Ok(fs::read_link(format!("/proc/{}/ns/net", self.pid()))?)
    }

    /// A command that runs in the holder's namespaces; `args` selects them.
    fn enter(&self, args: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.pid().to_string()]).args(args).arg("--");
        command
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A process that kills every process of a lab and removes its folder if the test dies: daemons outlive their parent.
struct Cleaner {
    child: Child,
}

impl Cleaner {
    /// A line on the input means that the lab was dropped normally; EOF without one means that the test died. The lab's
    /// processes are recognized by their mounts from its folder.
    const SCRIPT: &str = "read -r _ && exit
        for process in /proc/[0-9]*; do
          if grep -qs \"/${1##*/}/\" \"$process/mountinfo\"; then kill -9 \"${process#/proc/}\"; fi
        done
        rm -rf \"$1\"";

    fn start(dir: &Path) -> Result<Self> {
        let mut command = Command::new("sh");
        command
            .args(["-c", Self::SCRIPT, "sh"])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // Use a separate process group, so that Ctrl-C kills the test but not the cleaner.
        Ok(Self { child: command.process_group(0).spawn().context("start a lab's cleaner")? })
    }
}

impl Drop for Cleaner {
    fn drop(&mut self) {
        if let Some(mut input) = self.child.stdin.take() {
            let _ = input.write_all(b"dropped\n");
        }
        let _ = self.child.wait();
    }
}

impl Lab {
    pub fn start(options: &Options) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("mortar-lab-").tempdir()?;
        let cleaner = Cleaner::start(dir.path())?;
        let names = dir.path().join("names");
        fs::create_dir(&names)?;
        if let Some(binary) = &options.binary {
            for name in NAMES {
                symlink(binary, names.join(name))?;
            }
        }
        let switch = Holder::start(&["--net"])?;
        for args in ["link add br0 type bridge", "link set br0 up", "link set lo up"] {
            program::output(switch.enter(&["--net"]).arg("ip").args(args.split(' ')))?;
        }
        fs::write(dir.path().join("hosts"), hosts_file(options))?;
        let mut hosts = Vec::new();
        for (at, name) in options.hosts.iter().enumerate() {
            let address = address(at);
            hosts.push(Host::start(name, address, dir.path(), &switch, options)?);
        }
        Ok(Self { hosts, _switch: switch, _cleaner: cleaner, dir })
    }

    /// The host of that name.
    ///
    /// # Panics
    /// When there is none: the test is wrong.
    pub fn host(&self, name: &str) -> &Host {
        self.hosts.iter().find(|host| host.name == name).unwrap_or_else(|| panic!("no host {name} in the lab"))
    }

    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter()
    }

    /// The lab's folder, with a folder per host.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Kill clients first: a mount whose server is dead would block its users for a while.
        for host in self.hosts.iter().rev() {
            host.kill_all();
            if host.format.get() == Some(&DiskFormat::Zfs) {
                // A pool belongs to no namespace. If it stays, the lab can do nothing about it.
                let _ = host.ok(&format!("umount /srv/gfs; zpool destroy -f {}", host.zfs_pool()));
            }
        }
    }
}

fn address(at: usize) -> Ipv4Addr {
    let last = u8::try_from(11 + at).expect("a lab has fewer than 200 hosts");
    Ipv4Addr::new(10, 77, 0, last)
}

fn hosts_file(options: &Options) -> String {
    let mut text = "127.0.0.1 localhost\n".to_owned();
    for (at, name) in options.hosts.iter().enumerate() {
        text.push_str(&format!("{} {name}\n", address(at)));
    }
    for (alias, targets) in &options.aliases {
        for target in targets {
            if let Some(at) = options.hosts.iter().position(|host| host == target) {
                text.push_str(&format!("{} {alias}\n", address(at)));
            }
        }
    }
    text
}

impl Host {
    fn start(name: &str, address: Ipv4Addr, lab: &Path, switch: &Holder, options: &Options) -> Result<Self> {
        let dir = lab.join(name);
        for folder in ["lib", "log", "run", "srv", "upper", "work", "spool"] {
            fs::create_dir_all(dir.join(folder))?;
        }
        fs::write(dir.join("fstab"), "")?;
        let disk = fs::File::create(dir.join("disk.img"))?;
        disk.set_len(options.disk_bytes)?;
        let inode_bytes = options.inode_bytes.to_string();
        program::output(Command::new("mkfs.ext4").args(["-q", "-F", "-I", &inode_bytes]).arg(dir.join("disk.img")))?;
        let holder = Holder::start(&["--net", "--mount", "--uts", "--propagation", "private"])?;
        let host = Self { name: name.to_owned(), address, dir, holder, format: OnceLock::new() };
        host.connect(switch)?;
        program::output(host.command("bash").args(["-ec", &host.preparation(lab)]))?;
        if options.installs_on(name) {
            host.install()?;
        }
        Ok(host)
    }

    /// Replaces the brick disk's ext4 by another file system, once.
    pub fn format(&self, format: DiskFormat) -> Result<()> {
        ensure!(self.format.set(format).is_ok(), "{}: the disk is formatted already", self.name);
        let make = match format {
            DiskFormat::Xfs => "mkfs.xfs -q".to_owned(),
            DiskFormat::Btrfs => "mkfs.btrfs -q".to_owned(),
            DiskFormat::Zfs => {
                format!("zpool create -o cachefile=none -m legacy -O xattr=sa -O acltype=posix {}", self.zfs_pool())
            }
        };
        let disk = self.dir.join("disk.img");
        let bytes = disk.metadata()?.len();
        let disk = disk.display();
        // A new file, because the kernel may release the old one's loop device late.
        self.ok(&format!("umount /srv/gfs && rm {disk} && truncate -s {bytes} {disk} && {make} {disk}"))?;
        self.mount_disk()
    }

    fn zfs_pool(&self) -> String {
        format!("mortar-lab-{}", self.holder.pid())
    }

    fn mount_disk(&self) -> Result<()> {
        let source = match self.format.get() {
            Some(DiskFormat::Zfs) => format!("-t zfs {}", self.zfs_pool()),
            _ => format!("-o loop {}/disk.img", self.dir.display()),
        };
        self.ok(&format!("mount {source} /srv/gfs")).map(drop)
    }

    /// Replaces the installed `mortar` by another version; what runs goes on running.
    pub fn install_version(&self, binary: &Path) -> Result<()> {
        let line = "mountpoint -q /usr/sbin; for name; do ln -sf \"$0\" /usr/sbin/$name; done";
        program::output(self.command("bash").args(["-ec", line]).arg(binary).args(NAMES)).map(drop)
    }

    /// Replaces the machine's own GlusterFS by [`Options::binary`], as an upgrade does; what runs goes on running.
    pub fn install(&self) -> Result<()> {
        let dir = self.dir.display();
        let line = format!(
            "mount -t overlay overlay -o lowerdir=/usr/sbin,upperdir={dir}/upper,workdir={dir}/work /usr/sbin
             cp --no-dereference --remove-destination {dir}/../names/* /usr/sbin"
        );
        program::output(self.command("bash").args(["-ec", &line])).map(drop)
    }

    fn connect(&self, switch: &Holder) -> Result<()> {
        let pid = self.holder.pid().to_string();
        let port = format!("p{}", self.name);
        let link = ["ip", "link", "add", port.as_str(), "type", "veth", "peer", "name", "eth0", "netns", pid.as_str()];
        program::output(switch.enter(&["--net"]).args(link))?;
        program::output(switch.enter(&["--net"]).args(["ip", "link", "set", port.as_str(), "master", "br0", "up"]))?;
        program::output(self.command("ip").args(["link", "set", "lo", "up"]))?;
        program::output(self.command("ip").args(["addr", "add", &format!("{}/24", self.address), "dev", "eth0"]))?;
        program::output(self.command("ip").args(["link", "set", "eth0", "up"]))?;
        Ok(())
    }

    /// What makes the mount namespace a host of its own.
    fn preparation(&self, lab: &Path) -> String {
        let (dir, lab, name) = (self.dir.display(), lab.display(), &self.name);
        format!(
            "hostname {name}
             mount --bind {dir}/srv /srv; mkdir -p /srv/gfs; mount -o loop {dir}/disk.img /srv/gfs
             for d in mortar glusterd; do mkdir -p {dir}/lib/$d; done
             mkdir -p {dir}/var; mount -t overlay overlay -o lowerdir=/var/lib,upperdir={dir}/lib,workdir={dir}/var /var/lib
             mount --bind {dir}/log /var/log; mkdir -p /var/log/glusterfs /var/log/mortar
             mount --bind {lab}/hosts /etc/hosts; mount --bind {dir}/fstab /etc/fstab
             mount --bind {dir}/run /run; mkdir -p /run/gluster /run/lock
             mkdir -p {dir}/spool/imap; mount --bind {dir}/spool /var/spool; mkdir -p /var/spool/imap"
        )
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// The process that holds the host's namespaces: `/proc/PID/root` is the host's view of the file system.
    pub fn holder_pid(&self) -> u32 {
        self.holder.pid()
    }

    /// A command inside the host.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.holder.enter(&["--net", "--mount", "--uts"]);
        // The system's programs come first: a version manager's stand-in for `python3` takes ten times as long to start.
        let path = format!("/usr/sbin:/usr/bin:{}", std::env::var("PATH").unwrap_or_default());
        command.arg(program).current_dir("/").env("PATH", path);
        command
    }

    /// Runs a line as an admin types it. After [`LINE_SECONDS_MAX`] it is killed, with exit code 124 or 137: a command on
    /// a mount that hangs must not hang the test.
    pub fn run(&self, line: &str) -> Result<Output> {
        let mut command = self.command("timeout");
        command.args(["-k", "5", LINE_SECONDS_MAX, "bash", "-c", line]);
        command.stdin(Stdio::null()).output().with_context(|| line.to_owned())
    }

    /// Runs a line that must succeed, and returns its standard output.
    pub fn ok(&self, line: &str) -> Result<String> {
        let output = self.run(line)?;
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "{}# {line}\n{stdout}{stderr}({})", self.name, output.status);
        Ok(stdout.into_owned())
    }

    /// Runs a line that must succeed within `limit`, and returns all that it printed. Unlike [`Self::ok`], it also
    /// returns when a mount holds the command so that no signal ends it.
    pub fn ok_within(&self, limit: std::time::Duration, line: &str) -> Result<String> {
        let printed = tempfile::NamedTempFile::new_in(&self.dir)?;
        let mut command = self.command("bash");
        command.args(["-c", line]).stdin(Stdio::null());
        let mut child =
            command.stdout(printed.as_file().try_clone()?).stderr(printed.as_file().try_clone()?).spawn()?;
        crate::wait::until(limit, || !matches!(child.try_wait(), Ok(None)));
        let status = child.try_wait()?;
        program::abandon(child);
        let text = String::from_utf8_lossy(&fs::read(printed.path())?).into_owned();
        let status = status.with_context(|| format!("{}# {line}\n{text}(no end in {limit:?})", self.name))?;
        ensure!(status.success(), "{}# {line}\n{text}({status})", self.name);
        Ok(text)
    }

    /// Starts a line in the background.
    pub fn spawn(&self, line: &str) -> Result<Child> {
        let mut command = self.command("bash");
        Ok(command.args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?)
    }

    /// Processes of the host and their command lines, without the lab's own.
    pub fn processes(&self) -> Vec<(u32, String)> {
        let Ok(net) = self.holder.net() else { return Vec::new() };
        let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
        let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        pids.filter(|pid| *pid != self.holder.pid())
            .filter(|pid| fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|found| found == net))
            .map(|pid| {
                let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                (pid, String::from_utf8_lossy(&words).replace('\0', " "))
            })
            .collect()
    }

    /// Kills (SIGKILL) every process whose command line contains `part`, and returns their number.
    pub fn kill(&self, part: &str) -> usize {
        self.signal(part, rustix::process::Signal::KILL)
    }

    /// Sends a signal to every process whose command line contains `part`, and returns their number.
    pub fn signal(&self, part: &str, signal: rustix::process::Signal) -> usize {
        let matching = self.processes().into_iter().filter(|(_, words)| words.contains(part));
        matching
            .filter(|(pid, _)| {
                i32::try_from(*pid)
                    .ok()
                    .and_then(rustix::process::Pid::from_raw)
                    .is_some_and(|pid| rustix::process::kill_process(pid, signal).is_ok())
            })
            .count()
    }

    /// Kills every process of the host, until none is left. Unsynced data is kept.
    pub fn kill_all(&self) {
        crate::wait::until(std::time::Duration::from_secs(10), || self.kill("") == 0);
    }

    /// Simulates a power cut that loses unsynced data: takes the link down, shuts the brick's file system down without
    /// flushing, then kills every process. [`Self::restore_power`] undoes it.
    pub fn cut_power(&self) -> Result<()> {
        self.link(false)?;
        match self.format.get() {
            None | Some(DiskFormat::Xfs) => self.fail_disk()?,
            Some(DiskFormat::Btrfs | DiskFormat::Zfs) => {
                self.ok(&format!("cp --reflink {}/{{disk,cut}}.img", self.dir.display()))?;
            }
        }
        self.kill_all();
        Ok(())
    }

    /// Shuts the brick's file system down without flushing, so that it answers EIO. Only ext4 and XFS can do that.
    pub fn fail_disk(&self) -> Result<()> {
        // XFS cannot be opened to be shut down a second time.
        self.ok(&format!("{} || ! ls /srv/gfs", crate::loop_disk::power_cut_line(Path::new("/srv/gfs")))).map(drop)
    }

    /// The disk is mounted again, which replays its journal, and the link comes up. No process is started.
    pub fn restore_power(&self) -> Result<()> {
        let unmounted = crate::wait::until(std::time::Duration::from_secs(10), || self.ok("umount /srv/gfs").is_ok());
        ensure!(unmounted, "{}: the disk is in use", self.name);
        let (dir, pool) = (self.dir.display(), self.zfs_pool());
        let go_back = format!("mv {dir}/{{cut,disk}}.img");
        match self.format.get() {
            None | Some(DiskFormat::Xfs) => {}
            Some(DiskFormat::Btrfs) => drop(self.ok(&go_back)?),
            Some(DiskFormat::Zfs) => {
                self.ok(&format!("zpool export {pool} && {go_back}"))?;
                self.ok(&format!("zpool import -f -o cachefile=none -d {dir}/disk.img {pool}"))?;
            }
        }
        self.mount_disk()?;
        self.link(true)
    }

    /// Takes the host's link down or up. Peers get no notification.
    pub fn link(&self, up: bool) -> Result<()> {
        self.ok(if up { "ip link set eth0 up" } else { "ip link set eth0 down" }).map(drop)
    }
}
