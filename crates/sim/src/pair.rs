//! Runs in which exactly two events meet.

use mortar_fakes::rng::Rng;

use crate::rules::Rule;
use crate::scenario::{FaultSet, Scenario, Setup};

/// Something that happens once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Event {
    KillBrick,
    PowerCut,
    CutServer,
    CutPath,
    PauseServer,
    SickDisk,
    StalledDisk,
    /// Or a mover, where there are some.
    KillMount,
    PauseMount,
    Blackout,
    Outage,
    /// The admin's work on a managed volume.
    Admin,
    /// A brick starts empty and is filled. Only [`draw_with_new_disk`] has it, so that pinned seeds keep their runs.
    NewDisk,
    /// A server and a client reach only each other, as with a mount on that server. Only [`draw_with_cut_site`] has it.
    CutSite,
    /// A brick is down until the pool has replaced it, or has refused for a while. Only [`draw_with_spare`] has it.
    LostBrick,
}

impl Event {
    pub const ALL: [Self; 12] = [
        Self::KillBrick,
        Self::PowerCut,
        Self::CutServer,
        Self::CutPath,
        Self::PauseServer,
        Self::SickDisk,
        Self::StalledDisk,
        Self::KillMount,
        Self::PauseMount,
        Self::Blackout,
        Self::Outage,
        Self::Admin,
    ];

    /// Whether clients may have to go on without a copy.
    pub(crate) const fn takes_a_copy(self) -> bool {
        !matches!(self, Self::StalledDisk | Self::KillMount | Self::PauseMount | Self::Admin)
    }

    /// Adds the kind of fault by which the checks know what this event may cause.
    const fn added_to(self, set: FaultSet) -> FaultSet {
        match self {
            Self::KillBrick | Self::KillMount | Self::NewDisk | Self::LostBrick => FaultSet { kill: true, ..set },
            Self::PowerCut => FaultSet { power_cut: true, ..set },
            Self::CutServer | Self::CutPath | Self::CutSite => FaultSet { partition: true, isolation: true, ..set },
            Self::PauseServer => FaultSet { freeze: true, ..set },
            Self::SickDisk | Self::StalledDisk => FaultSet { disk: true, ..set },
            Self::PauseMount => FaultSet { pause: true, ..set },
            Self::Blackout => FaultSet { blackout: true, ..set },
            Self::Outage => FaultSet { outage: true, ..set },
            Self::Admin => set,
        }
    }
}

/// The volume, the work and the two events of a seed.
pub fn draw(seed: u64) -> Setup {
    let mut rng = Rng::new(!seed);
    let pair = [(); 2].map(|()| Event::ALL[rng.index(Event::ALL.len())]);
    draw_for(pair, seed, rng)
}

/// As [`draw`], with [`Event::NewDisk`] as one of the events.
pub fn draw_with_new_disk(seed: u64) -> Setup {
    draw_with(Event::NewDisk, seed)
}

/// As [`draw`], with [`Event::CutSite`] as one of the events.
pub fn draw_with_cut_site(seed: u64) -> Setup {
    draw_with(Event::CutSite, seed)
}

/// As [`draw`], with [`Event::LostBrick`] as one of the events.
pub fn draw_with_spare(seed: u64) -> Setup {
    draw_with(Event::LostBrick, seed)
}

fn draw_with(event: Event, seed: u64) -> Setup {
    let mut rng = Rng::new(!seed);
    let other = Event::ALL[rng.index(Event::ALL.len())];
    let pair = if rng.chance(70) { [event, other] } else { [other, event] };
    draw_for(pair, seed, rng)
}

/// As [`draw`], on two replica sets of two copies without a witness: the main use case after its growth.
pub fn draw_without_witness(seed: u64) -> Setup {
    let mut rng = Rng::new(!seed);
    loop {
        // Growth and shrinking are what one set lacks.
        let first = if rng.chance(40) { Event::Admin } else { Event::ALL[rng.index(Event::ALL.len())] };
        let pair = [first, Event::ALL[rng.index(Event::ALL.len())]];
        let setup = Setup { unwitnessed: true, ..draw_for(pair, seed, rng.fork()) };
        if setup.scenario == Scenario::TwoByTwo && is_promised(&setup, pair) {
            return setup;
        }
    }
}

fn draw_for(pair: [Event; 2], seed: u64, mut rng: Rng) -> Setup {
    let faults = FaultSet { pair: Some(pair), ..pair[0].added_to(pair[1].added_to(FaultSet::NONE)) };
    loop {
        let scenario = Scenario::ALL[rng.index(Scenario::ALL.len())];
        let rule = rng.chance(40).then(|| Rule::ALL[rng.index(Rule::ALL.len() - 1)]);
        // The two rules that sync share one draw.
        let rule = rule.map(|rule| if rule.syncs() && seed.is_multiple_of(2) { Rule::Spool } else { rule });
        let has_admin = pair.contains(&Event::Admin);
        // The admin would also resize a volume of several sets, which is a third event.
        let sharded = rng.chance(15) && (has_admin || scenario.sets() == 1);
        let setup = Setup {
            scenario,
            seed,
            faults: FaultSet { late_delivery: faults.partition && rng.chance(50), ..faults },
            operations: 16,
            contended: scenario.sets() == 1 && rng.chance(20),
            // Without promises, only an open or a lock shows the new size of a sharded file.
            caches: rng.chance(60) || sharded,
            busy: rng.chance(30),
            leads: rng.chance(70),
            managed: has_admin || sharded,
            sharded,
            patient: rule.is_some() && rng.chance(50),
            rule,
            ..Setup::PLAIN
        };
        if setup.objection().is_none() && is_promised(&setup, pair) {
            return setup;
        }
    }
}

fn is_promised(setup: &Setup, pair: [Event; 2]) -> bool {
    let takes_both_copies = |event: &Event| matches!(event, Event::Blackout | Event::Outage | Event::PauseMount);
    let is_harmless = |event: &Event| matches!(event, Event::KillMount | Event::Admin);
    // Two members without a third must not lose their copies in turn.
    let has_third = setup.scenario != Scenario::Replicate2 && !setup.unwitnessed;
    let survives = setup.scenario != Scenario::Distribute
        && (has_third || !pair.contains(&Event::CutSite) && !pair.contains(&Event::LostBrick))
        && (has_third || !pair.iter().any(takes_both_copies) || pair.iter().any(is_harmless));
    // The other rules wait for the processes of a dead mount.
    let outlives_a_mount = setup.rule.is_none_or(Rule::syncs) && !setup.patient;
    survives && (outlives_a_mount || !pair.contains(&Event::KillMount))
}
