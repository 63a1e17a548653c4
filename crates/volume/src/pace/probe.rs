//! Measures how background work affects applications. The probe keeps sending small requests to the bricks, and gives
//! the throttle their latency and whether any application is active.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::pace::presence::Presence;
use mortar_logic::pace::throttle::Throttle;
use mortar_types::fop::Getxattr;
use mortar_types::{Context, Fops, Gfid, keys};
use tokio::time::{Instant, MissedTickBehavior};

use super::slots::Slots;

const EVERY: Duration = Duration::from_millis(40);
/// How many rounds of replies the throttle evaluates together.
const WINDOW: usize = 25;
/// How many bricks are asked in one round. That covers a small volume, so an application is noticed at its first
/// requests.
const AT_ONCE: usize = 8;

/// Probes the bricks and sets the number of slots.
pub struct Probe {
    /// The identity under which the bricks are asked.
    ctx: Context,
    bricks: Vec<Arc<dyn Fops>>,
    slots: Arc<Slots>,
    throttle: Throttle,
    presence: Presence,
    /// The start of the times that `presence` is given.
    began: Instant,
    /// The first brick of the next round.
    next: usize,
    /// The latest latencies without background work, in microseconds; at most one window of them.
    quiet: VecDeque<u64>,
}

impl Probe {
    /// From now on the throttle sets the number of `slots`.
    pub fn new(ctx: Context, bricks: Vec<Arc<dyn Fops>>, throttle: Throttle, slots: Arc<Slots>) -> Self {
        slots.allow(throttle.pace(), throttle.overlap());
        let (presence, began) = (Presence::new(bricks.len()), Instant::now());
        Self { ctx, bricks, slots, throttle, presence, began, next: 0, quiet: VecDeque::new() }
    }

    /// Probes for as long as it is polled. Calls `judged` after each window.
    pub async fn watch(&mut self, judged: impl Fn(&Throttle)) -> Infallible {
        self.presence = Presence::new(self.bricks.len());
        self.began = Instant::now();
        let mut tick = tokio::time::interval_at(Instant::now() + EVERY, EVERY);
        // Do not catch up after slow replies: that would only add load.
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut answers = Vec::with_capacity(WINDOW * AT_ONCE);
            for _ in 0..WINDOW {
                tick.tick().await;
                answers.extend(self.ask().await);
            }
            if self.slots.were_used() {
                self.throttle.busy_window(&answers);
            } else {
                self.throttle.quiet_window(&answers);
            }
            self.allow();
            judged(&self.throttle);
        }
    }

    /// Probes once while there is no background work, to learn the normal latency.
    pub async fn listen(&mut self) {
        let answers = self.ask().await;
        // Work that has just ended may still affect the latency.
        if !self.slots.were_used() {
            self.quiet.extend(answers);
            let most = WINDOW * self.bricks.len().min(AT_ONCE);
            self.quiet.drain(..self.quiet.len().saturating_sub(most));
            self.throttle.quiet_window(self.quiet.make_contiguous());
        }
    }

    /// Probes one round of bricks. Returns the latency of each reply in microseconds.
    async fn ask(&mut self) -> Vec<u64> {
        let count = self.bricks.len();
        let turn = (0..count.min(AT_ONCE)).map(|at| (self.next + at) % count);
        // Skip bricks that are down.
        let asked: Vec<usize> = turn.filter(|at| self.bricks[*at].is_up()).collect();
        self.next += count.min(AT_ONCE);
        let heard = join_all(asked.iter().map(|at| application_idle(&self.ctx, &self.bricks[*at]))).await;
        let now = self.now_ms();
        asked.into_iter().zip(&heard).for_each(|(at, (idle, _))| self.presence.hear(now, at, *idle));
        self.allow();
        heard.into_iter().map(|(_, time)| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)).collect()
    }

    fn allow(&mut self) {
        let pace = self.throttle.company(self.presence.is_alone(self.now_ms()));
        self.slots.allow(pace, self.throttle.overlap());
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Returns for how many milliseconds the brick has had no request from an application, if it tells, and the latency of
/// its reply.
async fn application_idle(ctx: &Context, brick: &Arc<dyn Fops>) -> (Option<u64>, Duration) {
    let begun = Instant::now();
    let name = Some(Bytes::from_static(keys::APPLICATION_IDLE.as_bytes()));
    let reply = brick.fop(ctx, Getxattr { gfid: Gfid::ROOT, name, xdata: None }).await;
    let dict = reply.ok().and_then(|reply| reply.dict);
    let idle = dict.as_ref().and_then(|dict| dict.get_str(keys::APPLICATION_IDLE)?.parse().ok());
    (idle, begun.elapsed())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use async_trait::async_trait;
    use futures::FutureExt;
    use mortar_logic::pace::throttle::{Level, PaceLimits};
    use mortar_types::fop::DictReply;
    use mortar_types::{Dict, Outcome, Reply, Request, Value};

    use super::*;

    /// A brick that reports `idle` milliseconds without an application, and needs `takes` milliseconds to reply.
    struct Brick {
        idle: AtomicU64,
        takes: AtomicU64,
    }

    #[async_trait]
    impl Fops for Brick {
        async fn call(&self, _: &Context, _: Request) -> Outcome<Reply> {
            tokio::time::sleep(Duration::from_millis(self.takes.load(Ordering::Relaxed))).await;
            let idle = Value::str(self.idle.load(Ordering::Relaxed).to_string());
            Ok(DictReply { len: 1, dict: Some(Dict::new().with(keys::APPLICATION_IDLE, idle)), xdata: None }.into())
        }
    }

    fn heals_beside(brick: &Arc<Brick>) -> (Probe, Arc<Slots>) {
        let slots = Slots::unthrottled();
        let throttle = Throttle::new(Level::Normal, PaceLimits::HEAL);
        let bricks = vec![Arc::clone(brick) as Arc<dyn Fops>];
        (Probe::new(Context::default(), bricks, throttle, Arc::clone(&slots)), slots)
    }

    fn free(slots: &Arc<Slots>) -> usize {
        std::iter::from_fn(|| slots.take().now_or_never()).collect::<Vec<_>>().len()
    }

    #[tokio::test(start_paused = true)]
    async fn a_heal_makes_room_as_soon_as_an_application_comes() {
        let brick = Arc::new(Brick { idle: AtomicU64::new(u64::MAX), takes: AtomicU64::new(0) });
        let (mut probe, slots) = heals_beside(&brick);
        assert_eq!(free(&slots), 1, "somebody may be there");
        probe.listen().await;
        assert_eq!(free(&slots), 48);
        brick.idle.store(0, Ordering::Relaxed);
        let _ = tokio::time::timeout(2 * EVERY, probe.watch(|_| {})).await;
        assert_eq!(free(&slots), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn what_quiet_answers_take_is_known_from_many_and_not_from_those_under_a_heal() {
        let brick = Arc::new(Brick { idle: AtomicU64::new(0), takes: AtomicU64::new(9) });
        let (mut probe, slots) = heals_beside(&brick);
        for _ in 0..3 {
            probe.listen().await;
        }
        let quiet = probe.throttle.quiet_p99_us();
        assert!(quiet >= 9000);
        let look = async |probe: &mut Probe| drop(tokio::time::timeout(2 * EVERY, probe.watch(|_| {})).await);
        for takes in [1, 1, 700] {
            brick.takes.store(takes, Ordering::Relaxed);
            look(&mut probe).await;
            if takes == 700 {
                drop(slots.take().await);
            }
            probe.listen().await;
            assert_eq!(probe.throttle.quiet_p99_us(), quiet, "{takes}");
        }
    }
}
