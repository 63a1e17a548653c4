//! Plans the growth of a volume onto new disks (ADR 37).
//!
//! The bricks of a volume on one disk share its size equally, and a replica set gets files in proportion to its smallest
//! brick. So the disks fill evenly if the number of bricks on each is in proportion to its size. A plan tries one size of
//! a brick after the other, and reaches those numbers by new sets and by moving bricks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use uuid::Uuid;

/// Each brick is a process, and each set is asked at every `mkdir` and listing.
pub const BRICKS_ON_A_DISK_MAX: usize = 16;
/// A plan with fewer sets is better, as long as it reaches this share of the largest size.
const ENOUGH: f64 = 0.95;
/// It must also reach this share of the largest gain, or one new disk among many could stay almost unused.
const ENOUGH_GAIN: f64 = 0.8;
/// A brick that moves is empty at first, so it moves only if its set has this many other copies.
const COPIES_LEFT_MIN: usize = 2;
/// No rebalance is needed if a smaller share of the files would move.
const EVEN: f64 = 0.02;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    pub host: Uuid,
    pub bytes_total: u64,
    pub bytes_free: u64,
    /// It has a folder in which further bricks can be made.
    pub has_folder: bool,
    /// The admin has named it. Bricks move only to such disks.
    pub is_named: bool,
}

impl Disk {
    pub const fn used(&self) -> u64 {
        self.bytes_total.saturating_sub(self.bytes_free)
    }
}

/// The index of each brick's disk.
pub type DiskSet = Vec<usize>;

/// A volume, with its disks and the new ones.
#[derive(Debug, Clone)]
pub struct Site {
    pub disks: Vec<Disk>,
    pub sets: Vec<DiskSet>,
    /// The last brick of each set is an arbiter.
    pub has_arbiters: bool,
    /// Snapshots keep a file that is rebalanced on its old bricks.
    pub has_snapshots: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The present sets, in which some bricks may have moved, and then the new ones.
    pub sets: Vec<DiskSet>,
    pub bytes_before: u64,
    pub bytes_after: u64,
    pub bytes_to_write: u64,
    pub needs_rebalance: bool,
    /// For each disk.
    pub used_after: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoPlan {
    /// No arrangement makes the volume larger.
    NoGain,
    /// This disk would have to take more than it has free.
    NoRoom { disk: usize },
}

pub fn bricks_on(sets: &[DiskSet], disk: usize) -> usize {
    sets.iter().flatten().filter(|it| **it == disk).count()
}

impl Site {
    /// # Errors
    /// If the new disks are of no use, or a disk would overflow.
    pub fn plan(&self) -> Result<Plan, NoPlan> {
        let mut sizes: Vec<u64> = self.disks.iter().map(|disk| disk.bytes_total).collect();
        sizes.sort_unstable();
        sizes.dedup();
        let brick_sizes =
            sizes.iter().flat_map(|size| (1..=BRICKS_ON_A_DISK_MAX).map(move |count| *size as f64 / count as f64));
        let mut counts: Vec<Vec<usize>> = brick_sizes.map(|size| self.counts_for(size)).collect();
        counts.sort_unstable();
        counts.dedup();
        let before = self.size(&self.sets);
        let arranged = counts.iter().map(|wanted| Draft::new(self, wanted).arrange());
        let larger: Vec<(u64, Vec<DiskSet>)> =
            arranged.map(|sets| (self.size(&sets), sets)).filter(|(size, _)| *size > before + before / 1000).collect();
        let gain = |size: u64| (size - before) as f64;
        let best = larger.iter().map(|(size, _)| *size).max().ok_or(NoPlan::NoGain)?;
        let good = larger
            .into_iter()
            .filter(|(size, _)| *size as f64 >= best as f64 * ENOUGH && gain(*size) >= gain(best) * ENOUGH_GAIN);
        let simplest = good.min_by_key(|(size, sets)| (sets.len(), Reverse(*size)));
        self.estimate(simplest.ok_or(NoPlan::NoGain)?.1)
    }

