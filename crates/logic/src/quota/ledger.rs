//! What is in each directory of a brick, and below it.
//!
//! Changes adjust the sums, and a count runs beside them, directory by directory. While a directory is listed, each
//! change also states what its name holds now, which overrides what the listing saw. The listing becomes the directory's
//! sum only when all changes have ended that began before its end: it may have seen their effect already.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::{Add, Neg, Sub};

use mortar_api::quota::{FolderUse, Subject, Unit};
use mortar_types::Gfid;

use super::folder;

/// A file's length counts in units of this many bytes.
const BLOCK_BYTES: u64 = 512;

/// Sums, or a difference of sums.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Tally {
    bytes: i128,
    files: i64,
    directories: i64,
    /// Directories that have never been listed.
    uncounted: i64,
}

impl Tally {
    pub const NOTHING: Self = Self { bytes: 0, files: 0, directories: 0, uncounted: 0 };
    pub const DIRECTORY: Self = Self { directories: 1, ..Self::NOTHING };
    pub(super) const UNCOUNTED: Self = Self { uncounted: 1, ..Self::NOTHING };

    /// One name of a file of this length.
    pub const fn file(length: u64) -> Self {
        Self { bytes: length.div_ceil(BLOCK_BYTES) as i128 * BLOCK_BYTES as i128, files: 1, ..Self::NOTHING }
    }

    /// The room that this set's part of a directory needs if its client asks for `asked`. Every set has all directories,
    /// so they need room only where they are asked for.
    #[must_use]
    pub fn at_least(self, asked: FolderUse) -> Self {
        let [files, directories] = [asked.files, asked.directories].map(|it| i64::try_from(it).unwrap_or(i64::MAX));
        Self { bytes: self.bytes.max(asked.bytes.into()), files: self.files.max(files), directories, ..self }
    }

    pub(super) const fn of(&self, unit: Unit) -> i128 {
        match unit {
            Unit::Bytes => self.bytes,
            Unit::Objects => self.files as i128 + self.directories as i128,
        }
    }

    /// The part of [`Self::of`] that every replica set has.
    pub(super) const fn common(&self, unit: Unit) -> i128 {
        match unit {
            Unit::Bytes => 0,
            Unit::Objects => self.directories as i128,
        }
    }

    pub const fn is_counted(&self) -> bool {
        self.uncounted == 0
    }

    pub fn used(&self) -> FolderUse {
        let [bytes, files, directories] = [self.bytes, self.files.into(), self.directories.into()].map(amount);
        FolderUse { bytes, files, directories }
    }
}

/// The nearest amount that the API can express.
pub(super) fn amount(signed: i128) -> u64 {
    u64::try_from(signed.max(0)).unwrap_or(u64::MAX)
}

impl Add for Tally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            files: self.files + other.files,
            directories: self.directories + other.directories,
            uncounted: self.uncounted + other.uncounted,
        }
    }
}

impl Neg for Tally {
    type Output = Self;

    fn neg(self) -> Self {
        Self { bytes: -self.bytes, files: -self.files, directories: -self.directories, uncounted: -self.uncounted }
    }
}

impl Sub for Tally {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self + -other
    }
}

/// Whom a file belongs to.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

impl Owner {
    pub(super) const fn subjects(self) -> [Subject; 2] {
        [Subject::User(self.uid), Subject::Group(self.gid)]
    }
}

/// What a name leads to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    Nothing,
    File(Tally, Owner),
    /// `number`: of the inode on the brick's file system. During a heal, two directories may have one gfid.
    Directory {
        gfid: Gfid,
        number: u64,
    },
}

/// The hash of a name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct NameKey(u64);

impl NameKey {
    pub fn of(name: &[u8]) -> Self {
        Self(xxhash_rust::xxh64::xxh64(name, 0))
    }
}

/// A change that has begun and is not recorded yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChangeTicket(u64);

/// Is told what each folder, user and group gains by a change.
pub(super) type Gains<'a> = &'a mut dyn FnMut(Subject, Tally);

