//! The ledger against a tree in memory, and the shares against bricks and rounds that fail.

use std::collections::BTreeMap;

use mortar_api::quota::{Collected, LimitId, Subject, Unit};
use mortar_types::Gfid;
use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;
const LIMIT: LimitId = LimitId { subject: folder(Gfid::ROOT), unit: Unit::Bytes };

fn terms(sets: usize, hard: u64) -> QuotaTerms {
    let limits = BTreeMap::from([(LIMIT, Bounds { hard, soft: hard })]);
    QuotaTerms { sets, is_arbiter: false, deems_statfs: true, limits }
}

fn gfid(number: u8) -> Gfid {
    if number == 0 { Gfid::ROOT } else { Gfid([number; 16]) }
}

fn directory(number: u8) -> Entry {
    Entry::Directory { gfid: gfid(number), number: number.into() }
}

fn place(directory: u8, name: u8) -> (Gfid, NameKey) {
    (gfid(directory), NameKey::of(&[name]))
}

/// A brick whose root holds one file, and that has counted it.
struct Brick {
    accounts: QuotaAccounts,
    bytes: u64,
    stored: String,
}

impl Brick {
    fn start(terms: QuotaTerms, bytes: u64, stored: String) -> Self {
        let mut accounts = QuotaAccounts::new(terms, &stored);
        assert_eq!(accounts.ledger.begin_listing(), Some(Gfid::ROOT));
        accounts.ledger.see(place(0, 0), Entry::File(Tally::file(bytes), Owner::default()));
        accounts.ledger.end_listing(Gfid::ROOT);
        Self { accounts, bytes, stored }
    }

    fn resize(&mut self, bytes: u64, by_client: bool) {
        let entries =
            [std::mem::replace(&mut self.bytes, bytes), bytes].map(|it| Entry::File(Tally::file(it), Owner::default()));
        self.accounts.record(place(0, 0), entries, false, by_client);
    }

    fn append(&mut self, bytes: u64, asker: Asker, wish: &mut Wish) -> Result<Notice, Denial> {
        let gain = Tally::file(bytes) - Tally::file(0);
        let admission =
            self.accounts.admit(&Demand { asker, places: vec![Gfid::ROOT], gain, ..Demand::default() }, wish)?;
        self.resize(self.bytes + bytes, true);
        self.accounts.release(&admission);
        Ok(admission.notice)
    }
}

/// Replica sets of one brick each.
struct Volume {
    bricks: Vec<Brick>,
    ballot: u64,
}

impl Volume {
    fn new(sets: usize, hard: u64) -> Self {
        let bricks = (0..sets).map(|_| Brick::start(terms(sets, hard), 0, String::new())).collect();
        let mut volume = Self { bricks, ballot: 0 };
        volume.round(u8::MAX, u8::MAX);
        volume
    }

    /// `collects` and `grants` have a bit for each brick that gets the message.
    fn round(&mut self, collects: u8, grants: u8) {
        self.ballot += 1;
        let collect = |(at, brick): (usize, &mut Brick)| {
            let collected = (collects >> at & 1 == 1).then(|| brick.accounts.collect(self.ballot, LIMIT).0).flatten();
            brick.stored = brick.accounts.to_store().unwrap_or_default();
            Vec::<Collected>::from_iter(collected)
        };
        let shares = round::share(&self.bricks.iter_mut().enumerate().map(collect).collect::<Vec<_>>());
        for (at, brick) in self.bricks.iter_mut().enumerate().filter(|(at, _)| grants >> at & 1 == 1) {
            brick.accounts.grant(self.ballot, LIMIT, shares[at]);
            brick.stored = brick.accounts.to_store().unwrap_or_default();
        }
    }

    /// Appends on one set, with the rounds that it needs among the sets that are `present`.
    fn append(&mut self, at: usize, bytes: u64, asker: Asker, present: u8) -> Result<Notice, Denial> {
        let mut wish = Wish::default();
        loop {
            match self.bricks[at].append(bytes, asker, &mut wish) {
                Err(Denial::Wait) if present >> at & 1 == 1 => self.round(present, present),
                Err(Denial::Wait) => self.bricks[at].accounts.go_on_alone(&mut wish),
                ended => return ended,
            }
        }
    }