    fn data<'a>(&self, set: &'a [usize]) -> &'a [usize] {
        &set[..set.len() - usize::from(self.has_arbiters)]
    }

    fn has_only_arbiters(&self, disk: usize) -> bool {
        bricks_on(&self.sets, disk) > 0 && !self.sets.iter().any(|set| self.data(set).contains(&disk))
    }

    /// How many bricks of this size each disk should have.
    fn counts_for(&self, brick_bytes: f64) -> Vec<usize> {
        let count = |(at, disk): (usize, &Disk)| match disk.has_folder && !self.has_only_arbiters(at) {
            true => ((disk.bytes_total as f64 / brick_bytes).round() as usize).clamp(1, BRICKS_ON_A_DISK_MAX),
            false => bricks_on(&self.sets, at),
        };
        self.disks.iter().enumerate().map(count).collect()
    }

    /// For each set, the least share that one of its copies has of its disk's `bytes`.
    fn shares_of(&self, sets: &[DiskSet], bytes: fn(&Disk) -> u64) -> Vec<u64> {
        let counts: Vec<usize> = (0..self.disks.len()).map(|disk| bricks_on(sets, disk)).collect();
        let share = |disk: &usize| bytes(&self.disks[*disk]) / counts[*disk] as u64;
        sets.iter().map(|set| self.data(set).iter().map(share).min().unwrap_or(0)).collect()
    }

    fn size(&self, sets: &[DiskSet]) -> u64 {
        self.shares_of(sets, |disk| disk.bytes_total).iter().sum()
    }

    /// The part of the files that each set gets.
    fn parts(&self, sets: &[DiskSet]) -> Vec<f64> {
        let all = self.size(sets).max(1) as f64;
        self.shares_of(sets, |disk| disk.bytes_total).iter().map(|size| *size as f64 / all).collect()
    }

    fn estimate(&self, sets: Vec<DiskSet>) -> Result<Plan, NoPlan> {
        let held = self.shares_of(&self.sets, Disk::used);
        let (all, before, after) = (held.iter().sum::<u64>(), self.parts(&self.sets), self.parts(&sets));
        let shift = after.iter().enumerate().map(|(at, part)| (part - before.get(at).unwrap_or(&0.0)).max(0.0));
        let needs_rebalance = sets.len() > self.sets.len() || shift.sum::<f64>() > EVEN;
        let (mut written, mut freed) = (vec![0; self.disks.len()], vec![0; self.disks.len()]);
        // What a disk holds only between a move and the rebalance.
        let mut passing = vec![0; self.disks.len()];
        for (at, set) in sets.iter().enumerate() {
            let now = held.get(at).copied().unwrap_or(0);
            let then = if needs_rebalance { (all as f64 * after[at]) as u64 } else { now };
            let leaves = if self.has_snapshots { 0 } else { now.saturating_sub(then) };
            for (place, &disk) in self.data(set).iter().enumerate() {
                if let Some(old) = self.sets.get(at).map(|set| set[place]).filter(|old| *old != disk) {
                    written[disk] += now;
                    freed[old] += now;
                    passing[disk] += leaves;
                }
                written[disk] += then.saturating_sub(now);
                freed[disk] += leaves;
            }
        }
        let overflows = |at: &usize| written[*at] + passing[*at] > self.disks[*at].bytes_free + freed[*at];
        if let Some(disk) = (0..self.disks.len()).find(overflows) {
            return Err(NoPlan::NoRoom { disk });
        }
        let used_after = |(at, disk): (usize, &Disk)| (disk.used() + written[at]).saturating_sub(freed[at]);
        Ok(Plan {
            bytes_before: self.size(&self.sets),
            bytes_after: self.size(&sets),
            bytes_to_write: written.iter().sum(),
            used_after: self.disks.iter().enumerate().map(used_after).collect(),
            needs_rebalance,
            sets,
        })
    }
}

/// Sets on their way to wanted numbers of bricks.
struct Draft<'a> {
    site: &'a Site,
    sets: Vec<DiskSet>,
    /// How many more bricks each disk should get; negative if it has too many.
    lacks: Vec<isize>,
    /// The arbiters have disks of their own, which take as many as there are.
    are_arbiters_apart: bool,
}

impl<'a> Draft<'a> {
    fn new(site: &'a Site, wanted: &[usize]) -> Self {
        let lack = |(disk, count): (usize, &usize)| count.cast_signed() - bricks_on(&site.sets, disk).cast_signed();
        let are_arbiters_apart = (0..wanted.len()).any(|disk| site.has_only_arbiters(disk));
        Self { site, sets: site.sets.clone(), lacks: wanted.iter().enumerate().map(lack).collect(), are_arbiters_apart }
    }

    fn host(&self, disk: usize) -> Uuid {
        self.site.disks[disk].host
    }

    /// The bricks of a set that count towards the wanted numbers.
    fn width(&self) -> usize {
        self.sets[0].len() - usize::from(self.are_arbiters_apart)
    }

