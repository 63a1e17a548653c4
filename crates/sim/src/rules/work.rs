//! What a process does in a round of each rule.

use std::time::Duration;

use bytes::Bytes;
use mortar_fakes::disk::BLOCK_BYTES;
use mortar_logic::replicate::quorum::Quorum;
use mortar_types::fop::{Flock, Fstat, Link, Lk, LockCmd, LockType, Mkdir};
use mortar_types::open_flags::{O_APPEND, O_RDWR};
use mortar_types::{Dict, Errno, Gfid, Reply, Value, keys};

use super::Rule;
use super::ledger::{Fate, Mail, Measure, Moment, Move, Sight, Turn, Written, contents};
use super::process::{OpenFd, RuleProcess, Sessions, fate};
use crate::actor::log::lines;
use crate::scenario::Scenario;
use crate::walk;

/// The file that is replaced, that grows, or that the owner of the lock writes.
pub(super) const SHARED: &str = "shared";
/// The file on which fcntl and flock locks are taken.
const LOCKED: &str = "locked";
const MAILDIR: [&str; 3] = ["tmp", "new", "cur"];
/// A mount sends a flock as a lock of the last byte that a file could have.
const FLOCK_BYTE: u64 = i64::MAX as u64;
/// How long a process tries to get a lock file.
const PATIENCE_MS: u64 = 30_000;
/// The longest pause between two attempts to get a lock file.
const RETRY_MS_MAX: u64 = 800;
/// Reads or appends in a row, so that a round lasts as long as the changes of the others.
const IN_A_ROW: usize = 4;

/// What a process keeps for all rounds.
#[derive(Clone, Copy)]
pub(super) enum RuleFiles {
    Maildir([Gfid; 3]),
    Open(OpenFd),
    Nothing,
}

pub(super) fn lock_name(lock: u64) -> Bytes {
    format!("lock.{lock}").into()
}

