//! The state of the connection to a brick, as its owner sees it.

use crate::connect::ConnectError;

/// The state of the connection to a brick.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConnectionState {
    /// The first attempt is under way.
    Connecting,
    Up,
    /// Not connected, or the brick behind the connection does not serve; attempts go on.
    Down(ConnectError),
}