    fn arrange(mut self) -> Vec<DiskSet> {
        let may_move = self.site.data(&self.sets[0]).len() > COPIES_LEFT_MIN;
        let lacking: isize = self.lacks.iter().map(|lack| if may_move { *lack } else { (*lack).max(0) }).sum();
        let new_sets = lacking.max(0) / self.width().cast_signed();
        while may_move && let Some((set, place, to)) = self.next_move(new_sets) {
            let from = std::mem::replace(&mut self.sets[set][place], to);
            self.lacks[from] += 1;
            self.lacks[to] -= 1;
        }
        for _ in 0..new_sets {
            let Some(set) = self.next_set() else { break };
            set[..self.width()].iter().for_each(|disk| self.lacks[*disk] -= 1);
            self.sets.push(set);
        }
        self.sets
    }

    /// For each host that lacks bricks: how many, and its disk that lacks most.
    fn lacking_hosts(&self) -> BTreeMap<Uuid, (isize, usize)> {
        let mut hosts = BTreeMap::new();
        for (disk, lack) in self.lacks.iter().enumerate().filter(|(_, lack)| **lack > 0) {
            let (sum, most) = hosts.entry(self.host(disk)).or_insert((0, disk));
            *sum += lack;
            *most = if *lack > self.lacks[*most] { disk } else { *most };
        }
        hosts
    }

    /// A brick leaves a disk that has too many, or goes to a host that lacks more than the new sets can bring it.
    fn next_move(&self, new_sets: isize) -> Option<(usize, usize, usize)> {
        let hosts = self.lacking_hosts();
        let mut targets: Vec<usize> =
            (0..self.lacks.len()).filter(|to| self.lacks[*to] > 0 && self.site.disks[*to].is_named).collect();
        targets.sort_by_key(|to| Reverse(self.lacks[*to]));
        targets.into_iter().find_map(|to| {
            let may_leave = |&(set, place): &(usize, usize)| {
                let (bricks, from) = (&self.sets[set], self.sets[set][place]);
                let is_wanted = self.lacks[from] < 0 || hosts[&self.host(to)].0 > new_sets;
                let shares_host = |(other, disk): (usize, &usize)| other != place && self.host(*disk) == self.host(to);
                is_wanted
                    && from == self.site.sets[set][place]
                    && self.site.disks[from].has_folder
                    && !self.site.disks[from].is_named
                    && !bricks.iter().enumerate().any(shares_host)
                    && bricks_on(&self.sets, from) > 1
            };
            let places = (0..self.sets.len()).flat_map(|set| (0..self.width()).map(move |place| (set, place)));
            let (set, place) =
                places.filter(may_leave).min_by_key(|(set, place)| self.lacks[self.sets[*set][*place]])?;
            Some((set, place, to))
        })
    }

