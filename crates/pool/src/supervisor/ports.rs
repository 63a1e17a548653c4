//! Ports of bricks: free ones from GlusterFS's range, the same for a brick over restarts where that is possible.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use parking_lot::Mutex;

use crate::paths::replace_file;

/// GlusterFS 10's `base-port` and `max-port`.
pub const RANGE: RangeInclusive<u16> = 49152..=60999;
/// The keys of the entries that hold another range. Older programs take them for two more bricks.
const RANGE_KEYS: [&str; 2] = ["base-port", "max-port"];

/// The key of the entry that holds the file's format. Older programs take it for one more brick.
const FORMAT_KEY: &str = "format";
const FORMAT: u16 = 1;

/// The remembered ports.
#[derive(Debug)]
pub(crate) struct Ports {
    file: PathBuf,
    listen: IpAddr,
    /// The port of each brick, by `VOLUME:PATH`.
    known: Mutex<BTreeMap<String, u16>>,
}

impl Ports {
    /// A damaged or missing file, or one in a newer format, only means that ports are drawn anew.
    pub(crate) fn load(file: PathBuf, listen: IpAddr) -> Self {
        let known = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let known = known.filter(|known: &BTreeMap<String, u16>| known.get(FORMAT_KEY).is_none_or(|it| *it <= FORMAT));
        let mut known = known.unwrap_or_default();
        known.insert(FORMAT_KEY.to_owned(), FORMAT);
        Self { file, listen, known: Mutex::new(known) }
    }

    /// The port for the next start of a brick: its previous port, or a new one if that is in use. The range overlaps
    /// the kernel's range for outgoing connections, so any program may have got the port meanwhile.
    pub(crate) fn for_start(&self, volume: &str, path: &str) -> u16 {
        let key = format!("{volume}:{path}");
        let (port, snapshot) = {
            let mut known = self.known.lock();
            let before = known.get(&key).copied();
            if let Some(port) = before.filter(|port| self.is_free(*port)) {
                return port;
            }
            let port = draw(range(&known), |port| !is_taken(&known, port) && self.is_free(port));
            if let Some(before) = before {
                tracing::warn!(volume, path, before, port, "the brick's port is in use, it gets another one");
            }
            known.insert(key, port);
            (port, known.clone())
        };
        self.save(&snapshot);
        port
    }

    /// Gives a brick the port that it had under GlusterFS, unless another brick has it: GlusterFS can serve several
    /// bricks on one port.
    pub(crate) fn keep(&self, volume: &str, path: &str, port: u16) {
        let mut known = self.known.lock();
        if !is_taken(&known, port) {
            known.insert(format!("{volume}:{path}"), port);
            self.save(&known);
        }
    }

    /// Draws further ports from `range`, as GlusterFS did on this host: a firewall may let only those pass.
    pub(crate) fn keep_range(&self, range: &RangeInclusive<u16>) {
        let mut known = self.known.lock();
        known.retain(|key, _| !RANGE_KEYS.contains(&key.as_str()));
        if *range != RANGE {
            known.extend(RANGE_KEYS.map(str::to_owned).into_iter().zip([*range.start(), *range.end()]));
        }
        self.save(&known);
    }

    /// Whether a brick could listen there now.
    pub(crate) fn is_free(&self, port: u16) -> bool {
        TcpListener::bind(SocketAddr::new(self.listen, port)).is_ok()
    }

    fn save(&self, known: &BTreeMap<String, u16>) {
        let written =
            serde_json::to_vec(known).map_err(std::io::Error::other).and_then(|text| replace_file(&self.file, &text));
        if let Err(error) = written {
            tracing::warn!(%error, "the bricks' ports could not be remembered");
        }
    }
}

fn is_taken(known: &BTreeMap<String, u16>, port: u16) -> bool {
    known.iter().any(|(key, taken)| *taken == port && key.contains(':'))
}

fn range(known: &BTreeMap<String, u16>) -> RangeInclusive<u16> {
    match RANGE_KEYS.map(|key| known.get(key)) {
        [Some(&first), Some(&last)] if first <= last => first..=last,
        _ => RANGE,
    }
}

/// The first port that fits from a random one on. If none does, the random one: the brick itself says so when it cannot
/// listen.
fn draw(range: RangeInclusive<u16>, fits: impl Fn(u16) -> bool) -> u16 {
    let random = rand::random_range(range.clone());
    (random..=*range.end()).chain(*range.start()..random).find(|port| fits(*port)).unwrap_or(random)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, TcpListener};

    use super::{Ports, RANGE};

    #[test]
    fn a_brick_keeps_its_port() {
        let dir = tempfile::tempdir().expect("a directory");
        let load = || Ports::load(dir.path().join("ports.json"), IpAddr::V4(Ipv4Addr::LOCALHOST));
        let port = load().for_start("v", "/b");
        assert!(RANGE.contains(&port));
        assert_eq!(load().for_start("v", "/b"), port);
        assert_ne!(load().for_start("v", "/c"), port);
    }

    #[test]
    fn the_file_says_its_format() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("ports.json");
        let load = || Ports::load(file.clone(), IpAddr::V4(Ipv4Addr::LOCALHOST));
        let write = |text: &str| std::fs::write(&file, text).expect("writes");
        write(r#"{"v:/b":49999}"#);
        assert_eq!(load().known.lock().get("v:/b"), Some(&49999), "as the first release wrote it");
        load().for_start("v", "/c");
        assert!(std::fs::read_to_string(&file).expect("reads").contains(r#""format":1"#));
        write(r#"{"format":2,"v:/b":49999}"#);
        assert_eq!(load().known.lock().get("v:/b"), None);
    }

    #[test]
    fn a_port_that_somebody_else_took_is_given_up() {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = Ports::load(dir.path().join("ports.json"), IpAddr::V4(Ipv4Addr::LOCALHOST));
        let port = ports.for_start("v", "/b");
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("is free");
        let next = ports.for_start("v", "/b");
        assert_ne!(next, port);
        drop(other);
        assert_eq!(ports.for_start("v", "/b"), next, "clients know this one now");
    }

    #[test]
    fn a_kept_range_is_used_to_its_last_port() {
        let dir = tempfile::tempdir().expect("a directory");
        let load = || Ports::load(dir.path().join("ports.json"), IpAddr::V4(Ipv4Addr::new(127, 0, 9, 43)));
        load().keep_range(&(61_431..=61_433));
        load().keep("v", "/a", 61_431);
        let mut ports = ["/a", "/b", "/c"].map(|path| load().for_start("v", path));
        ports[1..].sort_unstable();
        assert_eq!(ports, [61_431, 61_432, 61_433]);
    }
}