#[derive(Debug)]
struct DirectoryRow {
    /// The root is its own parent.
    parent: Gfid,
    number: u64,
    /// The directory and its files.
    own: Tally,
    /// `own`, and the totals of its subdirectories.
    total: Tally,
    /// The bytes of `own` by owner, sorted, and without zeroes.
    owned: Vec<(Owner, i128)>,
}

#[derive(Default, Debug)]
struct Listing {
    seen: HashMap<NameKey, Entry>,
    /// Once all names are read: the first ticket that was given out after that.
    ended_at: Option<ChangeTicket>,
}

/// See the module's description. Every row's parent has a row.
#[derive(Debug)]
pub struct Ledger {
    rows: HashMap<Gfid, DirectoryRow>,
    /// Pairs of a parent and a subdirectory.
    children: BTreeSet<(Gfid, Gfid)>,
    /// The bytes of each user and group that has any.
    owned: HashMap<Subject, i128>,
    to_list: Vec<Gfid>,
    listings: HashMap<Gfid, Listing>,
    ended_listings: VecDeque<(ChangeTicket, Gfid)>,
    under_way: BTreeSet<ChangeTicket>,
    next_ticket: ChangeTicket,
    is_in_doubt: bool,
}

impl Default for Ledger {
    fn default() -> Self {
        let own = Tally { uncounted: 1, ..Tally::DIRECTORY };
        Self {
            rows: HashMap::from([(
                Gfid::ROOT,
                DirectoryRow { parent: Gfid::ROOT, number: 0, own, total: own, owned: Vec::new() },
            )]),
            children: BTreeSet::new(),
            owned: HashMap::new(),
            to_list: vec![Gfid::ROOT],
            listings: HashMap::new(),
            ended_listings: VecDeque::new(),
            under_way: BTreeSet::new(),
            next_ticket: ChangeTicket(0),
            is_in_doubt: false,
        }
    }
}

impl Ledger {
    /// A directory with all below it; `None` if it is unknown.
    pub fn total(&self, directory: Gfid) -> Option<Tally> {
        self.rows.get(&directory).map(|row| row.total)
    }

    /// What a subject has; `None` for an unknown folder.
    pub fn total_of(&self, subject: Subject) -> Option<Tally> {
        if let Subject::Folder(id) = subject {
            return self.total(super::folder_gfid(id));
        }
        let (bytes, uncounted) = (self.owned.get(&subject).copied().unwrap_or(0), (!self.is_counted()).into());
        Some(Tally { bytes, uncounted, ..Tally::NOTHING })
    }

    /// Whether every directory has been listed once.
    pub fn is_counted(&self) -> bool {
        self.rows[&Gfid::ROOT].total.is_counted()
    }

    /// A directory and those above it, up to the root. Empty for an unknown one.
    pub fn upwards(&self, directory: Gfid) -> impl Iterator<Item = Gfid> {
        let first = self.rows.contains_key(&directory).then_some(directory);
        std::iter::successors(first, |at| (!at.is_root()).then(|| self.rows[at].parent))
    }

    /// Whether a known directory is `folder`, or below it.
    pub fn is_within(&self, directory: Gfid, folder: Gfid) -> bool {
        self.upwards(directory).any(|above| above == folder)
    }

    /// The `count` subdirectories with the most bytes.
    pub fn largest(&self, directory: Gfid, count: usize) -> Vec<Gfid> {
        let mut all: Vec<Gfid> = self.subdirectories(directory).collect();
        all.sort_by_cached_key(|gfid| -self.rows[gfid].total.bytes);
        all.truncate(count);
        all
    }

    fn subdirectories(&self, directory: Gfid) -> impl Iterator<Item = Gfid> {
        self.children.range((directory, Gfid::NULL)..=(directory, Gfid([u8::MAX; 16]))).map(|(_, child)| *child)
    }

    /// To be called before a change touches the disk.
    pub fn begin(&mut self) -> ChangeTicket {
        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;
        self.under_way.insert(ticket);
        ticket
    }

    /// To be called when the change is recorded.
    pub fn end(&mut self, ticket: ChangeTicket) {
        let was_under_way = self.under_way.remove(&ticket);
        debug_assert!(was_under_way, "a change ends once");
        self.close_listings();
    }

