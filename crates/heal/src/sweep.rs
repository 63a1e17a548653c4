//! Heals all that is pending: from the indexes, repeated while it makes progress, or by walking the whole tree.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use mortar_types::fop::Lookup;
use mortar_types::{ChildSet, Dict, Errno, Gfid, SubvolId, Value, keys};

use crate::HealOutcome;
use crate::entry::Scope;
use crate::healable::SweepKind;
use crate::index::Index;
use crate::progress::Job;
pub use crate::progress::{Progress, Tally};
use crate::under_way::UnderWay;
use crate::{Calls, Healable};
use crate::{Error, index};

/// The most directories that are sorted by change time. For more, the lookups cost more than the order gains.
const ORDERED_MAX: usize = 1024;

/// The most inodes that are being healed or wait for a slot: as many as there can ever be slots.
const BEGUN_MAX: usize = 256;

/// The result of a sweep.
#[derive(Clone, Default, Debug)]
pub struct Summary {
    pub healed: usize,
    /// What is still pending, and why.
    pub left: Vec<(Gfid, Error)>,
}

/// Heals what the indexes of `children` (the bricks of this node) name; repeats while that makes something else
/// possible, since an inode can heal only after the directory that names it.
pub async fn index_sweep(set: &dyn Healable, children: ChildSet, progress: &Progress) -> Result<Summary, Error> {
    index_sweep_sparing(set, children, None, progress).await
}

/// As [`index_sweep`], but skips the files that clients are working on according to `under_way`.
pub async fn index_sweep_sparing(
    set: &dyn Healable,
    children: ChildSet,
    under_way: Option<&UnderWay>,
    progress: &Progress,
) -> Result<Summary, Error> {
    progress.begin();
    let result = sweep_passes(set, children, under_way, progress).await;
    progress.end();
    result
}

async fn sweep_passes(
    set: &dyn Healable,
    children: ChildSet,
    under_way: Option<&UnderWay>,
    progress: &Progress,
) -> Result<Summary, Error> {
    let mut total = Summary::default();
    loop {
        if !set.is_ready().await {
            return Err(Error::NotAllUp);
        }
        // The index of a brick that is down is read when the brick is back.
        let children = children.and(Calls::new(set).there);
        let Named { directories, inodes } = named(set, children, under_way).await?;
        progress.expect(&inodes);
        let later = inodes.into_keys().filter(|gfid| !directories.contains(gfid)).collect();
        let queue = Queue::new(in_order(set, children, directories).await, later);
        let pass = pass(set, queue, SweepKind::ByIndex, progress).await;
        total.healed += pass.healed;
        total.left = pass.left;
        if pass.healed == 0 || total.left.is_empty() && !any_left(set, children, &Index::ALL).await? {
            return Ok(total);
        }
    }
}

/// What the indexes of some children name.
struct Named {
    /// Directories with changed names.
    directories: BTreeSet<Gfid>,
    /// All inodes, including those directories, with the children whose indexes name them.
    inodes: BTreeMap<Gfid, ChildSet>,
}

async fn named(set: &dyn Healable, children: ChildSet, under_way: Option<&UnderWay>) -> Result<Named, Error> {
    let session = Calls::new(set);
    let mut named = Named { directories: BTreeSet::new(), inodes: BTreeMap::new() };
    let mut dirty = BTreeSet::new();
    // Read the indexes in the order in which a failed change moves through them, so that an inode that is accused
    // meanwhile is not missed.
    for index in [Index::Dirty, Index::EntryChanges, Index::Xattrop] {
        for child in children.iter() {
            for gfid in index::entries(&session, child, index).await? {
                named.inodes.entry(gfid).or_insert(ChildSet::NONE).insert(child);
                if index == Index::Dirty {
                    dirty.insert(gfid);
                } else {
                    dirty.remove(&gfid);
                }
                if index == Index::EntryChanges {
                    named.directories.insert(gfid);
                }
            }
        }
    }
    if let Some(under_way) = under_way {
        for gfid in under_way.among(set, dirty).await {
            named.inodes.remove(&gfid);
        }
    }
    Ok(named)
}

