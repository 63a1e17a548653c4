//! Which directory a subdirectory mount works in.
//!
//! Each brick follows the path by itself, and one that has missed a rename arrives at another directory. So the first
//! connections wait for each other, and a brick that another one accuses of missing names on the path is not believed.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use mortar_types::{Dict, Gfid, keys};
use tokio::sync::watch;

/// How long the choice waits for a silent brick.
const AWAITED_FOR: Duration = Duration::from_secs(1);

/// What one brick says about the path.
#[derive(Default, Debug)]
pub(crate) struct PathView {
    pub(crate) leads_to: Option<Gfid>,
    /// The bricks that have missed names in a directory on the path.
    accused: Vec<String>,
}

impl PathView {
    pub(crate) fn of_handshake(reply: &Dict) -> Self {
        Self {
            leads_to: reply.get_str(keys::ROOT_GFID).and_then(|text| text.parse().ok()),
            accused: reply.get_str(keys::PATH_ACCUSES).unwrap_or("").split_whitespace().map(str::to_owned).collect(),
        }
    }
}

/// By the brick's name; `None` until its first attempt has ended.
type PathViews = BTreeMap<String, Option<PathView>>;

/// The mounted directory. All connections of a mount share it, and ask for it by its gfid once it is chosen.
#[derive(Default, Debug)]
pub struct MountedDir {
    gfid: OnceLock<Gfid>,
    views: watch::Sender<PathViews>,
}

impl PartialEq for MountedDir {
    fn eq(&self, other: &Self) -> bool {
        self.gfid == other.gfid
    }
}

impl Eq for MountedDir {}

impl MountedDir {
    /// Makes the choice wait for this brick.
    pub fn await_brick(&self, brick: &str) {
        self.views.send_modify(|views| _ = views.entry(brick.to_owned()).or_default());
    }

    /// Stops waiting for a brick whose attempt has failed.
    pub(crate) fn excuse(&self, brick: &str) {
        self.views.send_modify(|views| _ = views.get_mut(brick).map(Option::get_or_insert_default));
    }

    /// One whose directory was chosen elsewhere.
    pub fn chosen(gfid: Option<Gfid>) -> Self {
        Self { gfid: gfid.map_or_else(OnceLock::new, OnceLock::from), ..Self::default() }
    }

    pub fn gfid(&self) -> Option<Gfid> {
        self.gfid.get().copied()
    }

    /// Takes a brick's view, and returns the mounted directory. `None`: no brick that is believed has told one.
    pub(crate) async fn choose(&self, brick: &str, view: PathView) -> Option<Gfid> {
        if self.gfid().is_none() {
            self.views.send_modify(|views| _ = views.insert(brick.to_owned(), Some(view)));
            let mut views = self.views.subscribe();
            drop(tokio::time::timeout(AWAITED_FOR, views.wait_for(|views| views.values().all(Option::is_some))).await);
            if let Some(gfid) = believed(&views.borrow()) {
                self.gfid.get_or_init(|| gfid);
            }
        }
        self.gfid()
    }
}

fn believed(views: &PathViews) -> Option<Gfid> {
    let told = || views.iter().filter_map(|(brick, view)| Some((brick, view.as_ref()?)));
    // Two bricks that accuse each other have their names merged, so neither overrules the other.
    let is_behind = |brick: &String, own: &PathView| {
        told().any(|(other, view)| view.accused.contains(brick) && !own.accused.contains(other))
    };
    told().find_map(|(brick, view)| view.leads_to.filter(|_| !is_behind(brick, view)))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const OLD: Option<Gfid> = Some(Gfid([1; 16]));
    const NEW: Option<Gfid> = Some(Gfid([2; 16]));

    fn view(leads_to: Option<Gfid>, accused: &[&str]) -> PathView {
        PathView { leads_to, accused: accused.iter().map(ToString::to_string).collect() }
    }

    fn two_bricks() -> MountedDir {
        let dir = MountedDir::default();
        dir.await_brick("a");
        dir.await_brick("b");
        dir
    }

    #[tokio::test(start_paused = true)]
    async fn a_brick_that_is_behind_does_not_decide_by_answering_first() {
        for (first, second, chosen) in [
            (view(OLD, &[]), view(NEW, &["a"]), NEW),
            (view(OLD, &[]), view(None, &["a"]), None),
            (view(None, &[]), view(NEW, &[]), NEW),
            (view(None, &["b"]), view(NEW, &["a"]), NEW),
        ] {
            let dir = two_bricks();
            assert_eq!(tokio::join!(dir.choose("a", first), dir.choose("b", second)), (chosen, chosen));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_brick_delays_the_choice_and_it_cannot_change_it() {
        for (has_failed, delay) in [(true, Duration::ZERO), (false, AWAITED_FOR)] {
            let (dir, began) = (two_bricks(), Instant::now());
            if has_failed {
                dir.excuse("b");
            }
            assert_eq!(dir.choose("a", view(OLD, &[])).await, OLD);
            assert_eq!(dir.choose("b", view(NEW, &["a"])).await, OLD);
            assert_eq!(began.elapsed(), delay);
        }
    }
}
