//! Decisions without I/O: no sockets, no files, no clock. Time and chance are arguments.
#![forbid(unsafe_code)]

pub mod busy_poll;
pub mod capacity;
pub mod changes;
pub mod distribute;
pub mod growth;
pub mod guard;
pub mod heal;
pub mod health;
pub mod late_error;
pub mod listed;
pub mod liveness;
pub mod locks;
pub mod mirror;
pub mod overtaken;
pub mod pace;
pub mod pool;
pub mod protection;
pub mod quota;
pub mod rebalance;
pub mod receipts;
pub mod recent;
pub mod replicate;
pub mod shard;
pub mod snapshot;
pub mod terminal_text;
pub mod time_spent;
pub mod turns;
pub mod user_text;
pub mod values;
pub mod wildcard;

pub use mortar_types::calendar;