    /// Records that a name which led to `was` leads to `now`. A directory that is still elsewhere in the ledger has moved
    /// here, and its old name is then recorded as having led to nothing. `is_new`: a directory in `now` was just made.
    pub(super) fn record(
        &mut self,
        (parent, name): (Gfid, NameKey),
        [was, now]: [Entry; 2],
        is_new: bool,
        gains: Gains,
    ) {
        if let Some(listing) = self.listings.get_mut(&parent) {
            listing.seen.insert(name, now);
        }
        if !self.rows.contains_key(&parent) {
            self.is_in_doubt |= self.is_counted();
            if let Entry::Directory { gfid, .. } = now {
                // It is found again with its parent.
                self.remove(gfid, gains);
            }
            return;
        }
        let file = |entry| if let Entry::File(tally, owner) = entry { (tally, owner) } else { Default::default() };
        let [(lost, former), (gained, owner)] = [was, now].map(file);
        self.add_own(parent, gained - lost, gains);
        self.add_owned(parent, owner, gained.bytes, gains);
        self.add_owned(parent, former, -lost.bytes, gains);
        if let Entry::Directory { gfid, number } = was
            && self.rows.get(&gfid).is_some_and(|row| (row.parent, row.number) == (parent, number))
        {
            self.remove(gfid, gains);
        }
        if let Entry::Directory { gfid, number } = now {
            self.attach(parent, (gfid, number), is_new, gains);
        }
    }

    /// Says that a change could not be recorded, so that everything is counted again.
    pub const fn doubt(&mut self) {
        self.is_in_doubt = true;
    }

    pub const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Whether a directory waits for its listing, or all do.
    pub const fn has_work(&self) -> bool {
        self.is_in_doubt || !self.to_list.is_empty()
    }

    /// Has all directories listed again. The sums stay in use meanwhile.
    pub fn count_again(&mut self) {
        self.is_in_doubt = false;
        self.to_list = self.rows.keys().copied().collect();
    }

    /// Begins the next listing. There is one at a time.
    pub fn begin_listing(&mut self) -> Option<Gfid> {
        let directory = std::iter::from_fn(|| self.to_list.pop()).find(|gfid| self.rows.contains_key(gfid))?;
        self.listings.insert(directory, Listing::default());
        Some(directory)
    }

    /// Records what a listing has found, unless a change has stated the name since the listing began.
    pub fn see(&mut self, (directory, name): (Gfid, NameKey), entry: Entry) {
        let Some(listing) = self.listings.get_mut(&directory).filter(|it| !it.seen.contains_key(&name)) else { return };
        listing.seen.insert(name, entry);
        if let Entry::Directory { gfid, number } = entry {
            self.attach(directory, (gfid, number), false, &mut |_, _| ());
        }
    }

    pub fn end_listing(&mut self, directory: Gfid) {
        if let Some(listing) = self.listings.get_mut(&directory) {
            listing.ended_at = Some(self.next_ticket);
            self.ended_listings.push_back((self.next_ticket, directory));
            self.close_listings();
        }
    }

    /// Takes the sums from the listings that no change under way can belong to.
    fn close_listings(&mut self) {
        let oldest = self.under_way.first().copied().unwrap_or(self.next_ticket);
        while let Some(&(ended_at, directory)) = self.ended_listings.front().filter(|(at, _)| *at <= oldest) {
            self.ended_listings.pop_front();
            if self.listings.get(&directory).is_some_and(|listing| listing.ended_at == Some(ended_at))
                && let Some(listing) = self.listings.remove(&directory)
            {
                self.take_sum(directory, &listing);
            }
        }
    }

    fn take_sum(&mut self, directory: Gfid, listing: &Listing) {
        let (mut own, mut gone) = (Tally::DIRECTORY, self.subdirectories(directory).collect::<BTreeSet<_>>());
        let mut owned: BTreeMap<Owner, i128> =
            self.rows[&directory].owned.iter().map(|(owner, bytes)| (*owner, -bytes)).collect();
        for entry in listing.seen.values() {
            match entry {
                Entry::Nothing => {}
                Entry::File(tally, owner) => {
                    own = own + *tally;
                    *owned.entry(*owner).or_default() += tally.bytes;
                }
                Entry::Directory { gfid, .. } => _ = gone.remove(gfid),
            }
        }
        self.add_own(directory, own - self.rows[&directory].own, &mut |_, _| ());
        for (owner, bytes) in owned {
            self.add_owned(directory, owner, bytes, &mut |_, _| ());
        }
        for gfid in gone {
            self.remove(gfid, &mut |_, _| ());
        }
    }

