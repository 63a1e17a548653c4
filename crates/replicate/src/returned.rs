//! Waiting after a brick has returned from a power cut.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mortar_types::{DiskSession, Fops, Gfid, SubvolMap};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::OTHERS_TELL;

/// The time that mounts get for their own accusations. The rest of [`OTHERS_TELL`] is left for those made in their place.
const MOUNTS_TELL: Duration = Duration::from_secs(1);
/// Without a power cut, the bricks are asked this often, so that they can forget lost mounts.
const ASKED_EVERY: Duration = Duration::from_secs(300);
/// Accusations that a brick has refused are tried again after this time.
const REPEATED_AFTER: Duration = Duration::from_secs(10);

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
    /// The inodes on which it could not set an accusation.
    unmarked: BTreeSet<Gfid>,
}

impl Returned {
    /// Waits until the returned bricks are accused. `stand_in` does that for the mounts that have not, and runs only when
    /// it is due. It returns the inodes that it could not mark. If it returns `None`, this call returns `false`, and the
    /// next one tries again.
    pub async fn are_accused<F>(&self, children: &SubvolMap<Arc<dyn Fops>>, stand_in: impl Fn() -> F) -> bool
    where
        F: Future<Output = Option<BTreeSet<Gfid>>>,
    {
        let mut state = self.0.lock().await;
        // Another brick may return during each of these steps.
        loop {
            if let Some(until) = state.look(children, MOUNTS_TELL) {
                sleep_until(until).await;
            } else if let Some(up) = state.unasked(children) {
                let Some(unmarked) = stand_in().await else { return false };
                (state.asked, state.unmarked) = (Some((up, Instant::now())), unmarked);
            } else if let Some(until) = state.look(children, OTHERS_TELL) {
                sleep_until(until).await;
            } else {
                return true;
            }
        }
    }

    /// Whether a returned brick may have lost changes of the inode, and is not accused of that yet.
    pub async fn is_unmarked(&self, gfid: Gfid) -> bool {
        self.0.lock().await.unmarked.contains(&gfid)
    }
}

impl SeenSessions {
    /// The sessions of the bricks that are up, unless `stand_in` has lately run with all of them.
    fn unasked(&self, children: &SubvolMap<Arc<dyn Fops>>) -> Option<Vec<DiskSession>> {
        let up: Vec<_> = children.iter().filter_map(|(id, child)| self.seen[id.0].filter(|_| child.is_up())).collect();
        let period = if self.unmarked.is_empty() { ASKED_EVERY } else { REPEATED_AFTER };
        let is_asked =
            |session| self.asked.as_ref().is_some_and(|(asked, at)| asked.contains(session) && at.elapsed() < period);
        (!up.iter().all(is_asked)).then_some(up)
    }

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
        let waits = async |succeeds: bool| {
            let stood_in = std::cell::Cell::new(None);
            let stand_in = || {
                stood_in.set(Some(begun.elapsed().as_secs()));
                std::future::ready(succeeds.then(BTreeSet::new))
            };
            let ready = returned.are_accused(&children, stand_in).await.then(|| begun.elapsed().as_secs());
            (stood_in.get(), ready)
        };
        assert_eq!(waits(true).await, (Some(1), Some(2)), "it may have come back a moment ago");
        assert_eq!(waits(true).await, (None, Some(2)));
        brick.lose_unsynced();
        assert_eq!(waits(false).await, (Some(3), None));
        assert_eq!(waits(true).await, (Some(3), Some(4)));
        tokio::time::advance(ASKED_EVERY).await;
        assert_eq!(waits(true).await, (Some(304), Some(304)));
        brick.lose_unsynced();
        let again = async {
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            brick.lose_unsynced();
        };
        assert_eq!(tokio::join!(waits(true), again).0, (Some(307), Some(308)), "a power cut during the wait");
    }
}
