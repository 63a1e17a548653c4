//! What a daemon that watches a brick may assume of GlusterFS's clients: whether they have lost it, or have found it.

use std::time::Duration;

/// How long a brick must be unreachable before it is fenced. A restarted brick is back by then.
const AWAY_FOR: Duration = Duration::from_millis(500);
/// How long GlusterFS's clients need to use a brick that is back. They try every 3 s.
pub const FOUND_WITHIN: Duration = Duration::from_secs(4);

/// Times are measured from the start of the watch. A `connection` is a number that differs for each one.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Sighting {
    /// The watch has just begun.
    #[default]
    Sought,
    Lost {
        since: Duration,
    },
    /// Lost for long enough to be fenced.
    Away,
    /// Clients may not have connected again yet.
    Back {
        connection: u64,
        since: Duration,
    },
    Found {
        connection: u64,
    },
}

impl Sighting {
    /// The state after a look at `now`. `connection` is `None` if the brick is not connected.
    #[must_use]
    pub fn after(self, connection: Option<u64>, now: Duration) -> Self {
        match (self, connection) {
            (Self::Sought, None) if now >= AWAY_FOR => Self::Away,
            (Self::Lost { since }, None) if now >= since + AWAY_FOR => Self::Away,
            (Self::Sought | Self::Lost { .. } | Self::Away, None) => self,
            (Self::Back { .. } | Self::Found { .. }, None) => Self::Lost { since: now },
            (Self::Sought, Some(connection)) => Self::Found { connection },
            (Self::Found { connection }, Some(same)) if same == connection => self,
            (Self::Back { connection, since }, Some(same)) if same == connection => {
                if now >= since + FOUND_WITHIN {
                    Self::Found { connection }
                } else {
                    self
                }
            }
            (_, Some(connection)) => Self::Back { connection, since: now },
        }
    }

    pub const fn is_up(self) -> bool {
        matches!(self, Self::Back { .. } | Self::Found { .. })
    }

    pub const fn is_found(self) -> bool {
        matches!(self, Self::Found { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after looks at these milliseconds.
    fn after(looks: &[(u64, Option<u64>)]) -> Sighting {
        looks.iter().fold(Sighting::Sought, |state, (ms, seen)| state.after(*seen, Duration::from_millis(*ms)))
    }

    #[test]
    fn a_brick_is_lost_at_once_and_away_half_a_second_later() {
        assert!(after(&[(0, None), (250, Some(1))]).is_found());
        assert_eq!(after(&[(0, None), (250, None)]), Sighting::Sought);
        assert_eq!(after(&[(0, None), (500, None)]), Sighting::Away);
        let lost = after(&[(0, Some(1)), (1000, None), (1250, None)]);
        assert_eq!(lost, Sighting::Lost { since: Duration::from_secs(1) });
        assert_eq!(after(&[(0, Some(1)), (1000, None), (1500, None)]), Sighting::Away);
    }

    #[test]
    fn a_brick_that_is_back_is_found_when_clients_have_tried_again() {
        for before in [[(0, None), (500, None)], [(0, Some(1)), (500, None)], [(0, Some(1)), (500, Some(1))]] {
            let at = |ms| after(&[&before[..], &[(1000, Some(2)), (ms, Some(2))]].concat());
            assert!(at(4999).is_up() && !at(4999).is_found() && at(5000).is_found(), "{before:?}");
        }
    }
}
