//! What all parts of the layer work with.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_types::{Context, Errno, Failure, Fops, LockTerm, PROMISED_FOR, Upcall, UpcallSink};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::options::Options;
use crate::state::fds::Fds;
use crate::state::files::Files;
use crate::steps::directories::Directories;
use crate::steps::permit::Permit;
use crate::steps::sweep::Sweeper;

/// How long a file's size is believed where the bricks do not recall it: the default of a mount's `attribute-timeout`.
const UNPROMISED_FOR: Duration = Duration::from_secs(1);

/// The most pieces that one request works on at a time.
pub(crate) const PIECES_AT_ONCE: usize = 16;

pub(crate) struct Layer {
    pub(crate) options: Options,
    pub(crate) child: Arc<dyn Fops>,
    /// Shared with the layers of earlier and later graphs.
    pub(crate) files: Arc<Files>,
    /// The layer of the newest graph, through which timers do their work.
    pub(crate) newest: Arc<Mutex<Weak<Self>>>,
    /// The term of the locks and claims that are taken now.
    pub(crate) lock_term: Mutex<LockTerm>,
    /// Held for reading by the turns that a sole client takes without the bricks' lock.
    pub(crate) unlocked_turns: Arc<tokio::sync::RwLock<()>>,
    /// The bricks have told of limits of quota, and not since that there are none.
    pub(crate) has_limits: AtomicBool,
    pub(crate) fds: Fds,
    pub(crate) directories: Directories,
    pub(crate) permit: Permit,
    pub(crate) sweeper: Sweeper,
    pub(crate) above: Mutex<Option<Arc<dyn UpcallSink>>>,
    pub(crate) runtime: Handle,
}

impl Layer {
    pub(crate) fn new(options: Options, child: Arc<dyn Fops>, before: Option<&Self>) -> Arc<Self> {
        let layer = Arc::new(Self {
            directories: Directories::new(Arc::clone(&child), options.is_subdir),
            options,
            child,
            files: before.map(|before| Arc::clone(&before.files)).unwrap_or_default(),
            newest: before.map(|before| Arc::clone(&before.newest)).unwrap_or_default(),
            lock_term: Mutex::default(),
            unlocked_turns: Arc::default(),
            has_limits: AtomicBool::new(false),
            fds: Fds::default(),
            permit: Permit::default(),
            sweeper: before.map(|before| before.sweeper.successor()).unwrap_or_default(),
            above: Mutex::default(),
            runtime: Handle::current(),
        });
        *layer.newest.lock() = Arc::downgrade(&layer);
        layer.files.forget_all();
        layer
    }

    /// How long the attributes of a base are valid without asking the bricks.
    pub(crate) fn believed_for(&self) -> Duration {
        if self.child.abilities().promises { PROMISED_FOR } else { UNPROMISED_FOR }
    }

    pub(crate) fn tell(&self, upcall: Upcall) {
        let above = self.above.lock().clone();
        if let Some(above) = above {
            above.upcall(upcall);
        }
    }
}

/// The caller as root. Pieces belong to root, and the caller's rights were checked at the base.
pub(crate) fn as_root(ctx: &Context) -> Context {
    Context { uid: 0, gid: 0, groups: Arc::default(), ..ctx.clone() }
}

/// Whether the failure says that an inode or its directory does not exist.
pub(crate) fn is_gone(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) && !failure.is_outdated()
}
