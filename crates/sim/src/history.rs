//! The requests and replies that clients saw, and whether a correct volume could have replied so ([`check`]).
//!
//! Every name, block and attribute is a register. A read (the final state counts as one) may return the value of any
//! write that began before the read ended. The exception is a write that was superseded: another acknowledged write
//! began after its acknowledgement and ended before the read began. A write whose outcome is unknown may take effect at
//! any later time.
//!
//! A client may answer a change before the bricks have it. Such a change may be lost if its client dies, if all bricks
//! lose power before it is synced, or if an fsync reports a failure. The register may then have an older value, but the
//! change never overwrites a later one of another client. While the client cannot reach the bricks, other clients need
//! not see the change.
//!
//! A file that has lost its last name stays readable through open fds, until all bricks have lost power. After that, a
//! brick that missed the removal may still show its old contents.
//!
//! Contents are read from one copy. When connections break or disks fail, a read may miss another client's writes for
//! as long as the reader caches which copies are good ([`History::new`]). A read never misses the writes of its own
//! client.

mod check;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mortar_types::Gfid;
use parking_lot::Mutex;

use crate::actor::log::lines;
use crate::net::Net;

/// The name of the reader of the final state.
pub const THE_END: &str = "the end";

/// The end time of a write whose outcome is unknown.
const NEVER: u64 = u64::MAX;
/// A connected client sends an answered change to the bricks within this time.
const ON_ITS_WAY_MS: u64 = 2_000;
/// Within this time after its return, a client's changes are done, or fsync reports that they failed. It allows for
/// connecting again, perhaps twice.
const CATCHES_UP_MS: u64 = 6_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Register {
    /// What a name of a directory stands for.
    Name(Gfid, Bytes),
    /// Eight bytes of a file.
    Block(Gfid, u64),
    /// How often a line occurs in the shared log.
    Line(Gfid, u64),
    Mode(Gfid),
    /// `user.k`.
    Xattr(Gfid),
}

impl Register {
    /// The file that the register belongs to; `None` for a name.
    const fn file(&self) -> Option<Gfid> {
        match self {
            Self::Name(..) => None,
            Self::Block(of, _) | Self::Line(of, _) | Self::Mode(of) | Self::Xattr(of) => Some(*of),
        }
    }

