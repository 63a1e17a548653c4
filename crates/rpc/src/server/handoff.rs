//! Keeps the sockets watched while a task runs for a long time.
//!
//! One thread of the runtime polls all sockets. When a socket wakes a task, that thread runs it, and no idle thread
//! takes over the polling until the task yields. A call that blocks on the disk would thus delay every other client.
//! (tokio's unstable `enable_eager_driver_handoff` wakes another thread every time.) An idle thread that is woken for
//! any task takes over the polling afterwards.

use std::future::ready;

use tokio::runtime::Handle;

/// Wakes an idle thread, if there is one. Call it from a task of the runtime.
pub(super) fn from_a_task() {
    // The first task goes to this thread's private slot. The second pushes it to the queue that other threads see.
    tokio::spawn(ready(()));
    tokio::spawn(ready(()));
}

/// Wakes an idle thread, if there is one. Call it from a thread outside the runtime.
pub(super) fn from_outside(runtime: &Handle) {
    runtime.spawn(ready(()));
}
