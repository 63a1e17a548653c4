//! What clients asked and heard, and whether a volume could have answered so ([`check`]).
//!
//! Every name, every block and every attribute is a register. A read (also the state at the end) may answer a write that
//! had begun before the read ended, unless another write was acknowledged that began after the first was acknowledged and
//! ended before the read began. A write whose outcome is unknown may come true at any time later.
//!
//! A client may answer a change before the bricks have it. Such a change may be lost with its client, with the power of all bricks before
//! anybody has synced it, or where an fsync reports that it failed: then the register may have an older value, but the change never
//! comes after one that others made later. While the client has no way to the bricks, others need not see it.
//!
//! A file that has lost its last name is there for those who have it open, until all bricks have lost their power. After that, a brick that
//! was away when it was removed may still show what it had.
//!
//! Contents are read from one copy. When connections break or disks fail, it may miss what another client has written for
//! as long as the reader believes what it heard of the copies last ([`History::new`]); its own client's writes it never
//! misses.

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

/// Who reads the state at the end.
pub const THE_END: &str = "the end";

/// When a write of unknown outcome ended.
const NEVER: u64 = u64::MAX;
/// A client that has a way to the bricks sends changes on by then.
const ON_ITS_WAY_MS: u64 = 2_000;
/// A client that is back has had its changes done after so long, or hears from fsync that they failed: it connects anew, perhaps twice.
const CATCHES_UP_MS: u64 = 6_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Register {
    /// What a name of a directory stands for.
    Name(Gfid, Bytes),
    /// Eight bytes of a file.
    Block(Gfid, u64),
    /// How often a line is in a log to which everybody appends.
    Line(Gfid, u64),
    Mode(Gfid),
    /// `user.k`.
    Xattr(Gfid),
}

impl Register {
    /// The file that it belongs to; a name belongs to none.
    const fn file(&self) -> Option<Gfid> {
        match self {
            Self::Name(..) => None,
            Self::Block(of, _) | Self::Line(of, _) | Self::Mode(of) | Self::Xattr(of) => Some(*of),
        }
    }

    /// Whether an fsync of `gfid` brings the register to the disks, when it has this value. That of a file takes along the name that the file
    /// has, as the journals of the bricks' file systems do.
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
    /// It may be missing, although it was acknowledged.
    may_be_lost: bool,
    /// Others need not see it before this time, ms.
    late_until: u64,
    /// It is done only where there is nothing.
    is_exclusive: bool,
}

impl Access {
    fn new(who: &str, value: Value, began: u64, ended: u64) -> Self {
        Self { value, began, ended, who: who.to_owned(), may_be_lost: false, late_until: 0, is_exclusive: false }
    }
}

#[derive(Default)]
struct Accesses {
    writes: Vec<Access>,
    reads: Vec<Access>,
}

/// A time in which a client stood still.
struct Pause {
    client: String,
    from: u64,
    from_ms: u64,
    /// ms; `None` while it lasts.
    until: Option<u64>,
}

#[derive(Default)]
struct Inner {
    clock: u64,
    /// When each moment was, ms of virtual time.
    times: Vec<u64>,
    stale_ms: u64,
    registers: BTreeMap<Register, Accesses>,
    kept: BTreeSet<Gfid>,
    /// By client and inode: what was answered before this moment, the bricks have on their disks.
    synced: BTreeMap<(String, Gfid), u64>,
    dead: BTreeSet<String>,
    /// Clients without a way to the bricks.
    cut_off: BTreeSet<String>,
    /// When each client has answered its last change, ms.
    answered: BTreeMap<String, u64>,
    pauses: Vec<Pause>,
    /// The moment when all bricks had lost their power.
    lost_power: Option<u64>,
}

/// The history of one simulation.
#[derive(Clone)]
pub struct History {
    inner: Arc<Mutex<Inner>>,
    net: Option<Net>,
}

/// A write that has begun.
pub struct Begun {
    writes: Vec<(Register, usize)>,
    is_exclusive: bool,
    may_be_nothing: bool,
}

