//! What a site does next for a mirror, from its own record and what the other site says of itself (ADR 38).
//!
//! The roles are exchanged in an order that never leaves two writable volumes:
//!
//! ```text
//! secondary   wants a handover                                               is promoted
//! primary                       yields, sends its last snapshot, offers the handover
//! ```

use mortar_api::mirror::{MirrorActivity, MirrorRole};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::pool::mirror::{Handover, Mirror};

/// A primary yields when the secondary is no further behind, because it takes no changes until the rest has arrived.
const YIELDS_WITHIN_MS: u64 = 30_000;
/// A mirror is late when its lag is this much more than three intervals.
const LATE_AFTER_MS: u64 = 120_000;

/// What a site tells the other of its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorStanding {
    pub role: MirrorRole,
    pub term: u64,
    pub activity: MirrorActivity,
    pub synced: Option<Uuid>,
    pub handover: Option<Handover>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorDuty {
    Rest,
    /// Send a snapshot. `is_last`: the volume has been closed first.
    Send {
        is_last: bool,
    },
    Yield,
    /// End a yield that the other site no longer wants, or take the handover that it offers.
    BecomePrimary,
    /// The primary has called the handover off.
    GiveUp,
    Hindered(MirrorHindrance),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorHindrance {
    /// Both sites take changes. `is_later`: this one was promoted after the other.
    TwoPrimaries {
        is_later: bool,
    },
    NoPrimary,
    NotStarted,
}

impl Mirror {
    pub fn standing(&self) -> MirrorStanding {
        let Self { role, term, activity, handover, .. } = *self;
        MirrorStanding { role, term, activity, synced: self.synced.map(|it| it.id), handover }
    }

    /// Whether this site calls the other. Otherwise it only answers.
    pub fn calls(&self) -> bool {
        match self.role {
            MirrorRole::Primary => self.activity == MirrorActivity::Started,
            MirrorRole::Yielding => true,
            MirrorRole::Secondary => self.handover == Some(Handover::Wanted),
            MirrorRole::Promoting => false,
        }
    }

    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        self.synced.map(|synced| now_ms.saturating_sub(synced.taken_ms))
    }

    pub fn is_late(&self, now_ms: u64) -> bool {
        self.lag_ms(now_ms).is_some_and(|lag| lag > 3000 * u64::from(self.settings.interval_s) + LATE_AFTER_MS)
    }

    fn is_due(&self, now_ms: u64) -> bool {
        let awaits = self.checkpoint.is_some_and(|it| it.reached_ms.is_none() && it.at_ms <= now_ms);
        // A clock that was set back must not stop the mirror.
        let is_old = |taken_ms: u64| taken_ms.abs_diff(now_ms) >= 1000 * u64::from(self.settings.interval_s);
        awaits || self.synced.is_none_or(|synced| is_old(synced.taken_ms))
    }

    /// For a site that [`Self::calls`].
    pub fn duty(&self, other: &MirrorStanding, now_ms: u64) -> MirrorDuty {
        use MirrorRole::{Primary, Promoting, Secondary, Yielding};
        let is_wanted = other.handover == Some(Handover::Wanted) && other.term == self.term;
        let is_in_step = self.synced.is_some_and(|synced| other.synced == Some(synced.id));
        let is_close = is_in_step && self.lag_ms(now_ms).is_some_and(|lag| lag < YIELDS_WITHIN_MS);
        match (self.role, other.role) {
            (Primary, Secondary) if is_wanted && is_close => MirrorDuty::Yield,
            (Primary, Secondary) if is_wanted || !is_in_step || self.is_due(now_ms) => {
                MirrorDuty::Send { is_last: false }
            }
            (Yielding, Secondary) if is_wanted => MirrorDuty::Send { is_last: true },
            (Yielding, Secondary) => MirrorDuty::BecomePrimary,
            (Primary | Yielding, Primary | Yielding | Promoting) => {
                let is_later = self.term > other.term + u64::from(other.role == Promoting);
                MirrorDuty::Hindered(MirrorHindrance::TwoPrimaries { is_later })
            }
            (Secondary, Secondary) if other.handover == Some(Handover::Offered) && is_in_step => {
                MirrorDuty::BecomePrimary
            }
            (Secondary, Secondary) => MirrorDuty::Hindered(MirrorHindrance::NoPrimary),
            (Secondary, Primary) if other.term > self.term => MirrorDuty::GiveUp,
            (Secondary, Primary) if other.activity != MirrorActivity::Started => {
                MirrorDuty::Hindered(MirrorHindrance::NotStarted)
            }
            (Primary | Secondary | Promoting, _) => MirrorDuty::Rest,
        }
    }
}

