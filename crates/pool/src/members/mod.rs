//! This node as a member of the pool, and its way to the other members.
//!
//! | module | job |
//! |---|---|
//! | `node` | `Node`: one member, with its identity and its share of the consensus |
//! | `proposals` | how a node has a command agreed on |
//! | `versions` | whether all members know the pool version that a command needs |
//! | `ask` | a request with a time limit to any member |
//! | `identity` | the node's uuid, its pool, and the certificate that proves both |
//! | `tls` | mutual TLS between members |
//! | `keys` | the members' keys in the log, and which of them count |
//! | `vouchers` | the signatures by which clients come to know members that joined in their absence |
//! | `peers` | the other members: where they are, whether they answer, requests to them |
//! | `raft` | the pool's log and the state that results from it, on disk |
//! | `membership` | keeps the consensus's voters and learners as the configuration has them |
//! | `glusterfs_hosts` | members that are left to GlusterFS: what waits for them, and how this node becomes one |
//! | `resolve` | which member a host name means |
//! | `backup` | the configuration saved to a file, and restored from it |

pub(crate) mod ask;
pub(crate) mod backup;
mod glusterfs_hosts;
pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod membership;
pub(crate) mod node;
pub(crate) mod peers;
mod proposals;
pub(crate) mod raft;
pub(crate) mod resolve;
pub(crate) mod tls;
pub(crate) mod versions;
pub(crate) mod vouchers;
