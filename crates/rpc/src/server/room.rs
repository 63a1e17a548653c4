//! Limits the memory for unusually large messages.
//!
//! Programs that use libgfapi may read and write any amount in one call. Each such message is in memory as a whole, so
//! only a few are admitted at a time, across all clients.

use std::sync::Arc;

use bytes::Bytes;
use mortar_wire::record::RECORD_BYTES_DEFAULT;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The unit in which memory is reserved.
const UNIT_BYTES: usize = 1 << 20;
/// The whole budget, in units. A message that needs more waits until it is the only one.
const UNITS: u32 = 256;

/// The memory budget that all large messages share.
#[derive(Clone, Debug)]
pub struct Room(Arc<Semaphore>);

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(UNITS as usize)))
    }
}

impl Room {
    /// Whether a message of this size needs room at all.
    pub const fn is_large(bytes: usize) -> bool {
        bytes > RECORD_BYTES_DEFAULT
    }

    /// Waits until there is room for a message of this size. First come, first served.
    pub async fn take(self, bytes: usize) -> Taken {
        if !Self::is_large(bytes) {
            return Taken(None);
        }
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(UNITS).min(UNITS);
        // The semaphore is never closed.
        Taken(self.0.acquire_many_owned(units).await.ok())
    }
}

/// Memory reserved for one message. It is released when this value, or the result of [`Self::hold`], is dropped.
#[derive(Debug, Default)]
pub struct Taken(Option<OwnedSemaphorePermit>);

impl Taken {
    /// Ties the reservation to the message, until the last slice of it is dropped.
    pub fn hold(self, message: Bytes) -> Bytes {
        match self.0 {
            Some(room) => Bytes::from_owner(Held { message, _room: room }),
            None => message,
        }
    }
}

struct Held {
    message: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const LARGE: usize = 200 << 20;

    #[tokio::test]
    async fn room_is_given_back_with_the_last_part_of_a_message() {
        let room = Room::default();
        let message = room.clone().take(LARGE).await.hold(Bytes::from_static(b"a large message"));
        let part = message.slice(2..7);
        drop(message);
        assert!(room.clone().take(LARGE).now_or_never().is_none());
        assert!(room.clone().take(1000).now_or_never().is_some(), "usual ones need none");
        assert_eq!(part, "large");
        drop(part);
        assert!(room.take(1 << 30).now_or_never().is_some(), "alone it may be larger than all the room");
    }
}
