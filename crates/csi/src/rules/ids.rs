//! From names to ids, and from ids to directories. Only parsed ids become paths, so no name leads out of its folder.

use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::error::{Error, Result, required};

/// Where the folders lie in a volume.
pub(crate) const FOLDERS: &str = mortar_api::quota::CLAIM_FOLDERS;

/// The longest name of a volume or a folder. With both, an id stays within the specification's 128 bytes.
const WORD_BYTES_MAX: usize = 63;

/// A folder that the driver makes and deletes. Its id is `VOLUME/FOLDER`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FolderId {
    volume: String,
    folder: String,
}

/// What Kubernetes calls a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum VolumeId {
    Folder(FolderId),
    /// A directory that an admin has named, as `VOLUME:/PATH`. The path has no slash at its ends.
    Existing {
        volume: String,
        path: String,
    },
}

impl FolderId {
    /// The folder for a name: the name itself if it is plain, else its hash behind a `_`, which no plain name has there.
    pub(crate) fn for_name(volume: &str, name: &str) -> Result<Self> {
        debug_assert!(is_volume_name(volume), "only checked volumes are served");
        let is_banned = |letter: char| letter.is_control() && !matches!(letter, '\t' | '\n' | '\r');
        if required("name", name)?.len() > 128 || name.contains(is_banned) {
            return Err(Error::Invalid { field: "name", why: "it has more than 128 bytes, or a control character" });
        }
        let is_plain = is_word(name) && !name.starts_with('_');
        let folder = if is_plain { name.to_owned() } else { format!("_{}", digest(name.as_bytes())) };
        Ok(Self { volume: volume.to_owned(), folder })
    }

    pub(crate) fn new(volume: &str, folder: &str) -> Option<Self> {
        (is_volume_name(volume) && is_word(folder)).then(|| Self { volume: volume.into(), folder: folder.into() })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.split_once('/').and_then(|(volume, folder)| Self::new(volume, folder))
    }

    pub(crate) fn volume(&self) -> &str {
        &self.volume
    }

    pub(crate) fn folder(&self) -> &str {
        &self.folder
    }
}

impl fmt::Display for FolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.volume, self.folder)
    }
}

impl VolumeId {
    /// Text that is no id names a volume that does not exist.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let parsed = match required("volume_id", text)?.split_once(":/") {
            None => FolderId::parse(text).map(Self::Folder),
            Some((volume, path)) => {
                let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.bytes().all(is_plain_byte);
                let is_good = is_volume_name(volume) && (path.is_empty() || path.split('/').all(is_name));
                is_good.then(|| Self::Existing { volume: volume.to_owned(), path: path.to_owned() })
            }
        };
        parsed.ok_or_else(|| Error::NoVolume(text.to_owned()))
    }

    /// The source of a mount of it.
    pub(crate) fn source(&self, servers: &[String]) -> String {
        format!("{}:{}", servers.join(","), self.location())
    }

    /// Whether a mount with this source shows it. The servers do not count: they may have changed since it was made.
    pub(crate) fn is_shown_by(&self, source: &str) -> bool {
        source.rsplit_once(':').is_some_and(|(_, location)| location == self.location())
    }

    fn location(&self) -> String {
        match self {
            Self::Folder(FolderId { volume, folder }) => format!("/{volume}/{FOLDERS}/{folder}"),
            Self::Existing { volume, path } if path.is_empty() => format!("/{volume}"),
            Self::Existing { volume, path } => format!("/{volume}/{path}"),
        }
    }
}

/// `snaps` is none, because the source of a mount has that word before the name of a snapshot.
pub(crate) fn is_volume_name(name: &str) -> bool {
    is_word(name) && name != "snaps"
}

/// 160 bits of SHA-256, as hexadecimal digits.
pub(crate) fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().take(20).map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn is_plain_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

fn is_word(text: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len()) && !text.starts_with(['.', '-']) && text.bytes().all(is_plain_byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(name: &str) -> String {
        FolderId::for_name("v", name).unwrap().folder
    }

    #[test]
    fn a_plain_name_is_its_folder_and_every_other_is_hashed() {
        assert_eq!(folder("pvc-0a.B_1"), "pvc-0a.B_1");
        assert_eq!(folder(".."), "_5ec1f7e700f37c3d0b2981d04855fc34b94aaa15");
        for name in [".", "../x", "/", "a/b", "a b", "a,b", "a:/b", "-o", "Käse\n", &"x".repeat(128), &folder("..")] {
            let id = FolderId::for_name("v", name).unwrap();
            assert_eq!(id.folder, format!("_{}", digest(name.as_bytes())));
            assert_eq!(FolderId::parse(&id.to_string()), Some(id));
        }
    }

    #[test]
    fn names_that_the_specification_bans_are_refused() {
        for name in ["", "a\0", "\x1b[2J", "a\u{85}", &"x".repeat(129)] {
            assert!(FolderId::for_name("v", name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn an_id_cannot_lead_elsewhere() {
        let wrong = [
            "v",
            "v/",
            "/v",
            "v/..",
            "v/.",
            "v/a/b",
            "../a",
            "v/a b",
            "v/a,ro",
            "v:/..",
            "v:/a/../b",
            "v://a",
            "v:/a/",
            "h:/v:/a",
            ":/a",
            "snaps:/s/v",
        ];
        for text in wrong {
            assert!(matches!(VolumeId::parse(text), Err(Error::NoVolume(_))), "{text}");
        }
    }

    #[test]
    fn a_mount_is_recognised_whatever_its_servers_are() {
        let servers = ["a".to_owned(), "[fd00::1]".to_owned()];
        let source = |text| VolumeId::parse(text).unwrap().source(&servers);
        assert_eq!(source("v/f"), "a,[fd00::1]:/v/csi/volumes/f");
        assert_eq!(source("v:/"), "a,[fd00::1]:/v");
        assert_eq!(source("v:/x/.y"), "a,[fd00::1]:/v/x/.y");
        let id = VolumeId::parse("v/f").unwrap();
        assert!(id.is_shown_by("other:/v/csi/volumes/f"));
        assert!(!id.is_shown_by("a:/v/csi/volumes/f2") && !id.is_shown_by("a:/w/v/csi/volumes/f"));
    }
}
