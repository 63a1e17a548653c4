//! The requests by which members have a command agreed on, and the macro that gives a request between members its route.

use mortar_logic::pool::{Applied, Command};
use serde::{Deserialize, Serialize};

macro_rules! internal_operation {
    ($request:ty, $path:literal -> $answer:ty) => {
        impl ::mortar_api::Operation for $request {
            const PATH: &'static str = $path;
            type Answer = $answer;
        }
    };
}
pub(crate) use internal_operation;

/// Asks the leader to commit a command. The reply is `None` when the asked node is not the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Write {
    pub command: Command,
}
internal_operation!(Write, "internal/write" -> Option<Written>);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Written {
    pub index: u64,
    pub applied: Applied,
}

/// Waits until the asked node has applied an entry of the log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Reached {
    pub(crate) index: u64,
}
internal_operation!(Reached, "internal/reached" -> ());
