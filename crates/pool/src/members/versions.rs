//! Which pool versions the members know, and whether a command must raise the pool's version first.

use std::collections::BTreeMap;

use futures::future::join_all;
use mortar_api::access::PublicKey;
use mortar_api::pool::Outdated;
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::version::{FIRST, NEWEST, VersionStep, way};
use mortar_logic::pool::{Command, PoolConfig};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::node::Node;

/// A member whose host freezes keeps its connection open, and would hold up the caller for ever.
const ANSWER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The asked node's own program and processes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalVersion {}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalVersionAnswer {
    pub program: String,
    pub knows: u32,
    pub outdated: Vec<Outdated>,
    /// The host's key; `None` from older programs.
    #[serde(default)]
    pub key: Option<PublicKey>,
}

impl Operation for LocalVersion {
    const PATH: &'static str = "internal/version";
    type Answer = LocalVersionAnswer;
}

impl Node {
    /// Asks another member for its program and processes. `None`: it does not answer, or is too old to know this
    /// request.
    pub(crate) async fn ask_version(&self, member: Uuid) -> Option<LocalVersionAnswer> {
        tokio::time::timeout(ANSWER_TIMEOUT, self.channel(member).call(&LocalVersion {})).await.ok()?.ok()
    }

    /// The newest pool version that a member knows. One that does not answer counts as knowing the first version only.
    async fn newest_version_of(&self, member: Uuid) -> u32 {
        if member == self.uuid() {
            return NEWEST;
        }
        if !self.peers.is_connected(member) {
            return FIRST;
        }
        self.ask_version(member).await.map_or(FIRST, |answer| answer.knows)
    }

    /// The version that must be raised to before the command can be agreed on, if any.
    ///
    /// # Errors
    /// When some members do not know that version, or only the admin may raise it.
    pub(crate) async fn version_to_raise(&self, command: &Command) -> Result<Option<u32>, Error> {
        let (needed, view) = (command.needs(), self.view());
        // In the usual case no member is asked. The caller that proposes `RaiseVersion` has checked the members
        // already.
        if needed <= view.state.version() || matches!(command, Command::RaiseVersion { .. }) {
            return Ok(None);
        }
        let asked =
            view.state.members.keys().map(|member| async move { (*member, self.newest_version_of(*member).await) });
        let newest: BTreeMap<Uuid, u32> = join_all(asked).await.into_iter().collect();
        let known = |uuid: Uuid| newest.get(&uuid).copied();
        match way(&view.state, needed, known) {
            VersionStep::Free => Ok(None),
            VersionStep::Raise => Ok(Some(needed)),
            VersionStep::AskAdmin => Err(Error::new(
                ErrorKind::Conflict,
                format!(
                    "This needs pool version {needed}, the pool has {}. Raise it: mortar pool upgrade",
                    view.state.version()
                ),
            )),
            VersionStep::Older(members) => Err(older(&view.state, &members)),
        }
    }
}

fn older(state: &PoolConfig, members: &[Uuid]) -> Error {
    let names: Vec<&str> =
        members.iter().filter_map(|uuid| state.members.get(uuid)).map(|member| &*member.hostname).collect();
    let names = names.join(", ");
    Error::new(
        ErrorKind::Conflict,
        format!("This needs a newer Mortar on {names}, or they do not answer. See: mortar pool upgrade"),
    )
}
