//! Commands that change a volume's bricks take turns (ADR 5).
//!
//! Such a command checks the bricks, prepares directories and then writes to the log, which orders the last step only. So
//! it first takes a lease on every member that answers. Two commands that can write to the log have a member in common.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind, Operation};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::brick_placement::clean_path;
use super::routing::route;
use crate::audit;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;

/// The lock of a command whose daemon has died ends after this time.
const LEASE: Duration = Duration::from_secs(10);
/// How long a member remembers a lease that has ended, for a daemon that only stands still.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3600);
const RENEWED_EVERY: Duration = Duration::from_secs(2);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// Half of the time that the command line waits for an answer.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What a command locks: a volume, and the directories that are to become its bricks, on whichever host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Scope {
    volume: String,
    paths: BTreeSet<String>,
}

impl Scope {
    pub(super) fn of<'a>(volume: &str, new: impl IntoIterator<Item = &'a BrickRef>) -> Self {
        // The command refuses a path that cannot be cleaned.
        let paths = new.into_iter().filter_map(|brick| clean_path(&brick.path).ok()).collect();
        Self { volume: volume.to_owned(), paths }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.volume == other.volume || !self.paths.is_disjoint(&other.paths)
    }
}

/// Takes or renews a lease. The answer is the asked node's last applied entry; `None` if another command is in the way.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Lock {
    command: Uuid,
    scope: Scope,
}
internal_operation!(Lock, "internal/lock-volume" -> Option<u64>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Unlock {
    command: Uuid,
}
internal_operation!(Unlock, "internal/unlock-volume" -> ());

/// The leases that this member has granted.
#[derive(Default)]
pub(crate) struct VolumeLocks(Mutex<BTreeMap<Uuid, Lease>>);

struct Lease {
    scope: Scope,
    end: Instant,
    /// Another command has got a lease after the end of this one, so it cannot be renewed.
    is_overtaken: bool,
}

impl VolumeLocks {
    fn grant(&self, Lock { command, scope }: Lock, now: Instant) -> bool {
        let mut leases = self.0.lock();
        leases.retain(|_, lease| now < lease.end + REMEMBERED_FOR);
        let is_in_the_way = |(holder, lease): (&Uuid, &Lease)| match *holder == command {
            true => lease.is_overtaken,
            false => now < lease.end && lease.scope.overlaps(&scope),
        };
        if leases.iter().any(is_in_the_way) {
            return false;
        }
        leases.values_mut().filter(|lease| lease.scope.overlaps(&scope)).for_each(|lease| lease.is_overtaken = true);
        leases.insert(command, Lease { scope, end: now + LEASE, is_overtaken: false });
        true
    }
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, lock: Lock| async move {
        Ok(mortard.volume_locks.grant(lock, Instant::now()).then(|| mortard.node.view().applied_index))
    });
    route(router, |mortard, Unlock { command }| async move {
        mortard.volume_locks.0.lock().remove(&command);
        Ok(())
    })
}

/// As [`route`], for a command that runs under the lock of its `scope`.
pub(super) fn locked<O, F, A>(router: Router<Arc<Mortard>>, scope: fn(&O) -> Scope, handler: F) -> Router<Arc<Mortard>>
where
    O: Operation,
    F: Fn(Arc<Mortard>, O) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Result<O::Answer, Error>> + Send + 'static,
{
    route(router, move |mortard, request: O| {
        hold(Arc::clone(&mortard.node), scope(&request), Box::pin(handler(mortard, request)))
    })
}

/// As [`hold`], for work on a volume that gets no new brick.
pub(crate) async fn under_lock<T: Send + 'static>(
    node: &Arc<Node>,
    volume: &str,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    hold(Arc::clone(node), Scope::of(volume, []), Box::pin(work)).await
}

/// Runs `work` under the lock. Once begun, it runs to its end even if the caller goes away, as after Ctrl-C.
///
/// # Errors
/// Those of `work`, or that another command keeps the lock for too long or has taken it over.
pub(super) async fn hold<T: Send + 'static>(
    node: Arc<Node>,
    scope: Scope,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let (lock, asked) = acquire(&node, scope).await?;
    let running = audit::spawn(async move {
        let renew = || async { ask_all(&node, &lock).await.iter().all(Option::is_some) };
        let done = while_leased(asked, renew, work).await;
        ask_all(&node, &Unlock { command: lock.command }).await;
        done.unwrap_or_else(|| {
            let volume = &lock.scope.volume;
            let message = format!(
                "The command was held up, and another one has begun on {volume} meanwhile. \
                 Check `mortar volume info {volume}`, and run it again."
            );
            Err(Error::new(ErrorKind::Conflict, message))
        })
    });
    running.await.map_err(Error::internal)?
}