    /// Whether an fsync of `gfid` makes this value of the register durable. The fsync of a file includes the file's
    /// name, as in the journals of the bricks' file systems.
    fn is_synced_with(&self, value: Value, gfid: Gfid) -> bool {
        match self {
            Self::Name(dir, _) => *dir == gfid || value == Value::Inode(gfid),
            Self::Block(of, _) | Self::Line(of, _) | Self::Mode(of) | Self::Xattr(of) => *of == gfid,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Value {
    Absent,
    Inode(Gfid),
    /// A rename of unknown outcome: whatever the old name stood for.
    AnyInode,
    Number(u64),
    /// A name that was shown twice, or a line that was written twice: never right.
    Twice,
}

impl Value {
    fn matches(self, seen: Self) -> bool {
        self == seen || (self == Self::AnyInode && matches!(seen, Self::Inode(_)))
    }
}

#[derive(Clone, Debug)]
struct Access {
    value: Value,
    began: u64,
    ended: u64,
    who: String,
    /// The write may be lost although it was acknowledged.
    may_be_lost: bool,
    /// Only a power cut may have lost the write, and no fsync has failed since. One that succeeds vouches for it.
    is_unreported: bool,
    /// The moment of that fsync. Before it, a heal may not have brought the write back yet.
    vouched_at: u64,
    /// Other clients need not see the write before this time, in ms.
    late_until: u64,
    /// The write succeeds only if the name is absent.
    is_exclusive: bool,
}

impl Access {
    fn new(who: &str, value: Value, began: u64, ended: u64) -> Self {
        Self {
            value,
            began,
            ended,
            who: who.to_owned(),
            may_be_lost: false,
            is_unreported: false,
            vouched_at: 0,
            late_until: 0,
            is_exclusive: false,
        }
    }
}

#[derive(Default)]
struct Accesses {
    writes: Vec<Access>,
    reads: Vec<Access>,
    /// Refused writes that reads may see while they run.
    transient: Vec<Access>,
}

/// A period in which a client was paused.
struct Pause {
    client: String,
    from: u64,
    from_ms: u64,
    /// The end of the pause in ms; `None` while it lasts.
    until: Option<u64>,
}

#[derive(Default)]
struct HistoryData {
    clock: u64,
    /// The virtual time in ms of each moment (tick of `clock`).
    times: Vec<u64>,
    stale_ms: u64,
    registers: BTreeMap<Register, Accesses>,
    kept: BTreeSet<Gfid>,
    /// For each client and inode: the changes answered before this moment are on the bricks' disks.
    synced: BTreeMap<(String, Gfid), u64>,
    dead: BTreeSet<String>,
    /// The clients that cannot reach the bricks, each once for every cause.
    cut_off: Vec<String>,
    /// When each client has answered its last change, ms.
    answered: BTreeMap<String, u64>,
    pauses: Vec<Pause>,
    /// The moment when all bricks had lost their power.
    lost_power: Option<u64>,
}

/// The history of one simulation.
#[derive(Clone)]
pub struct History {
    inner: Arc<Mutex<HistoryData>>,
    net: Option<Net>,
}

/// A write that has begun.
pub struct PendingWrite {
    writes: Vec<(Register, usize)>,
    is_exclusive: bool,
    may_be_nothing: bool,
}

impl PendingWrite {
    /// Marks the write as one that succeeds only if the name is absent.
    pub fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    /// Sets whether the write may succeed without any effect.
    pub fn perhaps_nothing(self, may_be_nothing: bool) -> Self {
        Self { may_be_nothing, ..self }
    }
}

impl History {
    /// `stale_ms`: for how long a read of contents may miss the write of another client.
    pub fn new(net: &Net, stale_ms: u64) -> Self {
        let inner = HistoryData { stale_ms, ..HistoryData::default() };
        Self { inner: Arc::new(Mutex::new(inner)), net: Some(net.clone()) }
    }

    fn now_ms(&self) -> u64 {
        self.net.as_ref().map_or(0, Net::now_ms)
    }

    /// Returns the next moment. Moments put the beginnings and ends of all operations in one order.
    pub fn tick(&self) -> u64 {
        let now = self.now_ms();
        let mut inner = self.inner.lock();
        inner.times.push(now);
        inner.clock += 1;
        inner.clock
    }

    /// Records writes that may take effect from now on. Their outcome is unknown until [`Self::acknowledge`] or
    /// [`Self::refuse`].
    pub fn begin(&self, who: &str, writes: Vec<(Register, Value)>) -> PendingWrite {
        let began = self.tick();
        let mut inner = self.inner.lock();
        let writes = writes
            .into_iter()
            .map(|(register, value)| {
                let accesses = inner.registers.entry(register.clone()).or_default();
                accesses.writes.push(Access::new(who, value, began, NEVER));
                (register, accesses.writes.len() - 1)
            })
            .collect();
        PendingWrite { writes, is_exclusive: false, may_be_nothing: false }
    }

    /// Records that the writes took effect. `known` replaces [`Value::AnyInode`] if the reply named the inode.
    pub fn acknowledge(&self, begun: PendingWrite, known: Option<Value>) {
        let (ended, now) = (self.tick(), self.now_ms());
        if begun.may_be_nothing {
            return;
        }
        let mut inner = self.inner.lock();
        for (register, at) in begun.writes {
            let HistoryData { registers, dead, cut_off, answered, .. } = &mut *inner;
            let write = registers.get_mut(&register).and_then(|all| all.writes.get_mut(at));
            if let Some(write) = write.filter(|write| !dead.contains(client(&write.who))) {
                (write.ended, write.is_exclusive) = (ended, begun.is_exclusive);
                answered.insert(client(&write.who).to_owned(), now);
                if cut_off.iter().any(|name| name == client(&write.who)) {
                    write.late_until = NEVER;
                }
                if let (Value::AnyInode, Some(value)) = (write.value, known) {
                    write.value = value;
                }
            }
        }
    }

    /// Whether the client has acknowledged a change to an application within the last millisecond.
    pub fn has_just_answered(&self, who: &str) -> bool {
        self.inner.lock().answered.get(who).is_some_and(|answered| self.now_ms() <= answered + 1)
    }

    /// Records that the writes were refused and never take effect.
    pub fn refuse(&self, begun: PendingWrite) {
        let mut inner = self.inner.lock();
        for (register, at) in begun.writes {
            if let Some(write) = inner.registers.get_mut(&register).and_then(|all| all.writes.get_mut(at)) {
                // A write that never begins cannot explain any read.
                (write.began, write.ended, write.value) = (NEVER, NEVER, Value::Absent);
            }
        }
    }

    /// Records that the writes may have been visible until now, even if they are refused.
    pub fn note_transient(&self, begun: &PendingWrite) {
        let ended = self.tick();
        for (register, at) in &begun.writes {
            if let Some(accesses) = self.inner.lock().registers.get_mut(register) {
                accesses.transient.push(Access { ended, ..accesses.writes[*at].clone() });
            }
        }
    }

    pub fn read(&self, who: &str, register: Register, value: Value, began: u64) {
        let ended = self.tick();
        let mut inner = self.inner.lock();
        if inner.dead.contains(client(who)) || inner.stale_ms > 0 && check::is_own_name(&register, value) {
            return;
        }
        inner.registers.entry(register).or_default().reads.push(Access::new(who, value, began, ended));
    }

    /// Records a read of a log: for each line, how often it occurs.
    pub fn read_log(&self, who: &str, log: Gfid, data: &[u8], began: u64) {
        let mut counts: BTreeMap<u64, u64> = self.lines_of(log).into_iter().map(|line| (line, 0)).collect();
        for line in lines(data) {
            *counts.entry(line).or_default() += 1;
        }
        for (line, count) in counts {
            let value = if count < 2 { Value::Number(count) } else { Value::Twice };
            self.read(who, Register::Line(log, line), value, began);
        }
    }

    /// Records that a listing lacked the name. This is ignored if the name changed during the listing: readdir(3) does
    /// not specify whether such a name is listed.
    pub fn miss(&self, who: &str, register: Register, began: u64) {
        let ended = self.tick();
        let mut inner = self.inner.lock();
        if inner.dead.contains(client(who)) {
            return;
        }
        let accesses = inner.registers.entry(register).or_default();
        if !accesses.writes.iter().any(|write| write.began < ended && write.ended > began) {
            accesses.reads.push(Access::new(who, Value::Absent, began, ended));
        }
    }

    /// Records the success of an fsync of a file or directory that began at the moment `began`.
    pub fn synced(&self, who: &str, gfid: Gfid, began: u64) {
        let mut inner = self.inner.lock();
        let synced = inner.synced.entry((client(who).to_owned(), gfid)).or_default();
        *synced = began.max(*synced);
        let now = inner.clock;
        for (register, accesses) in &mut inner.registers {
            // The fsync of a file does not look for lost names of the file, and that of a directory only for the last
            // change of each name.
            let last = accesses.writes.iter().map(|write| write.began).max();
            let covers = |write: &Access| match register {
                Register::Name(dir, _) => *dir == gfid && Some(write.began) == last,
                _ => register.is_synced_with(write.value, gfid),
            };
            let own = accesses.writes.iter_mut().filter(|write| client(&write.who) == client(who));
            own.filter(|write| write.is_unreported && write.ended < began && covers(write)).for_each(|write| {
                write.vouched_at = if write.may_be_lost { now } else { 0 };
                (write.may_be_lost, write.is_unreported) = (false, false);
            });
        }
    }

    /// Records a failed fsync: the client's changes of `gfid` since its last successful fsync may be lost.
    pub fn failed(&self, who: &str, gfid: Gfid) {
        let mut inner = self.inner.lock();
        let since = inner.synced.get(&(client(who).to_owned(), gfid)).copied().unwrap_or(0);
        for (register, accesses) in &mut inner.registers {
            let own = accesses.writes.iter_mut().filter(|write| client(&write.who) == client(who));
            own.filter(|write| write.ended >= since && register.is_synced_with(write.value, gfid))
                .for_each(|write| (write.may_be_lost, write.is_unreported) = (true, false));
        }
    }

    /// Records the death of a client. Its unsynced changes may be lost, and its reads since the last fsync are
    /// discarded, because they may have seen such changes.
    pub fn die(&self, who: &str) {
        let mut inner = self.inner.lock();
        inner.dead.insert(who.to_owned());
        inner.lose(|client| client == who);
        let HistoryData { registers, synced, .. } = &mut *inner;
        for (register, accesses) in registers {
            accesses.reads.retain(|read| {
                client(&read.who) != who || read.ended < synced_until(synced, |by| by == who, register, read.value)
            });
        }
    }

    /// Whether the client of an application is gone.
    pub fn is_dead(&self, who: &str) -> bool {
        self.inner.lock().dead.contains(client(who))
    }

    /// Records that all bricks have lost power: every unsynced change may be lost, unless a later fsync succeeds.
    pub fn lose_power(&self) {
        let moment = self.tick();
        let mut inner = self.inner.lock();
        inner.lost_power = Some(moment);
        for write in inner.registers.values_mut().flat_map(|accesses| &mut accesses.writes) {
            write.is_unreported |= !write.may_be_lost;
        }
        inner.lose(|_| true);
    }

    /// Whether all bricks have lost power in this run. A file may then have two names, because each brick may have kept
    /// a different side of a rename.
    pub fn has_lost_power(&self) -> bool {
        self.inner.lock().lost_power.is_some()
    }

    /// Records that a client cannot reach the bricks from now on, but still answers changes.
    pub fn cut_off(&self, who: &str) {
        let now = self.now_ms();
        let mut inner = self.inner.lock();
        inner.cut_off.push(who.to_owned());
        let recent = inner.moment_at(now.saturating_sub(ON_ITS_WAY_MS));
        for accesses in inner.registers.values_mut() {
            let own = accesses.writes.iter_mut().filter(|write| client(&write.who) == who && write.ended != NEVER);
            let on_its_way = own.filter(|write| write.ended >= recent || write.late_until >= now);
            on_its_way.for_each(|write| write.late_until = NEVER);
        }
    }

    /// Records the end of one cause for which a client cannot reach the bricks. A pause and an outage may overlap.
    pub fn is_back(&self, who: &str) {
        let until = self.now_ms() + CATCHES_UP_MS;
        let mut inner = self.inner.lock();
        if let Some(at) = inner.cut_off.iter().position(|client| client == who) {
            inner.cut_off.swap_remove(at);
        }
        if inner.cut_off.iter().any(|client| client == who) {
            return;
        }
        for accesses in inner.registers.values_mut() {
            let late =
                accesses.writes.iter_mut().filter(|write| client(&write.who) == who && write.late_until == NEVER);
            late.for_each(|write| write.late_until = until);
        }
    }

    /// Records that a client is paused from now on.
    pub fn pause(&self, who: &str) {
        let (from, from_ms) = (self.tick(), self.now_ms());
        self.cut_off(who);
        self.inner.lock().pauses.push(Pause { client: who.to_owned(), from, from_ms, until: None });
    }

    /// Records that a paused client runs again.
    pub fn resume(&self, who: &str) {
        self.is_back(who);
        let now = self.now_ms();
        let mut inner = self.inner.lock();
        for pause in inner.pauses.iter_mut().filter(|pause| pause.client == who && pause.until.is_none()) {
            pause.until = Some(now);
        }
    }

    /// All pauses: the client, and the period in ms.
    pub fn pauses(&self) -> Vec<(String, Range<u64>)> {
        let inner = self.inner.lock();
        let pause = |pause: &Pause| (pause.client.clone(), pause.from_ms..pause.until.unwrap_or(NEVER));
        inner.pauses.iter().map(pause).collect()
    }

    /// Files and directories that the client has changed since it has synced them last, and whether each is a directory.
    pub fn unsynced(&self, who: &str) -> BTreeMap<Gfid, bool> {
        let inner = self.inner.lock();
        let mut unsynced = BTreeMap::new();
        if inner.dead.contains(who) {
            return unsynced;
        }
        for (register, accesses) in &inner.registers {
            let (gfid, is_dir) = match register {
                Register::Name(gfid, _) => (*gfid, true),
                Register::Block(gfid, _) | Register::Line(gfid, _) | Register::Mode(gfid) | Register::Xattr(gfid) => {
                    (*gfid, false)
                }
            };
            let since = inner.synced.get(&(who.to_owned(), gfid)).copied().unwrap_or(0);
            let is_unsynced =
                |write: &Access| write.ended != NEVER && write.ended >= since && client(&write.who) == who;
            if accesses.writes.iter().any(is_unsynced) {
                unsynced.insert(gfid, is_dir);
            }
        }
        unsynced
    }

    /// Declares that no actor will remove the file's last name.
    pub fn keep(&self, gfid: Gfid) {
        self.inner.lock().kept.insert(gfid);
    }

    /// Undoes [`Self::keep`]: the file's last name may be removed from now on.
    pub fn let_go(&self, gfid: Gfid) {
        self.inner.lock().kept.remove(&gfid);
    }

    pub fn kept(&self) -> BTreeSet<Gfid> {
        self.inner.lock().kept.clone()
    }

    /// Names that ever were used in a directory.
    pub fn names_in(&self, dir: Gfid) -> Vec<Bytes> {
        let inner = self.inner.lock();
        let in_dir = inner.registers.range(Register::Name(dir, Bytes::new())..);
        let names = in_dir.map_while(|(register, _)| match register {
            Register::Name(at, name) if *at == dir => Some(name.clone()),
            _ => None,
        });
        names.collect()
    }

    /// Whether an acknowledged change has ever given a name to this inode.
    pub fn has_named(&self, name: &Register, gfid: Gfid) -> bool {
        let inner = self.inner.lock();
        inner.registers.get(name).is_some_and(|all| all.writes.iter().any(|write| write.value == Value::Inode(gfid)))
    }

    /// All lines that any actor has tried to append to a log.
    fn lines_of(&self, log: Gfid) -> Vec<u64> {
        let inner = self.inner.lock();
        let in_log = inner.registers.range(Register::Line(log, 0)..=Register::Line(log, u64::MAX));
        let lines =
            in_log.filter_map(|(register, _)| if let Register::Line(_, line) = register { Some(*line) } else { None });
        lines.collect()
    }

    /// Fails with the first reply that no order of the operations explains.
    pub fn check(&self) -> Result<(), String> {
        self.inner.lock().check()
    }
}

impl HistoryData {
    /// Marks the unsynced writes of the clients that `of` selects as possibly lost.
    fn lose(&mut self, of: impl Fn(&str) -> bool) {
        let Self { registers, synced, .. } = self;
        for (register, accesses) in registers {
            let writes = accesses.writes.iter_mut().filter(|write| write.began != NEVER && of(client(&write.who)));
            for write in writes {
                write.may_be_lost |= write.ended >= synced_until(synced, &of, register, write.value);
            }
        }
    }
}

/// The moment before which writes of this value were made durable by an fsync of a client that `by` selects.
fn synced_until(
    synced: &BTreeMap<(String, Gfid), u64>,
    by: impl Fn(&str) -> bool,
    register: &Register,
    value: Value,
) -> u64 {
    let with = synced.iter().filter(|((who, gfid), _)| by(who) && register.is_synced_with(value, *gfid));
    with.map(|(_, until)| *until).max().unwrap_or(0)
}

/// The client of an actor: `c1` for `c1.0`. The actors of one client share its caches.
fn client(who: &str) -> &str {
    who.split('.').next().unwrap_or(who)
}
