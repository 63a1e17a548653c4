//! The store against a directory of its own under the system's temporary directory. All tests need root and a file system with
//! trusted.* xattrs (ext4, xfs, btrfs), and skip themselves without.

mod aside;
mod change_list;
mod crash;
mod entries;
mod fixture;
mod health;
mod held;
mod index;
mod intents;
mod kept_link_files;
mod logged_writes;
mod model;
mod page_cache;
mod permission;
mod quota;
mod snapshots;
mod stress;
mod sums;
mod support;
mod syscalls;
mod times;
mod xattrs;