    fn fill(&mut self, at: usize, present: u8) {
        while self.append(at, 128 << 10, Asker::Client, present).is_ok() {}
    }

    fn bytes(&self) -> u64 {
        self.bricks.iter().map(|brick| brick.bytes).sum()
    }
}

#[test]
fn one_set_gets_the_whole_limit_in_few_rounds() {
    let mut volume = Volume::new(3, 1024 * MIB);
    volume.fill(1, 0b111);
    assert_eq!(volume.bytes(), 1024 * MIB);
    assert!(volume.ballot < 30, "{} rounds", volume.ballot);
}

#[test]
fn a_set_that_is_away_keeps_its_share_through_a_restart() {
    let mut volume = Volume::new(3, 30 * MIB);
    volume.fill(0, 0b011);
    assert_eq!(volume.bytes(), 20 * MIB);
    volume.bricks[2] = Brick::start(terms(3, 30 * MIB), 0, volume.bricks[2].stored.clone());
    volume.fill(2, 0);
    assert_eq!(volume.bytes(), 30 * MIB);
}

#[test]
fn a_copy_whose_daemon_is_silent_defers_and_then_needs_a_round() {
    let mut brick = Volume::new(2, 1024 * MIB).bricks.remove(0);
    let append = |brick: &mut Brick, asker| brick.append(MIB, asker, &mut Wish::default()).map(drop);
    brick.accounts.note_silence(true);
    let ends = [Asker::OfCopies, Asker::Follower, Asker::Client].map(|asker| append(&mut brick, asker));
    assert_eq!(ends, [Err(Denial::Defers(1)), Ok(()), Ok(())]);
    brick.accounts.note_silence(false);
    assert_eq!(append(&mut brick, Asker::OfCopies), Err(Denial::Wait));
}

#[test]
fn writes_to_a_file_with_many_names_are_not_answered_early() {
    let mut brick = Volume::new(1, 1024 * MIB).bricks.remove(0);
    let mut is_near = |names| {
        let demand = Demand { places: vec![Gfid::ROOT; names], ..Demand::default() };
        brick.accounts.admit(&demand, &mut Wish::default()).unwrap().notice == Notice::Near
    };
    assert_eq!([is_near(2), is_near(3)], [false, true]);
}

#[test]
fn a_file_that_moves_to_another_set_frees_no_room() {
    let mut volume = Volume::new(2, 20 * MIB);
    volume.fill(0, 0b11);
    volume.bricks[1].resize(10 * MIB, false);
    volume.bricks[0].resize(10 * MIB, false);
    volume.fill(0, 0b11);
    assert_eq!(volume.bytes(), 20 * MIB);
}

#[test]
fn mounts_are_recalled_while_their_queues_still_fit() {
    for sets in [1, 4] {
        let mut volume = Volume::new(sets, 400 * MIB);
        volume.bricks.iter_mut().for_each(|brick| _ = brick.accounts.take_recall());
        let far = |notice| matches!(notice, Ok(Notice::Far(_)));
        let last = (0..).map(|turn| turn % sets).find(|at| !far(volume.append(*at, MIB, Asker::Answered, 0b1111)));
        assert!((310 * MIB..=340 * MIB).contains(&volume.bytes()), "{sets}: {}", volume.bytes() / MIB);
        assert!(volume.bricks[last.unwrap()].accounts.take_recall());
    }
}

#[test]
fn an_answered_change_has_a_grace_that_ends() {
    let mut volume = Volume::new(2, 20 * MIB);
    while volume.append(0, MIB, Asker::Answered, 0b11).is_ok() {}
    assert_eq!(volume.bytes(), 36 * MIB);
}

#[test]
fn a_lowered_limit_holds_at_once() {
    let mut volume = Volume::new(2, 1024 * MIB);
    volume.bricks.iter_mut().for_each(|brick| brick.accounts.change_terms(terms(2, 10 * MIB)));
    (0..2).for_each(|at| volume.fill(at, 0b11));
    assert_eq!(volume.bytes(), 10 * MIB);
}

