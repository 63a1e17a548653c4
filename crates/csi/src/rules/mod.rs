//! The driver's decisions. Nothing here does I/O or reads a clock.

pub(crate) mod capacity;
pub(crate) mod ids;
pub(crate) mod paging;
pub(crate) mod parameters;
pub(crate) mod publishing;
pub(crate) mod record;
pub(crate) mod topology;
pub(crate) mod usage;