impl MirrorHindrance {
    pub fn text(self, volume: &str, mirror: &Mirror) -> String {
        let (other, command) = (mirror.remote(), "mortar volume geo-replication");
        match self {
            Self::TwoPrimaries { is_later: true } => {
                format!("{other} is still a primary, and takes changes. Run there: {command} {} demote", other.volume)
            }
            Self::TwoPrimaries { is_later: false } => format!(
                "{other} has been promoted, and both sites take changes. Stop the applications here, and run: {command} {volume} demote"
            ),
            Self::NoPrimary => {
                format!("{other} is a secondary too. At the site that is to be written, run: {command} VOLUME promote")
            }
            Self::NotStarted => format!("{other} sends nothing. Run there: {command} {} start force", other.volume),
        }
    }
}

#[cfg(test)]
mod tests {
    use mortar_api::mirror::SyncedSnapshot;
    use proptest::prelude::*;

    use super::*;
    use crate::pool::mirror::{MirrorSite, MirrorStep};

    /// A site whose files are a count of the writes that they have.
    #[derive(Debug)]
    struct SimulatedSite {
        mirror: Mirror,
        writes: u64,
        /// What it has last heard of the other site, which may be outdated.
        heard: Option<MirrorStanding>,
        /// A snapshot on its way, with its writes and whether it is the last.
        sending: Option<(SyncedSnapshot, u64, bool)>,
    }

    #[derive(Debug, Clone, Copy)]
    enum SiteEvent {
        Write,
        Greet,
        Act,
        /// The snapshot arrives. With `false` the sender does not learn of it.
        Deliver(bool),
        Crash,
        /// A primary that yields takes changes again, also while its last snapshot is on its way.
        CallOff,
        Ask {
            wants_handover: bool,
        },
    }

    impl SimulatedSite {
        fn new(role: MirrorRole) -> Self {
            let (volume, volume_id, members, keys) = Default::default();
            let other = MirrorSite { volume, volume_id, members, keys };
            let mirror = Mirror::new(other, String::new(), Default::default(), role);
            Self {
                mirror: Mirror { activity: MirrorActivity::Started, ..mirror },
                writes: 0,
                heard: None,
                sending: None,
            }
        }

        fn take(&mut self, step: MirrorStep) -> bool {
            self.mirror.take(step, "v", true).is_ok()
        }

        fn act(&mut self, now_ms: u64) {
            let Some(heard) = self.heard.take().filter(|_| self.mirror.calls() && self.sending.is_none()) else {
                return;
            };
            match self.mirror.duty(&heard, now_ms) {
                MirrorDuty::Send { is_last } => {
                    let synced = SyncedSnapshot { id: Uuid::from_u128(now_ms.into()), taken_ms: now_ms };
                    self.sending = Some((synced, self.writes, is_last));
                }
                MirrorDuty::Yield => assert!(self.take(MirrorStep::Yield)),
                MirrorDuty::BecomePrimary => {
                    self.take(MirrorStep::BeginPromotion);
                    assert!(self.take(MirrorStep::EndPromotion));
                }
                MirrorDuty::GiveUp => {
                    assert!(self.take(MirrorStep::Demote { wants_handover: false, term: heard.term }));
                }
                MirrorDuty::Rest | MirrorDuty::Hindered(_) => {}
            }
        }

        fn deliver(&mut self, other: &mut Self, is_confirmed: bool) {
            let Some((synced, writes, is_last)) = self.sending.take() else { return };
            let (transfer, Mirror { term, settings, .. }) = (synced.id, self.mirror.clone());
            if other.take(MirrorStep::Claim { transfer, term, settings }) {
                assert!(
                    other.take(MirrorStep::Begin { transfer }) && other.take(MirrorStep::Arrive { transfer, synced })
                );
                other.writes = writes;
                assert!(!is_confirmed || self.take(MirrorStep::Confirm { synced, at_ms: 0, is_last }));
            }
        }
    }

