//! Decides whether a brick may make a change, from its ledger and its shares of the limits above the change.

use std::collections::{BTreeSet, HashMap};

use mortar_api::quota::{ASKED_MAX, Collected, FolderUse, LimitId, Share, Subject, Unit};
use mortar_types::{Dict, Errno, Failure, Gfid, Value, keys};

use super::account::{Fit, Heard, LimitAccount};
use super::ledger::{Entry, Ledger, NameKey, Owner, Tally, amount};
use super::notice::{LimitedSpace, Notice};
use super::terms::{QuotaTerms, parse_line, print_line};
use super::{folder, folder_gfid};

const UNITS: [Unit; 2] = [Unit::Bytes, Unit::Objects];

/// A change gives up after this many rounds in which others took the room.
const ROUNDS_MAX: u32 = 100;

/// Each name of a file counts its length, so with more names than this a mount's queue may not fit into what is left.
const NAMES_FAR_MAX: usize = 2;

/// The first line of the stored shares.
const STORED_HEAD: &str = "mortar shares 1";

/// Who wants a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Asker {
    #[default]
    Client,
    /// A client that asks other copies too, and can have this one follow them.
    OfCopies,
    /// A mount has answered the change already.
    Answered,
    /// Another copy has made it.
    Follower,
}

impl Asker {
    pub fn of(xdata: Option<&Dict>) -> Self {
        let marks = [(keys::FOLLOWS, Self::Follower), (keys::ANSWERED, Self::Answered), (keys::DEFERS, Self::OfCopies)];
        let mark = marks.into_iter().find(|(key, _)| xdata.is_some_and(|xdata| xdata.contains(key)));
        mark.map_or(Self::Client, |(_, asker)| asker)
    }

    /// Whether the change counts as made already, whatever this brick says.
    pub const fn has_grace(self) -> bool {
        matches!(self, Self::Answered | Self::Follower)
    }
}

/// What a change would add.
#[derive(Clone, Default, Debug)]
pub struct Demand {
    pub asker: Asker,
    /// The directories that gain, one for each name of the inode.
    pub places: Vec<Gfid>,
    /// The inode has further names, whose directories are not known.
    pub lacks_places: bool,
    pub gain: Tally,
    /// Where the inode is now, if it gets another name. An arbiter does not know what that adds.
    pub origins: Vec<Gfid>,
    /// The inode is about to leave `origins`, so the limits above them gain nothing.
    pub is_move: bool,
    pub is_of_directory: bool,
    /// The client takes the directory's rename back if another set refuses its part.
    pub is_revocable: bool,
    /// Of a file. It gains as much as all `places` together.
    pub owner: Option<Owner>,
    /// The file is only handed over to `owner`, by this one.
    pub former_owner: Option<Owner>,
}

/// A change that may be made. Its room is reserved until [`QuotaAccounts::release`].
#[derive(Debug)]
pub struct Admission {
    reserved: Vec<(LimitId, i128)>,
    pub notice: Notice,
}

impl Admission {
    pub const fn reserves(&self) -> bool {
        !self.reserved.is_empty()
    }
}

/// Why a change may not be made now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denial {
    /// Ask again when [`QuotaAccounts::is_answered`], or after [`QuotaAccounts::go_on_alone`].
    Wait,
    Exceeds,
    /// The daemon is silent, so the other copies may have given this set's share away. With the last ballot here.
    Defers(u64),
    /// A directory would move into a limit, and might end up with two names if another set refused its part.
    Crosses,
}

impl Denial {
    pub fn failure(self) -> Failure {
        match self {
            Self::Wait => Errno::EAGAIN.into(),
            Self::Exceeds => Errno::EDQUOT.into(),
            Self::Defers(ballot) => {
                Failure { errno: Errno::EDQUOT, xdata: Some(Dict::new().with(keys::DEFERS, Value::Uint(ballot))) }
            }
            Self::Crosses => Errno::EXDEV.into(),
        }
    }
}

/// A change's wait for rounds. It ends with [`QuotaAccounts::withdraw`].
#[derive(Default, Debug)]
pub struct Wish {
    /// For each limit: the need, and the highest ballot before it was known.
    awaited: Vec<(LimitId, i128, u64)>,
    heard: Vec<LimitId>,
    rounds: u32,
}

impl Wish {
    pub const fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    fn heard(&self, id: LimitId) -> Heard {
        match self.heard.contains(&id) {
            _ if self.rounds >= ROUNDS_MAX => Heard::Enough,
            true => Heard::Round,
            false => Heard::Nothing,
        }
    }
}

/// One brick's ledger and limits.
#[derive(Debug)]
pub struct QuotaAccounts {
    pub ledger: Ledger,
    terms: QuotaTerms,
    accounts: HashMap<LimitId, LimitAccount>,
    wanted: BTreeSet<LimitId>,
    limits_owners: bool,
    is_daemon_silent: bool,
    must_recall: bool,
}

