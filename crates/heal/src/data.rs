//! Data heal of one file: copies the content of the good copy to the stale ones.
//!
//! ```text
//!  heal lock ┬─ range lock 0..: read marks, decide, cut or extend sinks ─┐
//!            ├─ per window: compare, range lock, check the source, copy  ├─ a small file does all of it under
//!            ├─ fsync                                                    │  the one range lock
//!            └─ range lock 0..: check the source, times, take back marks ┘
//! ```
//! A writer of a larger file never waits for that fsync, which on a brick that has just returned takes long. Clients
//! write to every brick that is up, the sinks included, so a block copied under its lock stays equal. But the source may
//! miss a write between two locks, and a sink then has the only copy of it. The marks say so before the client unlocks, so
//! they are read again before a block is overwritten and before they are taken back (GlusterFS does neither).
//!
//! Comparing needs no lock: a byte that a client writes meanwhile becomes equal anyway, and any other stays as it is.

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use mortar_logic::heal::blocks::{self, BLOCK_BYTES, BlockStep, PART_BYTES, Refinement};
use mortar_logic::heal::data::{DataDecision, DataPlan, decide};
use mortar_logic::heal::undo::{accuse_short, drop_accusations, drop_outdated};
use mortar_logic::heal::{Correction, Matrix};
use mortar_logic::replicate::changelog::Slot;
use mortar_types::fop::{Discard, Read, ReadReply, Seek, SeekWhat, Truncate, Write};
use mortar_types::{ChildSet, Errno, Fd, FileType, FopKind, Gfid, SubvolId, SubvolMap};

use crate::error::SplitBrain;
use crate::look::CopyStates;
use crate::progress::Progress;
use crate::set::Session;
use crate::{Error, Healed, checksum, small};

/// So many blocks are compared at a time, and copied under one lock. Each lock costs a writer of the file a sync.
const WINDOW_BLOCKS: usize = 4;

pub async fn heal(session: &Session<'_>, gfid: Gfid, progress: Option<&Progress>) -> Result<Healed, Error> {
    let heal_lock = session.heal_lock(gfid);
    session.lock_unless_busy(&heal_lock).await?;
    let result = DataHeal::run(session, gfid, progress).await;
    session.unlock(&heal_lock).await;
    result
}

/// A data heal whose source and sinks are decided.
struct DataHeal<'a> {
    session: &'a Session<'a>,
    gfid: Gfid,
    plan: DataPlan,
    /// The marks that the decision was made from: exactly these are taken back.
    read: Matrix,
    /// Sinks on which no request has failed so far.
    sinks: ChildSet,
    failed: Vec<(SubvolId, Error)>,
    bytes: u64,
    refinement: Refinement,
}

/// A range that some sinks must get.
#[derive(Clone, Copy)]
struct UnequalRange {
    offset: u64,
    len: u64,
    unequal: ChildSet,
    /// The sinks that have a hole there.
    empty: ChildSet,
    /// Checksums have shown it, so parts of the range may be equal.
    is_compared: bool,
}

/// How clients are kept from the blocks that are copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Locking {
    /// The caller holds the lock under which the source was chosen.
    Whole,
    ByWindow,
}

/// The result of the first lookup under the lock.
enum DataStart<'a> {
    /// Nothing to copy; marks, if any, are taken back.
    Settled(Healed),
    ToCopy(Box<DataHeal<'a>>, CopyStates),
}

impl<'a> DataHeal<'a> {
    async fn run(session: &'a Session<'a>, gfid: Gfid, progress: Option<&Progress>) -> Result<Healed, Error> {
        let whole = session.range_lock(gfid, 0, 0);
        session.lock(&whole).await?;
        let begun = Self::begin(session, gfid).await;
        let (mut heal, looks) = match begun {
            Ok(DataStart::ToCopy(heal, looks)) => (*heal, looks),
            Ok(DataStart::Settled(healed)) => {
                session.unlock(&whole).await;
                return Ok(healed);
            }
            Err(error) => {
                session.unlock(&whole).await;
                return Err(error);
            }
        };
        let size = looks.get(heal.plan.source).map_or(0, |look| look.stat.size);
        if size <= small::BYTES_MAX {
            let copied = heal.copy_all(&looks, size, Locking::Whole, None).await;
            let result = match copied {
                Ok(()) => heal.finish().await,
                Err(error) => Err(error),
            };
            session.unlock(&whole).await;
            return result;
        }
        session.unlock(&whole).await;
        heal.copy_all(&looks, size, Locking::ByWindow, progress).await?;
        session.lock(&whole).await?;
        let result = heal.finish().await;
        session.unlock(&whole).await;
        result
    }

