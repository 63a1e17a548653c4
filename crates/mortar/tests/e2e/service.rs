//! What init systems and log rotation do to the processes.

use std::time::Duration;

use mortar_testkit::lab::Host;
use mortar_testkit::{needs, wait};

use crate::cluster;

/// The ids of this host's processes.
fn processes(host: &Host) -> Vec<String> {
    let mut ids: Vec<u32> = host.processes().into_iter().map(|(pid, _)| pid).collect();
    ids.sort_unstable();
    ids.iter().map(u32::to_string).collect()
}

#[test]
fn every_process_takes_a_hangup_and_begins_its_log_anew() {
    if !needs::met("every_process_takes_a_hangup_and_begins_its_log_anew", &needs::LAB) {
        return;
    }
    let lab = cluster::imap0().unwrap();
    cluster::mount_spool(&lab).unwrap();
    let logs = [
        ("gfs1", "/var/log/mortar/mortard.log", 3),
        ("gfs1", "/var/log/mortar/heald.log", 3),
        ("gfs1", "/var/log/mortar/bricks/srv-gfs-brick.log", 3),
        ("kolab", "/var/log/glusterfs/var-spool-imap.log", 2),
    ];
    for (host, log, count) in logs {
        let host = lab.host(host);
        let mut before = Vec::new();
        // Hook scripts of the volume's start run briefly, and must not be mistaken for a process of the service.
        let is_steady = || {
            before = processes(host);
            std::thread::sleep(Duration::from_millis(500));
            before.len() == count && processes(host) == before && host.ok(&format!("test -s {log}")).is_ok()
        };
        assert!(wait::until(Duration::from_secs(60), is_steady), "{}: {:?}", host.name(), host.processes());
        host.ok(&format!("mv {log} {log}.1")).unwrap();
        for signal in ["USR1", "HUP"] {
            host.ok(&format!("kill -{signal} {}", before.join(" "))).unwrap();
        }
        let begun_anew = || host.ok(&format!("test -e {log}")).is_ok();
        assert!(wait::until(Duration::from_secs(5), begun_anew), "{}: {log}", host.name());
        let after = processes(host);
        assert!(before.iter().all(|pid| after.contains(pid)), "{before:?} ran, and now {:?}", host.processes());
    }
    lab.host("kolab").ok("echo mail > /var/spool/imap/1. && cat /var/spool/imap/1.").unwrap();
}

#[test]
fn a_dead_mount_makes_room_for_a_new_one_and_a_dry_run_mounts_nothing() {
    if !needs::met("a_dead_mount_makes_room_for_a_new_one_and_a_dry_run_mounts_nothing", &needs::LAB) {
        return;
    }
    let lab = cluster::imap0().unwrap();
    let kolab = lab.host("kolab");
    let is_mounted = || kolab.ok("grep -q ' /var/spool/imap ' /proc/mounts").is_ok();
    kolab.ok("mkdir -p /var/spool/imap && mount -f -t glusterfs gfs1:/imap0 /var/spool/imap").unwrap();
    assert!(!is_mounted());
    cluster::mount_spool(&lab).unwrap();
    kolab.ok("echo mail > /var/spool/imap/1.").unwrap();
    kolab.ok(&format!("kill -KILL {}", processes(kolab).join(" "))).unwrap();
    assert!(is_mounted() && kolab.ok("ls /var/spool/imap").is_err(), "the mount is not dead");
    kolab.ok("mount -t glusterfs gfs1:/imap0 /var/spool/imap").unwrap();
    assert_eq!(kolab.ok("cat /var/spool/imap/1.").unwrap(), "mail\n");
    assert_eq!(kolab.ok("grep -c ' /var/spool/imap ' /proc/mounts").unwrap(), "1\n");
}

#[test]
fn the_daemon_comes_up_as_the_distributions_unit_starts_it() {
    if !needs::met("the_daemon_comes_up_as_the_distributions_unit_starts_it", &needs::LAB) {
        return;
    }
    let lab = cluster::lab(1).unwrap();
    let gfs1 = lab.host("gfs1");
    gfs1.ok("kill $(cat /run/mortar/mortard.pid) && while gluster peer status 2>/dev/null; do sleep 0.1; done")
        .unwrap();
    // With Type=forking and PIDFile=, systemd reads the file as soon as the command returns.
    let pid = gfs1.ok("glusterd -p /run/glusterd.pid --log-level INFO && cat /run/glusterd.pid").unwrap();
    assert_eq!(gfs1.ok(&format!("cat /proc/{}/comm", pid.trim())).unwrap(), "glusterd\n");
    gfs1.ok("gluster peer status").unwrap();
}
