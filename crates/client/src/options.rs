//! The options of a brick connection, and the identity that it presents to the brick.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mortar_api::access::PublicKey;
use mortar_logic::guard::{FORMER_KEYS, KEY_FILE, RECONNECTS, SERVER_KEYS, of_list};
use mortar_logic::values::{boolean, is_on};
use mortar_rpc::tls::{CertificateFiles, ClientTls, Encryption, HostKey};
use mortar_types::keys;
use mortar_wire::volfile::VolfileVolume;
use uuid::Uuid;

use crate::host_key;
use crate::subdir::MountedDir;

/// Where glusterd listens.
pub const GLUSTERD_PORT: u16 = 24007;

/// GlusterFS's default for `network.ping-timeout`. This value in a volfile selects `SILENCE` instead.
pub const GLUSTERFS_PING_TIMEOUT_SECS: u32 = 42;
/// The ping timeout that the group `virt` sets.
pub const PING_TIMEOUT_OF_VIRT: Duration = Duration::from_secs(20);
/// The default ping timeout: a brick that owes a reply and is silent for this long is disconnected.
const SILENCE: Duration = Duration::from_secs(1);
/// The connect timeout. It is short because the kernel retries only after 1, 3 and 7 s, and a host that returns in
/// between would not be noticed until then.
const CONNECT: Duration = Duration::from_millis(600);

/// How bricks identify this client: by its process and by the number of its graph.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// A random id that is new for each process.
    pub process: Uuid,
    pub pid: u32,
    pub hostname: String,
    /// Which of the process's graphs, from 0.
    pub graph: u64,
}

