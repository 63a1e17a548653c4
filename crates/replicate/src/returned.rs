//! Waiting after a brick has returned from a power cut.

use std::sync::Arc;
use std::time::Duration;

use mortar_types::{DiskSession, Fops, SubvolMap};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::OTHERS_TELL;

/// The time that mounts get for their own accusations. The rest of [`OTHERS_TELL`] is left for those made in their place.
const MOUNTS_TELL: Duration = Duration::from_secs(1);
/// Without a power cut, the bricks are asked this often, so that they can forget lost mounts.
const ASKED_EVERY: Duration = Duration::from_secs(300);

/// Holds heals back after a brick has returned from a power cut. Until it is accused of what it has forgotten, its copy
/// looks as good as the others. A brick that is seen for the first time is treated the same way, because it may have just
/// returned.
#[derive(Default)]
pub struct Returned(Mutex<SeenSessions>);

#[derive(Default)]
struct SeenSessions {
    /// The disks' sessions, as seen last.
    seen: Vec<Option<DiskSession>>,
    /// When the newest of them was first seen.
    since: Option<Instant>,
    /// The sessions of the bricks that were up when `stand_in` ran last, and when that was.
    asked: Option<(Vec<DiskSession>, Instant)>,
}

impl Returned {
    /// Waits until the returned bricks are accused. `stand_in` does that for the mounts that have not, and runs only when
    /// it is due. If it returns `false`, so does this call, and the next one tries again.
    pub async fn are_accused(&self, children: &SubvolMap<Arc<dyn Fops>>, stand_in: impl Future<Output = bool>) -> bool {
        let mut state = self.0.lock().await;
        while let Some(until) = state.look(children, MOUNTS_TELL) {
            sleep_until(until).await;
        }
        let up: Vec<_> = children.iter().filter_map(|(id, child)| state.seen[id.0].filter(|_| child.is_up())).collect();
        let is_asked = |session| {
            state.asked.as_ref().is_some_and(|(asked, at)| asked.contains(session) && at.elapsed() < ASKED_EVERY)
        };
        if !up.iter().all(is_asked) {
            if !stand_in.await {
                return false;
            }
            state.asked = Some((up, Instant::now()));
        }
        if let Some(until) = state.look(children, OTHERS_TELL) {
            sleep_until(until).await;
        }
        true
    }
}

impl SeenSessions {
    /// When the newest session will have been known for `time`, unless it has been already.
    fn look(&mut self, children: &SubvolMap<Arc<dyn Fops>>, time: Duration) -> Option<Instant> {
        let now = Instant::now();
        self.seen.resize(children.len(), None);
        for (id, child) in children.iter() {
            let session = child.abilities().disk_session;
            if session.is_some() && session != self.seen[id.0] {
                (self.seen[id.0], self.since) = (session, Some(now));
            }
        }
        self.since.map(|since| since + time).filter(|until| *until > now)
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
        // The seconds at which the stand-in has run, and at which a heal may begin.
        let waits = async |succeeds| {
            let mut stood_in = None;
            let stand_in = async {
                stood_in = Some(begun.elapsed().as_secs());
                succeeds
            };
            let ready = returned.are_accused(&children, stand_in).await.then(|| begun.elapsed().as_secs());
            (stood_in, ready)
        };
        assert_eq!(waits(true).await, (Some(1), Some(2)), "it may have come back a moment ago");
        assert_eq!(waits(true).await, (None, Some(2)));
        brick.lose_unsynced();
        assert_eq!(waits(false).await, (Some(3), None));
        assert_eq!(waits(true).await, (Some(3), Some(4)));
        tokio::time::advance(ASKED_EVERY).await;
        assert_eq!(waits(true).await, (Some(304), Some(304)));
    }
}
