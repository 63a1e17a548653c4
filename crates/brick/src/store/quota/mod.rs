//! Limits on folders, at a brick. The decisions are in [`mortar_logic::quota`].
//!
//! ```text
//! admission   before a request: what it would add, and the wait for a round
//! counting    around a change on the disk: what it has added
//! crawl       the thread that counts what is there
//! rounds      the answers to the daemon, and the stored shares
//! ```
//!
//! Locks are taken in this order: a directory's entries, an inode, its [counted state](crate::tree::counted_file), the accounts.

mod admission;
mod counting;
mod crawl;
mod rounds;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use mortar_api::quota::FillingFolder;
use mortar_logic::quota::{QuotaAccounts, QuotaTerms};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::tree::Tree;
pub(crate) use admission::sharded_size;
pub(crate) use counting::{Altered, NamesCounted, SizeCounted};

/// A store's quota. While it is off, a change costs one atomic load here.
pub(crate) struct Quota {
    tree: Arc<Tree>,
    meter: ArcSwapOption<Meter>,
    /// Mounts must forget what they have learned of the limits.
    recall: Arc<Notify>,
    /// How often quota was turned on.
    periods: AtomicU64,
}

/// The state from one `enable` to the next `disable`.
struct Meter {
    tree: Arc<Tree>,
    /// What inodes remember of another period is void.
    period: u64,
    accounts: Mutex<QuotaAccounts>,
    /// Changes are recorded: none is under way that began without this meter.
    is_recording: AtomicBool,
    has_ended: AtomicBool,
    /// Wakes the crawl. Goes with `accounts`.
    work: Condvar,
    /// Inode numbers of files with names that their notes lack. The crawl finds those names.
    unnoted: Mutex<HashSet<u64>>,
    recall: Arc<Notify>,
    rounds: rounds::Rounds,
}

impl Quota {
    pub(crate) fn new(tree: Arc<Tree>) -> Self {
        Self { tree, meter: ArcSwapOption::empty(), recall: Arc::default(), periods: AtomicU64::new(0) }
    }

    /// Begins or ends counting, or takes other limits.
    pub(crate) fn follow(&self, terms: Option<QuotaTerms>) {
        match (self.meter.load_full(), terms) {
            (None, None) => {}
            (Some(meter), Some(terms)) => {
                meter.accounts.lock().change_terms(terms);
                meter.rounds.ended.notify_waiters();
            }
            (Some(meter), None) => {
                self.meter.store(None);
                meter.end();
                rounds::forget_stored(&self.tree);
            }
            (None, Some(terms)) => {
                let meter = Arc::new(Meter {
                    tree: Arc::clone(&self.tree),
                    period: self.periods.fetch_add(1, Ordering::Relaxed),
                    accounts: Mutex::new(QuotaAccounts::new(terms, &rounds::stored(&self.tree))),
                    is_recording: AtomicBool::new(false),
                    has_ended: AtomicBool::new(false),
                    work: Condvar::new(),
                    unnoted: Mutex::default(),
                    recall: Arc::clone(&self.recall),
                    rounds: rounds::Rounds::new(),
                });
                self.meter.store(Some(Arc::clone(&meter)));
                crawl::start(meter);
            }
        }
    }

    /// Returns when mounts must forget what they have learned of the limits.
    pub(crate) async fn until_recall(&self) {
        self.recall.notified().await;
    }

    pub(crate) fn filling(&self) -> Vec<FillingFolder> {
        self.meter.load().as_ref().map_or_else(Vec::new, |meter| meter.rounds.filling.lock().clone())
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        self.meter.load().iter().for_each(|meter| meter.end());
    }
}

impl Meter {
    fn end(&self) {
        let _accounts = self.accounts.lock();
        self.has_ended.store(true, Ordering::Relaxed);
        self.work.notify_one();
    }

    /// Changes the accounts, and passes on what follows from that.
    fn with<T>(&self, change: impl FnOnce(&mut QuotaAccounts) -> T) -> T {
        let mut accounts = self.accounts.lock();
        let result = change(&mut accounts);
        if accounts.take_recall() {
            self.recall.notify_one();
        }
        if accounts.ledger.has_work() {
            self.work.notify_one();
        }
        result
    }
}