    /// A set on the hosts that lack most.
    fn next_set(&self) -> Option<DiskSet> {
        let mut hosts: Vec<(isize, usize)> = self.lacking_hosts().into_values().collect();
        hosts.sort_by_key(|(lack, disk)| (Reverse(*lack), *disk));
        let mut set: DiskSet = hosts.get(..self.width())?.iter().map(|(_, disk)| *disk).collect();
        let arbiters_on = |disk: &usize| self.sets.iter().filter(|set| set.last() == Some(disk)).count();
        if self.are_arbiters_apart {
            let is_free = |disk: &usize| set.iter().all(|it| self.host(*it) != self.host(*disk));
            let others = (0..self.lacks.len()).filter(|disk| self.site.disks[*disk].has_folder).filter(is_free);
            let arbiter = others.min_by_key(|disk| (!self.site.has_only_arbiters(*disk), arbiters_on(disk)))?;
            set.push(arbiter);
        } else if self.site.has_arbiters {
            set.sort_by_key(|disk| Reverse(arbiters_on(disk)));
        }
        Some(set)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZE: u64 = 1_200_000;

    fn disk(host: usize, bytes_total: u64, used: u64) -> Disk {
        Disk {
            host: Uuid::from_u128(host as u128),
            bytes_total,
            bytes_free: bytes_total - used,
            has_folder: true,
            is_named: used == 0,
        }
    }

    /// Half-full disks with the sets, in which each letter is a host, and one more host with an empty disk.
    fn site(sets: &str) -> Site {
        let sets: Vec<DiskSet> =
            sets.split(' ').map(|set| set.bytes().map(|host| usize::from(host - b'A')).collect()).collect();
        let hosts = sets.iter().flatten().max().unwrap() + 1;
        let disks = (0..=hosts).map(|host| disk(host, SIZE, if host < hosts { SIZE / 2 } else { 0 })).collect();
        Site { disks, sets, has_arbiters: false, has_snapshots: false }
    }

    fn letters(plan: &Plan) -> String {
        let of = |set: &DiskSet| set.iter().map(|disk| char::from(b'A' + *disk as u8)).collect::<String>();
        plan.sets.iter().map(of).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn pairs_grow_by_new_sets_only() {
        let three = site("AB").plan().unwrap();
        assert_eq!(letters(&three), "AB CA BC");
        assert_eq!((three.bytes_before, three.bytes_after), (SIZE, SIZE * 3 / 2));
        assert!(three.used_after.iter().all(|used| used.abs_diff(SIZE / 3) < 9), "{three:?}");
        assert_eq!(letters(&site("AB CA BC").plan().unwrap()), "AB CA BC DA DB CD");
        assert_eq!(letters(&site("AB CD").plan().unwrap()), "AB CD EA BC DE");
    }

    #[test]
    fn whole_bricks_move_where_two_copies_stay_and_no_more_than_the_new_disk_holds_is_written() {
        let plan = site("ABC ABC ABC ABC").plan().unwrap();
        assert_eq!((letters(&plan).as_str(), plan.needs_rebalance), ("DBC ADC ABD ABC", false));
        assert_eq!((plan.bytes_to_write, plan.used_after), (SIZE * 3 / 8, vec![SIZE * 3 / 8; 4]));
    }

    #[test]
    fn a_growth_that_was_stopped_can_be_planned_again() {
        let mut site = site("DBC ABC ABC ABC");
        site.disks.pop();
        site.disks[3].is_named = true;
        assert_eq!(letters(&site.plan().unwrap()), "DBC ADC ABD ABC");
    }

    #[test]
    fn equal_hosts_stay_equally_full_through_many_growths() {
        for first in ["A", "AB", "ABC"] {
            let mut sets = first.to_owned();
            for _ in 0..6 {
                let site = site(&sets);
                let plan = site.plan().unwrap();
                assert!(
                    plan.bytes_after.abs_diff(SIZE * site.disks.len() as u64 / first.len() as u64) < 99,
                    "{plan:?}"
                );
                sets = letters(&plan);
            }
        }
    }

    #[test]
    fn arbiters_stay_on_their_small_disk() {
        let mut site = Site { has_arbiters: true, ..site("ABC") };
        site.disks[2] = disk(2, SIZE / 100, 0);
        assert_eq!(letters(&site.plan().unwrap()), "ABC DAC BDC");
    }

    #[test]
    fn a_second_disk_of_one_host_of_a_pair_gains_nothing() {
        let mut site = site("AB");
        site.disks[2].host = site.disks[0].host;
        assert_eq!(site.plan(), Err(NoPlan::NoGain));
    }

    #[test]
    fn full_disks_can_grow_unless_snapshots_keep_what_leaves() {
        let mut site = site("AB");
        site.disks[..2].iter_mut().for_each(|disk| disk.bytes_free = SIZE / 20);
        assert!(site.plan().is_ok());
        assert_eq!(Site { has_snapshots: true, ..site }.plan(), Err(NoPlan::NoRoom { disk: 0 }));
    }

    proptest! {
        #[test]
        fn no_set_gets_two_bricks_on_a_host_and_no_pair_loses_a_copy(
            sets in prop::sample::select(vec!["A B", "AB", "AB AB CD", "ABC", "ABC ABC DEF", "ABC BCA CAB", "ABCD ABCD"]),
            sizes in prop::collection::vec(1..5_u64, 9),
            new_hosts in prop::collection::vec(0..8_usize, 1..3),
            has_arbiters: bool,
        ) {
            let mut site = site(sets);
            site.has_arbiters = has_arbiters && site.sets[0].len() == 3;
            site.disks.pop();
            site.disks.extend(new_hosts.into_iter().map(|host| disk(host, SIZE, 0)));
            for (disk, size) in site.disks.iter_mut().zip(sizes) {
                (disk.bytes_total, disk.bytes_free) = (size * SIZE, size * SIZE);
            }
            let Ok(plan) = site.plan() else { return Ok(()) };
            prop_assert!(plan.bytes_after > plan.bytes_before);
            for set in &plan.sets {
                let hosts: std::collections::BTreeSet<_> = set.iter().map(|disk| site.disks[*disk].host).collect();
                prop_assert_eq!(hosts.len(), site.sets[0].len());
            }
            prop_assert!(site.data(&site.sets[0]).len() > 2 || plan.sets.starts_with(&site.sets));
        }
    }
}