impl QuotaAccounts {
    /// `stored`: the last result of [`Self::to_store`] before the brick's start.
    pub fn new(terms: QuotaTerms, stored: &str) -> Self {
        let (ledger, accounts, wanted, limits_owners, is_daemon_silent, must_recall) = Default::default();
        let mut new =
            Self { ledger, terms: terms.clone(), accounts, wanted, limits_owners, is_daemon_silent, must_recall };
        new.change_terms(terms);
        let lines = stored.strip_prefix(STORED_HEAD).filter(|_| new.terms.sets > 1).unwrap_or_default().lines();
        for (id, numbers) in lines.filter_map(parse_line) {
            new.accounts.entry(id).and_modify(|account| account.restore(numbers));
        }
        new
    }

    pub fn change_terms(&mut self, terms: QuotaTerms) {
        self.accounts.retain(|id, _| terms.limits.contains_key(id));
        for (id, bounds) in &terms.limits {
            let account = self.accounts.entry(*id).or_insert_with(|| LimitAccount::new(id.unit, *bounds, terms.sets));
            account.change_terms(*bounds, terms.sets);
        }
        self.limits_owners = terms.limits.keys().any(|id| folder_of(id).is_none());
        self.terms = terms;
    }

    /// Says whether the daemon has been silent for [`super::round::SILENCE`]. Rounds may have run without this brick since.
    pub fn note_silence(&mut self, is_silent: bool) {
        if std::mem::replace(&mut self.is_daemon_silent, is_silent) && !is_silent {
            self.accounts.values_mut().for_each(LimitAccount::doubt);
        }
    }

    pub const fn terms(&self) -> &QuotaTerms {
        &self.terms
    }

    /// Whether a user or a group has a limit.
    pub const fn limits_owners(&self) -> bool {
        self.limits_owners
    }

    /// The shares as text; `None` if the volume has one set, whose share is the limit.
    pub fn to_store(&self) -> Option<String> {
        let line = |id: &LimitId| Some(print_line(*id, self.accounts[id].to_store(self.total(*id))?) + "\n");
        let lines = || self.terms.limits.keys().filter_map(line).collect::<String>();
        (self.terms.sets > 1).then(|| format!("{STORED_HEAD}\n{}", lines()))
    }

    /// A folder that the ledger lacks is empty here, unless the count has yet to find it.
    fn total(&self, id: LimitId) -> Tally {
        let unknown = || self.ledger.total(Gfid::ROOT).filter(|all| !all.is_counted()).map(|_| Tally::UNCOUNTED);
        self.ledger.total_of(id.subject).or_else(unknown).unwrap_or_default()
    }

    /// The limits on a directory and above it, the innermost first.
    pub fn limits_above(&self, directory: Gfid) -> impl Iterator<Item = LimitId> {
        self.limits_of(self.ledger.upwards(directory).map(folder))
    }

    fn limits_of(&self, subjects: impl Iterator<Item = Subject>) -> impl Iterator<Item = LimitId> {
        let ids = subjects.flat_map(|subject| UNITS.map(|unit| LimitId { subject, unit }));
        ids.filter(|id| self.accounts.contains_key(id))
    }

    /// The limits that a change comes under, once for each name, and those that it is under already.
    fn limits_around(&self, demand: &Demand) -> [Vec<LimitId>; 2] {
        let stays = if demand.former_owner.is_some() { &demand.places } else { &demand.origins };
        [(&demand.places, demand.owner), (stays, demand.former_owner.or(demand.owner))].map(|(places, owner)| {
            let owners = owner.filter(|_| self.limits_owners).into_iter().flat_map(Owner::subjects);
            places.iter().flat_map(|place| self.limits_above(*place).chain(self.limits_of(owners.clone()))).collect()
        })
    }

    /// See [`Ledger::record`]. Only a change `by_client` takes or frees room.
    pub fn record(&mut self, place: (Gfid, NameKey), entries: [Entry; 2], is_new: bool, by_client: bool) {
        let accounts = &mut self.accounts;
        self.ledger.record(place, entries, is_new, &mut |subject, gain| {
            for unit in UNITS {
                accounts.entry(LimitId { subject, unit }).and_modify(|account| account.gain(gain, by_client));
            }
        });
    }