#[test]
fn limits_are_read_as_they_are_printed() {
    let subjects = [LIMIT.subject, Subject::User(7), Subject::Group(8)];
    let limits = BTreeMap::from(subjects.map(|subject| (LimitId { subject, ..LIMIT }, Bounds { hard: 77, soft: 5 })));
    assert_eq!(QuotaTerms::parse_limits(&QuotaTerms::print_limits(limits.clone().into_iter())), Some(limits));
    assert_eq!(QuotaTerms::parse_limits("00000000-0000-0000-0000-000000000001:bytes:1"), None);
}

#[derive(Clone, Debug)]
enum Event {
    Append { at: usize, blocks: u64, present: u8 },
    Free { at: usize },
    Move { from: usize, to: usize },
    BrokenRound { collects: u8, grants: u8 },
    Restart { at: usize },
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => (0..3_usize, 1..2048_u64, 0..8_u8).prop_map(|(at, blocks, present)| Event::Append { at, blocks, present }),
        1 => (0..3_usize).prop_map(|at| Event::Free { at }),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Event::Move { from, to }),
        1 => (0..8_u8, 0..8_u8).prop_map(|(collects, grants)| Event::BrokenRound { collects, grants }),
        1 => (0..3_usize).prop_map(|at| Event::Restart { at }),
    ]
}

/// A directory and a name in it, with what that led to and leads to now.
type Record = ((u8, u8), [Entry; 2]);

/// Directories with up to four names each, changed while they are counted.
#[derive(Default)]
struct Disk {
    ledger: Ledger,
    names: BTreeMap<(u8, u8), Entry>,
    /// Changes that are on the disk and not recorded: their tickets, and what they record.
    under_way: Vec<(ChangeTicket, Vec<Record>)>,
    /// The listing: its directory, the next name, and what it has read of the one before.
    listing: Option<(u8, u8, Entry)>,
}

impl Disk {
    fn at(&self, name: (u8, u8)) -> Entry {
        self.names.get(&name).copied().unwrap_or(Entry::Nothing)
    }

    fn below(&self, number: u8) -> Vec<u8> {
        let inside = (0..4).filter_map(|name| match self.at((number, name)) {
            Entry::Directory { number, .. } => Some(self.below(number as u8)),
            _ => None,
        });
        inside.flatten().chain([number]).collect()
    }

    fn total(&self, number: u8) -> Tally {
        let files = |directory| (0..4).map(move |name| self.at((directory, name)));
        let own = |directory| {
            files(directory)
                .fold(Tally::DIRECTORY, |sum, it| if let Entry::File(file, _) = it { sum + file } else { sum })
        };
        self.below(number).into_iter().fold(Tally::NOTHING, |sum, directory| sum + own(directory))
    }

    /// Makes, resizes, removes or moves something, unless a change under way holds the lock of the directory.
    fn change(&mut self, (from, to): ((u8, u8), (u8, u8)), kind: u8, fresh: u8) {
        let all = self.below(0);
        let [from, to] = [from, to].map(|(directory, name)| (all[usize::from(directory) % all.len()], name));
        let is_locked = |number| self.under_way.iter().flat_map(|(_, records)| records).any(|(at, _)| at.0 == number);
        let (was, inside) = match self.at(from) {
            was @ Entry::Directory { number, .. } => (was, self.below(number as u8)),
            was => (was, Vec::new()),
        };
        if is_locked(from.0) || is_locked(to.0) {
            return;
        }
        let records = match (kind, was) {
            (0, Entry::Nothing) => vec![(from, [was, directory(fresh)])],
            (1, Entry::Nothing | Entry::File(..)) => {
                vec![(
                    from,
                    [was, Entry::File(Tally::file(u64::from(fresh) * 99), Owner { uid: u32::from(fresh) % 3, gid: 0 })],
                )]
            }
            (2, _) => vec![(from, [was, Entry::Nothing])],
            (3.., _) if self.at(to) == Entry::Nothing && !inside.contains(&to.0) && from != to => {
                let left = if inside.is_empty() { was } else { Entry::Nothing };
                vec![(to, [Entry::Nothing, was]), (from, [left, Entry::Nothing])]
            }
            _ => return,
        };
        records.iter().for_each(|(name, [_, now])| _ = self.names.insert(*name, *now));
        self.under_way.push((self.ledger.begin(), records));
    }