impl RuleProcess {
    pub(super) async fn make_files(&mut self) -> Result<(), Errno> {
        match self.all.rule {
            Rule::Maildir | Rule::Delivery => {
                for name in MAILDIR {
                    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(self.rng.gfid())));
                    self.call(Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: name.into(), xdata }, &[])
                        .await?;
                }
                Ok(())
            }
            Rule::Spool => Ok(()),
            Rule::Grows => self.create(Gfid::ROOT, SHARED.into(), Bytes::new()).await.map(drop),
            Rule::Replace | Rule::Locks | Rule::Dotlock | Rule::Crowd => {
                self.create(Gfid::ROOT, LOCKED.into(), Bytes::new()).await?;
                self.replace().await
            }
        }
    }

    pub(super) async fn find_files(&mut self) -> Result<RuleFiles, Errno> {
        Ok(match self.all.rule {
            Rule::Maildir | Rule::Delivery => {
                let mut dirs = [Gfid::NULL; 3];
                for (dir, name) in dirs.iter_mut().zip(MAILDIR) {
                    *dir = self.look_up(Gfid::ROOT, name.into(), &[]).await?;
                }
                RuleFiles::Maildir(dirs)
            }
            Rule::Grows => RuleFiles::Open(self.open(SHARED, O_RDWR | O_APPEND).await?),
            Rule::Locks => RuleFiles::Open(self.open(LOCKED, O_RDWR).await?),
            Rule::Replace | Rule::Dotlock | Rule::Crowd | Rule::Spool => RuleFiles::Nothing,
        })
    }

    pub(super) async fn close_files(&self, files: RuleFiles) {
        if let RuleFiles::Open(file) = files {
            self.close(file).await;
        }
    }

    pub(super) async fn round(&mut self, files: RuleFiles) {
        let writes = self.number == 0 && (self.client == 0 || self.all.all_write);
        let times = if matches!(self.all.rule, Rule::Replace | Rule::Grows) { IN_A_ROW } else { 1 };
        for _ in 0..times {
            // The ledger has every failure that matters.
            let _failed = match (self.all.rule, files) {
                (Rule::Spool, _) => self.spool().await,
                (Rule::Delivery, RuleFiles::Maildir(dirs)) => self.deliver_or_move(dirs).await,
                (_, RuleFiles::Maildir(dirs)) => self.take_and_deliver(dirs, writes).await,
                (Rule::Grows, RuleFiles::Open(file)) if writes => self.append(file).await,
                (Rule::Grows, RuleFiles::Open(file)) => self.measure(file).await,
                // A second turn may be taken under a delegation.
                (_, RuleFiles::Open(file)) if self.rng.chance(50) => {
                    self.turn_with_lock(file).await.and(self.turn_with_lock(file).await)
                }
                (_, RuleFiles::Open(file)) => self.turn_with_lock(file).await,
                (Rule::Replace, _) if writes => self.replace().await,
                (Rule::Replace, _) => self.read_version().await,
                _ => self.turn_with_lock_file().await,
            };
        }
    }

    pub(super) fn next_number(&self) -> u64 {
        let mut ledger = self.all.ledger.lock();
        ledger.last_number += 1;
        ledger.last_number
    }

    fn note_written(&self, number: u64, began: Moment, before: &Sessions, outcome: &Result<(), Errno>) {
        let setup = &self.all.setup;
        // A sick disk or a silent link can make a copy miss a change although its connection lasts.
        let is_steady = self.connections_kept(before) == setup.scenario.bricks()
            && !(setup.faults.disk || setup.faults.partition || setup.faults.outage || setup.faults.freeze);
        let span = self.since(began);
        // Every message takes time.
        let may_be_held = setup.faults.outage && span.began.ms == span.ended.ms;
        let written = Written { span, fate: fate(outcome), is_steady, may_be_held };
        self.all.ledger.lock().written.insert(number, written);
    }

    async fn take_and_deliver(&mut self, [tmp, new, cur]: [Gfid; 3], delivers: bool) -> Result<(), Errno> {
        let listed = walk::list(&*self.host.volume, new).await;
        if let (Err(text), false) = (&listed, self.all.setup.faults.is_any()) {
            self.breaks(text.clone());
        }
        let lost = [Errno::ENOENT, Errno::ESTALE];
        for (name, gfid) in listed.unwrap_or_default() {
            // A kernel looks the name up, unless it has it in its cache.
            if self.rng.chance(50) && self.look_up(new, name.clone(), &lost).await.is_err() {
                continue;
            }
            let number: u64 = String::from_utf8_lossy(&name).parse().map_err(|_| Errno::EPROTO)?;
            let (to, began) =
                ((cur, Bytes::from(format!("{number}:{}.{}", self.name(), self.next_number()))), self.now());
            let fate = fate(&self.rename(gfid, (new, name), to.clone(), &lost).await);
            let taker = Move { span: self.since(began), to, fate };
            self.all.ledger.lock().mails.get_mut(&number).ok_or(Errno::EPROTO)?.takers.push(taker);
        }
        if !delivers {
            return Ok(());
        }
        let number = self.next_number();
        let name = Bytes::from(number.to_string());
        let gfid = self.create(tmp, name.clone(), contents(number)).await?;
        let (draft, to, began) = ((tmp, name.clone()), (new, name), self.now());
        self.all
            .ledger
            .lock()
            .mails
            .insert(number, Mail { gfid, draft: draft.clone(), delivery: None, takers: Vec::new() });
        let fate = fate(&self.rename(gfid, draft, to.clone(), &[]).await);
        let delivery = Move { span: self.since(began), to, fate };
        self.all.ledger.lock().mails.get_mut(&number).ok_or(Errno::EPROTO)?.delivery = Some(delivery);
        Ok(())
    }

    async fn replace(&mut self) -> Result<(), Errno> {
        let (number, before) = (self.next_number(), self.sessions());
        let name = Bytes::from(format!("new.{number}"));
        let gfid = self.create(Gfid::ROOT, name.clone(), contents(number)).await?;
        self.all.ledger.lock().versions.insert(gfid, number);
        let began = self.now();
        let outcome = self.rename(gfid, (Gfid::ROOT, name), (Gfid::ROOT, SHARED.into()), &[]).await;
        self.note_written(number, began, &before, &outcome);
        outcome
    }

    async fn overwrite(&mut self) -> Result<(), Errno> {
        let file = self.open(SHARED, O_RDWR).await?;
        let (number, before, began) = (self.next_number(), self.sessions(), self.now());
        let outcome = self.write(file, 0, contents(number)).await;
        self.note_written(number, began, &before, &outcome);
        self.close(file).await;
        outcome
    }

    pub(super) async fn read_version(&mut self) -> Result<(), Errno> {
        let began = self.now();
        let (gfid, data) = self.read_file(SHARED).await?;
        let span = self.since(began);
        let mut ledger = self.all.ledger.lock();
        let number = lines(&data).next().or_else(|| ledger.versions.get(&gfid).copied()).unwrap_or(0);
        ledger.sights.push(Sight { span, number, is_whole: data == contents(number) });
        Ok(())
    }

    /// What the owner of a lock does: it reads what the last owner wrote, and writes something new.
    async fn use_turn(&mut self) -> Result<(), Errno> {
        self.read_version().await?;
        if self.all.rule == Rule::Locks && self.all.setup.faults.may_lose_copies() && self.rng.chance(5) {
            // Long enough for the lock to pass to another owner and back.
            tokio::time::sleep(Duration::from_millis(self.rng.below(3_000))).await;
        }
        if self.all.writes_in_place { self.overwrite().await } else { self.replace().await }
    }

    async fn lock(&self, (gfid, fd): OpenFd, cmd: LockCmd, kind: LockType) -> Result<(), Errno> {
        let (start, len) = if self.all.flocks { (FLOCK_BYTE, 1) } else { (0, FLOCK_BYTE) };
        let flock = Flock { kind, whence: 0, start, len, pid: 1000, owner: self.owner() };
        let but: &[Errno] = if cmd == LockCmd::Set && kind != LockType::Unlock { &[Errno::EAGAIN] } else { &[] };
        self.call(Lk { gfid, fd, cmd, kind, flock, xdata: None }, but).await.map(drop)
    }

    async fn turn_with_lock(&mut self, file: OpenFd) -> Result<(), Errno> {
        let (cmd, before) = (if self.rng.chance(75) { LockCmd::SetWait } else { LockCmd::Set }, self.sessions());
        self.lock(file, cmd, LockType::Write).await?;
        let began = self.now();
        let used = self.use_turn().await;
        // Every other owner needs one of these bricks. Without a quorum, that is the one which no fault strikes.
        let scenario = self.all.setup.scenario;
        let needed = if scenario.quorum() == Quorum::None && scenario != Scenario::Witness {
            1
        } else {
            scenario.bricks() / 2 + 1
        };
        let turn = Turn { span: self.since(began), lock: 0, may_be_lost: self.connections_kept(&before) < needed };
        self.all.ledger.lock().turns.push(turn);
        self.lock(file, LockCmd::Set, LockType::Unlock).await.and(used)
    }

    async fn turn_with_lock_file(&mut self) -> Result<(), Errno> {
        let own = Bytes::from(format!("own.{}", self.next_number()));
        let gfid = self.create(Gfid::ROOT, own.clone(), Bytes::new()).await?;
        let lock = self.link_lock_file(gfid).await;
        let began = self.now();
        let unlinked = self.unlink(gfid, own).await;
        let lock = lock?;
        let used = self.use_turn().await;
        let turn = Turn { span: self.since(began), lock, may_be_lost: false };
        self.all.ledger.lock().turns.push(turn);
        let outcome = self.unlink(gfid, lock_name(lock)).await;
        self.leave_if_undecided(lock, &outcome);
        outcome.and(used).and(unlinked)
    }

    /// Links `gfid` to the name of the lock file as soon as that is free. Returns the lock file's number.
    async fn link_lock_file(&mut self, gfid: Gfid) -> Result<u64, Errno> {
        let (began, mut pause) = (self.now(), 25);
        while self.now().ms < began.ms + PATIENCE_MS {
            let lock = self.all.ledger.lock().lock;
            let link = Link { gfid, new_parent: Gfid::ROOT, new_name: lock_name(lock), xdata: None };
            let outcome = self.call(link, &[Errno::EEXIST]).await.map(|_| lock);
            self.leave_if_undecided(lock, &outcome);
            if outcome != Err(Errno::EEXIST) {
                return outcome;
            }
            pause = RETRY_MS_MAX.min(2 * pause);
            tokio::time::sleep(Duration::from_millis(self.rng.between(1, pause))).await;
        }
        self.breaks(format!("no turn: {} does not get the lock file", self.since(began)));
        Err(Errno::EEXIST)
    }

    fn leave_if_undecided<T>(&self, lock: u64, outcome: &Result<T, Errno>) {
        if fate(outcome) == Fate::Undecided {
            let mut ledger = self.all.ledger.lock();
            ledger.lock = ledger.lock.max(lock + 1);
        }
    }

    async fn append(&mut self, file: OpenFd) -> Result<(), Errno> {
        let (number, before, began) = (self.next_number(), self.sessions(), self.now());
        // A kernel sends the end that it knows of. The brick appends at the real end.
        let outcome = self.write(file, self.size, Bytes::copy_from_slice(&number.to_le_bytes())).await;
        self.note_written(number, began, &before, &outcome);
        self.size += outcome.map(|()| BLOCK_BYTES as u64)?;
        Ok(())
    }

    async fn measure(&mut self, (gfid, fd): OpenFd) -> Result<(), Errno> {
        let began = self.now();
        let Reply::StatReply(reply) = self.call(Fstat { gfid, fd, xdata: None }, &[]).await? else {
            return Err(Errno::EPROTO);
        };
        let (size, data) = (reply.stat.size, self.read((gfid, fd)).await?);
        let read = data.len().min(lines(&data).take_while(|line| *line != 0).count() * BLOCK_BYTES) as u64;
        let measure = Measure { span: self.since(began), earlier: std::mem::replace(&mut self.size, size), size, read };
        self.all.ledger.lock().measures.push(measure);
        Ok(())
    }
}
