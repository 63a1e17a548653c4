//! What the layer remembers. Nothing here sends a request.

pub(crate) mod fds;
pub(crate) mod file;
pub(crate) mod files;
