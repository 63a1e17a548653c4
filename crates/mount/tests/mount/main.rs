//! The adapter behind a real kernel.

mod fuse;
mod listing;
mod node_limit;
mod submounts;
mod support;
mod walk;
