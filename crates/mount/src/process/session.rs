//! A mounted file system: reads requests from the device, has the bridge answer them, ends when the kernel unmounts.
//!
//! One task reads, in the runtime that also drives the volume's sockets: a request is taken, sent to the bricks and
//! answered without a hop between threads (`docs/adr/0008`). Requests run as tasks of their own, so none waits for another.

use std::collections::HashMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;

use crate::bridge::{Bridge, Interrupted, Response};
use crate::kernel::abi::init_flags;
use crate::kernel::device::{Device, ReadBuffer, Received};
use crate::kernel::init::{InitRequest, Wishes, negotiate};
use crate::kernel::reply::{Answer, Body};
use crate::kernel::request::{Operation, Request};
use mortar_types::Errno;

/// What wakes the reader: a request, or the end of the mount, which the device reports as an error only.
const EVENTS: Interest = Interest::READABLE.add(Interest::ERROR);

/// The reader yields to the thread's other tasks after this many requests.
const REQUESTS_AT_ONCE: u32 = 16;

/// How long unmounting waits for releases and the like.
const FINISH_WAIT: Duration = Duration::from_secs(10);

/// Requests that wait for a lock and can be interrupted, by their `unique`.
#[derive(Debug, Default)]
struct Waiting {
    by_unique: Mutex<HashMap<u64, oneshot::Sender<()>>>,
}

impl Waiting {
    fn register(&self, request: &Request) -> Option<Interrupted> {
        if !matches!(request.operation, Operation::Setlk { wait: true, .. }) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        self.by_unique.lock().insert(request.header.unique, sender);
        Some(receiver)
    }

    fn interrupt(&self, unique: u64) {
        if let Some(sender) = self.by_unique.lock().remove(&unique) {
            // The request may have been answered at this moment.
            let _ = sender.send(());
        }
    }

    fn done(&self, unique: u64) {
        self.by_unique.lock().remove(&unique);
    }
}

/// The session of one mount.
#[derive(Debug)]
pub struct Session {
    device: Arc<AsyncFd<Arc<Device>>>,
    bridge: Arc<Bridge>,
    waiting: Arc<Waiting>,
    buffer: ReadBuffer,
    /// What the kernel has offered with INIT.
    offered: u64,
}

/// Why a session could not begin.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error("the kernel's FUSE is too old: Linux 5.13 or newer is needed")]
    KernelTooOld,
    #[error("the mount was taken away before it was ready")]
    Unmounted,
    #[error("cannot read /dev/fuse")]
    Device(#[from] io::Error),
}

impl Session {
    /// Agrees with the kernel on the protocol. The device must have been mounted; to be called inside the runtime.
    pub async fn begin(device: Arc<Device>, bridge: Arc<Bridge>, wishes: &Wishes) -> Result<Self, SessionError> {
        let payload_bytes_max = wishes.transfer_bytes_max as usize;
        #[expect(
            deprecated,
            reason = "its successor is unsafe; here the file lives exactly as long as its registration"
        )]
        let device = AsyncFd::with_interest(device, EVENTS)?;
        let mut session = Self {
            device: Arc::new(device),
            bridge,
            waiting: Arc::default(),
            buffer: ReadBuffer::new(payload_bytes_max),
            offered: 0,
        };
        let message = loop {
            match session.device.get_ref().receive(&mut session.buffer)? {
                Received::Message(message) => break message,
                Received::Unmounted => return Err(SessionError::Unmounted),
                Received::Empty => session.device.ready(EVENTS).await?.clear_ready(),
            }
        };
        let offer = InitRequest::parse(&message).ok_or(SessionError::KernelTooOld)?;
        let agreed = negotiate(&offer, wishes);
        tracing::debug!(?offer, ?agreed, "FUSE session begins");
        session.offered = offer.flags;
        session.bridge.map_all(agreed.flags & init_flags::DIRECT_IO_ALLOW_MMAP != 0);
        session.device.get_ref().reply(offer.header.unique, &Answer::Body(Body::init(&agreed)));
        Ok(session)
    }

    /// Whether the kernel can expire a name without dropping it (Linux 6.2).
    pub(crate) const fn expires_names(&self) -> bool {
        self.offered & init_flags::HAS_EXPIRE_ONLY != 0
    }

    /// Serves until the kernel unmounts.
    pub async fn serve(mut self) -> Result<(), SessionError> {
        let device = Arc::clone(&self.device);
        let mut taken: u32 = 0;
        'mounted: loop {
            let mut ready = device.ready(EVENTS).await?;
            loop {
                match device.get_ref().receive(&mut self.buffer)? {
                    Received::Message(message) => {
                        self.accept(&message);
                        taken = taken.wrapping_add(1);
                        if taken.is_multiple_of(REQUESTS_AT_ONCE) {
                            // Requests that wait for bricks are tasks of this thread, too.
                            tokio::task::yield_now().await;
                        }
                    }
                    Received::Empty => break,
                    Received::Unmounted => break 'mounted,
                }
            }
            ready.clear_ready();
        }
        if tokio::time::timeout(FINISH_WAIT, self.bridge.finish()).await.is_err() {
            tracing::warn!("unmounted with work still under way");
        }
        Ok(())
    }

    fn accept(&self, message: &bytes::Bytes) {
        let request = match Request::parse(message) {
            Ok(request) => request,
            Err(malformed) => {
                tracing::warn!(%malformed, "ignored");
                if malformed.unique != 0 {
                    self.device.get_ref().reply(malformed.unique, &Answer::Error(Errno::EIO));
                }
                return;
            }
        };
        match request.operation {
            Operation::Interrupt { unique } => return self.waiting.interrupt(unique),
            // No fop, and no reply: not worth a task.
            Operation::Forget { .. } | Operation::BatchForget { .. } => return self.bridge.forget(&request),
            _ => {}
        }
        let interrupted = self.waiting.register(&request);
        let (device, bridge, waiting) =
            (Arc::clone(self.device.get_ref()), Arc::clone(&self.bridge), Arc::clone(&self.waiting));
        let mut answering = async move {
            let (unique, waits) = (request.header.unique, interrupted.is_some());
            // A request that is never answered hangs its caller for good, and a panic here would end the mount.
            let response = AssertUnwindSafe(bridge.respond(request, interrupted)).catch_unwind().await;
            let response = response.unwrap_or_else(|_| Response::failed(Errno::EIO));
            if waits {
                waiting.done(unique);
            }
            if !device.reply(unique, &response.answer) {
                bridge.revoke(response.grant);
            }
        }
        .boxed();
        // Poll once here: a request that needs no brick is answered without a task, and any other is sent to the bricks
        // before the next one is read. The task polls again, so no wakeup is lost.
        if answering.poll_unpin(&mut Context::from_waker(Waker::noop())).is_pending() {
            tokio::spawn(answering);
        }
    }
}
