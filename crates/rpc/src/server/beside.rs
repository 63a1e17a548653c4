//! Runs long calls as separate tasks, in parallel with each other and with their connection's task.

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use futures::future::pending;
use mortar_sys::background::GivingWay;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;

use super::connection::Connection;
use super::session::{IncomingCall, Response, Session};

/// The future of a call's handler; `None` once it has finished or its caller has given up.
type HandlerSlot = Mutex<Option<Pin<Box<dyn Future<Output = Response> + Send>>>>;

/// Limits a connection's parallel calls to the number of worker threads. More would only delay the calls behind them,
/// such as a sync of what the first one wrote.
pub(super) fn turns() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(Handle::current().metrics().num_workers()))
}

/// Runs a background client's call as its own task. Once this future is dropped, the handler no longer runs.
pub(super) async fn handle(
    connection: Arc<Connection>,
    session: Arc<dyn Session>,
    call: IncomingCall,
    turn: Option<OwnedSemaphorePermit>,
) -> Response {
    let handler = async move { session.handle(call).await };
    let handler: Arc<HandlerSlot> = Arc::new(Mutex::new(Some(Box::pin(handler))));
    let task = tokio::spawn(run(connection, Arc::clone(&handler), turn));
    let _running = Running { handler, task: task.abort_handle() };
    match task.await {
        Ok(Some(response)) => response,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The caller has given up, or the runtime ends.
        Ok(None) | Err(_) => pending().await,
    }
}

/// Polls the handler to its end; `None` if its caller has given up.
async fn run(
    connection: Arc<Connection>,
    handler: Arc<HandlerSlot>,
    mut turn: Option<OwnedSemaphorePermit>,
) -> Option<Response> {
    poll_fn(|cx| {
        let mut handler = handler.lock();
        let Some(running) = handler.as_mut() else { return Poll::Ready(None) };
        let _giving_way = GivingWay::begin();
        // Record the start before polling, so the watchdog sees it even if every worker blocks.
        connection.work_begins();
        let polled = running.as_mut().poll(cx);
        connection.work_ends();
        // Release the turn: a waiting handler needs no thread, but the work that ends its wait may need one.
        turn = None;
        if polled.is_ready() {
            *handler = None;
        }
        polled.map(Some)
    })
    .await
}

/// Cancels the handler when it is dropped.
struct Running {
    handler: Arc<HandlerSlot>,
    task: AbortHandle,
}

impl Drop for Running {
    /// Blocks until a running poll of the handler returns, as if the handler ran on the connection's own task.
    fn drop(&mut self) {
        self.handler.lock().take();
        self.task.abort();
    }
}
