//! How long the kernel may cache names and attributes.

use std::sync::Arc;
use std::time::Duration;

use mortar_types::Fops;

use super::config::Config;
use crate::kernel::release;

/// The kernel's cache timeouts, either as the user chose them or as they apply now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Timeouts {
    pub(super) attributes: Duration,
    /// The timeout of names that exist.
    pub(super) entries: Duration,
    /// The timeout of names that do not exist.
    pub(super) missing: Duration,
    /// The minimum timeout of attributes and names while the bricks promise to recall them.
    pub(super) promised: Duration,
}

impl From<&Config> for Timeouts {
    fn from(config: &Config) -> Self {
        Self {
            attributes: config.attribute_timeout,
            entries: config.entry_timeout,
            missing: config.negative_timeout,
            promised: config.promised_timeout,
        }
    }
}

impl Timeouts {
    /// The timeouts that apply, given the user's choice. `is_promised`: whether every brick promises recalls.
    fn granted(self, is_promised: bool) -> Self {
        let promised = if is_promised { self.promised } else { Duration::ZERO };
        Self {
            attributes: self.attributes.max(promised),
            entries: self.entries.max(promised),
            // Only half: while this mount keeps a directory's lock, a layer below answers that a name is missing
            // without asking the bricks, whose promise counts from when they were last asked.
            missing: self.missing.max(promised / 2),
            promised,
        }
    }

    /// The timeout of a name together with its attributes: the shorter of the two.
    pub(super) fn both(&self) -> Duration {
        self.attributes.min(self.entries)
    }

    /// What remains of the timeouts for a reply that is `age` old.
    pub(super) const fn after(self, age: Duration) -> Self {
        Self {
            attributes: self.attributes.saturating_sub(age),
            entries: self.entries.saturating_sub(age),
            missing: self.missing.saturating_sub(age),
            promised: self.promised.saturating_sub(age),
        }
    }
}

/// Computes the timeouts from the user's choice and the bricks' promises, which can begin and end at any time.
#[derive(Clone)]
pub(super) struct Trust {
    volume: Arc<dyn Fops>,
    chosen: Timeouts,
    /// Whether the kernel can invalidate a name that it has cached as missing. If not, promises do not extend the
    /// timeout of such names.
    forgets_missing: bool,
}

impl Trust {
    pub(super) fn new(volume: Arc<dyn Fops>, config: &Config) -> Self {
        Self { volume, chosen: Timeouts::from(config), forgets_missing: release::forgets_missing_names() }
    }

    pub(super) fn now(&self) -> Timeouts {
        let granted = self.chosen.granted(!self.chosen.promised.is_zero() && self.volume.abilities().promises);
        if self.forgets_missing { granted } else { Timeouts { missing: self.chosen.missing, ..granted } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    const CHOSEN: Timeouts =
        Timeouts { attributes: seconds(1), entries: seconds(30), missing: Duration::ZERO, promised: seconds(10) };

    #[test]
    fn promises_make_short_timeouts_longer_and_leave_long_ones() {
        let promised = CHOSEN.granted(true);
        assert_eq!((promised.attributes, promised.entries, promised.missing), (seconds(10), seconds(30), seconds(5)));
        assert_eq!(promised.both(), seconds(10));
    }

    #[test]
    fn without_promises_the_user_chooses() {
        let chosen = CHOSEN.granted(false);
        assert_eq!((chosen.attributes, chosen.entries, chosen.missing), (seconds(1), seconds(30), Duration::ZERO));
        assert_eq!(chosen.promised, Duration::ZERO);
    }

    #[test]
    fn an_old_answer_is_believed_for_the_rest_of_the_time() {
        let left = CHOSEN.granted(false).after(seconds(2));
        assert_eq!((left.attributes, left.entries), (Duration::ZERO, seconds(28)));
    }
}