    /// Judges a change, and reserves its room.
    ///
    /// # Errors
    /// It must wait for a round, or is refused.
    pub fn admit(&mut self, demand: &Demand, wish: &mut Wish) -> Result<Admission, Denial> {
        self.withdraw(wish);
        let [limits, former] = self.limits_around(demand);
        let is_move = demand.is_move || demand.former_owner.is_some();
        let entered = limits.iter().filter(|id| !is_move || !former.contains(id));
        if demand.is_of_directory && !demand.is_revocable && self.terms.sets > 1 && entered.clone().next().is_some() {
            return Err(Denial::Crosses);
        }
        let is_blind = self.terms.is_arbiter && (is_move || !demand.origins.is_empty()) && !demand.asker.has_grace();
        if is_blind && entered.clone().any(|id| id.unit == Unit::Bytes) {
            // It follows if the copies with contents make the change.
            return Err(Denial::Exceeds);
        }
        let mut needs: Vec<(LimitId, i128)> = Vec::new();
        for (id, need) in entered.map(|id| (*id, demand.gain.of(id.unit))).filter(|(_, need)| *need > 0) {
            match needs.iter_mut().find(|(known, _)| *known == id) {
                Some((_, sum)) => *sum += need,
                None => needs.push((id, need)),
            }
        }
        let defers = self.is_daemon_silent && self.terms.sets > 1 && demand.asker == Asker::OfCopies;
        if defers && let Some(ballot) = needs.iter().map(|(id, _)| self.accounts[id].ballot).max() {
            return Err(Denial::Defers(ballot));
        }
        self.check(&needs, demand.asker, wish)?;
        let is_near = self.reserve(&limits, &needs)
            || demand.lacks_places
            || demand.places.len() > NAMES_FAR_MAX && !limits.is_empty()
            || demand.places.iter().any(|place| self.is_unknown(*place));
        let innermost = |limits: &[LimitId]| limits.iter().find_map(folder_of);
        let has_crossed = demand.is_move && innermost(&limits) != innermost(&former);
        self.must_recall |= has_crossed && demand.is_of_directory;
        let notice = match (has_crossed, is_near) {
            (true, _) => Notice::Crossed,
            (false, true) => Notice::Near,
            (false, false) => Notice::far(innermost(&limits), self.limits_owners),
        };
        Ok(Admission { reserved: needs, notice })
    }

    /// Whether the count has yet to find out which limits are above a directory.
    fn is_unknown(&self, directory: Gfid) -> bool {
        !self.accounts.is_empty() && self.ledger.total(directory).is_none()
    }

    fn check(&mut self, needs: &[(LimitId, i128)], asker: Asker, wish: &mut Wish) -> Result<(), Denial> {
        let fit = |(id, need): &(LimitId, i128)| {
            self.accounts[id].fit(self.total(*id), *need, asker.has_grace(), wish.heard(*id))
        };
        let fits: Vec<Fit> = needs.iter().map(fit).collect();
        if fits.contains(&Fit::Exceeds) {
            return Err(Denial::Exceeds);
        }
        for (&(id, need), _) in needs.iter().zip(fits).filter(|(_, fit)| *fit == Fit::NeedsRound) {
            let Some(account) = self.accounts.get_mut(&id) else { continue };
            account.need += need;
            wish.awaited.push((id, need, account.ballot));
            // The round under way may bring enough.
            self.wanted.extend((!account.is_in_round).then_some(id));
        }
        if wish.is_waiting() { Err(Denial::Wait) } else { Ok(()) }
    }

    /// Returns whether one of the limits is near.
    fn reserve(&mut self, limits: &[LimitId], needs: &[(LimitId, i128)]) -> bool {
        let mut is_any_near = false;
        for id in limits {
            let need = needs.iter().find(|(needed, _)| needed == id).map_or(0, |(_, need)| *need);
            self.update(*id, |account, total| {
                // In a round the account is empty for a moment.
                if !account.is_in_round {
                    account.look_ahead(total, need);
                }
                is_any_near |= account.is_near;
                account.was_far |= !account.is_near;
            });
        }
        for (id, need) in needs {
            self.accounts.entry(*id).and_modify(|account| account.reserved += need);
        }
        is_any_near
    }

    fn update<T>(&mut self, id: LimitId, change: impl FnOnce(&mut LimitAccount, Tally) -> T) -> Option<T> {
        let total = self.total(id);
        let account = self.accounts.get_mut(&id)?;
        let result = change(account, total);
        self.must_recall |= account.is_near && std::mem::take(&mut account.was_far);
        Some(result)
    }

    /// To be called when an admitted change has ended.
    pub fn release(&mut self, admission: &Admission) {
        for (id, need) in &admission.reserved {
            // The limit may have been removed and set again meanwhile.
            self.accounts.entry(*id).and_modify(|account| account.reserved = (account.reserved - need).max(0));
        }
    }

    /// Whether every round that the change waits for has ended.
    pub fn is_answered(&self, wish: &Wish) -> bool {
        let is_awaited =
            |id| self.accounts.get(id).is_some_and(|account| account.is_in_round || self.wanted.contains(id));
        let has_ended = |id, before| self.accounts.get(id).is_some_and(|account| account.ended > before);
        wish.awaited.iter().all(|(id, _, before)| has_ended(id, *before) || !is_awaited(id))
    }

