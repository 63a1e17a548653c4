//! This host: kernel, FUSE, name, ports, limits, clock, disks.

use std::net::{Ipv4Addr, TcpListener, ToSocketAddrs as _};
use std::path::Path;
use std::process::Command;

use mortar_api::status::PoolStatus;
use mortar_pool::{PEER_PORT, PORT};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::process::{Resource, getrlimit};

use super::{Check, own_disks};

/// The first Linux whose FUSE has what the mount needs (FUSE_SETXATTR_EXT). FUSE reports its features only to a mount,
/// so this check uses the version number.
const KERNEL: (u32, u32) = (5, 13);
/// Recommended limit of open files: a brick keeps a descriptor for each file that clients use.
const FILES_WANTED: u64 = 65_536;
/// Free space needed for the pool's log, its snapshots and the log files.
const STATE_BYTES_WANTED: u64 = 256 << 20;

pub(super) fn checks(status: Option<&PoolStatus>) -> Vec<Check> {
    let mut checks = vec![kernel(), fuse(), name(), limits(), clock(), state_disk()];
    checks.extend(daemon(status));
    checks.extend(status.into_iter().flat_map(disks));
    checks
}

fn kernel() -> Check {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let opened = openat2(CWD, "/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::empty());
    judge_kernel(&release, opened.is_ok())
}

/// `has_openat2`: whether openat2(2), with which bricks open everything, works. A container's seccomp filter may refuse
/// it on any kernel.
fn judge_kernel(release: &str, has_openat2: bool) -> Check {
    let mounts = format!("mounts need {}.{} or newer", KERNEL.0, KERNEL.1);
    if !has_openat2 {
        let found = format!("Linux {release} without openat2(2); bricks need it, as of Linux 5.6, and {mounts}");
        return Check::bad(
            "kernel",
            found,
            "Install a newer kernel; in a container, let its seccomp profile allow openat2.",
        );
    }
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit()).map_while(|part| part.parse().ok());
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if version >= KERNEL {
        return Check::good("kernel", format!("Linux {release}"));
    }
    let found = format!("Linux {release}; bricks run on it, {mounts}");
    Check::bad("kernel", found, "Install a newer kernel where volumes are mounted.")
}

fn fuse() -> Check {
    if Path::new("/dev/fuse").exists() {
        return Check::good("fuse", "/dev/fuse is there");
    }
    Check::bad("fuse", "/dev/fuse is missing: nothing can be mounted here", "modprobe fuse")
}

/// Checks how the host's name resolves. Debian maps it to 127.0.1.1, where other hosts cannot reach a member.
fn name() -> Check {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let found = (name.as_str(), 0).to_socket_addrs();
    let addresses: Vec<_> = found.into_iter().flatten().map(|address| address.ip()).collect();
    if addresses.is_empty() {
        return Check::doubtful("name", format!("{name} leads nowhere on this host"), "Add it to /etc/hosts or DNS.");
    }
    if addresses.iter().all(std::net::IpAddr::is_loopback) {
        let remedy = "Give it the address by which others reach this host, in /etc/hosts here.";
        return Check::doubtful("name", format!("{name} leads to {} on this host", addresses[0]), remedy);
    }
    Check::good("name", format!("{name} is {}", addresses[0]))
}

fn limits() -> Check {
    match getrlimit(Resource::Nofile).maximum {
        Some(most) if most < FILES_WANTED => Check::doubtful(
            "limits",
            format!("processes started here may open {most} files; bricks want {FILES_WANTED}"),
            "Start the daemon by its unit, which raises the limit: systemctl start mortard",
        ),
        _ => Check::good("limits", "enough open files"),
    }
}

fn clock() -> Check {
    let asked = Command::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]).output();
    let answer = asked.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default();
    match answer.as_str() {
        "yes" => Check::good("clock", "follows a time server"),
        "no" => Check::doubtful("clock", "follows no time server", "timedatectl set-ntp true"),
        _ => Check::doubtful(
            "clock",
            "whether it follows a time server cannot be told",
            "Look at chrony or systemd-timesyncd.",
        ),
    }
}

fn state_disk() -> Check {
    let place = ["/var/lib/mortar", "/var/lib", "/"].into_iter().find(|place| Path::new(place).exists()).unwrap_or("/");
    let free = rustix::fs::statvfs(place).map_or(0, |figures| figures.f_bavail.saturating_mul(figures.f_frsize));
    if free < STATE_BYTES_WANTED {
        let found = format!("{place} has {} MiB left for the pool's log", free >> 20);
        return Check::bad("room", found, format!("du -xh --max-depth=2 {place}"));
    }
    Check::good("room", format!("{place} has {} MiB left", free >> 20))
}

/// Checks that the daemon answers, and if not, whether another program holds its ports.
fn daemon(status: Option<&PoolStatus>) -> Vec<Check> {
    if let Some(status) = status {
        let worst = status.worst().map_or("nothing", mortar_api::status::Severity::as_str);
        let found = format!("mortard answers; the worst that it knows: {worst}");
        return vec![Check::good("daemon", found)];
    }
    let taken: Vec<String> = [PORT, PEER_PORT]
        .into_iter()
        .filter(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_err())
        .map(|port| port.to_string())
        .collect();
    if mortar_cli::face::plain::is_host_of_glusterfs() {
        return vec![Check::doubtful("daemon", "this host belongs to GlusterFS", "mortar adopt --check")];
    }
    if taken.is_empty() {
        return vec![Check::doubtful("daemon", "mortard does not run; clients need none", "systemctl start mortard")];
    }
    let found = format!("mortard does not answer, and another program has port {}", taken.join(" and "));
    vec![Check::bad("daemon", found, format!("ss -ltnp 'sport = :{}'", taken[0]))]
}

fn disks(status: &PoolStatus) -> Vec<Check> {
    let of = |(brick, disk): (&mortar_api::status::BrickSummary, &mortar_api::status::Disk)| {
        if disk.mounted_at == "/" {
            let found = format!("{} is on the system's own disk, which it can fill", brick.at);
            return Check::doubtful(
                "disk",
                found,
                "mortar brick prepare DEVICE --mount DIR makes a disk ready for a brick",
            );
        }
        Check::good("disk", format!("{} is on {}", brick.at, disk.device))
    };
    own_disks(status).map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::super::CheckStatus;
    use super::*;

    #[test]
    fn kernels_are_judged_by_their_numbers() {
        for (release, state) in [
            ("6.1.0-18-amd64", CheckStatus::Good),
            ("5.13", CheckStatus::Good),
            ("5.12.0-9", CheckStatus::Bad),
            ("4.18", CheckStatus::Bad),
        ] {
            assert_eq!(judge_kernel(release, true).state, state, "{release}");
        }
    }

    #[test]
    fn bricks_need_their_call_whatever_the_number() {
        for release in ["5.4.0-42", "6.1.0"] {
            let check = judge_kernel(release, false);
            assert!(check.state == CheckStatus::Bad && check.found.contains("bricks need it"), "{release}");
        }
    }
}