    fn add_own(&mut self, directory: Gfid, gain: Tally, gains: Gains) {
        let Some(row) = self.rows.get_mut(&directory).filter(|_| gain != Tally::NOTHING) else { return };
        row.own = row.own + gain;
        // Somebody has put files on the brick's disk directly.
        self.is_in_doubt |= row.own.is_counted() && (row.own.bytes < 0 || row.own.files < 0);
        self.add_totals(directory, gain, gains);
    }

    fn add_owned(&mut self, directory: Gfid, owner: Owner, bytes: i128, gains: Gains) {
        let Some(DirectoryRow { owned, .. }) = self.rows.get_mut(&directory).filter(|_| bytes != 0) else { return };
        match owned.binary_search_by_key(&owner, |(owner, _)| *owner) {
            Ok(at) if owned[at].1 == -bytes => _ = owned.remove(at),
            Ok(at) => owned[at].1 += bytes,
            Err(at) => {
                // Most directories have one owner.
                owned.reserve_exact(usize::from(owned.is_empty()));
                owned.insert(at, (owner, bytes));
            }
        }
        self.add_to_owner(owner, bytes, gains);
    }

    fn add_to_owner(&mut self, owner: Owner, bytes: i128, gains: Gains) {
        for subject in owner.subjects() {
            let sum = self.owned.entry(subject).or_default();
            *sum += bytes;
            if *sum == 0 {
                self.owned.remove(&subject);
            }
            gains(subject, Tally { bytes, ..Tally::NOTHING });
        }
    }

    fn add_totals(&mut self, mut directory: Gfid, gain: Tally, gains: Gains) {
        loop {
            let row = self.rows.get_mut(&directory).expect("every row's parent has a row");
            row.total = row.total + gain;
            gains(folder(directory), gain);
            if directory.is_root() {
                return;
            }
            directory = row.parent;
        }
    }

    fn attach(&mut self, parent: Gfid, (gfid, number): (Gfid, u64), is_new: bool, gains: Gains) {
        if self.upwards(parent).any(|above| above == gfid) {
            // Two renames are recorded in another order than they were made, or a heal has left a double.
            self.is_in_doubt = true;
            return;
        }
        if self.rows.get(&gfid).is_some_and(|row| row.number != number) {
            self.remove(gfid, gains);
        }
        let total = match self.rows.get_mut(&gfid) {
            Some(row) if row.parent == parent => return,
            Some(row) => {
                let (former, total) = (std::mem::replace(&mut row.parent, parent), row.total);
                self.children.remove(&(former, gfid));
                self.add_totals(former, -total, gains);
                total
            }
            None => {
                // A new one is listed too: a client may have filled it before this record.
                let own = Tally { uncounted: (!is_new).into(), ..Tally::DIRECTORY };
                self.rows.insert(gfid, DirectoryRow { parent, number, own, total: own, owned: Vec::new() });
                self.to_list.push(gfid);
                own
            }
        };
        self.children.insert((parent, gfid));
        self.add_totals(parent, total, gains);
    }

    /// Removes a directory with all below it.
    fn remove(&mut self, directory: Gfid, gains: Gains) {
        let Some(&DirectoryRow { parent, total, .. }) = self.rows.get(&directory).filter(|_| !directory.is_root())
        else {
            return;
        };
        self.add_totals(parent, -total, gains);
        let mut left = vec![(parent, directory)];
        while let Some((parent, gfid)) = left.pop() {
            left.extend(self.subdirectories(gfid).map(|child| (gfid, child)));
            self.children.remove(&(parent, gfid));
            for (owner, bytes) in self.rows.remove(&gfid).into_iter().flat_map(|row| row.owned) {
                self.add_to_owner(owner, -bytes, gains);
            }
            self.listings.remove(&gfid);
        }
    }
}