    /// Says that no round has come for the change, which is then judged without one.
    pub fn go_on_alone(&mut self, wish: &mut Wish) {
        wish.rounds = ROUNDS_MAX;
        for (id, ..) in &wish.awaited {
            self.accounts.entry(*id).and_modify(LimitAccount::go_on_alone);
        }
    }

    pub fn withdraw(&mut self, wish: &mut Wish) {
        wish.rounds += u32::from(wish.is_waiting());
        for (id, need, before) in wish.awaited.drain(..) {
            let Some(account) = self.accounts.get_mut(&id) else { continue };
            account.need = (account.need - need).max(0);
            wish.heard.extend((account.ended > before).then_some(id));
        }
    }

    /// Whether mounts must forget what they have learned of the limits. Says so once.
    pub const fn take_recall(&mut self) -> bool {
        std::mem::replace(&mut self.must_recall, false)
    }

    /// The limits that need a round. They stay wanted until it collects.
    pub fn wanted(&self) -> Vec<LimitId> {
        self.wanted.iter().filter(|id| self.accounts.contains_key(id)).take(ASKED_MAX).copied().collect()
    }

    /// Wants a round for each limit that lacks a share, or whose round may have died.
    pub fn want_rounds(&mut self) {
        let is_due = |account: &LimitAccount| account.lacks_share() || account.is_in_round;
        let due = self.accounts.iter().filter(|(id, account)| is_due(account) && self.total(**id).is_counted());
        let due: Vec<LimitId> = due.map(|(id, _)| *id).collect();
        self.wanted.extend(due);
    }

    /// Some of the limits whose use has changed since the other sets have learned it.
    pub fn changed(&self) -> Vec<LimitId> {
        let changed = self.accounts.iter().filter(|(_, account)| self.terms.sets > 1 && account.has_changed);
        changed.map(|(id, _)| *id).take(ASKED_MAX).collect()
    }

    /// As [`Self::collect`], for a round that leaves the shares alone.
    pub fn count(&mut self, id: LimitId) -> Option<Collected> {
        self.update(id, |account, total| {
            account.has_changed = false;
            account.count(total)
        })
    }

    /// The second step of such a round.
    pub fn hear_of_others(&mut self, id: LimitId, used: u64) {
        self.update(id, |account, _| account.hear_of_others(used));
    }

    /// The first step of a round. Also returns the highest ballot seen for the limit.
    pub fn collect(&mut self, ballot: u64, id: LimitId) -> (Option<Collected>, u64) {
        self.wanted.remove(&id);
        self.update(id, |account, total| (account.collect(ballot, total), account.ballot)).unwrap_or_default()
    }

    /// The second step of a round.
    pub fn grant(&mut self, ballot: u64, id: LimitId, share: Option<Share>) {
        self.update(id, |account, total| account.grant(ballot, share, total));
    }

    /// The `count` fullest folders that are beyond their soft limits, with their use.
    pub fn filling(&self, count: usize) -> Vec<(LimitId, u64)> {
        let used = |id: &LimitId| amount(self.accounts[id].known_use(self.total(*id)));
        let mut filling: Vec<_> = self.terms.limits.iter().filter(|(id, bounds)| used(id) > bounds.soft).collect();
        filling.sort_by_cached_key(|(id, bounds)| u128::from(bounds.hard) * 1000 / u128::from(used(id)));
        filling.iter().take(count).map(|(id, _)| (**id, used(id))).collect()
    }

    /// The nearest limits above a directory, with this set's use, or `with_others` the volume's as of the last round.
    pub fn space(&self, directory: Gfid, with_others: bool) -> Option<LimitedSpace> {
        let folder = folder_of(&self.limits_above(directory).next().filter(|_| self.terms.deems_statfs)?)?;
        let [bytes, objects] = UNITS.map(|unit| self.limits_above(directory).find(|id| id.unit == unit));
        let others = |id: &LimitId| amount(self.accounts[id].known_use(Tally::NOTHING)) * u64::from(with_others);
        let mut used = FolderUse::default();
        if let Some(id) = bytes {
            used.bytes = self.total(id).used().bytes.saturating_add(others(&id));
        }
        if let Some(id) = objects {
            let own = self.total(id).used();
            (used.files, used.directories) = (own.files.saturating_add(others(&id)), own.directories);
        }
        let hard = |id: LimitId| self.accounts[&id].bounds.hard;
        Some(LimitedSpace { folder, bytes: bytes.map(hard), objects: objects.map(hard), used })
    }
}

const fn folder_of(id: &LimitId) -> Option<Gfid> {
    match id.subject {
        Subject::Folder(folder) => Some(folder_gfid(folder)),
        Subject::User(_) | Subject::Group(_) => None,
    }
}
