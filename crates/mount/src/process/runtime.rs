//! The mount's threads. They busy-poll briefly before they sleep when requests come in close succession
//! ([`mortar_logic::busy_poll`]).
//!
//! Only idle processor time is spent: while it polls, a thread yields to every other thread that can run.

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

/// The busy-polling state that the threads of one runtime share.
#[derive(Default)]
struct Lookout {
    /// What is polled: I/O events, and tasks woken by other threads. If unset, threads sleep without polling.
    source: OnceLock<(EventQueue, RuntimeMetrics)>,
    /// Whether a thread is polling. One thread polls for all.
    is_looking: AtomicBool,
    window: Mutex<Window>,
}

thread_local! {
    /// If this thread polled: when it began to wait, and the longest time that one of its yields took.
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
