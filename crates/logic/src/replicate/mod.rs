//! What replication decides, without I/O: GlusterFS's AFR rules as plain functions (`xlators/cluster/afr/src/`).
//!
//! * [`accounts`]: which mounts have missed a power cut, and what a healer marks in their place;
//! * [`burst`]: the marks on a file's contents while a client keeps their lock;
//! * [`changelog`]: the counters in `trusted.afr.*` and their arithmetic;
//! * [`doubts`]: which quorums an exchanged disk may be part of;
//! * [`name_change`]: whether a change of names may begin;
//! * [`outage`]: when copies are used again after all were away;
//! * [`quorum`]: may this set of children serve;
//! * [`readable`]: which copies the counters allow to be read;
//! * [`read_child`]: which of those answers a read;
//! * [`informed`]: which copies know what became of something;
//! * [`lookup`]: what a lookup's replies add up to;
//! * [`recent_changes`]: what a brick remembers in case a mount is lost or silent;
//! * [`refusal`]: a change of names that only copies did that should have refused it;
//! * [`roster`]: the copies that a client with an old volfile passes by;
//! * [`unsynced`]: which copies may have forgotten a change in a power cut;
//! * [`verdict`]: what a change's outcomes mean for the caller and for the counters.

pub mod accounts;
pub mod burst;
pub mod changelog;
pub mod doubts;
pub mod informed;
pub mod last_contents;
pub mod lookup;
pub mod name_change;
pub mod outage;
pub mod quorum;
pub mod read_child;
pub mod readable;
pub mod recent_changes;
pub mod reclaim;
pub mod refusal;
pub mod roster;
pub mod unsynced;
pub mod verdict;
