//! Pacing of background work (heals and rebalances), so that it does not disturb applications.

pub mod presence;
pub mod throttle;
