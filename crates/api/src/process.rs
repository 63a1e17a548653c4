//! What the node's daemon asks the processes that it supervises, over their control sockets.
//!
//! A role's [`Question`]s are defined in the role's own module. Here each gets its request and its reply.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::{AskServedHosts, ServedHost};
use crate::bitrot::ScrubReport;
use crate::heal::{self, NodeProgress, SubvolumeCrawls};
use crate::metrics::{FileCount, SlowOperation};
use crate::quota::{QuotaAnswer, QuotaQuestion};
use crate::rebalance;
use crate::snapshot::{SnapshotAnswer, SnapshotQuestion};
use crate::status::{Observe, Observed};
use crate::volume::{BrickClient, BrickDetail};

/// A request to a brick, the heal daemon, a rebalance process or a mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "request")]
pub enum Request {
    /// `detail` and `clients`: include what takes longer to find out. Bricks and heald.
    Status { detail: bool, clients: bool },
    /// Shut down cleanly. The process replies before it exits.
    Terminate,
    /// Read the configuration (volfile) again.
    Reload,
    /// Start a heal: of what the index says, or `full`, by walking the tree. heald.
    Heal { volume: String, full: bool },
    /// How far the volume's heal is. heald.
    Progress { volume: String },
    /// The last sweeps of the volume. heald.
    Crawls { volume: String },
    /// How far the node's part of a rebalance is. `mortar rebalance`.
    RebalanceStatus,
    /// `mortar rebalance`.
    RebalanceControl { control: rebalance::Control },
    /// What the process counts and knows. Bricks, heald, mounts.
    Observe,
    /// The files that clients use most, at most `limit` for each counter. Bricks.
    Files { limit: usize },
    /// The hosts that are connected. Bricks.
    ServedHosts,
    /// The operations since the last `Trace` that took longer than `slower_us` microseconds. The process records them
    /// only while this request comes every few seconds. Mounts.
    Trace { slower_us: u64 },
    /// Sizes of folders, and the rounds that share limits. Bricks.
    Quota { question: QuotaQuestion },
    /// The steps that take a snapshot, and which ones are held. Bricks.
    Snapshot { question: SnapshotQuestion },
    /// How far the scrub is, and what is damaged. With `starts`, a scrub begins unless one runs. Bricks.
    Scrub { starts: bool },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "reply")]
pub enum Reply {
    /// Done; nothing to say.
    Ok,
    Status(StatusReply),
    Progress(NodeProgress),
    Crawls {
        subvolumes: Vec<SubvolumeCrawls>,
    },
    Rebalance(Box<rebalance::Progress>),
    Observed(Box<Observed>),
    Files {
        files: Vec<FileCount>,
    },
    ServedHosts {
        hosts: Vec<ServedHost>,
    },
    Slow {
        operations: Vec<SlowOperation>,
    },
    Quota {
        answer: QuotaAnswer,
    },
    Snapshot {
        answer: SnapshotAnswer,
    },
    Scrub(Box<ScrubReport>),
    /// The request failed; `message` says why.
    Error {
        message: String,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReply {
    pub pid: u32,
    /// The port that the process listens on; heald has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brick_path: Option<PathBuf>,
    /// The brick's volume, from its volume-id xattr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_id: Option<Uuid>,
    /// Details of the brick's file system, if the request asked for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<BrickDetail>,
    /// The brick's clients, if the request asked for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<BrickClient>,
}

/// A request whose reply has one shape.
pub trait Question {
    type Answer;

    fn request(self) -> Request;

    /// Extracts the answer; `None` when the reply belongs to another kind of request.
    fn read(reply: Reply) -> Option<Self::Answer>;
}

/// Makes `Question => Answer`: the request that it stands for, and the reply that answers it.
macro_rules! question {
    ($question:ty => $answer:ty, $asked:pat => $request:expr, $reply:pat => $told:expr) => {
        impl $crate::process::Question for $question {
            type Answer = $answer;

            fn request(self) -> $crate::process::Request {
                let $asked = self;
                $request
            }

            fn read(reply: $crate::process::Reply) -> Option<$answer> {
                if let $reply = reply { Some($told) } else { None }
            }
        }
    };
}

/// Asks a process for its status; see [`Request::Status`].
#[derive(Debug, Clone, Copy)]
pub struct AskStatus {
    pub detail: bool,
    pub clients: bool,
}
question!(AskStatus => StatusReply,
    AskStatus { detail, clients } => Request::Status { detail, clients }, Reply::Status(status) => status);
question!(heal::AskCrawls => Vec<SubvolumeCrawls>,
    heal::AskCrawls { volume } => Request::Crawls { volume }, Reply::Crawls { subvolumes } => subvolumes);
question!(heal::AskHealProgress => NodeProgress,
    heal::AskHealProgress { volume } => Request::Progress { volume }, Reply::Progress(progress) => progress);
question!(rebalance::AskRebalanceProgress => rebalance::Progress,
    rebalance::AskRebalanceProgress => Request::RebalanceStatus, Reply::Rebalance(progress) => *progress);
question!(AskServedHosts => Vec<ServedHost>,
    AskServedHosts => Request::ServedHosts, Reply::ServedHosts { hosts } => hosts);
question!(Observe => Observed, Observe => Request::Observe, Reply::Observed(observed) => *observed);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_flat_objects() {
        let heal = Request::Heal { volume: "imap0".into(), full: true };
        let text = serde_json::to_string(&heal).unwrap();
        assert_eq!(text, r#"{"request":"heal","volume":"imap0","full":true}"#);
        let status = Reply::Status(StatusReply { pid: 7, port: Some(49152), ..StatusReply::default() });
        let text = serde_json::to_string(&status).unwrap();
        assert_eq!(text, r#"{"reply":"status","pid":7,"port":49152}"#);
        assert_eq!(serde_json::from_str::<Reply>(&text).unwrap(), status);
    }
}
