//! Whether a node may put a volume at a path, given what is there and where else the volume is.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::rules::usage::Usage;

/// A stage or a publication, as it was asked for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) volume_id: String,
    pub(crate) path: PathBuf,
    /// The stage that a publication shows. A stage has none.
    pub(crate) stage: Option<PathBuf>,
    pub(crate) usage: Usage,
}

/// What is mounted at a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Occupant {
    Nothing,
    /// The volume of the call.
    Volume,
    Other,
}

impl Note {
    /// Whether this may be done at its path. A note from `before` counts only while its mount is there, and a mount of
    /// the volume that has lost its note is taken over.
    pub(crate) fn check_path(&self, occupant: Occupant, before: Option<&Self>) -> Result<()> {
        match occupant {
            Occupant::Nothing => Ok(()),
            Occupant::Volume if before.is_none_or(|before| before == self) => Ok(()),
            Occupant::Volume | Occupant::Other => Err(Error::Occupied(self.path.clone())),
        }
    }

    /// Whether this publication may stand beside the volume's `published` ones.
    pub(crate) fn check_sharing(&self, published: &[Self]) -> Result<()> {
        let excludes = |other: &&Self| other.path != self.path && !(other.usage.is_shared() && self.usage.is_shared());
        published.iter().find(excludes).map_or(Ok(()), |other| Err(other.in_the_way()))
    }

    pub(crate) fn in_the_way(&self) -> Error {
        Error::Published { id: self.volume_id.clone(), path: self.path.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::usage::tests::usage;

    fn note(path: &str, mode: i32) -> Note {
        Note { volume_id: "v/f".into(), path: path.into(), stage: Some("/s".into()), usage: usage(mode, &[]).unwrap() }
    }

    #[test]
    fn a_path_takes_only_what_it_has_already() {
        let (wanted, other) = (note("/a", 5), note("/a", 3));
        let takes = |occupant, before| wanted.check_path(occupant, before).is_ok();
        assert!(takes(Occupant::Volume, Some(&wanted)) && takes(Occupant::Volume, None));
        assert!(takes(Occupant::Nothing, Some(&other)));
        assert!(!takes(Occupant::Volume, Some(&other)) && !takes(Occupant::Other, Some(&wanted)));
    }

    #[test]
    fn two_publications_need_modes_that_both_share() {
        let stand_together = |first, second| note("/b", second).check_sharing(&[note("/a", first)]).is_ok();
        assert!(stand_together(5, 7));
        assert!(!stand_together(6, 6) && !stand_together(5, 6) && !stand_together(1, 5));
        assert!(note("/a", 6).check_sharing(&[note("/a", 6)]).is_ok());
    }
}
