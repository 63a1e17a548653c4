//! Removes the pieces of files that are gone, in the background.
//!
//! A client sweeps when it begins to use the volume, and after it has removed or closed such a file. The marker goes
//! last, so the next client to sweep finishes what a dead one has begun. A marker alone never removes a piece: the
//! bricks must also say that the base has no name and is not open.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mortar_types::fop::{EntrylkCmd, Lookup};
use mortar_types::{Context, Dict, Errno, Gfid, Outcome, Value, keys};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::directories::Directory;
use super::locks::HeldLock;
use super::markers::{self, Marker};
use super::pieces;
use crate::layer::{Layer, is_gone};

/// The pause after a sweep that has left work. It doubles, because a removed file may stay open for days, and a client
/// that asks often keeps others from being the sole client.
const PAUSE_FIRST: Duration = Duration::from_millis(200);
const PAUSE_LONGEST: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Sweeper {
    is_started: AtomicBool,
    wanted: Arc<Notify>,
    /// Files that were removed without a marker, as on a full disk.
    unmarked: Arc<Mutex<BTreeMap<Gfid, Marker>>>,
}

impl Sweeper {
    /// The sweeper of the next graph.
    pub(crate) fn successor(&self) -> Self {
        Self { is_started: AtomicBool::default(), wanted: Arc::default(), unmarked: Arc::clone(&self.unmarked) }
    }

    pub(crate) fn remember(&self, marker: Marker) {
        self.unmarked.lock().insert(marker.base, marker);
    }
}

impl Drop for Sweeper {
    /// Wakes the task, which then ends.
    fn drop(&mut self) {
        self.wanted.notify_one();
    }
}

/// Sweeps once for what other clients have left.
pub(crate) fn start(layer: &Arc<Layer>) {
    let is_started = &layer.sweeper.is_started;
    if !is_started.load(Ordering::Relaxed) && !is_started.swap(true, Ordering::Relaxed) {
        let (sweeps, newest) =
            (run(Arc::downgrade(layer), Arc::clone(&layer.sweeper.wanted)), Arc::clone(&layer.newest));
        layer.runtime.spawn(async move {
            sweeps.await;
            // The last closes in a graph may leave markers after the next graph has swept.
            let next = newest.lock().upgrade();
            next.iter().for_each(wake);
        });
    }
}

/// Sweeps as soon as possible.
pub(crate) fn wake(layer: &Arc<Layer>) {
    start(layer);
    layer.sweeper.wanted.notify_one();
}

/// What a sweep has left to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Left {
    Nothing,
    /// A base is open, or a request has failed.
    Later,
    /// Another client has asked for a marker's lock. If both did at the same moment, neither may have got it.
    Contended,
}

async fn run(layer: Weak<Layer>, wanted: Arc<Notify>) {
    let (mut pause, mut before) = (PAUSE_FIRST, Left::Nothing);
    loop {
        let Some(layer) = layer.upgrade() else { return };
        let left = sweep(&layer).await;
        drop(layer);
        if before == Left::Later && left == Left::Contended {
            cov_mark::hit!(contended_sweep_is_repeated_soon);
            pause = PAUSE_FIRST;
        }
        before = left;
        if left == Left::Nothing {
            wanted.notified().await;
        } else if tokio::time::timeout(pause, wanted.notified()).await.is_err() {
            pause = (pause * 2).min(PAUSE_LONGEST);
            continue;
        }
        pause = PAUSE_FIRST;
    }
}

/// Sweeps once. Returns whether nothing is left.
pub(crate) async fn completely(layer: &Layer) -> bool {
    sweep(layer).await == Left::Nothing
}

async fn sweep(layer: &Layer) -> Left {
    let root = &Context::default();
    let mut left = Left::Nothing;
    let unmarked: Vec<Marker> = layer.sweeper.unmarked.lock().values().copied().collect();
    for marker in unmarked {
        if remove_pieces(layer, root, marker).await == Ok(true) {
            layer.sweeper.unmarked.lock().remove(&marker.base);
        } else {
            left = Left::Later;
        }
    }
    let Ok(bases) = markers::list(layer, root).await else { return Left::Later };
    for base in bases {
        left = left.max(sweep_marked(layer, root, base).await.unwrap_or_else(|failure| {
            tracing::info!(gfid = %base, %failure, "the shards of a removed file stay for now");
            Left::Later
        }));
    }
    left
}

async fn sweep_marked(layer: &Layer, root: &Context, base: Gfid) -> Outcome<Left> {
    // Asked before the lock as well. That makes a client with a claim of the base send its changes, which may need
    // the lock.
    if fate(layer, root, base).await? == Fate::Open {
        return Ok(Left::Later);
    }
    layer.directories.ensure(root, Directory::Markers).await?;
    let lock = match HeldLock::of_marker(layer, root, base, EntrylkCmd::LockNonBlocking).await {
        Err(failure) if failure.errno == Errno::EAGAIN => return Ok(Left::Contended),
        lock => lock?,
    };
    let swept = async {
        let Some(marker) = markers::read(layer, root, base).await? else { return Ok(Left::Nothing) };
        if !remove_pieces(layer, root, marker).await? {
            return Ok(Left::Later);
        }
        markers::remove(layer, root, base).await.map(|()| Left::Nothing)
    };
    let swept = swept.await;
    lock.unlock().await;
    swept
}

/// Removes the pieces if the base is gone. Returns false while the base is open without a name.
async fn remove_pieces(layer: &Layer, root: &Context, marker: Marker) -> Outcome<bool> {
    let fate = fate(layer, root, marker.base).await?;
    if fate == Fate::Gone {
        pieces::remove(layer, root, marker.base, 1..marker.geometry.count(marker.size), |_, _| {}).await?;
    }
    Ok(fate != Fate::Open)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// The removal has failed, or its client died before it.
    Named,
    /// The base has no name, but some client has it open.
    Open,
    Gone,
}

async fn fate(layer: &Layer, root: &Context, gfid: Gfid) -> Outcome<Fate> {
    let xdata = Some(Dict::new().with(keys::UNLINKED_LOOKUP, Value::Uint(1)));
    match layer.child.fop(root, Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata }).await {
        Ok(reply) if reply.stat.nlink == 0 => Ok(Fate::Open),
        Ok(_) => Ok(Fate::Named),
        Err(failure) if is_gone(&failure) => Ok(Fate::Gone),
        Err(failure) => Err(failure),
    }
}
