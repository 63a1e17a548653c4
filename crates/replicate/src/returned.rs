//! Waiting after a brick has returned from a power cut.

use std::sync::Arc;

use mortar_types::{DiskSession, Fops, SubvolMap};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::OTHERS_TELL;

/// Waits for the clients after a brick has returned from a power cut. Only they know what the brick has forgotten, and
/// until they have accused it, its copy looks as good as the others. A brick that is seen for the first time is treated
/// the same way, because it may have just returned.
#[derive(Default)]
pub struct Returned(Mutex<SeenSessions>);

#[derive(Default)]
struct SeenSessions {
    /// The disks' sessions, as seen last.
    seen: Vec<Option<DiskSession>>,
    until: Option<Instant>,
}

impl Returned {
    pub async fn clients_have_told(&self, children: &SubvolMap<Arc<dyn Fops>>) {
        if let Some(until) = self.look(children) {
            tokio::time::sleep_until(until).await;
        }
    }

    fn look(&self, children: &SubvolMap<Arc<dyn Fops>>) -> Option<Instant> {
        let mut state = self.0.lock();
        state.seen.resize(children.len(), None);
        for (id, child) in children.iter() {
            let now = child.abilities().disk_session;
            if now.is_some() && now != state.seen[id.0] {
                state.seen[id.0] = now;
                state.until = Some(Instant::now() + OTHERS_TELL);
            }
        }
        state.until.take_if(|until| *until <= Instant::now());
        state.until
    }
}

#[cfg(test)]
mod tests {
    use mortar_fakes::Brick;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_brick_is_left_alone_when_it_is_new_and_after_its_power_was_gone() {
        let brick = Brick::new("v-client-0");
        let children = SubvolMap::from(vec![brick.connect() as Arc<dyn Fops>]);
        let (returned, begun) = (Returned::default(), Instant::now());
        let waits = async || {
            returned.clients_have_told(&children).await;
            begun.elapsed().as_secs()
        };
        assert_eq!(waits().await, 2, "it may have come back a moment ago");
        assert_eq!(waits().await, 2);
        brick.lose_unsynced();
        assert_eq!(waits().await, 4);
    }
}
