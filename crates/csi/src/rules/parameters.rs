//! The parameters of a storage class.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// Kubernetes adds parameters of its own, such as the name of the claim.
const KUBERNETES_PREFIX: &str = "csi.storage.k8s.io/";

/// On which nodes pods may use a folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Placement {
    Anywhere,
    /// On the nodes that have a brick of the volume.
    Copies,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Parameters {
    pub(crate) volume: String,
    pub(crate) placement: Placement,
    /// The permission bits of the new folder.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl Parameters {
    /// `served` are the controller's volumes, the default first.
    pub(crate) fn parse(given: &BTreeMap<String, String>, served: &[String]) -> Result<Self> {
        let volume = served.first().cloned().unwrap_or_default();
        let mut parameters = Self { volume, placement: Placement::Anywhere, mode: 0o777, uid: 0, gid: 0 };
        for (key, value) in given.iter().filter(|(key, _)| !key.starts_with(KUBERNETES_PREFIX)) {
            let wrong = |why: &str| Error::Parameter { key: key.clone(), value: value.clone(), why: why.to_owned() };
            // The highest number tells chown(2) to change nothing.
            let id = || value.parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| wrong("give a number"));
            match (key.as_str(), value.as_str()) {
                ("volume", _) if served.contains(value) => parameters.volume.clone_from(value),
                ("volume", _) => return Err(wrong(&format!("the controller's --volumes are {}", served.join(",")))),
                ("placement", "anywhere") => parameters.placement = Placement::Anywhere,
                ("placement", "copies") => parameters.placement = Placement::Copies,
                ("placement", _) => return Err(wrong("give anywhere or copies")),
                ("mode", _) => {
                    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                    parameters.mode = mode.ok_or_else(|| wrong("give octal digits, such as 2770"))?;
                }
                ("uid", _) => parameters.uid = id()?,
                ("gid", _) => parameters.gid = id()?,
                _ => return Err(wrong("the parameters are volume, placement, mode, uid and gid")),
            }
        }
        Ok(parameters)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn parse(pairs: &[(&str, &str)]) -> Result<Parameters> {
        let given = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Parameters::parse(&given, &["first".to_owned(), "second".to_owned()])
    }

    #[test]
    fn parameters_replace_defaults_and_those_of_kubernetes_are_skipped() {
        let default =
            Parameters { volume: "first".into(), placement: Placement::Anywhere, mode: 0o777, uid: 0, gid: 0 };
        assert_eq!(parse(&[("csi.storage.k8s.io/pvc/name", "x")]).unwrap(), default);
        let all = [("volume", "second"), ("placement", "copies"), ("mode", "2770"), ("uid", "33"), ("gid", "34")];
        let given =
            Parameters { volume: "second".into(), placement: Placement::Copies, mode: 0o2770, uid: 33, gid: 34 };
        assert_eq!(parse(&all).unwrap(), given);
    }

    #[test]
    fn wrong_parameters_are_refused() {
        let wrong = [
            ("volume", "third"),
            ("placement", "near"),
            ("mode", "778"),
            ("mode", "10000"),
            ("uid", "-1"),
            ("gid", "4294967295"),
            ("resturl", "x"),
        ];
        for pair in wrong {
            assert!(matches!(parse(&[pair]), Err(Error::Parameter { .. })), "{pair:?}");
        }
    }
}
