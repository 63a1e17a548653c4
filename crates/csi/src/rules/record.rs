//! What the controller stores about a folder (`docs/stored.md`).

use serde::{Deserialize, Serialize};

use crate::rules::capacity::{Bounds, signed};
use crate::rules::ids::FolderId;
use crate::rules::parameters::{Parameters, Placement};
use crate::rules::topology::DriverName;
use crate::spec::{ContentSource, SourceId, Topology, Volume};

const FORMAT: u32 = 1;

/// On a folder: its size as decimal text, for the nodes, which do not see the record. The name begins with `user.`
/// because only such xattrs of a directory reach the bricks that are added later. A pod that changes it spoils only
/// its own statistics.
pub(crate) const CLAIM_XATTR: &str = "user.mortar.claim";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// What Kubernetes has called it.
    name: String,
    pub(crate) bytes: u64,
    pub(crate) parameters: Parameters,
    /// With [`Placement::Copies`], the hosts that had copies when the folder was made.
    hosts: Vec<String>,
    /// What the folder began as a copy of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<Source>,
}

/// Each has an id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Snapshot(String),
    Volume(String),
}

impl Source {
    /// `None` unless the message names exactly one.
    pub(crate) fn of(source: &ContentSource) -> Option<Self> {
        match source.clone() {
            ContentSource { snapshot: Some(SourceId { id }), volume: None } => Some(Self::Snapshot(id)),
            ContentSource { snapshot: None, volume: Some(SourceId { id }) } => Some(Self::Volume(id)),
            _ => None,
        }
    }

    fn message(&self) -> ContentSource {
        match self.clone() {
            Self::Snapshot(id) => ContentSource { snapshot: Some(SourceId { id }), volume: None },
            Self::Volume(id) => ContentSource { snapshot: None, volume: Some(SourceId { id }) },
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has format {0}")]
    Format(u32),
}

impl Record {
    pub(crate) fn new(name: &str, bytes: u64, parameters: Parameters, hosts: Vec<String>) -> Self {
        Self { format: FORMAT, name: name.to_owned(), bytes, parameters, hosts, source: None }
    }

    pub(crate) fn decode(text: &[u8]) -> Result<Self, Unreadable> {
        let record: Self = serde_json::from_slice(text)?;
        if record.format == FORMAT { Ok(record) } else { Err(Unreadable::Format(record.format)) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record holds only text and numbers")
    }

    /// What keeps this folder from being the answer to a repeated `CreateVolume`.
    pub(crate) fn difference(
        &self,
        bounds: Bounds,
        parameters: &Parameters,
        driver: &DriverName,
        requisite: &[Topology],
    ) -> Option<&'static str> {
        if !bounds.admit(self.bytes) {
            Some("size")
        } else if self.parameters != *parameters {
            Some("set of parameters")
        } else if parameters.placement == Placement::Copies && !driver.reaches(&self.hosts, requisite) {
            Some("topology")
        } else {
            None
        }
    }

    pub(crate) fn volume(&self, id: &FolderId, driver: &DriverName) -> Volume {
        let accessible_topology = self.hosts.iter().map(|host| driver.topology(host)).collect();
        let content_source = self.source.as_ref().map(Source::message);
        Volume { capacity_bytes: signed(self.bytes), volume_id: id.to_string(), content_source, accessible_topology }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::parameters::tests::parse;
    use crate::spec::CapacityRange;

    const FORMAT_1: &str = r#"{"format":1,"name":"n","bytes":10,"parameters":{"volume":"first","placement":"copies","mode":511,"uid":0,"gid":0},"hosts":["a"]}"#;

    fn record() -> Record {
        Record::new("n", 10, parse(&[("placement", "copies")]).unwrap(), vec!["a".to_owned()])
    }

    #[test]
    fn format_1_is_read_and_written_and_a_newer_one_is_refused() {
        assert_eq!(Record::decode(FORMAT_1.as_bytes()).unwrap(), record());
        assert_eq!(record().encode(), FORMAT_1.as_bytes());
        let newer = FORMAT_1.replace(r#""format":1"#, r#""format":2"#);
        assert!(matches!(Record::decode(newer.as_bytes()), Err(Unreadable::Format(2))));
    }

    #[test]
    fn a_repeated_request_must_fit_in_size_parameters_and_topology() {
        let driver = DriverName::parse("d").unwrap();
        let difference = |required_bytes, placement, host| {
            let bounds = Bounds::of(Some(&CapacityRange { required_bytes, limit_bytes: 0 })).unwrap();
            record().difference(bounds, &parse(&[("placement", placement)]).unwrap(), &driver, &[driver.topology(host)])
        };
        assert_eq!(difference(9, "copies", "a"), None);
        assert_eq!(difference(11, "copies", "a"), Some("size"));
        assert_eq!(difference(10, "anywhere", "a"), Some("set of parameters"));
        assert_eq!(difference(10, "copies", "b"), Some("topology"));
    }
}
