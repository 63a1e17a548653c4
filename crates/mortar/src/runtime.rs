//! Runs a role's work, and exits without waiting long for leftover blocking tasks.

use std::time::Duration;

use tokio::runtime::Runtime;

/// How long shutdown waits for blocking tasks whose results are no longer needed.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs `work` and shuts the runtime down. Simply dropping a runtime would wait for all blocking tasks, even those
/// stuck on an unreachable name server or a hung disk.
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
