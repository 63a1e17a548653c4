//! What the processes of a run did and saw, and the checks of it.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use mortar_types::Gfid;

use super::delivery::SyncedMail;
use super::spool::SyncedPath;
use crate::actor::BLOCKS;
use crate::actor::log::lines;
use crate::walk::Tree;

/// How long others may read old data after a change that has missed a copy ("Old reads" in `docs/semantics.md`).
const STALE_MS: u64 = 2_000;
/// The longest outage.
const HELD_MS: u64 = 6_000;

/// A point of a run. No two have the same `tick`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Moment {
    pub(super) tick: u64,
    pub(super) ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    Done,
    /// Nothing has changed.
    Refused,
    /// It failed with an error such as ENOTCONN: it is done now, later or never.
    Undecided,
}

/// Who did something, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) client: usize,
    pub(super) process: u64,
    pub(super) began: Moment,
    pub(super) ended: Moment,
}

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "c{}.{} [{}..{} ms]", self.client, self.process, self.began.ms, self.ended.ms)
    }
}

/// A new version of the shared file, or a line appended to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) span: Span,
    pub(super) fate: Fate,
    /// The writer reached all copies throughout.
    pub(super) is_steady: bool,
    /// The change was answered early, and an outage may keep it in its mount.
    pub(super) may_be_held: bool,
}

impl Written {
    /// Whether `read` may have gone to a copy that lacks this change.
    fn may_be_missed_by(&self, read: &Span) -> bool {
        let is_everywhere = self.is_steady && self.fate == Fate::Done;
        let late = STALE_MS + if self.may_be_held { HELD_MS } else { 0 };
        !is_everywhere && self.span.began < read.ended && read.began.ms <= self.span.ended.ms + late
    }
}

/// A read of the shared file that found the version `number`.
pub(super) struct Sight {
    pub(super) span: Span,
    pub(super) number: u64,
    pub(super) is_whole: bool,
}

/// A process was told the size of the growing file, and then read it.
pub(super) struct Measure {
    pub(super) span: Span,
    /// The size that the process was told the time before.
    pub(super) earlier: u64,
    pub(super) size: u64,
    /// The bytes read, up to the first line of zeros.
    pub(super) read: u64,
}

/// The time from the grant of a lock to the call that gives it back.
pub(super) struct Turn {
    pub(super) span: Span,
    /// The number of the lock file; 0 for other locks.
    pub(super) lock: u64,
    /// The owner has lost so many connections that the lock may have ended with them.
    pub(super) may_be_lost: bool,
}

pub(super) struct Move {
    pub(super) span: Span,
    pub(super) to: (Gfid, Bytes),
    pub(super) fate: Fate,
}

/// A mail whose file is complete.
pub(super) struct Mail {
    pub(super) gfid: Gfid,
    pub(super) draft: (Gfid, Bytes),
    /// The move from `tmp` to `new`; `None` while it is under way.
    pub(super) delivery: Option<Move>,
    /// The moves from `new` to `cur`.
    pub(super) takers: Vec<Move>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The first call that ended as it must not.
    pub(super) broken: Option<String>,
    /// The last number given to a version, a line or a mail.
    pub(super) last_number: u64,
    pub(super) written: BTreeMap<u64, Written>,
    /// The version in each file that was made to replace the shared one.
    pub(super) versions: BTreeMap<Gfid, u64>,
    pub(super) sights: Vec<Sight>,
    pub(super) measures: Vec<Measure>,
    pub(super) turns: Vec<Turn>,
    /// The number of the lock file in use. Nobody knows who owns a lock file whose link or unlink is undecided, so all
    /// go on with the next one.
    pub(super) lock: u64,
    pub(super) mails: BTreeMap<u64, Mail>,
    pub(super) synced: BTreeMap<u64, SyncedMail>,
    pub(super) paths: Vec<SyncedPath>,
}

/// The contents of a version or a mail.
pub(super) fn contents(number: u64) -> Bytes {
    number.to_le_bytes().repeat(BLOCKS as usize).into()
}

impl Ledger {
    pub(super) fn check(&self) -> Result<(), String> {
        self.check_turns()?;
        self.check_winners()?;
        self.broken.clone().map_or(Ok(()), Err)?;
        self.sights.iter().try_for_each(|sight| self.check_sight(sight))?;
        self.measures.iter().try_for_each(|measure| self.check_measure(measure))
    }

    fn check_turns(&self) -> Result<(), String> {
        for first in &self.turns {
            // An owner that may have lost its lock counts until it begins its last change that succeeds.
            let ended = if first.may_be_lost { self.last_change_in(&first.span) } else { Some(first.span.ended) };
            let (began, Some(ended)) = (first.span.began, ended) else { continue };
            let intrudes = |turn: &&Turn| turn.lock == first.lock && began < turn.span.began && turn.span.began < ended;
            if let Some(second) = self.turns.iter().find(intrudes) {
                return Err(format!("two owners: {} and {} have lock {}", first.span, second.span, first.lock));
            }
        }
        Ok(())
    }

