//! What the daemon sends to its clients unasked.

use mortar_rpc::Procedure;
use mortar_wire::programs;

/// Tells a client to fetch its volfile again.
pub(super) const FETCHSPEC: Procedure =
    Procedure::new(programs::CALLBACK.number, programs::CALLBACK.version, programs::callback::FETCHSPEC);
