//! Running a role's work to its end, and no longer.

use std::time::Duration;

use tokio::runtime::Runtime;

/// For blocking work that has begun and that nobody waits for any more.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs `work` and ends the runtime. One that is only dropped waits for all blocking work, also for a name server that is gone or
/// a disk that hangs.
pub(crate) fn run<T>(runtime: Runtime, work: impl Future<Output = T>) -> T {
    let outcome = runtime.block_on(work);
    runtime.shutdown_timeout(PATIENCE);
    outcome
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn work_that_hangs_does_not_keep_the_process() {
        let (release, released) = mpsc::channel();
        let (begin, begun) = tokio::sync::oneshot::channel();
        run(tokio::runtime::Builder::new_current_thread().build().unwrap(), async {
            tokio::task::spawn_blocking(move || {
                begin.send(()).unwrap();
                released.recv_timeout(Duration::from_secs(30))
            });
            begun.await.unwrap();
        });
        assert!(release.send(()).is_ok(), "the work still hangs");
    }
}
