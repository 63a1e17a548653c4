//! Finds folders on a volume's bricks, and adds up their sizes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use mortar_api::quota::{
    ASKED_MAX, FolderSize, FolderUse, QuotaAnswer, QuotaQuestion, SeenFolder, Sizes, Subject, Unit,
};
use mortar_logic::pool::{Brick, Volume};
use uuid::Uuid;

use super::ask_brick;
use crate::members::node::Node;

/// The folders that a list of the largest has, and how many each brick names for that.
const LARGEST: usize = 20;
const LARGEST_OF_BRICK: usize = 200;

const LATE_COPY_TIMEOUT: Duration = Duration::from_secs(1);

/// Some folders, users or groups, as the bricks with contents see them.
pub(crate) struct Survey {
    /// For each brick of the volume, and each folder. `None` for a brick that has not answered, and for an arbiter.
    bricks: Vec<Option<Vec<Option<SeenFolder>>>>,
    set_len: usize,
}

/// Why a path leads to no folder.
pub(crate) enum NoFolder {
    /// The text of an errno.
    Missing(String),
    NoAnswer,
}

/// Asks the bricks with contents. One that hangs is not waited for long if its replicas have answered.
async fn ask_all(node: &Node, volume: &Volume, question: &QuotaQuestion) -> Vec<Option<QuotaAnswer>> {
    let ask = |(at, brick)| ask_brick(node, volume, brick, question.clone()).map(move |answer| (at, answer));
    let with_contents = volume.bricks.iter().enumerate().filter(|(_, brick)| !brick.arbiter);
    let mut asking: FuturesUnordered<_> = with_contents.map(ask).collect();
    let mut answers = vec![None; volume.bricks.len()];
    loop {
        let has_all_sets = answers.chunks(volume.layout.set_len()).all(|set| set.iter().any(Option::is_some));
        let patience = if has_all_sets { LATE_COPY_TIMEOUT } else { Duration::MAX };
        let Ok(Some((at, answer))) = tokio::time::timeout(patience, asking.next()).await else { return answers };
        answers[at] = answer;
    }
}

/// Has the mounts send what they have answered early, so that the bricks have what applications see.
pub(crate) async fn flush(node: &Node, volume: &Volume) {
    ask_all(node, volume, &QuotaQuestion::Flush).await;
}

/// The folder that most bricks have at a path. One that was away may still have another.
pub(crate) async fn find(node: &Node, volume: &Volume, path: &str) -> Result<Uuid, NoFolder> {
    let answers = ask_all(node, volume, &QuotaQuestion::Find { path: path.to_owned() }).await;
    let (mut found, mut missing) = (Vec::new(), NoFolder::NoAnswer);
    for answer in answers.into_iter().flatten() {
        match answer {
            QuotaAnswer::Found { folder } => found.push(folder),
            QuotaAnswer::NotFound { why } => missing = NoFolder::Missing(why),
            _ => {}
        }
    }
    found.iter().copied().max_by_key(|one| found.iter().filter(|other| *other == one).count()).ok_or(missing)
}

/// The size of a folder, and of the largest folders in it.
pub(crate) async fn sizes(node: &Node, volume: &Volume, folder: Uuid, path: String) -> Sizes {
    let answers = ask_all(node, volume, &QuotaQuestion::Largest { folder, count: LARGEST_OF_BRICK }).await;
    let folders = |answer| if let Some(QuotaAnswer::Largest { folders }) = answer { folders } else { Vec::new() };
    let inside: BTreeSet<Uuid> = answers.into_iter().flat_map(folders).collect();
    let subjects: Vec<Subject> = [folder].into_iter().chain(inside).map(Subject::Folder).collect();
    let survey = Survey::of(node, volume, &subjects).await;
    let size = |at| Some(FolderSize { path: survey.path(at)?.to_owned(), used: survey.used(at) });
    let mut largest: Vec<FolderSize> = (1..subjects.len()).filter_map(size).collect();
    largest.sort_by(|one, other| other.used.bytes.cmp(&one.used.bytes).then_with(|| one.path.cmp(&other.path)));
    largest.truncate(LARGEST);
    Sizes { folder: FolderSize { path, used: survey.used(0) }, largest, warnings: survey.doubts(volume, 1) }
}

impl Survey {
    pub(crate) async fn of(node: &Node, volume: &Volume, subjects: &[Subject]) -> Self {
        let mut bricks = vec![Some(Vec::new()); volume.bricks.len()];
        for part in subjects.chunks(ASKED_MAX) {
            let answers = ask_all(node, volume, &QuotaQuestion::Look { subjects: part.to_vec() }).await;
            for (known, answer) in bricks.iter_mut().zip(answers) {
                match (known.as_mut(), answer) {
                    (Some(known), Some(QuotaAnswer::Seen { folders })) if folders.len() == part.len() => {
                        known.extend(folders);
                    }
                    _ => *known = None,
                }
            }
        }
        Self { bricks, set_len: volume.layout.set_len() }
    }

    /// For each set, what its bricks have of folder number `at`.
    fn sets(&self, at: usize) -> impl Iterator<Item = impl Iterator<Item = &SeenFolder>> {
        self.bricks
            .chunks(self.set_len)
            .map(move |set| set.iter().filter_map(move |brick| brick.as_ref()?[at].as_ref()))
    }

    /// `None` if no brick has the folder.
    pub(crate) fn path(&self, at: usize) -> Option<&str> {
        self.sets(at).flatten().next().map(|seen| &seen.path[..])
    }

    /// A copy may lack changes, so the fullest of each set counts.
    pub(crate) fn used(&self, at: usize) -> FolderUse {
        let rank = |seen: &&SeenFolder| (seen.is_counted, seen.used.bytes, seen.used.of(Unit::Objects));
        self.sets(at).filter_map(|set| set.max_by_key(rank)).fold(FolderUse::default(), |sum, set| sum.beside(set.used))
    }

    /// Whether every brick that has the folder enforces this limit on it, or none if `hard` is `None`.
    pub(crate) fn enforces(&self, at: usize, unit: Unit, hard: Option<u64>) -> bool {
        let own = |seen: &SeenFolder| seen.limits.iter().find(|(of, _)| *of == unit).map(|(_, hard)| *hard);
        self.sets(at).flatten().all(|seen| own(seen) == hard)
    }

    /// The first brick of a set of which none has answered.
    pub(crate) fn silent<'a>(&self, volume: &'a Volume) -> Option<&'a Brick> {
        let mut sets = self.bricks.chunks(self.set_len).zip(volume.sets());
        sets.find(|(answers, _)| answers.iter().all(Option::is_none)).map(|(_, bricks)| &bricks[0])
    }

    /// Whether some set has not counted the folder yet.
    pub(crate) fn is_counting(&self, at: usize) -> bool {
        self.sets(at).any(|set| set.map(|seen| seen.is_counted).max() == Some(false))
    }

    /// Why the figures of the first `count` subjects may be too low.
    pub(crate) fn doubts(&self, volume: &Volume, count: usize) -> Vec<String> {
        let silent = |Brick { host, path, .. }: &Brick| {
            format!("No brick of the replica set of {host}:{path} answers, so its files are not counted.")
        };
        let counting =
            "The bricks are still counting. Until they have ended, sizes are too low and limits may be exceeded.";
        let counting = (0..count).any(|at| self.is_counting(at)).then(|| counting.to_owned());
        self.silent(volume).map(silent).into_iter().chain(counting).collect()
    }

    pub(crate) fn answers(&self) -> usize {
        self.bricks.iter().flatten().count()
    }
}
