//! End to end: the real binary on several hosts in network namespaces, with real FUSE mounts and, where the test says so,
//! real GlusterFS as the peer. Each test says what it needs and is skipped with that reason where it is missing.
//! [`journey`] takes seconds and is a part of every `cargo test`; the others run when they are asked for by name, and with
//! `MORTAR_SKIP_NOTHING=1`.
//! The ignored ones run the same scenarios on GlusterFS alone, which shows that they ask what is right: `cargo test -p mortar
//! --test e2e -- --ignored`.

mod bad_input;
mod brick_fields;
mod brick_prepare;
mod campaign;
mod certificates;
mod cluster;
mod counts;
mod csi;
mod doors;
mod early;
mod exchange;
mod faults;
mod gfapi;
mod growth;
mod growth_by_one;
mod habits;
mod howto;
mod interop;
mod interrupted;
mod journey;
mod kill_rounds;
mod last_copy;
mod late_accusation;
mod ledger;
mod looking;
mod lost_lock;
mod mail;
mod mappings;
mod mirror;
mod old_contents;
mod old_volfile;
mod outage;
mod quota;
mod root_squash;
mod rot;
mod rotation;
mod routines;
mod script;
mod service;
mod sharding;
mod shared;
mod silent_mounts;
mod snapshots;
mod spares;
mod split_brain;
mod stale_copies;
mod stalls;
mod status;
mod steps;
mod stored;
mod stress;
mod subdir;
mod switch;
mod their_locks;
mod tombstones;
mod unmarked;
mod witness;
