//! What is simulated: which bricks, which faults may meet.

use mortar_fakes::rng::Rng;
use mortar_logic::replicate::quorum::Quorum;

use crate::pair::Event;
use crate::plant::Plant;
use crate::rules::Rule;

/// How long faults happen.
pub(crate) const FAULTS_MS: u64 = 8_000;
/// After the faults: for connections to come back and for bricks to notice dead clients.
pub(crate) const RECOVERY_MS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// Two copies, no quorum: one brick, the same all the time, is struck.
    Replicate2,
    /// Two copies with the pool as their witness: any bricks, any links.
    Witness,
    /// Three copies, quorum auto: any bricks, any links.
    Replicate3,
    /// Two copies and an arbiter, quorum auto.
    Arbiter,
    /// Single bricks that come and go under distribute; any bricks, any links, clients and movers.
    Distribute,
    /// Two replica sets of two copies under distribute, with the pool as their witness or without: of each set one brick, the
    /// same all the time, is struck.
    TwoByTwo,
    /// Two replica sets of three copies, quorum auto: any bricks, any links.
    TwoByThree,
}

impl Scenario {
    pub const ALL: [Self; 7] = [
        Self::Replicate2,
        Self::Witness,
        Self::Replicate3,
        Self::Arbiter,
        Self::Distribute,
        Self::TwoByTwo,
        Self::TwoByThree,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicate2 => "replicate2",
            Self::Witness => "witness",
            Self::Replicate3 => "replicate3",
            Self::Arbiter => "arbiter",
            Self::Distribute => "distribute",
            Self::TwoByTwo => "2x2",
            Self::TwoByThree => "2x3",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scenario| scenario.name() == text)
    }

    /// The number of copies of a file.
    pub const fn bricks(self) -> usize {
        match self {
            Self::Distribute => 1,
            Self::Replicate2 | Self::Witness | Self::TwoByTwo => 2,
            Self::Replicate3 | Self::Arbiter | Self::TwoByThree => 3,
        }
    }

    /// The number of replica sets.
    pub const fn sets(self) -> usize {
        match self {
            Self::TwoByTwo | Self::TwoByThree => 2,
            Self::Replicate2 | Self::Witness | Self::Replicate3 | Self::Arbiter | Self::Distribute => 1,
        }
    }

    pub const fn arbiter(self) -> Option<usize> {
        match self {
            Self::Arbiter => Some(2),
            _ => None,
        }
    }

    pub const fn quorum(self) -> Quorum {
        match self {
            Self::Replicate2 | Self::Witness | Self::Distribute | Self::TwoByTwo => Quorum::None,
            Self::Replicate3 | Self::Arbiter | Self::TwoByThree => Quorum::Auto,
        }
    }
}

/// Everything that a run depends on.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub scenario: Scenario,
    pub seed: u64,
    /// Varies the delays of messages, and leaves what else the seed chooses.
    pub timing: u64,
    pub plant: Option<Plant>,
    /// Kinds of faults that may happen.
    pub faults: FaultSet,
    /// Operations of each actor; fewer when a failure is shrunk.
    pub operations: usize,
    /// All actors work on the contents of one file, without long pauses.
    pub contended: bool,
    /// Clients are mounts, with the caches of a mount and of its kernel, which rely on the bricks' promises.
    pub caches: bool,
    /// On each client, one more application appends to a log that all share, and another one writes many files in a row.
    pub busy: bool,
    /// On each client, one more application renames, links and removes the files that it has just made.
    pub drafts: bool,
    /// All clients but the first mount a directory that the first one has made a moment ago, and all work there.
    pub folders: bool,
    /// Clients send contended changes to the lead, which is the first brick of each replica set.
    pub leads: bool,
    /// Bricks keep no list of their last changes, like GlusterFS's.
    pub unlisted: bool,
    /// [`Scenario::TwoByTwo`] has no witness. Otherwise the seed decides.
    pub unwitnessed: bool,
    /// Clients run the pool's volfiles, and an admin changes the volume meanwhile.
    pub managed: bool,
    /// The volume has `features.shard`. Needs `managed`.
    pub sharded: bool,
    /// Calls wait and are repeated while no copy answers, as on a mount. Needs `rule`.
    pub patient: bool,
    /// Clients play this rule instead of the scenario's own work.
    pub rule: Option<Rule>,
    /// Writers fill a limit instead of the scenario's own work.
    pub quota: bool,
    /// Snapshots are cut while clients work. Needs `managed` and `caches`.
    pub snapshots: bool,
    pub with_text: bool,
}

impl Setup {
    /// Three copies, without faults or options.
    pub const PLAIN: Self = Self {
        scenario: Scenario::Replicate3,
        seed: 0,
        timing: 0,
        plant: None,
        faults: FaultSet::NONE,
        operations: 40,
        contended: false,
        caches: false,
        busy: false,
        drafts: false,
        folders: false,
        leads: false,
        unlisted: false,
        unwitnessed: false,
        managed: false,
        sharded: false,
        patient: false,
        rule: None,
        quota: false,
        snapshots: false,
        with_text: false,
    };

    /// The source of the messages' delays, from the one that the seed gives.
    pub(crate) const fn timed(&self, mut rng: Rng) -> Rng {
        if self.timing == 0 { rng } else { Rng::new(rng.next() ^ self.timing) }
    }

    /// The longest pause between the operations of an actor, chosen so that most of them meet faults.
    pub(crate) fn pause_ms(&self, if_contended: u64) -> u64 {
        let spread_over = match self.faults.pair {
            Some(_) => FAULTS_MS,
            None if self.contended => return if_contended,
            None => FAULTS_MS + RECOVERY_MS,
        };
        2 * spread_over / self.operations.max(1) as u64
    }

