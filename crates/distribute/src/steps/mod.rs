//! Single steps on subvolumes, from which the operations are made. They change nothing that the layer remembers.

pub(crate) mod ask;
pub(crate) mod former_names;
pub(crate) mod links;
pub(crate) mod lock;
pub(crate) mod own_requests;
pub(crate) mod replaced;
pub(crate) mod sync;
