//! What members must know of the log and the configuration to take part: the pool's version.
//!
//! Programs of different age can be members together. The pool uses only what its version has, and every program says
//! which versions it knows. A version is raised once all members know it: by the admin (`mortar pool upgrade`), after
//! which older programs cannot come back, or automatically, when a command needs it and the pool was made by a program
//! that knew it.
//!
//! **When you add a variant or a field to [`Command`] or [`PoolConfig`]**, raise [`NEWEST`] with the next release and make
//! [`Command::needs`] require it: a member that does not know a variant stops following the log, and one that does not
//! know a field drops it.

use uuid::Uuid;

use super::command::Command;
use super::v1::PoolConfig;

/// The version assumed for programs and pools that state none.
pub const FIRST: u32 = 1;
/// The newest version that this program knows.
pub const NEWEST: u32 = 10;

impl Command {
    /// The lowest pool version whose log may hold this command.
    pub const fn needs(&self) -> u32 {
        match self {
            // This command came with version 2.
            Self::RaiseVersion { .. } => 2,
            Self::ChangeAccess(_) => super::access::VERSION,
            Self::RotateKeys(_) => super::rotation::VERSION,
            Self::ChangeQuota { .. } => super::quota::VERSION,
            Self::ChangeSnapshots { change, .. } => change.needs(),
            Self::ConfigureSnapshots(_) => super::snapshot::FULL_VERSION,
            Self::ChangeBitrot { .. } => super::bitrot::VERSION,
            Self::DefaultToChecksums { .. }
            | Self::ChangeSpares(_)
            | Self::BeginReplacement(_)
            | Self::ChangeGrowth { .. } => super::spares::VERSION,
            Self::ChangeMirrors { .. } => super::mirror::VERSION,
            _ => FIRST,
        }
    }
}

impl PoolConfig {
    /// The pool's version, which all members know.
    pub fn version(&self) -> u32 {
        self.version.max(FIRST)
    }
}

/// What is to be done before a command of a newer version can be agreed on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VersionStep {
    /// The pool has the version already.
    Free,
    /// Raise the version first.
    Raise,
    /// All members know the version, but raising it is irreversible, so the admin decides.
    AskAdmin,
    /// These members do not know the version, or have not reported which they know.
    Older(Vec<Uuid>),
}

/// How a pool gets to version `needed`; `known` tells the newest version that a member knows, if that was heard.
pub fn way(state: &PoolConfig, needed: u32, known: impl Fn(Uuid) -> Option<u32>) -> VersionStep {
    if needed <= state.version() {
        return VersionStep::Free;
    }
    let is_older = |member: &&Uuid| known(**member).is_none_or(|newest| newest < needed);
    let older: Vec<Uuid> = state.members.keys().filter(is_older).copied().collect();
    if !older.is_empty() {
        VersionStep::Older(older)
    } else if state.born >= needed {
        VersionStep::Raise
    } else {
        VersionStep::AskAdmin
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::{Applied, Member, Refusal, apply};

    fn member(number: u128) -> Member {
        let uuid = Uuid::from_u128(number);
        Member { uuid, hostname: format!("gfs{number}"), other_names: Vec::new(), peer_port: 1, port: 2 }
    }

    fn pool(born: u32) -> PoolConfig {
        let mut state = PoolConfig::default();
        for command in [
            Command::Form { pool_id: Uuid::from_u128(9), member: member(1), born },
            Command::AddMember { member: member(2) },
        ] {
            apply(&mut state, command).unwrap();
        }
        state
    }

    #[test]
    fn a_version_that_a_member_does_not_know_is_out_of_reach() {
        let state = pool(0);
        let old = |uuid| Some(if uuid == Uuid::from_u128(2) { 1 } else { 2 });
        assert_eq!(way(&state, 1, old), VersionStep::Free);
        assert_eq!(way(&state, 2, old), VersionStep::Older(vec![Uuid::from_u128(2)]));
        assert_eq!(way(&state, 2, |_| None), VersionStep::Older(vec![Uuid::from_u128(1), Uuid::from_u128(2)]));
    }

    #[test]
    fn only_a_pool_that_never_was_older_raises_its_version_itself() {
        assert_eq!(way(&pool(0), 2, |_| Some(2)), VersionStep::AskAdmin);
        assert_eq!(way(&pool(2), 2, |_| Some(3)), VersionStep::Raise);
    }

    #[test]
    fn a_version_is_never_lowered() {
        let mut state = pool(0);
        let raised = apply(&mut state, Command::RaiseVersion { to: 2 });
        assert_eq!((raised, state.version()), (Ok(Applied { changed: true, ..Applied::default() }), 2));
        assert_eq!(apply(&mut state, Command::RaiseVersion { to: 1 }), Ok(Applied::default()));
        assert_eq!(state.version(), 2);
        let unknown = Command::RaiseVersion { to: NEWEST + 1 };
        assert_eq!(apply(&mut state, unknown), Err(Refusal::UnknownVersion(NEWEST + 1)));
    }

    #[test]
    fn what_version_1_wrote_is_read_and_what_is_written_for_it_has_no_new_words() {
        let text = serde_json::to_string(&pool(0)).unwrap();
        assert!(!text.contains("version\":0") && !text.contains("born"), "{text}");
        assert_eq!(serde_json::from_str::<PoolConfig>(&text).unwrap().version(), 1);
    }
}