    /// Returns whether a write was taken.
    fn happen(sites: &mut [SimulatedSite; 2], at: usize, event: SiteEvent, now_ms: u64) -> bool {
        let [site, other] = sites.get_disjoint_mut([at, 1 - at]).unwrap();
        match event {
            SiteEvent::Write if site.mirror.role == MirrorRole::Primary => {
                site.writes += 1;
                return true;
            }
            SiteEvent::Greet if site.mirror.calls() && site.sending.is_none() => {
                site.heard = Some(other.mirror.standing());
            }
            SiteEvent::Act => site.act(now_ms),
            SiteEvent::Deliver(is_confirmed) => site.deliver(other, is_confirmed),
            SiteEvent::Crash => (site.heard, site.sending) = (None, None),
            SiteEvent::CallOff if site.mirror.role == MirrorRole::Yielding => {
                site.heard = None;
                assert!(site.take(MirrorStep::EndPromotion));
            }
            SiteEvent::Ask { wants_handover } if site.mirror.role == MirrorRole::Secondary => {
                assert!(site.take(MirrorStep::Demote { wants_handover, term: other.mirror.term }));
            }
            _ => {}
        }
        false
    }

    fn event() -> impl Strategy<Value = SiteEvent> {
        prop_oneof![
            2 => Just(SiteEvent::Write),
            6 => Just(SiteEvent::Greet),
            6 => Just(SiteEvent::Act),
            6 => proptest::bool::weighted(0.8).prop_map(SiteEvent::Deliver),
            1 => Just(SiteEvent::Crash),
            1 => Just(SiteEvent::CallOff),
            1 => proptest::bool::weighted(0.8).prop_map(|wants_handover| SiteEvent::Ask { wants_handover }),
        ]
    }

    proptest! {
        #[test]
        fn a_handover_never_leaves_two_primaries_and_loses_no_write(
            events in proptest::collection::vec((0..2_usize, event()), 0..600),
        ) {
            let (mut sites, mut writes) = ([MirrorRole::Primary, MirrorRole::Secondary].map(SimulatedSite::new), 0);
            for (now, (at, event)) in (1..).zip(events) {
                writes += u64::from(happen(&mut sites, at, event, now * 1000));
                let primaries: Vec<_> = sites.iter().filter(|it| it.mirror.role == MirrorRole::Primary).collect();
                prop_assert!(primaries.len() < 2 && primaries.iter().all(|it| it.writes == writes), "{sites:#?}");
            }
        }
    }

    #[test]
    fn a_handover_that_the_primary_has_called_off_does_not_begin_again() {
        let mut sites = [MirrorRole::Primary, MirrorRole::Secondary].map(SimulatedSite::new);
        happen(&mut sites, 1, SiteEvent::Ask { wants_handover: true }, 0);
        assert!(sites[0].take(MirrorStep::Yield));
        happen(&mut sites, 0, SiteEvent::CallOff, 0);
        for now in 1..10 {
            for event in [SiteEvent::Greet, SiteEvent::Act, SiteEvent::Deliver(true)] {
                happen(&mut sites, 0, event, now * 1000);
                assert_eq!(sites[0].mirror.role, MirrorRole::Primary);
            }
        }
        assert_eq!(sites[1].mirror.handover, None);
    }

    #[test]
    fn a_secondary_that_asks_becomes_the_primary_and_is_then_followed() {
        let mut sites = [MirrorRole::Primary, MirrorRole::Secondary].map(SimulatedSite::new);
        happen(&mut sites, 1, SiteEvent::Ask { wants_handover: true }, 0);
        for now in 1..30 {
            for event in [SiteEvent::Write, SiteEvent::Greet, SiteEvent::Act, SiteEvent::Deliver(true)] {
                happen(&mut sites, now as usize % 2, event, now * 10_000);
            }
        }
        assert_eq!(sites.each_ref().map(|it| it.mirror.role), [MirrorRole::Secondary, MirrorRole::Primary]);
        assert_eq!(
            sites[0].mirror.standing(),
            MirrorStanding { role: MirrorRole::Secondary, ..sites[1].mirror.standing() }
        );
    }
}
