//! How a volume may be used: access modes and mount options.

use mortar_mount::options::source::Source;
use mortar_mount::options::{Face, Options};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, Unsupported};
use crate::spec::{AccessMode, VolumeCapability};

/// The options that reach a mount. Those that name files, servers or directories are not among them.
const ALLOWED: [&str; 21] = [
    "acl",
    "attribute-timeout",
    "background-qlen",
    "congestion-threshold",
    "direct-io-mode",
    "enable-ino32",
    "entry-timeout",
    "gid-timeout",
    "hard",
    "idmap",
    "log-level",
    "lru-limit",
    "negative-timeout",
    "noatime",
    "nodev",
    "nodiratime",
    "noexec",
    "nosuid",
    "relatime",
    "selinux",
    "threads",
];

/// A capability that the driver offers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// One of [`AccessMode`]'s numbers.
    mode: i32,
    /// Holds for publications. A stage is always writable.
    pub(crate) read_only: bool,
    /// For the mount of the stage.
    pub(crate) options: Vec<String>,
}

impl Usage {
    pub(crate) fn of(capability: &VolumeCapability) -> Result<Self> {
        let mode = capability.access_mode.as_ref().map_or(0, |access| access.mode);
        if mode == 0 {
            return Err(Error::Missing("access_mode"));
        }
        let mount = match (&capability.block, &capability.mount) {
            (Some(_), _) => return Err(Unsupported::Block.into()),
            (None, None) => return Err(Error::Missing("access_type")),
            (None, Some(mount)) => mount,
        };
        if !(AccessMode::SINGLE_NODE_WRITER..=AccessMode::SINGLE_NODE_MULTI_WRITER).contains(&mode) {
            return Err(Unsupported::AccessMode(mode).into());
        }
        if !matches!(&mount.fs_type[..], "" | "mortar" | "glusterfs" | "fuse.mortar" | "fuse.glusterfs") {
            return Err(Unsupported::FsType(mount.fs_type.clone()).into());
        }
        let read_only = matches!(mode, AccessMode::SINGLE_NODE_READER_ONLY | AccessMode::MULTI_NODE_READER_ONLY);
        let mut usage = Self { mode, read_only, options: Vec::new() };
        for option in mount.mount_flags.iter().flat_map(|flags| flags.split(',')) {
            match option {
                "" | "rw" | "defaults" => {}
                "ro" => usage.read_only = true,
                option => usage.options.push(checked(option)?),
            }
        }
        Ok(usage)
    }

    /// As [`Self::of`], with the errors that the specification has for a node.
    pub(crate) fn on_node(capability: Option<&VolumeCapability>) -> Result<Self> {
        match Self::of(capability.ok_or(Error::Missing("volume_capability"))?) {
            Err(Error::Unsupported(what)) => Err(Error::Exceeds(what)),
            outcome => outcome,
        }
    }

    /// Whether one node may publish the volume at several paths.
    pub(crate) const fn is_shared(&self) -> bool {
        !matches!(
            self.mode,
            AccessMode::SINGLE_NODE_WRITER
                | AccessMode::SINGLE_NODE_READER_ONLY
                | AccessMode::SINGLE_NODE_SINGLE_WRITER
        )
    }
}

/// Checks a list that must not be empty.
pub(crate) fn check_all(capabilities: &[VolumeCapability]) -> Result<()> {
    if capabilities.is_empty() {
        return Err(Error::Missing("volume_capabilities"));
    }
    capabilities.iter().try_for_each(|capability| Usage::of(capability).map(drop))
}

/// Splits `KEY=VALUE` or `KEY`.
pub(crate) fn key_and_value(option: &str) -> (&str, Option<&str>) {
    option.split_once('=').map_or((option, None), |(key, value)| (key, Some(value)))
}

fn checked(option: &str) -> std::result::Result<String, Unsupported> {
    let (key, value) = key_and_value(option);
    let mut trial = Options::new(Face::Mortar, Source::File("trial".into()), "", "");
    let is_good = ALLOWED.contains(&key) && trial.set(key, value).is_ok() && trial.warnings.is_empty();
    if is_good { Ok(option.to_owned()) } else { Err(Unsupported::MountOption(key.to_owned())) }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::spec::MountVolume;

    pub(crate) fn usage(mode: i32, flags: &[&str]) -> Result<Usage> {
        let mount_flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let mount = Some(MountVolume { fs_type: String::new(), mount_flags });
        Usage::of(&VolumeCapability { block: None, mount, access_mode: Some(AccessMode { mode }) })
    }

    #[test]
    fn modes_say_who_writes_and_who_shares() {
        let each = |holds: fn(&Usage) -> bool| (1..=7).filter(|mode| holds(&usage(*mode, &[]).unwrap())).collect();
        let (readers, sharers): (Vec<i32>, Vec<i32>) = (each(|usage| usage.read_only), each(Usage::is_shared));
        assert_eq!((readers, sharers), (vec![2, 3], vec![3, 4, 5, 7]));
        assert!(matches!(usage(0, &[]), Err(Error::Missing("access_mode"))));
        assert!(matches!(usage(8, &[]), Err(Error::Unsupported(Unsupported::AccessMode(8)))));
    }

    #[test]
    fn options_are_split_and_ro_is_kept_from_the_stage() {
        let usage = usage(5, &["noatime,ro", "threads=2", "rw"]).unwrap();
        assert_eq!((usage.read_only, usage.options), (true, vec!["noatime".to_owned(), "threads=2".to_owned()]));
    }

    #[test]
    fn options_that_lead_elsewhere_or_cannot_work_are_refused_without_their_values() {
        let wrong = [
            ("log-file=/x", "log-file"),
            ("acl,subdir-mount=/", "subdir-mount"),
            ("remount", "remount"),
            ("threads=many", "threads"),
            ("log-level=loud", "log-level"),
            ("acl=1", "acl"),
        ];
        for (flag, named) in wrong {
            let refusal = usage(5, &[flag]).unwrap_err();
            assert!(matches!(&refusal, Error::Unsupported(Unsupported::MountOption(key)) if key == named), "{refusal}");
        }
    }

    #[test]
    fn the_mount_knows_every_allowed_option() {
        for key in ALLOWED {
            let forms = [key.to_owned(), format!("{key}=1"), format!("{key}=INFO")];
            assert!(forms.iter().any(|form| checked(form).is_ok()), "{key}");
        }
    }
}