    fn last_change_in(&self, turn: &Span) -> Option<Moment> {
        let done = self.written.values().filter(|change| change.fate == Fate::Done).map(|change| change.span);
        let own = done.filter(|span| (span.client, span.process) == (turn.client, turn.process));
        own.map(|span| span.began).filter(|began| (turn.began..turn.ended).contains(began)).max()
    }

    fn check_winners(&self) -> Result<(), String> {
        for (number, mail) in &self.mails {
            let mut winners = mail.takers.iter().filter(|taker| taker.fate == Fate::Done);
            if let (Some(first), Some(second)) = (winners.next(), winners.next()) {
                return Err(format!("two winners: {} and {} have moved mail {number}", first.span, second.span));
            }
        }
        Ok(())
    }

    fn check_sight(&self, sight: &Sight) -> Result<(), String> {
        let Sight { span, number, is_whole } = sight;
        let Some(version) = self.written.get(number).filter(|version| version.fate != Fate::Refused) else {
            return Err(format!("not whole: {span} reads version {number}, which nobody has written"));
        };
        if !is_whole && !version.may_be_missed_by(span) {
            return Err(format!("not whole: {span} reads a part of version {number} of {}", version.span));
        }
        if version.fate == Fate::Undecided {
            // It may have been made at any later time.
            return Ok(());
        }
        let was_seen = |newer: u64| {
            let is_before = |other: &Sight| other.span.client == span.client && other.span.ended < span.began;
            self.sights.iter().any(|other| other.number == newer && is_before(other))
        };
        for (later, newer) in &self.written {
            let replaces = newer.fate == Fate::Done && version.span.ended < newer.span.began;
            if replaces && !newer.may_be_missed_by(span) && (newer.span.ended < span.began || was_seen(*later)) {
                return Err(format!("older: {span} reads version {number} after version {later} of {}", newer.span));
            }
        }
        Ok(())
    }

    fn check_measure(&self, measure: &Measure) -> Result<(), String> {
        let Measure { span, earlier, size, read } = measure;
        if (read >= size && size >= earlier) || self.written.values().any(|line| line.may_be_missed_by(span)) {
            return Ok(());
        }
        Err(format!("size: {span} is told {earlier}, then {size}, and reads {read} bytes"))
    }

    /// Checks that each mail has one name, which the moves explain, and is whole.
    pub(super) fn check_mails_at_end(&self, tree: &Tree) -> Result<(), String> {
        for (number, mail) in &self.mails {
            let mut possible = vec![&mail.draft];
            let mut is_taken = false;
            for step in mail.delivery.iter().chain(&mail.takers) {
                match step.fate {
                    Fate::Done => possible = vec![&step.to],
                    Fate::Undecided if !is_taken => possible.push(&step.to),
                    Fate::Undecided | Fate::Refused => {}
                }
                is_taken |= step.fate == Fate::Done && mail.takers.iter().any(|taker| taker.to == step.to);
            }
            let names: Vec<_> = tree.names.iter().filter(|(_, gfid)| **gfid == mail.gfid).map(|(at, _)| at).collect();
            if !matches!(names[..], [only] if possible.contains(&only)) {
                return Err(format!(
                    "mail: {number} ({}) is at {names:?}, should be at one of {possible:?}",
                    mail.gfid
                ));
            }
            if tree.files.get(&mail.gfid).is_none_or(|(_, data)| *data != contents(*number)) {
                return Err(format!("not whole: mail {number} ({})", mail.gfid));
            }
        }
        Ok(())
    }

    /// Checks that each appended line is in `data` once; an undecided one may be missing.
    pub(super) fn check_lines(&self, data: &[u8]) -> Result<(), String> {
        if let Some(line) = lines(data).find(|line| !self.written.contains_key(line)) {
            return Err(format!("lines: nobody has appended {line}"));
        }
        for (number, line) in &self.written {
            let count = lines(data).filter(|found| found == number).count();
            if !matches!((line.fate, count), (Fate::Done, 1) | (Fate::Refused, 0) | (Fate::Undecided, 0 | 1)) {
                return Err(format!("lines: {number} of {} is {:?} and there {count} times", line.span, line.fate));
            }
        }
        Ok(())
    }

    /// Checks that the last lock file, of which every link and unlink was decided, is gone.
    pub(super) fn check_lock_file_at_end(&self, is_there: impl Fn(u64) -> bool) -> Result<(), String> {
        if is_there(self.lock) { Err(format!("no owner: lock file {} is left", self.lock)) } else { Ok(()) }
    }
}
