//! Clients that stand still: their process is stopped or their host paused, and they resume later with stale caches.
//!
//! Meanwhile a client's messages wait in its connections ([`crate::link::Link::stand_still`]), and its applications
//! neither send requests nor get replies ([`Applications`]). Its layers keep running, but that is invisible from
//! outside.
//!
//! A client that stands still delays the others by about a second, once, whatever locks and promises it holds
//! ([`Delays`]).

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use async_trait::async_trait;
use mortar_types::{Context, Fops, Outcome, Reply, Request, UpcallSink};
use parking_lot::Mutex;

use crate::history::History;

/// An operation that takes longer than this is recorded as delayed.
const WAITED_MS: u64 = 700;
/// What an application may wait for one client that stands still: a second for each of two bricks that are asked one after the other.
const DELAY_MS_MAX: u64 = 2_500;

/// Whether a client or a server stands still. If so, it has the tasks that wait, which go on in the order of their coming.
#[derive(Clone, Default)]
pub struct Standstill(Arc<Mutex<Option<Vec<Waker>>>>);

impl Standstill {
    pub fn set(&self, stands_still: bool) {
        let mut waiting = self.0.lock();
        if stands_still {
            waiting.get_or_insert_default();
        } else {
            waiting.take().into_iter().flatten().for_each(Waker::wake);
        }
    }

    pub fn is_set(&self) -> bool {
        self.0.lock().is_some()
    }

    pub async fn end(&self) {
        self.run(async {}).await;
    }

    /// Runs `work`, which makes no step during a standstill.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            if let Some(waiting) = self.0.lock().as_mut() {
                waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
            work.as_mut().poll(cx)
        })
        .await
    }
}

/// A client's volume as its applications see it: calls block while the client stands still.
pub(crate) struct Applications {
    pub(crate) volume: Arc<dyn Fops>,
    pub(crate) standstill: Standstill,
}

#[async_trait]
impl Fops for Applications {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.standstill.end().await;
        let outcome = self.volume.call(ctx, request).await;
        self.standstill.end().await;
        outcome
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.volume.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.volume.is_up()
    }

    fn name(&self) -> &str {
        self.volume.name()
    }
}

/// What applications had to wait for.
#[derive(Clone, Default)]
pub struct Delays(Arc<Mutex<Vec<Delay>>>);

struct Delay {
    who: String,
    what: String,
    began: u64,
    took: u64,
}

impl Delays {
    pub fn note(&self, who: &str, what: &str, began: u64, took: u64) {
        if took > WAITED_MS {
            self.0.lock().push(Delay { who: who.to_owned(), what: what.to_owned(), began, took });
        }
    }

    /// Fails if a client that stood still delayed another client for too long. Valid only in runs without other faults.
    /// `connected`: for each client's name, when it first had all of its bricks. Until then it waits for these.
    pub(crate) fn check(&self, history: &History, connected: &BTreeMap<String, u64>) -> Result<(), String> {
        let delays = self.0.lock();
        let pauses = history.pauses();
        for (at, (client, pause)) in pauses.iter().enumerate() {
            let mut waits: BTreeMap<&str, (u64, String)> = BTreeMap::new();
            let met = |delay: &&Delay| delay.began < pause.end && delay.began + delay.took > pause.start;
            // The applications of a client that has died wait for their own lost connections.
            let is_of_another = |delay: &&Delay| !delay.who.starts_with(client) && !history.is_dead(&delay.who);
            // A wait that lasts through several pauses counts for each with its own part.
            let next = pauses.get(at + 1).map_or(u64::MAX, |(_, next)| next.start);
            for delay in delays.iter().filter(met).filter(is_of_another) {
                let (sum, text) = waits.entry(&delay.who).or_default();
                let own = delay.who.split('.').next().and_then(|client| connected.get(client));
                let from = pause.start.max(delay.began).max(own.copied().unwrap_or(0));
                *sum += next.min(delay.began + delay.took).saturating_sub(from);
                text.push_str(&format!(" {} at {} ms for {} ms", delay.what, delay.began, delay.took));
            }
            if let Some((who, (_, text))) = waits.iter().find(|(_, (sum, _))| *sum > DELAY_MS_MAX) {
                return Err(format!("delay: {client} stands still from {} ms on, and {who} waits:{text}", pause.start));
            }
        }
        Ok(())
    }
}
