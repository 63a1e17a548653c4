//! The parts that serve requests, one file for each family of requests.

pub(crate) mod attempts;
pub(crate) mod attributes;
pub(crate) mod create;
pub(crate) mod directory_changes;
pub(crate) mod empty;
pub(crate) mod entry_locks;
pub(crate) mod file;
pub(crate) mod list;
pub(crate) mod migrating;
pub(crate) mod old_sources;
pub(crate) mod paths;
mod posix_locks;
pub(crate) mod remove;
pub(crate) mod rename;
pub(crate) mod replaced_files;