    /// The pool takes no snapshot while a volume grows or shrinks.
    pub(crate) const fn has_admin(&self) -> bool {
        self.managed && !self.snapshots
    }

    /// Why these choices do not go together.
    pub fn objection(&self) -> Option<&'static str> {
        let Self { scenario, faults, caches, rule, managed, patient, .. } = *self;
        let has_sets = scenario != Scenario::Distribute;
        let loses_unsynced = faults.cuts_power() || caches && faults.may_refuse();
        if (rule.is_some() || managed) && !has_sets {
            Some("--rule, --managed and --sharded need a scenario with replica sets")
        } else if self.quota && (!has_sets || scenario == Scenario::Witness || faults.cuts_power() || faults.pause) {
            Some(
                "--quota needs replica sets without a witness, and syncs nothing: leave out power-cut, blackout and pause",
            )
        } else if self.snapshots && (rule.is_some() || self.quota || faults.blackout) {
            Some("--snapshots has its own work, which syncs nothing: leave out --rule, --quota and blackout")
        } else if patient && rule.is_none() {
            Some("--patient needs --rule")
        } else if rule.is_some_and(|rule| !rule.syncs()) && loses_unsynced {
            Some("this rule syncs nothing: leave out power-cut and blackout, and with --caches also disk and pause")
        } else if faults.pause && matches!(rule, Some(Rule::Dotlock | Rule::Crowd)) {
            Some("a paused client keeps its lock file: leave out pause")
        } else {
            (faults.freeze && !has_sets).then_some("freeze needs a scenario with replica sets")
        }
    }
}

/// Which kinds of faults may happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FaultSet {
    pub kill: bool,
    pub power_cut: bool,
    pub partition: bool,
    pub disk: bool,
    pub spikes: bool,
    pub late_delivery: bool,
    /// Clients are paused.
    pub pause: bool,
    /// All bricks lose their power at the same moment.
    pub blackout: bool,
    /// No client reaches any brick.
    pub outage: bool,
    /// A lead makes a change and its reply is lost, so that the client sends the change again.
    pub lost_reply: bool,
    /// A brick that a partition cuts off from all clients is cut off from the other servers too.
    pub isolation: bool,
    /// A server is paused, with its lead and sometimes with a healer.
    pub freeze: bool,
    /// Only these two events happen, each once.
    pub pair: Option<[Event; 2]>,
}

impl FaultSet {
    pub const NONE: Self = Self {
        kill: false,
        power_cut: false,
        partition: false,
        disk: false,
        spikes: false,
        late_delivery: false,
        pause: false,
        blackout: false,
        outage: false,
        lost_reply: false,
        isolation: false,
        freeze: false,
        pair: None,
    };
    /// All faults that are not meant for leads.
    pub const ALL: Self = Self {
        kill: true,
        power_cut: true,
        partition: true,
        disk: true,
        spikes: true,
        late_delivery: true,
        pause: true,
        blackout: true,
        outage: true,
        lost_reply: false,
        isolation: false,
        freeze: false,
        pair: None,
    };

    pub const fn is_any(self) -> bool {
        self.may_lose_copies() || self.spikes || self.pause
    }

    /// Whether disks may forget what was not synced.
    pub const fn cuts_power(self) -> bool {
        self.power_cut || self.blackout
    }

    /// Whether these are two events that may only make patient calls wait. Those of disks, power and paused mounts can lose
    /// changes.
    pub const fn only_delay(self) -> bool {
        self.pair.is_some() && !(self.disk || self.cuts_power() || self.pause)
    }

    /// Whether a change may fail that its client has answered already: a disk refuses it, or others were served while the client stood
    /// still or before it was back after a blackout.
    pub const fn may_refuse(self) -> bool {
        self.disk || self.pause || self.may_lose_unsynced()
    }

    /// Whether fsync must be asked before a missing change counts as lost. After an outage, another host may be back first.
    pub const fn needs_syncs(self) -> bool {
        self.may_refuse() || self.outage
    }

    /// Whether all copies that have an unsynced change may lose their power. The next fsync must then fail.
    pub const fn may_lose_unsynced(self) -> bool {
        let takes_two = matches!(self.pair, Some([one, other]) if one.takes_a_copy() && other.takes_a_copy());
        self.blackout || self.power_cut && takes_two
    }

    /// Whether one client can lose a copy that another client still believes to be good.
    pub const fn may_lose_copies(self) -> bool {
        self.kill
            || self.cuts_power()
            || self.partition
            || self.disk
            || self.late_delivery
            || self.outage
            || self.lost_reply
            || self.freeze
    }

    /// From a list such as `kill,partition`; `all`, `none`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut set = Self::NONE;
        for word in text.split(',') {
            match word {
                "all" => {
                    set = Self { lost_reply: set.lost_reply, isolation: set.isolation, freeze: set.freeze, ..Self::ALL }
                }
                "none" => {}
                "kill" => set.kill = true,
                "power-cut" => set.power_cut = true,
                "partition" => set.partition = true,
                "disk" => set.disk = true,
                "spikes" => set.spikes = true,
                "late-delivery" => set.late_delivery = true,
                "pause" => set.pause = true,
                "blackout" => set.blackout = true,
                "outage" => set.outage = true,
                "lost-reply" => set.lost_reply = true,
                "isolation" => (set.partition, set.isolation) = (true, true),
                "freeze" => set.freeze = true,
                _ => return None,
            }
        }
        Some(set)
    }
}