impl Identity {
    /// The identity for the next graph of this process.
    pub fn of_process(hostname: impl Into<String>) -> Self {
        static PROCESS: OnceLock<Uuid> = OnceLock::new();
        static GRAPHS: AtomicU64 = AtomicU64::new(0);
        Self {
            process: *PROCESS.get_or_init(Uuid::new_v4),
            pid: std::process::id(),
            hostname: hostname.into(),
            graph: GRAPHS.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// `process-uuid` of SETVOLUME, in the form of `client-handshake.c`: bricks know a connection by it, so it never
    /// repeats.
    pub(super) fn text(&self, client: &str, attempt: u64) -> String {
        let Self { process, pid, hostname, graph } = self;
        format!("CTX_ID:{process}-GRAPH_ID:{graph}-PID:{pid}-HOST:{hostname}-PC_NAME:{client}-RECON_NO:-{attempt}")
    }
}

/// Options of one brick connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The layer's name, such as `imap0-client-0`.
    pub name: String,
    /// The brick's host (`remote-host`); a name may have several addresses.
    pub host: String,
    /// The brick's path (`remote-subvolume`).
    pub subvolume: String,
    /// The brick's port (`remote-port`); `None`: asked from the host's glusterd.
    pub port: Option<u16>,
    pub glusterd_port: u16,
    /// Only trusted volfiles have a username and a password.
    pub username: Option<String>,
    pub password: Option<String>,
    /// How the connection is encrypted, if the volume is secured or has `client.ssl`.
    pub tls: Option<Encryption>,
    /// Keys that the brick's host has replaced. A connection that was made with one may stay.
    pub former_server_keys: BTreeSet<PublicKey>,
    /// A connection with keys that was made under another number is to be replaced.
    pub reconnects: u64,
    /// The connection replaces one that is still open, and takes its POSIX locks over.
    pub takes_locks_over: bool,
    /// A brick that sends nothing for this long is disconnected; zero means never.
    pub ping_timeout: Duration,
    /// How long applications wait for a silent brick that no other copy can stand in for.
    pub patience: Duration,
    /// The timeout for connecting to one address of the host.
    pub connect_timeout: Duration,
    /// The timeout for each call of the handshake.
    pub step_timeout: Duration,
    pub frame_timeout: Duration,
    /// Concurrent calls are sent together ([`mortar_rpc::client::Options::gather`]).
    pub gather: bool,
    /// How long the caches above keep a reply. If set, Mortar's bricks promise to recall what they have replied
    /// ([`mortar_types::Abilities::promises`]).
    pub believes: Option<Duration>,
    /// Connect from a port below 1024 (`client.bind-insecure off`).
    pub low_port: bool,
    /// What bricks show as the client's kind (`fuse`, `glustershd`, …).
    pub process_name: String,
    /// The key with which the volfile was fetched, such as `/imap0`.
    pub volfile_key: String,
    /// The directory that is this client's root, when it is not the volume's.
    pub subdir: Option<String>,
    /// What `subdir` led to when the mount began.
    pub mounted_dir: Arc<MountedDir>,
    /// Read the brick's files directly if they are on this machine (`own-brick`). Turning it on takes effect with the
    /// next connection.
    pub own_brick: bool,
    /// The volume keeps the times that clients set (`features.ctime`).
    pub keeps_times: bool,
    /// The brick is one of a set, whose changes are locked.
    pub is_in_set: bool,
    /// See [`keys::ROSTER`].
    pub roster: Option<String>,
    pub identity: Identity,
}

/// Why a volfile section cannot be a brick connection.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OptionsError {
    #[error("volume {volume}: option {key} is missing")]
    Missing { volume: String, key: &'static str },
    #[error("volume {volume}: option {key} has the value {value:?}, expected a number")]
    BadNumber { volume: String, key: &'static str, value: String },
    #[error("volume {volume}: {reason}")]
    Keys { volume: String, reason: String },
}

impl Options {
    pub fn new(name: impl Into<String>, host: impl Into<String>, subvolume: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            host: host.into(),
            subvolume: subvolume.into(),
            port: None,
            glusterd_port: GLUSTERD_PORT,
            username: None,
            password: None,
            tls: None,
            former_server_keys: BTreeSet::new(),
            reconnects: 0,
            takes_locks_over: false,
            ping_timeout: SILENCE,
            patience: Duration::from_secs(GLUSTERFS_PING_TIMEOUT_SECS.into()),
            connect_timeout: CONNECT,
            step_timeout: Duration::from_secs(10),
            frame_timeout: Duration::from_secs(1800),
            gather: false,
            believes: None,
            low_port: false,
            process_name: "mortar".to_owned(),
            volfile_key: String::new(),
            subdir: None,
            mounted_dir: Arc::default(),
            own_brick: true,
            keeps_times: true,
            is_in_set: false,
            roster: None,
            identity: Identity::of_process("localhost"),
        }
    }

    /// Reads a section of type `protocol/client`. Options that only the bricks look at are left alone.
    pub fn from_volfile(section: &VolfileVolume, identity: &Identity) -> Result<Self, OptionsError> {
        let required =
            |key| section.option(key).ok_or_else(|| OptionsError::Missing { volume: section.name.clone(), key });
        let mut options = Self::new(section.name.clone(), required("remote-host")?, required("remote-subvolume")?);
        options.identity = identity.clone();
        options.port = number(section, "remote-port")?;
        options.username = section.option("username").map(str::to_owned);
        options.password = section.option("password").map(str::to_owned);
        options.roster = section.option(keys::ROSTER).map(str::to_owned);
        options.tls = tls(section, options.password.is_some())?;
        options.former_server_keys = section.option(FORMER_KEYS).and_then(of_list).unwrap_or_default();
        options.reconnects = number(section, RECONNECTS)?.unwrap_or(0);
        match number::<u32>(section, "ping-timeout")? {
            // Generated volfiles always contain the default, so it is not an admin's choice.
            None | Some(GLUSTERFS_PING_TIMEOUT_SECS) => {}
            Some(0) => options.ping_timeout = Duration::ZERO,
            Some(seconds) => [options.ping_timeout, options.patience] = [Duration::from_secs(seconds.into()); 2],
        }
        options.low_port = section.option("client-bind-insecure").and_then(boolean) == Some(false);
        options.own_brick = section.option("own-brick").and_then(boolean) != Some(false);
        if let Some(seconds) = number::<u32>(section, "frame-timeout")? {
            options.frame_timeout = Duration::from_secs(seconds.into());
        }
        Ok(options)
    }

    /// The keys of both ends, if the connection is to be encrypted with them.
    pub const fn keys(&self) -> Option<&ClientTls> {
        if let Some(Encryption::Keys(keys)) = &self.tls { Some(keys) } else { None }
    }

    /// For a sharded volume. The group `virt` lowers the ping timeout so that guests wait less than with GlusterFS's
    /// default, and must not make them wait longer than with Mortar's.
    pub fn discount_ping_timeout_of_virt(&mut self) {
        if self.ping_timeout == PING_TIMEOUT_OF_VIRT {
            self.ping_timeout = SILENCE;
        }
    }
}

fn tls(section: &VolfileVolume, has_password: bool) -> Result<Option<Encryption>, OptionsError> {
    if section.option("transport.socket.ssl-enabled").is_some_and(is_on) {
        return Ok(Some(Encryption::Certificates(CertificateFiles::of_options(|key| section.option(key)))));
    }
    let Some(servers) = section.option(SERVER_KEYS) else { return Ok(None) };
    let failed = |reason: String| OptionsError::Keys { volume: section.name.clone(), reason };
    let servers: BTreeSet<_> = of_list(servers).ok_or_else(|| failed(format!("option {SERVER_KEYS} holds no keys")))?;
    // A mount in a container may not see the file of its server's key.
    let of_member = section.option(KEY_FILE).and_then(|path| HostKey::load(path.as_ref()).ok());
    let key = of_member.map_or_else(host_key::own, Ok).map_err(|error| failed(error.to_string()))?;
    // Within the brick's own machine nobody listens, and the password is enough.
    let unless_local = has_password && key.keys().iter().any(|key| servers.contains(key));
    Ok(Some(Encryption::Keys(ClientTls { key, servers: Some(servers), unless_local })))
}

fn number<N: std::str::FromStr>(section: &VolfileVolume, key: &'static str) -> Result<Option<N>, OptionsError> {
    let Some(value) = section.option(key) else { return Ok(None) };
    value.parse().map(Some).map_err(|_| OptionsError::BadNumber {
        volume: section.name.clone(),
        key,
        value: value.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_section_is_read() {
        let text = include_str!("../../wire/tests/fixtures/volfiles/replica2.trusted-client.vol");
        let volfile = mortar_wire::volfile::Volfile::parse(text).unwrap();
        let options = Options::from_volfile(&volfile.volumes[0], &Identity::of_process("h")).unwrap();
        assert_eq!((&options.name[..], &options.host[..]), ("imap0-client-0", "gfs1"));
        assert_eq!((&options.subvolume[..], options.ping_timeout.as_secs()), ("/srv/gfs/brick", 1));
        assert!(options.username.is_some() && options.port.is_none());
    }

    #[test]
    fn what_is_missing_is_said_and_tls_is_read() {
        let identity = Identity::of_process("h");
        let section = VolfileVolume::new("c", "protocol/client").with_option("remote-host", "h");
        let error = Options::from_volfile(&section, &identity).unwrap_err();
        assert_eq!(error.to_string(), "volume c: option remote-subvolume is missing");
        let section = section.with_option("remote-subvolume", "/b").with_option("transport.socket.ssl-enabled", "on");
        assert!(matches!(Options::from_volfile(&section, &identity).unwrap().tls, Some(Encryption::Certificates(_))));
    }

    #[test]
    fn the_identity_has_glusterfs_form_and_graphs_differ() {
        let (one, two) = (Identity::of_process("host"), Identity::of_process("host"));
        assert_eq!(one.process, two.process);
        assert_ne!(one.graph, two.graph);
        let text = one.text("imap0-client-0", 3);
        assert!(text.starts_with("CTX_ID:") && text.ends_with("-HOST:host-PC_NAME:imap0-client-0-RECON_NO:-3"));
    }
}
