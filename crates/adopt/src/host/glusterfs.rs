//! GlusterFS's servers on this host: its daemon, bricks, healer and rebalances. Its mounts are left alone.
//!
//! They are found by their command lines: pid files may be stale, and Mortar's processes can have the same names.

use std::fs;
use std::path::Path;

use rustix::process::Pid;
use uuid::Uuid;

use super::process::Process;
use crate::Error;
use crate::store::disk;

/// What a process of GlusterFS does for the node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Role {
    Daemon,
    /// A brick or the healer.
    Worker,
    /// A rebalance of this volume.
    Rebalance(String),
}

/// Whether any of them runs.
pub(crate) fn runs(node: Uuid) -> Result<bool, Error> {
    Ok(!servers(node)?.is_empty())
}

/// Whether one of them serves a brick. The command line names only the first brick of a process, but it keeps the
/// directories of all open.
pub(crate) fn serves(node: Uuid, brick: &Path) -> Result<bool, Error> {
    Ok(servers(node)?.iter().any(|(role, process)| *role == Role::Worker && process.has_open(brick)))
}

/// The volumes whose files this host is moving.
pub(crate) fn rebalanced(node: Uuid) -> Result<Vec<String>, Error> {
    let volume = |(role, _)| if let Role::Rebalance(volume) = role { Some(volume) } else { None };
    Ok(servers(node)?.into_iter().filter_map(volume).collect())
}

/// Ends them: first the daemon, which could start others.
pub(crate) fn end(node: Uuid) -> Result<(), Error> {
    for is_daemon in [true, false] {
        let due = servers(node)?.into_iter().filter(|(role, _)| (*role == Role::Daemon) == is_daemon);
        Process::end_all(&due.map(|(_, process)| process).collect::<Vec<_>>())?;
    }
    Ok(())
}

fn servers(node: Uuid) -> Result<Vec<(Role, Process)>, Error> {
    let proc = Path::new("/proc");
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let own_network = network(&proc.join("self"));
    let (dir, mut servers) = (disk::settings()?.dir(), Vec::new());
    for entry in fs::read_dir(proc).map_err(Error::at(proc))?.flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        // A container on this machine has a network of its own, and may be another node.
        let Some(pid) = pid.filter(|_| network(&entry.path()) == own_network) else { continue };
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        let words: Vec<&str> = line.split('\0').collect();
        let Some(role) = role(&words, node, &dir) else { continue };
        if fs::read_to_string(entry.path().join("maps")).is_ok_and(|maps| maps.contains("/libglusterfs.so")) {
            servers.extend(Process::open(words[0], pid)?.map(|process| (role, process)));
        }
    }
    Ok(servers)
}

/// `own_dir`: the folder of the node's configuration.
fn role(words: &[&str], node: Uuid, own_dir: &Path) -> Option<Role> {
    if words.first()?.rsplit('/').next() == Some("glusterd") {
        let dir = words.iter().find_map(|word| word.split_once("working-directory=")).map(|(_, dir)| dir);
        return dir.is_none_or(|dir| Path::new(dir) == own_dir).then_some(Role::Daemon);
    }
    let named = format!("-uuid={node}");
    words.iter().find(|word| word.ends_with(&named))?;
    let volume = words.iter().find_map(|word| word.strip_prefix("rebalance/"));
    Some(volume.map_or(Role::Worker, |volume| Role::Rebalance(volume.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_of_this_node_have_a_role() {
        let node = Uuid::from_u128(1);
        let dir = Path::new(crate::store::DIR);
        let of = |line: &str| role(&line.replace("NODE", &node.to_string()).split(' ').collect::<Vec<_>>(), node, dir);
        assert_eq!(of("/usr/sbin/glusterd -p /var/run/glusterd.pid"), Some(Role::Daemon));
        assert_eq!(of("glusterd --xlator-option management.working-directory=/d/2"), None);
        assert_eq!(of("/usr/sbin/glusterfsd --xlator-option *-posix.glusterd-uuid=NODE"), Some(Role::Worker));
        assert_eq!(of("/usr/sbin/glusterfsd --xlator-option *-posix.glusterd-uuid=another"), None);
        let rebalance = "/usr/sbin/glusterfs --volfile-id rebalance/v --xlator-option *dht.node-uuid=NODE";
        assert_eq!(of(rebalance), Some(Role::Rebalance("v".to_owned())));
        assert_eq!(of("/usr/sbin/glusterfs --volfile-server=gfs1 --volfile-id=/v /mnt"), None);
    }
}
