//! Where the copies of a volume are, in the terms of Kubernetes: each node has a label with its name as a host of bricks.

use std::collections::BTreeSet;

use mortar_wire::volfile::Volfile;

use crate::rules::ids::{digest, is_plain_byte};
use crate::spec::Topology;

/// The longest value of a label, and the longest name of a driver.
const LABEL_BYTES_MAX: usize = 63;

/// The name of a driver, which is also the prefix of its label.
#[derive(Clone, Debug)]
pub(crate) struct DriverName(String);

impl DriverName {
    /// Takes a domain name in small letters.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let is_good = name.len() <= LABEL_BYTES_MAX && !name.contains('_') && name.split('.').all(is_label);
        is_good.then(|| Self(name.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The topology of the node that bricks know as `host`.
    pub(crate) fn topology(&self, host: &str) -> Topology {
        Topology { segments: [(self.key(), label(host))].into() }
    }

    /// Whether one of `hosts` lies in one of the `wanted` topologies. No wish is a wish for any node.
    pub(crate) fn reaches(&self, hosts: &[String], wanted: &[Topology]) -> bool {
        let has_copy = |topology: &Topology| {
            topology.segments.get(&self.key()).is_none_or(|value| hosts.iter().any(|host| label(host) == *value))
        };
        wanted.is_empty() || wanted.iter().any(has_copy)
    }

    fn key(&self) -> String {
        format!("{}/host", self.0)
    }
}

/// The hosts whose bricks hold contents, in order. An arbiter holds none.
pub(crate) fn hosts_with_copies(volfile: &Volfile) -> Vec<String> {
    let arbiters = volfile.volumes.iter().flat_map(|set| {
        let count = set.option("arbiter-count").and_then(|count| count.parse().ok());
        set.subvolumes.iter().rev().take(count.unwrap_or(0))
    });
    let arbiters: BTreeSet<&String> = arbiters.collect();
    let bricks = volfile.volumes.iter().filter(|brick| !arbiters.contains(&brick.name));
    let hosts: BTreeSet<&str> = bricks.filter_map(|brick| brick.option("remote-host")).collect();
    hosts.into_iter().map(str::to_owned).collect()
}

/// A host as the value of a label. One that cannot be a value, such as an IPv6 address, is hashed.
fn label(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if is_label(&host) { host } else { digest(host.as_bytes()) }
}

fn is_label(text: &str) -> bool {
    let is_edge = |letter: char| letter.is_ascii_alphanumeric();
    let is_plain = text.bytes().all(|byte| is_plain_byte(byte) && !byte.is_ascii_uppercase());
    text.len() <= LABEL_BYTES_MAX && is_plain && text.starts_with(is_edge) && text.ends_with(is_edge)
}

#[cfg(test)]
mod tests {
    use mortar_wire::volfile::VolfileVolume;

    use super::*;

    #[test]
    fn an_arbiter_has_no_copy_unless_its_host_has_another_brick() {
        let brick = |name, host| VolfileVolume::new(name, "protocol/client").with_option("remote-host", host);
        let set = |name, bricks: [&str; 3]| {
            VolfileVolume::new(name, "cluster/replicate").with_option("arbiter-count", 1).with_subvolumes(bricks)
        };
        let bricks = [("0", "b"), ("1", "a"), ("2", "c"), ("3", "c"), ("4", "a"), ("5", "d")];
        let mut volumes = bricks.map(|(name, host)| brick(name, host)).to_vec();
        volumes.extend([set("one", ["0", "1", "2"]), set("two", ["3", "4", "5"])]);
        assert_eq!(hosts_with_copies(&Volfile { volumes }), ["a", "b", "c"]);
    }

    #[test]
    fn one_wanted_node_with_a_copy_is_enough() {
        let driver = DriverName::parse("mortar.csi").unwrap();
        let hosts = ["GFS1".to_owned(), "fd00::1".to_owned()];
        let reaches = |wanted: &[&str]| {
            driver.reaches(&hosts, &wanted.iter().map(|host| driver.topology(host)).collect::<Vec<_>>())
        };
        assert!(reaches(&[]) && reaches(&["web", "gfs1"]) && reaches(&["fd00::1"]));
        assert!(!reaches(&["web", "fd00::2"]));
    }

    #[test]
    fn labels_and_names_are_what_kubernetes_accepts() {
        assert_eq!([label("Gfs1.Example"), label("10.0.0.1")], ["gfs1.example", "10.0.0.1"]);
        for host in ["fd00::1", "gfs1.", &"h".repeat(64)] {
            assert_eq!(label(host).len(), 40, "{host}");
        }
        for name in ["", "Mortar.csi", "a..b", "a_b", "-a", "a/b", &"a.".repeat(32)] {
            assert!(DriverName::parse(name).is_none(), "{name}");
        }
    }
}
