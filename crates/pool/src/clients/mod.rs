//! What mounts, bricks and healers ask on port 24007.
//!
//! | module | job |
//! |---|---|
//! | `volfile_server` | the RPC server: handshake and portmap |
//! | `callbacks` | what the daemon sends to clients unasked |
//! | `getspec` | which volfile a GETSPEC key means |
//! | `door`, `address_rules` | who gets the volfile of a secured volume; what `auth.allow` says of a host |
//! | `portmap` | which port each local brick listens on |
//! | `witness` | requests to fence a brick of a pair, or to lift the fence |
//! | `claims` | the limits of Kubernetes's claims |
//! | `gluster_quorum` | fences for GlusterFS's clients that cannot ask the witness |
//! | `thin_arbiter` | the witness as GlusterFS's clients of sharded volumes ask it |
//! | `socket_owner` | which local user is at the other end of a connection |

mod address_rules;
mod callbacks;
mod claim_snapshots;
mod claims;
pub(crate) mod door;
pub(crate) mod getspec;
pub(crate) mod gluster_quorum;
pub(crate) mod portmap;
mod socket_owner;
pub(crate) mod thin_arbiter;
pub(crate) mod volfile_server;
mod witness;