/// Recently changed directories go first: clients are probably working there, and wait for directories whose copies
/// differ.
async fn in_order(set: &dyn Healable, children: ChildSet, directories: BTreeSet<Gfid>) -> VecDeque<Gfid> {
    if set.slots().is_alone() || directories.len() > ORDERED_MAX {
        return directories.into_iter().collect();
    }
    let session = Calls::new(set);
    // A child whose index names them has the changes.
    let Some(child) = children.first() else { return directories.into_iter().collect() };
    let changed = join_all(directories.into_iter().map(async |dir| {
        // A failure here shows again when the directory is healed, and is reported then.
        let stat = session.exists(child, dir).await.ok().flatten();
        (stat.map(|stat| stat.ctime), dir)
    }));
    let mut changed = changed.await;
    changed.sort_unstable_by(|one, other| other.cmp(one));
    changed.into_iter().map(|(_, dir)| dir).collect()
}

/// Whether these indexes of the children name anything that a heal could change.
pub(super) async fn any_left(set: &dyn Healable, children: ChildSet, indexes: &[Index]) -> Result<bool, Error> {
    let session = Calls::new(set);
    for child in children.iter() {
        for index in indexes {
            for gfid in index::entries(&session, child, *index).await? {
                if !is_lone_and_removed(&session, child, gfid).await {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

/// Whether a file is open without a name, and only `child` has it. Each write lists it again, and no heal can copy it.
async fn is_lone_and_removed(session: &Calls<'_>, child: SubvolId, gfid: Gfid) -> bool {
    let xdata = Some(Dict::new().with(keys::UNLINKED_LOOKUP, Value::Uint(1)));
    let lookup = &Lookup { gfid, parent: Gfid::NULL, flags: 0, name: bytes::Bytes::new(), xdata };
    let agrees = session.all().iter().map(|id| async move {
        match session.call(id, lookup.clone()).await {
            Ok(found) => id == child && found.stat.nlink == 0,
            Err(failure) => id != child && matches!(failure.errno, Errno::ENOENT | Errno::ESTALE),
        }
    });
    !join_all(agrees).await.contains(&false)
}

/// What is to be healed, and in which order.
struct Queue {
    /// Directories whose names changed, then the inodes that their heals made on a sink.
    first: VecDeque<Gfid>,
    /// Inodes that start after all `directories` are done: a new inode can be healed only once the sink has its name.
    later: VecDeque<Gfid>,
    directories: HashSet<Gfid>,
    /// Files whose heal in a batch failed. They are healed one at a time.
    single: HashSet<Gfid>,
    /// The inodes in `first` and `later`. One that is in both starts only once.
    waiting: HashSet<Gfid>,
    running: HashSet<Gfid>,
    /// The inodes in [`Summary::left`], so that the list is searched only for an inode that it has.
    left: HashSet<Gfid>,
}

impl Queue {
    fn new(directories: VecDeque<Gfid>, later: VecDeque<Gfid>) -> Self {
        let waiting = directories.iter().chain(&later).copied().collect();
        let of_names = directories.iter().copied().collect();
        let (single, running) = (HashSet::new(), HashSet::new());
        Self { first: directories, later, directories: of_names, single, waiting, running, left: HashSet::new() }
    }

    /// Takes up to `most` inodes that can be healed together. Directories, and files whose heal is not plain, are healed
    /// alone.
    fn begin_some(&mut self, most: usize) -> Vec<Gfid> {
        let mut begun = Vec::new();
        while begun.len() < most {
            if !begun.is_empty() && self.first.front().is_some_and(|next| self.goes_alone(next)) {
                break;
            }
            let Some(gfid) = self.begin() else { break };
            begun.push(gfid);
            if self.goes_alone(&gfid) {
                break;
            }
        }
        begun
    }

    fn goes_alone(&self, gfid: &Gfid) -> bool {
        self.directories.contains(gfid) || self.single.contains(gfid)
    }

    fn begin(&mut self) -> Option<Gfid> {
        loop {
            let gfid = match self.first.pop_front() {
                None if self.directories.is_empty() => self.later.pop_front()?,
                first => first?,
            };
            if self.waiting.remove(&gfid) {
                self.running.insert(gfid);
                return Some(gfid);
            }
        }
    }

    fn end(&mut self, gfid: Gfid) {
        self.running.remove(&gfid);
        self.directories.remove(&gfid);
    }

    /// Queues an inode that was just made on a sink, and can be healed now.
    fn follow(&mut self, gfid: Gfid) {
        if !self.running.contains(&gfid) {
            self.waiting.insert(gfid);
            self.first.push_back(gfid);
        }
    }

    /// Queues an inode again, to be healed alone, after its heal in a batch failed.
    fn part(&mut self, gfid: Gfid) {
        self.running.remove(&gfid);
        self.single.insert(gfid);
        self.waiting.insert(gfid);
        self.first.push_front(gfid);
    }

    /// Drops an inode from the queue that was healed together with its directory.
    fn forget(&mut self, gfid: Gfid) {
        self.waiting.remove(&gfid);
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.running.len()
    }
}

/// Heals the queued inodes, and those that their heals make on sinks, several at a time.
async fn pass(set: &dyn Healable, mut queue: Queue, found: SweepKind, progress: &Progress) -> Summary {
    let mut summary = Summary::default();
    let mut running = FuturesUnordered::new();
    loop {
        while queue.running.len() < BEGUN_MAX {
            let some = queue.begin_some(files_at_once(set, found));
            if some.is_empty() {
                break;
            }
            running.push(async move {
                let mut slot = set.slots().take().await;
                let up = set.up();
                let outcomes = together_or_one(set, some, found, Job { progress, slot: &slot }).await;
                // The time went into the wait for a silent brick, and the other copies need their heal all the more.
                if !up.minus(set.up()).is_empty() {
                    slot.waited(Duration::MAX);
                }
                outcomes
            });
        }
        progress.wait(queue.len());
        let Some(outcomes) = running.next().await else { return summary };
        for (gfid, outcome) in outcomes {
            let Some(outcome) = outcome else {
                queue.part(gfid);
                continue;
            };
            summary.note(set, &mut queue, gfid, outcome, progress);
        }
    }
}

/// How many files are healed together.
fn files_at_once(set: &dyn Healable, found: SweepKind) -> usize {
    match found {
        SweepKind::ByIndex => set.batch_max(),
        SweepKind::ByWalk(_) => 1,
    }
}

/// Heals one inode, or several files in a batch. The result is `None` for a file that must be healed alone.
async fn together_or_one(
    set: &dyn Healable,
    gfids: Vec<Gfid>,
    found: SweepKind,
    job: Job<'_>,
) -> Vec<(Gfid, Option<Result<HealOutcome, Error>>)> {
    if let [gfid] = gfids[..] {
        return vec![(gfid, Some(one(set, gfid, found, job).await))];
    }
    // Check the batch size again: an application may have started to work since the files were chosen.
    let healed = if files_at_once(set, found) >= gfids.len() && set.is_ready().await {
        set.heal_batch(&gfids).await
    } else {
        vec![None; gfids.len()]
    };
    // Where nothing was to be done, the index is wrong. Healing the file alone corrects it.
    let healed = healed.into_iter().map(|healed| healed.filter(|healed| healed.changed));
    gfids.into_iter().zip(healed.map(|healed| healed.map(|healed| Ok(HealOutcome::Healed(healed))))).collect()
}

async fn one(set: &dyn Healable, gfid: Gfid, found: SweepKind, job: Job<'_>) -> Result<HealOutcome, Error> {
    let result = set.heal(gfid, found, job).await;
    // A brick's index lists marks on its own inode. Without the inode there are none.
    let forgetful = match &result {
        Ok(HealOutcome::Gone) => Calls::new(set).there,
        Err(Error::MissingOn(children)) => *children,
        _ => ChildSet::NONE,
    };
    let session = Calls::new(set);
    for child in forgetful.iter() {
        index::forget(&session, child, gfid).await?;
    }
    result
}

/// Heals everything by walking the tree from the root: every name of every directory, then every inode. Finds what no
/// index names (a replaced brick, marks that were lost).
pub async fn full_sweep(set: &dyn Healable, progress: &Progress) -> Result<Summary, Error> {
    progress.begin();
    let result = walk(set, progress).await;
    progress.end();
    result
}

async fn walk(set: &dyn Healable, progress: &Progress) -> Result<Summary, Error> {
    let mut total = Summary::default();
    let mut directories = VecDeque::from([Gfid::ROOT]);
    while let Some(dir) = directories.pop_front() {
        if !set.is_ready().await {
            return Err(Error::NotAllUp);
        }
        let heal = async |gfids, scope| {
            pass(set, Queue::new(VecDeque::new(), gfids), SweepKind::ByWalk(scope), progress).await
        };
        let equal = set.survey_if_equal(dir).await;
        // The names first, the inodes they lead to afterwards.
        total.add(heal(VecDeque::from([dir]), if equal.is_some() { Scope::Changed } else { Scope::All }).await);
        let survey = match equal {
            Some(survey) => survey,
            None => set.survey(dir).await?,
        };
        total.add(heal(survey.files.into_iter().collect(), Scope::Changed).await);
        directories.extend(survey.directories);
    }
    Ok(total)
}

impl Summary {
    fn note(
        &mut self,
        set: &dyn Healable,
        queue: &mut Queue,
        gfid: Gfid,
        outcome: Result<HealOutcome, Error>,
        progress: &Progress,
    ) {
        progress.done(gfid, &outcome);
        queue.end(gfid);
        if queue.left.remove(&gfid) {
            self.left.retain(|(earlier, _)| *earlier != gfid);
        }
        let error = match outcome {
            Ok(HealOutcome::Healed(healed)) => {
                self.healed += 1 + healed.whole.len();
                healed.whole.into_iter().for_each(|whole| queue.forget(whole));
                healed.follow.into_iter().for_each(|follow| queue.follow(follow));
                healed.left
            }
            Ok(HealOutcome::Clean | HealOutcome::Gone) => None,
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            tracing::debug!(volume = %set.name(), %gfid, %error, "not healed");
            self.left.push((gfid, error));
            queue.left.insert(gfid);
        }
    }

    fn add(&mut self, other: Self) {
        self.healed += other.healed;
        self.left.extend(other.left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(directories: &[u8], later: &[u8]) -> Queue {
        let gfids = |numbers: &[u8]| numbers.iter().map(|number| Gfid([*number; 16])).collect();
        Queue::new(gfids(directories), gfids(later))
    }

    fn begin_all(queue: &mut Queue) -> Vec<u8> {
        std::iter::from_fn(|| queue.begin()).map(|gfid| gfid.0[0]).collect()
    }

    #[test]
    fn files_wait_for_the_directories_that_may_bring_them() {
        let mut queue = queue(&[1, 2], &[3, 4, 5]);
        assert_eq!(begin_all(&mut queue), [1, 2]);
        queue.follow(Gfid([4; 16]));
        queue.end(Gfid([1; 16]));
        assert_eq!(begin_all(&mut queue), [4]);
        queue.end(Gfid([2; 16]));
        assert_eq!(begin_all(&mut queue), [3, 5]);
        assert_eq!(queue.len(), 3);
    }

    #[test]
    fn an_inode_is_healed_once_at_a_time_and_again_when_it_is_named_again() {
        let mut queue = queue(&[], &[3]);
        assert_eq!(begin_all(&mut queue), [3]);
        queue.follow(Gfid([3; 16]));
        assert!(begin_all(&mut queue).is_empty());
        queue.end(Gfid([3; 16]));
        queue.follow(Gfid([3; 16]));
        assert_eq!(begin_all(&mut queue), [3]);
    }

    #[test]
    fn files_are_begun_together_but_directories_and_what_is_not_plain_alone() {
        let mut queue = queue(&[1, 2], &[3, 4, 5]);
        let some = |queue: &mut Queue| queue.begin_some(2).into_iter().map(|gfid| gfid.0[0]).collect::<Vec<_>>();
        assert_eq!((some(&mut queue), some(&mut queue), some(&mut queue)), (vec![1], vec![2], vec![]));
        for number in [1, 2] {
            queue.end(Gfid([number; 16]));
        }
        assert_eq!(some(&mut queue), [3, 4]);
        queue.part(Gfid([3; 16]));
        assert_eq!((some(&mut queue), some(&mut queue)), (vec![3], vec![5]));
        assert_eq!(queue.len(), 3);
    }

    #[test]
    fn what_came_whole_is_not_begun() {
        let mut queue = queue(&[1], &[3, 4]);
        assert_eq!(begin_all(&mut queue), [1]);
        queue.forget(Gfid([3; 16]));
        queue.end(Gfid([1; 16]));
        assert_eq!((begin_all(&mut queue), queue.len()), (vec![4], 1));
    }
}
