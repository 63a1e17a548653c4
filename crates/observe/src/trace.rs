//! Records slow operations and their calls to bricks, while a listener (`mortar trace`) polls for them.
//!
//! A traced operation has a [`TraceId`] in its context, which every layer passes on; the connection to a brick records
//! its calls under that id. Without a listener, an operation costs one atomic load.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mortar_api::metrics::{BrickCall, SlowOperation};
use mortar_types::TraceId;
use parking_lot::Mutex;

/// Tracing stops when the listener has not polled for this long.
const LISTENS_FOR: Duration = Duration::from_secs(5);
/// How many slow operations are kept between two polls; further ones are dropped.
const SLOW_MAX: usize = 1000;
/// How many calls are recorded for one operation. A client's heal of a large file makes many.
const CALLS_MAX: usize = 100;

/// When tracing stops, in milliseconds since [`BEGAN`]; 0 when it is off.
static LISTENS_UNTIL: AtomicU64 = AtomicU64::new(0);
static SLOWER_US: AtomicU64 = AtomicU64::new(0);
static NEXT: AtomicU64 = AtomicU64::new(1);
static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
static NOTES: LazyLock<Mutex<Notes>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Notes {
    under_way: HashMap<u64, UnderWay>,
    slow: Vec<SlowOperation>,
}

struct UnderWay {
    began: Instant,
    calls: Vec<BrickCall>,
}

fn now_ms() -> u64 {
    u64::try_from(BEGAN.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Starts an operation and returns the id for its calls. Without a listener, that is the default id, which is not
/// traced.
pub fn begin() -> TraceId {
    let until = LISTENS_UNTIL.load(Ordering::Relaxed);
    if until == 0 {
        return TraceId::default();
    }
    if now_ms() > until {
        LISTENS_UNTIL.store(0, Ordering::Relaxed);
        *NOTES.lock() = Notes::default();
        return TraceId::default();
    }
    let id = NEXT.fetch_add(1, Ordering::Relaxed);
    NOTES.lock().under_way.insert(id, UnderWay { began: Instant::now(), calls: Vec::new() });
    TraceId(id)
}

/// Records a finished call of the operation. `times`: microseconds spent in the brick and in its file system.
pub fn called(trace: TraceId, brick: &str, operation: &str, began: Instant, times: Option<(u64, u64)>) {
    let took_us = micros(began.elapsed());
    let mut notes = NOTES.lock();
    let Some(under_way) = notes.under_way.get_mut(&trace.0).filter(|operation| operation.calls.len() < CALLS_MAX)
    else {
        return;
    };
    under_way.calls.push(BrickCall {
        brick: brick.to_owned(),
        operation: operation.to_owned(),
        after_us: micros(began.saturating_duration_since(under_way.began)),
        took_us,
        brick_us: times.map(|(brick, _)| brick),
        disk_us: times.map(|(_, disk)| disk),
    });
}

/// The operation has ended. `describe` fills in what it was, if it was slow.
pub fn end(trace: TraceId, describe: impl FnOnce(&mut SlowOperation)) {
    if !trace.is_traced() {
        return;
    }
    let ended = NOTES.lock().under_way.remove(&trace.0);
    let Some(UnderWay { began, calls }) = ended else { return };
    let took = began.elapsed();
    if micros(took) < SLOWER_US.load(Ordering::Relaxed) {
        return;
    }
    let began = SystemTime::now().checked_sub(took).and_then(|began| began.duration_since(UNIX_EPOCH).ok());
    let at_ms = began.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0));
    let mut slow = SlowOperation { at_ms, took_us: micros(took), calls, ..SlowOperation::default() };
    describe(&mut slow);
    let mut notes = NOTES.lock();
    if notes.slow.len() < SLOW_MAX {
        notes.slow.push(slow);
    }
}

/// Returns the slow operations since the last call, and keeps recording those that take at least `slower_us`.
pub fn listen(slower_us: u64) -> Vec<SlowOperation> {
    SLOWER_US.store(slower_us, Ordering::Relaxed);
    let until = now_ms() + u64::try_from(LISTENS_FOR.as_millis()).unwrap_or(0);
    LISTENS_UNTIL.store(until.max(1), Ordering::Relaxed);
    std::mem::take(&mut NOTES.lock().slow)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_listened_to_is_traced_and_only_what_is_slow_is_kept() {
        assert!(!begin().is_traced());
        assert_eq!(listen(2000), []);
        let (quick, slow) = (begin(), begin());
        end(quick, |_| panic!("it was not slow"));
        std::thread::sleep(Duration::from_millis(3));
        called(slow, "gfs1:/b", "WRITE", Instant::now(), Some((70, 40)));
        called(quick, "gfs1:/b", "WRITE", Instant::now(), None);
        end(slow, |operation| "/a".clone_into(&mut operation.path));
        let told = listen(2000);
        let [only] = &told[..] else { panic!("{told:?}") };
        assert_eq!((only.path.as_str(), only.calls.len(), only.calls[0].disk_us), ("/a", 1, Some(40)));
        assert!(only.took_us >= 3000 && only.calls[0].after_us >= 3000);
    }
}