impl Begun {
    /// It is done only where there is nothing yet.
    pub fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    /// It may have succeeded and done nothing.
    pub fn perhaps_nothing(self, may_be_nothing: bool) -> Self {
        Self { may_be_nothing, ..self }
    }
}

impl History {
    /// `stale_ms`: how old contents may be that another client than the reader's has written.
    pub fn new(net: &Net, stale_ms: u64) -> Self {
        let inner = Inner { stale_ms, ..Inner::default() };
        Self { inner: Arc::new(Mutex::new(inner)), net: Some(net.clone()) }
    }

    fn now_ms(&self) -> u64 {
        self.net.as_ref().map_or(0, Net::now_ms)
    }

    /// The next moment: begins and ends of operations are in one order.
    pub fn tick(&self) -> u64 {
        let now = self.now_ms();
        let mut inner = self.inner.lock();
        inner.times.push(now);
        inner.clock += 1;
        inner.clock
    }

    /// Writes that may take effect from now on; unknown until [`Self::acknowledge`].
    pub fn begin(&self, who: &str, writes: Vec<(Register, Value)>) -> Begun {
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
        Begun { writes, is_exclusive: false, may_be_nothing: false }
    }

    /// They took effect, with these values where the answer told more.
    pub fn acknowledge(&self, begun: Begun, known: Option<Value>) {
        let (ended, now) = (self.tick(), self.now_ms());
        if begun.may_be_nothing {
            return;
        }
        let mut inner = self.inner.lock();
        for (register, at) in begun.writes {
            let Inner { registers, dead, cut_off, answered, .. } = &mut *inner;
            let write = registers.get_mut(&register).and_then(|all| all.writes.get_mut(at));
            if let Some(write) = write.filter(|write| !dead.contains(client(&write.who))) {
                (write.ended, write.is_exclusive) = (ended, begun.is_exclusive);
                answered.insert(client(&write.who).to_owned(), now);
                if cut_off.contains(client(&write.who)) {
                    write.late_until = NEVER;
                }
                if let (Value::AnyInode, Some(value)) = (write.value, known) {
                    write.value = value;
                }
            }
        }
    }

    /// Whether an application on the client has been told in this moment that a change is done.
    pub fn has_just_answered(&self, who: &str) -> bool {
        self.inner.lock().answered.get(who).is_some_and(|answered| self.now_ms() <= answered + 1)
    }

