//! The adapter behind a real kernel.

mod fuse;
mod listing;
mod submounts;
mod support;
mod walk;
