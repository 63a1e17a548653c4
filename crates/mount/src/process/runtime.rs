//! The mount's threads: they stay awake for a moment when requests come in close succession ([`mortar_logic::busy_poll`]).
//!
//! Only idle processor time is spent: while it looks, a thread yields to every other that can run.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mortar_logic::busy_poll::Window;
use mortar_sys::event_queue::EventQueue;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime, RuntimeMetrics};

/// Builds a runtime of `threads` threads. To be called before other threads open files: the runtime's event queue is found
/// by what is open afterwards.
pub(crate) fn build(threads: usize) -> io::Result<Runtime> {
    let lookout = Arc::new(Lookout::default());
    let (parking, unparked) = (Arc::clone(&lookout), Arc::clone(&lookout));
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name("mount").enable_all();
    builder.on_thread_park(move || parking.look()).on_thread_unpark(move || unparked.woke());
    let (runtime, queue) = EventQueue::opened_by(|| builder.build());
    let runtime = runtime?;
    if let Some(queue) = queue {
        // Set once: the runtime is new.
        let _ = lookout.source.set((queue, runtime.handle().metrics()));
    }
    Ok(runtime)
}

/// What the threads of one runtime know of their waits.
#[derive(Default)]
struct Lookout {
    /// Where work comes from: events, and tasks woken by other threads. Without it every thread sleeps at once.
    source: OnceLock<(EventQueue, RuntimeMetrics)>,
    /// One thread looks at a time; what it finds is for all.
    is_looking: AtomicBool,
    window: Mutex<Window>,
}

thread_local! {
    /// When this thread began to wait, if it was the one to look, and the longest time that another thread then took.
    static WAITING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

impl Lookout {
    fn look(&self) {
        let Some((queue, metrics)) = self.source.get() else { return };
        if self.is_looking.swap(true, Ordering::Acquire) {
            return;
        }
        let since = Instant::now();
        let window = self.window.lock().length();
        let (mut looked, mut turn) = (Duration::ZERO, Duration::ZERO);
        while looked < window && !queue.has_events() && metrics.global_queue_depth() == 0 {
            std::thread::yield_now();
            let now = since.elapsed();
            turn = turn.max(now - looked);
            looked = now;
        }
        WAITING.set(Some((since, turn)));
        self.is_looking.store(false, Ordering::Release);
    }

    fn woke(&self) {
        if let Some((since, turn)) = WAITING.take() {
            let mut window = self.window.lock();
            *window = window.after(since.elapsed(), turn);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_runtime_that_looks_out_hears_of_timers_events_and_other_threads() {
        for threads in [1, 2] {
            let runtime = build(threads).unwrap();
            let work = async {
                for _ in 0..200 {
                    let (told, heard) = oneshot::channel();
                    std::thread::spawn(move || told.send(1).unwrap());
                    assert_eq!(heard.await.unwrap(), 1);
                    assert_eq!(tokio::task::spawn_blocking(|| 2).await.unwrap(), 2);
                    assert_eq!(tokio::spawn(async { 3 }).await.unwrap(), 3);
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            };
            runtime.block_on(async { tokio::spawn(work).await.unwrap() });
        }
    }
}
