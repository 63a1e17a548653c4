//! Cyrus IMAP on a host of the lab. As in the HOWTO, only its spool is on the volume.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::lab::Host;
use crate::wait;

/// The socket that takes mail.
pub const LMTP: &str = "/run/imap/lmtp";

const LIMIT: Duration = Duration::from_secs(30);

const IMAPD_CONF: &str = "\
configdirectory: /run/imap/config
proc_path: /run/imap/proc
mboxname_lockpath: /run/imap/lock
sievedir: /run/imap/sieve
lmtpsocket: /run/imap/lmtp
idlesocket: /run/imap/idle
defaultpartition: default
admins: cyrus
altnamespace: no
unixhierarchysep: no
allowplaintext: yes
umask: 077
";

/// `imapd -N` asks no password; the recovery is what Debian's own configuration runs.
const CYRUS_CONF: &str = "\
START { recover cmd=\"/usr/lib/cyrus/bin/ctl_cyrusdb -r -C /run/imap/imapd.conf\" }
SERVICES {
  imap     cmd=\"imapd -C /run/imap/imapd.conf -N -U 30\" listen=\"127.0.0.1:143\" prefork=0 maxchild=50
  lmtpunix cmd=\"lmtpd -C /run/imap/imapd.conf\" listen=\"/run/imap/lmtp\" prefork=0 maxchild=20
}
";

const MAKE_USERS: &str = "
import imaplib, sys
session = imaplib.IMAP4('127.0.0.1', 143)
session.login('cyrus', 'any')
for user in sys.argv[1:]:
    answer = session.create('user.' + user)
    assert answer[0] == 'OK', answer
session.logout()
";

/// Starts a new Cyrus with its mail in the empty folder `spool`, and makes the `users`, which blanks separate.
pub fn start(host: &Host, spool: &str, users: &str) -> Result<()> {
    host.ok(&format!(
        "set -e; chown cyrus:mail {spool}; chmod 750 {spool}
         rm -rf /run/imap; mkdir -p /run/imap/{{config,proc,lock,sieve}}; cd /run/imap
         echo '{IMAPD_CONF}partition-default: {spool}' >imapd.conf; echo '{CYRUS_CONF}' >cyrus.conf; chown -R cyrus:mail ."
    ))?;
    start_again(host)?;
    host.ok(&format!("python3 -c \"{MAKE_USERS}\" {users}")).map(drop)
}

/// Starts the Cyrus that [`start`] has set up.
pub fn start_again(host: &Host) -> Result<()> {
    host.ok("/usr/sbin/cyrmaster -d -C /run/imap/imapd.conf -M /run/imap/cyrus.conf -p /run/imap/master.pid")?;
    let up = wait::until(LIMIT, || host.ok(&format!("test -S {LMTP} && exec 3<>/dev/tcp/127.0.0.1/143")).is_ok());
    ensure!(up, "Cyrus does not come up");
    Ok(())
}

pub fn stop(host: &Host) -> Result<()> {
    host.ok("kill $(cat /run/imap/master.pid)")?;
    let gone = wait::until(LIMIT, || host.signal("/run/imap/", rustix::process::Signal::TERM) == 0);
    ensure!(gone, "Cyrus does not stop: {:?}", host.processes());
    Ok(())
}
