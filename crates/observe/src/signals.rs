//! Signals that concern the log, for every long-running process.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Handles SIGHUP, SIGUSR1 and SIGUSR2, which would otherwise end the process. HUP reopens the log file: GlusterFS's
/// log rotation sends it to all its processes. USR1 and USR2 ask GlusterFS's processes for a state dump and for
/// latencies, which Mortar does not offer.
///
/// The handlers are installed when this returns; the caller must spawn the returned future.
///
/// # Errors
/// When the runtime cannot take signals.
pub fn follow_signals() -> io::Result<impl Future<Output = ()> + Send + 'static> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut dump = signal(SignalKind::user_defined1())?;
    let mut latencies = signal(SignalKind::user_defined2())?;
    Ok(async move {
        loop {
            tokio::select! {
                Some(()) = hangup.recv() => crate::reopen(),
                Some(()) = dump.recv() => tracing::info!("SIGUSR1: no state dump is written; see: mortar volume status VOLUME detail"),
                Some(()) = latencies.recv() => tracing::info!("SIGUSR2 changes nothing here"),
                else => return,
            }
        }
    })
}