    /// Chooses source and sinks, and gives the sinks the source's size. The caller holds the lock on the whole file.
    async fn begin(session: &'a Session<'a>, gfid: Gfid) -> Result<DataStart<'a>, Error> {
        let set = session.set;
        let looks = session.look(gfid).await;
        looks.complete()?;
        let read = looks.matrix(Slot::Data);
        let direction = session.direction(Slot::Data, &read)?;
        let plan = match decide(&direction, session.there, &looks.copies(set.arbiter), set.policy) {
            DataDecision::Heal(plan) => plan,
            DataDecision::Clean => {
                let changed = read.asks_for_heal(session.there);
                if changed {
                    let corrections = session.undo(&read, session.there, ChildSet::NONE);
                    session.correct(gfid, FileType::Regular, &[(Slot::Data, corrections)], None).await?;
                }
                return Ok(DataStart::Settled(Healed { changed, ..Healed::default() }));
            }
            DataDecision::SplitBrain => return Err(Error::SplitBrain(SplitBrain::Data)),
            DataDecision::OnlyArbiterIsGood => return Err(Error::OnlyArbiterIsGood),
        };
        let (failed, refinement) = (Vec::new(), Refinement::default());
        let mut heal = Self { session, gfid, plan, read, sinks: plan.sinks, failed, bytes: 0, refinement };
        if plan.resolved_split_brain {
            heal.mark(drop_accusations(&heal.read, plan.source, plan.sinks)).await?;
        } else {
            let size_of = |child| looks.get(child).map(|look| look.stat.size);
            let whole = session.there.filter(|child| size_of(child) == size_of(plan.source));
            heal.mark(drop_outdated(&heal.read, &direction, whole)).await?;
        }
        heal.fit_sinks(&looks).await?;
        Ok(DataStart::ToCopy(Box::new(heal), looks))
    }

    /// Changes the marks before anything is copied. What is added here is taken back with the others.
    async fn mark(&mut self, corrections: SubvolMap<Option<Correction>>) -> Result<(), Error> {
        self.session.correct(self.gfid, FileType::Regular, &[(Slot::Data, corrections.clone())], None).await?;
        for (child, correction) in corrections.iter() {
            if let Some(correction) = correction {
                self.read.apply(child, correction);
            }
        }
        Ok(())
    }

    /// The sinks that hold content.
    fn full_sinks(&self) -> ChildSet {
        self.sinks.filter(|child| !self.session.set.is_arbiter(child))
    }

    async fn fit_sinks(&mut self, looks: &CopyStates) -> Result<(), Error> {
        let size_of = |child| looks.get(child).map_or(0, |look| look.stat.size);
        let size = size_of(self.plan.source);
        let unfit = self.full_sinks().filter(|child| size_of(child) != size);
        let short = unfit.filter(|child| size_of(child) < size);
        if short.iter().any(|child| self.read.accusers(child) == 0) {
            cov_mark::hit!(heal_accuses_a_short_copy);
        }
        self.mark(accuse_short(&self.read, self.session.there, short, self.session.count_for_unmarked())).await?;
        assert!(unfit.and(self.plan.sources).is_empty(), "a heal never changes the size of a good copy");
        let request = |_| Truncate { gfid: self.gfid, offset: size, xdata: None };
        let failed = self.session.failures(unfit, request).await;
        self.lose(failed)
    }

    async fn copy_all(
        &mut self,
        looks: &CopyStates,
        size: u64,
        locking: Locking,
        progress: Option<&Progress>,
    ) -> Result<(), Error> {
        let mut blocks = blocks::blocks(size);
        while !self.full_sinks().is_empty() {
            let window: Vec<(u64, u64)> = blocks.by_ref().take(WINDOW_BLOCKS).collect();
            let Some(end) = window.last().map(|(offset, len)| offset + len) else { break };
            let differences = self.differences(&window, looks).await;
            if let Some(&UnequalRange { offset, .. }) = differences.first() {
                let lock =
                    (locking == Locking::ByWindow).then(|| self.session.range_lock(self.gfid, offset, end - offset));
                if let Some(lock) = &lock {
                    self.session.lock(lock).await?;
                }
                let result = self.copy(&differences, has_holes(looks, self.plan.source), locking).await;
                if let Some(lock) = &lock {
                    self.session.unlock(lock).await;
                }
                result?;
            }
            if let Some(progress) = progress {
                progress.copied(self.gfid, end, size);
            }
        }
        // Sync the source, too. Its accusations are synced again, under the lock, when they are taken back, and by then
        // nothing else should be left to sync.
        let synced = self.full_sinks().or(ChildSet::only(self.plan.source));
        let failed = self.session.sync(self.gfid, FileType::Regular, synced).await;
        if let Some((_, error)) = failed.iter().find(|(child, _)| *child == self.plan.source) {
            return Err(error.clone());
        }
        self.lose(failed)
    }

    /// What differs in some blocks, in order. `before`: the copies before the sinks were truncated or extended.
    async fn differences(&mut self, window: &[(u64, u64)], before: &CopyStates) -> Vec<UnequalRange> {
        let blocks = join_all(window.iter().map(|(offset, len)| self.compare(*offset, *len, before))).await;
        let mut differences = Vec::new();
        for block in blocks {
            if block.unequal.is_empty() {
                continue;
            }
            if block.is_compared && block.len > PART_BYTES as u64 && self.refinement.is_due() {
                let parts = self.find_unequal_parts(block.unequal, block.offset, block.len).await;
                differences.extend(parts.into_iter().map(|(offset, len)| UnequalRange { offset, len, ..block }));
            } else {
                differences.push(block);
            }
        }
        differences
    }

    async fn compare(&self, offset: u64, len: u64, before: &CopyStates) -> UnequalRange {
        let old_size = |child| before.get(child).map_or(0, |look| look.stat.size);
        let step = |child| blocks::step(self.session.set.algorithm, offset, old_size(child));
        let has_holes = |child| has_holes(before, child);
        let (source, is_sparse) = (self.plan.source, has_holes(self.plan.source));
        let sought = match is_sparse {
            true => self.full_sinks().or(ChildSet::only(source)),
            // An interrupted heal leaves a hole where it has not been, which needs no checksums.
            false => self.full_sinks().filter(|child| has_holes(child) && step(child) == BlockStep::Compare),
        };
        let holes = self.find_holes(sought, offset, len).await;
        let sinks = if holes[source] { self.full_sinks().minus(holes) } else { self.full_sinks() };
        let compared = sinks.filter(|child| step(child) == BlockStep::Compare && (is_sparse || !holes[child]));
        let empty = sinks.filter(|child| step(child) == BlockStep::Fill);
        let unequal = sinks.minus(self.find_equal(compared, offset, len).await);
        UnequalRange { offset, len, unequal, empty, is_compared: unequal.minus(compared).is_empty() }
    }

    /// Copies ranges that are locked.
    async fn copy(&mut self, differences: &[UnequalRange], is_sparse: bool, locking: Locking) -> Result<(), Error> {
        let reads = differences.iter().map(|&UnequalRange { offset, len, .. }| {
            let size = u32::try_from(len).unwrap_or(u32::MAX);
            self.session.must(
                self.plan.source,
                Read { gfid: self.gfid, fd: Fd::ANONYMOUS, offset, size, flags: 0, xdata: None },
            )
        });
        let replies = try_join_all(reads).await?;
        if locking == Locking::ByWindow {
            self.check_source().await?;
        }
        for (&UnequalRange { offset, unequal, empty, .. }, ReadReply { data, .. }) in differences.iter().zip(replies) {
            if is_sparse {
                self.write_sparse(unequal, empty, offset, &data).await?;
            } else {
                self.write(unequal.and(self.sinks), offset, data).await?;
            }
        }
        Ok(())
    }

    /// Writes `data` with holes for its zeros. The `empty` children have a hole there already.
    ///
    /// No hole is punched where data belongs, not even for a moment: a sink that no mark accuses may be the source of the
    /// next heal.
    async fn write_sparse(
        &mut self,
        children: ChildSet,
        empty: ChildSet,
        offset: u64,
        data: &Bytes,
    ) -> Result<(), Error> {
        for (run, is_zeros) in blocks::zeros_and_data(data) {
            let (at, mut children) = (offset + run.start as u64, children.and(self.sinks));
            if is_zeros {
                children = children.minus(empty);
                children = children.minus(self.punch(children, at, run.len() as u64).await);
            }
            self.write(children, at, data.slice(run)).await?;
        }
        Ok(())
    }

    async fn write(&mut self, children: ChildSet, offset: u64, data: Bytes) -> Result<(), Error> {
        let request = |_| Write::new(self.gfid, Fd::ANONYMOUS, offset, data.clone());
        let answers = self.session.each(children, request).await;
        let mut failed = Vec::new();
        for (child, answer) in answers.iter() {
            let errno = match answer {
                Some(Ok(reply)) if reply.written as usize == data.len() => {
                    self.bytes += data.len() as u64;
                    continue;
                }
                Some(Ok(_)) => Errno::EIO,
                Some(Err(failure)) => failure.errno,
                None => continue,
            };
            failed.push((child, Error::fop(child, FopKind::Write, errno)));
        }
        self.lose(failed)
    }

    /// Punches a hole where the source has zeros. Returns the children on which that succeeded.
    async fn punch(&self, children: ChildSet, offset: u64, size: u64) -> ChildSet {
        let request = |_| Discard { gfid: self.gfid, fd: Fd::ANONYMOUS, offset, size, xdata: None };
        let answers = self.session.each(children, request).await;
        children.filter(|child| matches!(answers[child], Some(Ok(_))))
    }

    /// Those of `children` on which the whole block is a hole.
    async fn find_holes(&self, children: ChildSet, offset: u64, len: u64) -> ChildSet {
        // GlusterFS's clients do not use SEEK in a heal, so its bricks are not relied on for it.
        if len < BLOCK_BYTES || !self.session.all_compound() {
            return ChildSet::NONE;
        }
        let request = |_| Seek { gfid: self.gfid, fd: Fd::ANONYMOUS, offset, what: SeekWhat::Data, xdata: None };
        let answers = self.session.each(children, request).await;
        let is_hole = |child: SubvolId| match &answers[child] {
            Some(Ok(data)) => data.offset >= offset + len,
            Some(Err(failure)) => failure.errno == Errno::ENXIO,
            None => false,
        };
        children.filter(is_hole)
    }

    /// The offsets and lengths of the parts of a block in which any of `sinks` differs.
    async fn find_unequal_parts(&mut self, sinks: ChildSet, offset: u64, len: u64) -> Vec<(u64, u64)> {
        let this = &*self;
        let parts = (0..len).step_by(PART_BYTES).map(|start| async move {
            let len = (len - start).min(PART_BYTES as u64);
            (len as usize, this.find_equal(sinks, offset + start, len).await != sinks)
        });
        let parts = join_all(parts).await;
        self.refinement.note(parts.iter().filter(|(_, differs)| *differs).count(), parts.len());
        let unequal = blocks::runs(parts).into_iter().filter(|(_, differs)| *differs);
        unequal.map(|(run, _)| (offset + run.start as u64, run.len() as u64)).collect()
    }

    /// Those of `sinks` whose range has the source's checksums.
    async fn find_equal(&self, sinks: ChildSet, offset: u64, len: u64) -> ChildSet {
        if sinks.is_empty() {
            return ChildSet::NONE;
        }
        let source = self.plan.source;
        let answers = self.session.checksums(sinks.or(ChildSet::only(source)), self.gfid, offset, len).await;
        // A brick that computes no checksum is no obstacle: the block is copied.
        let Some(Ok(model)) = &answers[source] else { return ChildSet::NONE };
        sinks.filter(|child| matches!(&answers[child], Some(Ok(reply)) if checksum::are_equal(reply, model)))
    }

    /// Looks at the copies again. Fails if the source has missed a change since it was chosen.
    async fn check_source(&self) -> Result<CopyStates, Error> {
        let looks = self.session.look(self.gfid).await;
        looks.complete()?;
        let now = looks.matrix(Slot::Data);
        let source = self.plan.source;
        let accused_anew =
            now.children().iter().any(|witness| now.count(witness, source) != self.read.count(witness, source));
        if accused_anew { Err(Error::SourceChanged) } else { Ok(looks) }
    }

    /// Checks that the source is still good, copies its times, and takes back the marks. The caller holds the lock on
    /// the whole file.
    async fn finish(mut self) -> Result<Healed, Error> {
        let looks = self.check_source().await?;
        if let Some(model) = looks.get(self.plan.source) {
            let failed = crate::metadata::restore_capabilities(self.session, model, self.sinks).await;
            self.lose(failed)?;
            let failed = self.session.copy_times(self.plan.source, model, self.sinks).await;
            self.lose(failed)?;
        }
        let failed: ChildSet = self.failed.iter().map(|(child, _)| *child).collect();
        assert!(
            self.sinks.and(failed).is_empty() && self.plan.sinks.minus(failed) == self.sinks,
            "every sink is either healed or stays accused"
        );
        let corrections = self.session.undo(&self.read, self.plan.sources.or(self.sinks), failed);
        self.session.correct(self.gfid, FileType::Regular, &[(Slot::Data, corrections)], None).await?;
        match self.failed.into_iter().next() {
            Some((_, error)) => Err(error),
            None => Ok(Healed { changed: true, bytes: self.bytes, ..Healed::default() }),
        }
    }

    /// Goes on without the sinks that failed, as long as there are others.
    fn lose(&mut self, failed: Vec<(SubvolId, Error)>) -> Result<(), Error> {
        for (child, error) in failed {
            self.sinks.remove(child);
            self.failed.push((child, error));
        }
        match self.failed.first() {
            Some((_, error)) if self.sinks.is_empty() => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

fn has_holes(looks: &CopyStates, child: SubvolId) -> bool {
    looks.get(child).is_some_and(|look| blocks::is_sparse(look.stat.size, look.stat.blocks))
}