    fn record(&mut self, which: usize) {
        let (ticket, records) = self.under_way.remove(which);
        let is_new = records.len() == 1;
        for ((directory, name), entries) in records {
            self.ledger.record(place(directory, name), entries, is_new, &mut |_, _| ());
        }
        self.ledger.end(ticket);
    }

    /// One step of the count. Returns false if there is nothing to do.
    fn count(&mut self) -> bool {
        self.listing = match self.listing {
            None => match self.ledger.begin_listing() {
                Some(directory) => Some(if directory.is_root() { 0 } else { directory.0[0] }),
                None => return false,
            }
            .map(|number| (number, 0, self.at((number, 0)))),
            Some((number, 4, _)) => {
                self.ledger.end_listing(gfid(number));
                None
            }
            Some((number, name, read)) => {
                self.ledger.see(place(number, name), read);
                Some((number, name + 1, self.at((number, name + 1))))
            }
        };
        true
    }
}

proptest! {
    #[test]
    fn the_sets_together_keep_a_limit_and_can_fill_it(events in prop::collection::vec(event(), 1..200)) {
        let hard = 20 * MIB;
        let mut volume = Volume::new(3, hard);
        for event in events {
            match event {
                Event::Append { at, blocks, present } => _ = volume.append(at, blocks * 512, Asker::Client, present),
                Event::Free { at } => volume.bricks[at].resize(0, true),
                Event::Move { from, to } => {
                    let moved = volume.bricks[from].bytes;
                    volume.bricks[from].resize(0, false);
                    let brick = &mut volume.bricks[to];
                    brick.resize(brick.bytes + moved, false);
                    volume.bricks.iter_mut().for_each(|it| it.stored = it.accounts.to_store().unwrap());
                }
                Event::BrokenRound { collects, grants } => volume.round(collects, grants),
                Event::Restart { at } => {
                    let brick = &mut volume.bricks[at];
                    *brick = Brick::start(terms(3, hard), brick.bytes, brick.stored.clone());
                }
            }
            prop_assert!(volume.bytes() <= hard + MIB, "{} KiB", volume.bytes() >> 10);
        }
        volume.fill(0, 0b111);
        prop_assert!((hard * 99 / 100..=hard + MIB).contains(&volume.bytes()), "{} KiB", volume.bytes() >> 10);
    }

    #[test]
    fn a_count_beside_changes_ends_with_the_right_sums(
        before in 0..60_usize,
        steps in prop::collection::vec((0..8_u8, ((0..9_u8, 0..4_u8), (0..9_u8, 0..4_u8)), 0..5_u8), 1..250),
    ) {
        let mut disk = Disk::default();
        for (fresh, (what, names, kind)) in (1..=u8::MAX).zip(steps) {
            match what {
                _ if usize::from(fresh) <= before => {
                    disk.change(names, kind % 2, fresh);
                    (disk.ledger, disk.under_way) = Default::default();
                }
                0..3 => disk.change(names, kind, fresh),
                3..5 if !disk.under_way.is_empty() => disk.record(usize::from(kind) % disk.under_way.len()),
                _ => _ = disk.count(),
            }
        }
        while !disk.under_way.is_empty() {
            disk.record(0);
        }
        while disk.count() {}
        if disk.ledger.is_in_doubt() {
            disk.ledger.count_again();
            while disk.count() {}
        }
        for number in disk.below(0) {
            prop_assert_eq!(disk.ledger.total(gfid(number)), Some(disk.total(number)), "directory {}", number);
        }
        for uid in 0..3 {
            let entries = disk.below(0).into_iter().flat_map(|directory| (0..4).map(move |name| (directory, name)));
            let owned = entries.map(|name| match disk.at(name) {
                Entry::File(file, owner) if owner.uid == uid => file.used().bytes,
                _ => 0,
            });
            prop_assert_eq!(disk.ledger.total_of(Subject::User(uid)).map(|it| it.used().bytes), Some(owned.sum()));
        }
    }
}