/// Runs `work` only while the lease that was `asked` for lasts. If that has run out, as for a daemon that stood still,
/// `work` waits for a renewal. `None` if that is refused.
async fn while_leased<T, R>(asked: Instant, renew: impl Fn() -> R, work: impl Future<Output = T>) -> Option<T>
where
    R: Future<Output = bool>,
{
    let (end, mut work) = (Mutex::new(asked + LEASE), std::pin::pin!(work));
    let renewing = async {
        loop {
            sleep(RENEWED_EVERY).await;
            let asked = Instant::now();
            if renew().await {
                *end.lock() = asked + LEASE;
            } else if asked >= *end.lock() {
                return;
            }
        }
    };
    let leased = poll_fn(|cx| if Instant::now() < *end.lock() { work.as_mut().poll(cx) } else { Poll::Pending });
    tokio::select! {
        // In this order, because nothing else wakes `work` after a late renewal.
        biased;
        () = renewing => None,
        done = leased => Some(done),
    }
}

/// The lock, and when it was asked for.
async fn acquire(node: &Node, scope: Scope) -> Result<(Lock, Instant), Error> {
    let (lock, began) = (Lock { command: Uuid::new_v4(), scope }, Instant::now());
    while began.elapsed() < WAIT_MAX {
        let asked = Instant::now();
        if let Some(applied) = ask_all(node, &lock).await.into_iter().collect::<Option<Vec<u64>>>() {
            // The command must see what the one before it has changed.
            node.reach(applied.into_iter().max().unwrap_or_default()).await;
            return Ok((lock, asked));
        }
        // Two commands may each have got some of the members.
        ask_all(node, &Unlock { command: lock.command }).await;
        sleep(Duration::from_millis(rand::random_range(20..300))).await;
    }
    let volume = &lock.scope.volume;
    let message = format!("Another transaction is in progress for {volume}. Please try again after some time.");
    Err(Error::new(ErrorKind::Conflict, message))
}

/// The answers of the connected members. Those that run an older version know no locks, and give none.
async fn ask_all<O: Operation>(node: &Node, request: &O) -> Vec<O::Answer> {
    let view = node.view();
    let members = view.state.members.keys().filter(|member| node.peers.is_connected(**member));
    join_all(members.map(|member| ask(node, *member, request, MEMBER_TIMEOUT))).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(command: u128, volume: &str, path: &str) -> Lock {
        let scope = Scope::of(volume, [&BrickRef { host: "gfs1".to_owned(), path: path.to_owned() }]);
        Lock { command: Uuid::from_u128(command), scope }
    }

    #[test]
    fn a_volume_and_a_new_directory_have_one_command_at_a_time() {
        let (locks, now) = (VolumeLocks::default(), Instant::now());
        assert!(locks.grant(lock(1, "mail", "/srv/a"), now));
        assert!(!locks.grant(lock(2, "mail", "/srv/b"), now));
        assert!(!locks.grant(lock(2, "home", "/srv//a/"), now));
        assert!(locks.grant(lock(2, "home", "/srv/b"), now));
    }

    #[test]
    fn a_lease_ends_unless_it_is_renewed() {
        let (locks, now) = (VolumeLocks::default(), Instant::now());
        assert!(locks.grant(lock(1, "mail", "/srv/a"), now));
        assert!(locks.grant(lock(1, "mail", "/srv/a"), now + LEASE / 2));
        assert!(!locks.grant(lock(2, "mail", "/srv/b"), now + LEASE));
        assert!(locks.grant(lock(2, "mail", "/srv/b"), now + 2 * LEASE));
    }

    #[test]
    fn a_lease_that_has_ended_is_renewed_unless_another_came_between() {
        let (locks, now) = (VolumeLocks::default(), Instant::now());
        assert!(locks.grant(lock(1, "mail", "/srv/a"), now));
        assert!(locks.grant(lock(1, "mail", "/srv/a"), now + 2 * LEASE));
        assert!(locks.grant(lock(2, "mail", "/srv/b"), now + 4 * LEASE));
        assert!(!locks.grant(lock(1, "mail", "/srv/a"), now + 6 * LEASE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_without_a_lease_waits_for_its_renewal() {
        for is_renewed in [true, false] {
            let asked = Instant::now();
            sleep(LEASE).await;
            let done = while_leased(asked, || async move { is_renewed }, async { asked.elapsed() }).await;
            assert_eq!(done, is_renewed.then_some(LEASE + RENEWED_EVERY));
        }
    }
}