    /// They were refused: they never take effect.
    pub fn refuse(&self, begun: Begun) {
        let mut inner = self.inner.lock();
        for (register, at) in begun.writes {
            if let Some(write) = inner.registers.get_mut(&register).and_then(|all| all.writes.get_mut(at)) {
                // Before everything, with a value that nothing answers.
                (write.began, write.ended, write.value) = (NEVER, NEVER, Value::Absent);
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

    /// Somebody read a log: each line is in it or is not.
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

    /// A listing did not have the name. One that is being replaced meanwhile may have been on neither side (readdir(3): whether
    /// a listing has what changes meanwhile is not said).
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

    /// An fsync of a file or directory that began then has succeeded.
    pub fn synced(&self, who: &str, gfid: Gfid, began: u64) {
        let mut inner = self.inner.lock();
        let synced = inner.synced.entry((client(who).to_owned(), gfid)).or_default();
        *synced = began.max(*synced);
    }

    /// An fsync has reported an error: what its client was answered since the last one may have failed.
    pub fn failed(&self, who: &str, gfid: Gfid) {
        let mut inner = self.inner.lock();
        let since = inner.synced.get(&(client(who).to_owned(), gfid)).copied().unwrap_or(0);
        for (register, accesses) in &mut inner.registers {
            let own = accesses.writes.iter_mut().filter(|write| client(&write.who) == client(who));
            own.filter(|write| write.ended >= since && register.is_synced_with(write.value, gfid))
                .for_each(|write| write.may_be_lost = true);
        }
    }

    /// A client is gone. What it was answered since its last fsync may be lost, and what it saw of that has never been.
    pub fn die(&self, who: &str) {
        let mut inner = self.inner.lock();
        inner.dead.insert(who.to_owned());
        inner.lose(|client| client == who);
        let Inner { registers, synced, .. } = &mut *inner;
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

    /// All bricks have lost their power: what nobody has synced may be lost.
    pub fn lose_power(&self) {
        let moment = self.tick();
        let mut inner = self.inner.lock();
        inner.lost_power = Some(moment);
        inner.lose(|_| true);
    }

    /// Whether a file may have two names because each brick has gone back to one side of a rename.
    pub fn has_lost_power(&self) -> bool {
        self.inner.lock().lost_power.is_some()
    }

    /// A client has no way to the bricks from now on, and answers changes all the same.
    pub fn cut_off(&self, who: &str) {
        let now = self.now_ms();
        let mut inner = self.inner.lock();
        inner.cut_off.insert(who.to_owned());
        let recent = inner.moment_at(now.saturating_sub(ON_ITS_WAY_MS));
        for accesses in inner.registers.values_mut() {
            let own = accesses.writes.iter_mut().filter(|write| client(&write.who) == who && write.ended != NEVER);
            let on_its_way = own.filter(|write| write.ended >= recent || write.late_until >= now);
            on_its_way.for_each(|write| write.late_until = NEVER);
        }
    }

    /// It has one again.
    pub fn is_back(&self, who: &str) {
        let until = self.now_ms() + CATCHES_UP_MS;
        let mut inner = self.inner.lock();
        inner.cut_off.remove(who);
        for accesses in inner.registers.values_mut() {
            let late =
                accesses.writes.iter_mut().filter(|write| client(&write.who) == who && write.late_until == NEVER);
            late.for_each(|write| write.late_until = until);
        }
    }

    /// A client stands still from now on.
    pub fn pause(&self, who: &str) {
        let (from, from_ms) = (self.tick(), self.now_ms());
        self.cut_off(who);
        self.inner.lock().pauses.push(Pause { client: who.to_owned(), from, from_ms, until: None });
    }

    /// It goes on.
    pub fn resume(&self, who: &str) {
        self.is_back(who);
        let now = self.now_ms();
        let mut inner = self.inner.lock();
        for pause in inner.pauses.iter_mut().filter(|pause| pause.client == who && pause.until.is_none()) {
            pause.until = Some(now);
        }
    }

    /// When clients stood still: which one, from when to when, ms.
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

    /// Nobody will ever remove the file's last name.
    pub fn keep(&self, gfid: Gfid) {
        self.inner.lock().kept.insert(gfid);
    }

    /// Somebody may do so from now on.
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

    /// Lines that somebody ever wanted to append to a log.
    fn lines_of(&self, log: Gfid) -> Vec<u64> {
        let inner = self.inner.lock();
        let in_log = inner.registers.range(Register::Line(log, 0)..=Register::Line(log, u64::MAX));
        let lines =
            in_log.filter_map(|(register, _)| if let Register::Line(_, line) = register { Some(*line) } else { None });
        lines.collect()
    }

    /// The first answer that no order of the operations explains.
    pub fn check(&self) -> Result<(), String> {
        self.inner.lock().check()
    }
}

impl Inner {
    /// What some clients were answered and have not synced may be missing from now on.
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

/// What was written before this moment, an fsync of some client has brought to the disks.
fn synced_until(
    synced: &BTreeMap<(String, Gfid), u64>,
    by: impl Fn(&str) -> bool,
    register: &Register,
    value: Value,
) -> u64 {
    let with = synced.iter().filter(|((who, gfid), _)| by(who) && register.is_synced_with(value, *gfid));
    with.map(|(_, until)| *until).max().unwrap_or(0)
}

/// `c1` of `c1.0`: actors of one client see what it knows.
fn client(who: &str) -> &str {
    who.split('.').next().unwrap_or(who)
}
