//! Changes that bricks have answered and may not have on their disks yet.
//!
//! A brick whose host loses its power comes back without them, in another session of its disk. Comparing sessions shows
//! which copies may have forgotten a change and which ones still have it, so each change is remembered with the session
//! in which every copy made it.

use std::sync::Arc;

use bytes::Bytes;
use mortar_types::{ChildSet, SubvolMap};

/// Limits the changed names that are remembered per directory. Beyond it, a heal compares all names.
pub const NAMES_MAX: usize = 256;

/// For each copy that made a change, the number of the disk session in which it did.
pub type Sessions = SubvolMap<Option<u64>>;

/// What was changed of an inode.
#[derive(Clone, Copy, Debug)]
pub enum ChangedAspect<'a> {
    Contents,
    Attributes,
    Name(&'a Bytes),
}

/// The unsynced changes of one inode, each with the copies that made it.
#[derive(Clone, Default, Debug)]
pub struct InodeChanges {
    pub contents: Option<Arc<Sessions>>,
    pub attributes: Option<Arc<Sessions>>,
    pub names: Vec<(Bytes, Arc<Sessions>)>,
    /// Changes of names beyond [`NAMES_MAX`].
    pub more_names: Option<Arc<Sessions>>,
}

impl InodeChanges {
    pub const fn is_nothing(&self) -> bool {
        let Self { contents, attributes, names, more_names } = self;
        contents.is_none() && attributes.is_none() && names.is_empty() && more_names.is_none()
    }

    /// The copies that made any of the changes.
    pub fn by(&self) -> ChildSet {
        let Self { contents, attributes, names, more_names } = self;
        let all = [contents, attributes, more_names].into_iter().flatten().chain(names.iter().map(|(_, by)| by));
        all.fold(ChildSet::NONE, |by, made| by.or(made.select(|_, session| session.is_some())))
    }

    pub fn note(&mut self, what: ChangedAspect<'_>, by: Arc<Sessions>) {
        match what {
            ChangedAspect::Contents => self.contents = Some(by),
            ChangedAspect::Attributes => self.attributes = Some(by),
            ChangedAspect::Name(name) if self.names.len() < NAMES_MAX => self.names.push((name.clone(), by)),
            ChangedAspect::Name(_) => self.more_names = by_any(self.more_names.take(), Some(by)),
        }
        debug_assert!(self.names.len() <= NAMES_MAX, "the names that are remembered of a directory are bounded");
    }

    /// Adds older changes. Where both have one of the same kind, the newer one counts.
    pub fn join(&mut self, older: Self) {
        self.contents = self.contents.take().or(older.contents);
        self.attributes = self.attributes.take().or(older.attributes);
        self.more_names = by_any(older.more_names, self.more_names.take());
        let newer = std::mem::replace(&mut self.names, older.names);
        self.names.extend(newer);
        for (_, by) in self.names.drain(NAMES_MAX.min(self.names.len())..) {
            self.more_names = by_any(Some(by), self.more_names.take());
        }
    }

    /// The changes that copies may have lost: those made in another session than the copy's in `now`. `now` has `None`
    /// for a copy that cannot sync.
    pub fn forgotten(&self, now: &Sessions, arbiters: Option<ChildSet>) -> Forgotten {
        let lost = |made: Option<&Arc<Sessions>>| Lost {
            by: now.select(|id, now| made.is_some_and(|made| made[id].is_some() && made[id] != *now)),
            kept: now.select(|id, now| made.is_some_and(|made| made[id].is_some() && made[id] == *now)),
        };
        let mut contents = lost(self.contents.as_ref());
        if arbiters.is_some_and(|arbiters| contents.kept.minus(arbiters).is_empty()) {
            // Contents that only an arbiter has recorded are lost. If it accused the others, no copy would be good
            // again.
            contents.kept = ChildSet::NONE;
        }
        let names = self.names.iter().map(|(name, made)| (name.clone(), lost(Some(made))));
        let mut names: Vec<(Bytes, Lost)> = names.collect();
        // Of several changes of one name the last one counts: a copy that kept it has the name as it is now.
        names.sort_by(|one, other| one.0.cmp(&other.0));
        names.dedup_by(|later, first| {
            let same = later.0 == first.0;
            if same {
                let by = first.1.by.or(later.1.by).minus(later.1.kept);
                *first = (later.0.clone(), Lost { by, kept: later.1.kept });
            }
            same
        });
        names.retain(|(_, lost)| !lost.by.is_empty());
        debug_assert!(
            names.iter().all(|(_, lost)| lost.by.and(lost.kept).is_empty()),
            "a copy that has kept the last change of a name is not accused of it"
        );
        Forgotten {
            contents,
            attributes: lost(self.attributes.as_ref()),
            names,
            more_names: lost(self.more_names.as_ref()),
        }
    }

    /// Drops the copies that are accused of having forgotten a change: from now on they count as never having made it.
    pub fn drop_forgetful(&mut self, now: &Sessions) {
        let rest = |made: &mut Arc<Sessions>| {
            if made.iter().any(|(id, session)| session.is_some() && *session != now[id]) {
                *made = Arc::new(made.map(|id, session| session.filter(|_| *session == now[id])));
            }
            made.iter().any(|(_, session)| session.is_some())
        };
        for made in [&mut self.contents, &mut self.attributes, &mut self.more_names] {
            if made.as_mut().is_some_and(|made| !rest(made)) {
                *made = None;
            }
        }
        self.names.retain_mut(|(_, made)| rest(made));
    }
}

/// The copies that made one of several changes, each with its session at the first: a copy that missed the last change may
/// still have forgotten earlier ones.
fn by_any(older: Option<Arc<Sessions>>, newer: Option<Arc<Sessions>>) -> Option<Arc<Sessions>> {
    let (Some(first), Some(then)) = (&older, &newer) else { return older.or(newer) };
    if first.iter().all(|(id, by)| by.is_some() || then[id].is_none()) {
        return older;
    }
    Some(Arc::new(first.map(|id, by| by.or(then[id]))))
}

/// One change that copies may have forgotten. Only the copies that kept it may accuse the others: one that never had it would
/// otherwise be taken for the good one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The copies that may have forgotten it.
    pub by: ChildSet,
    /// The copies that have it.
    pub kept: ChildSet,
}

/// Everything of one inode that copies may have forgotten.
#[derive(Debug, PartialEq, Eq)]
pub struct Forgotten {
    pub contents: Lost,
    pub attributes: Lost,
    pub names: Vec<(Bytes, Lost)>,
    pub more_names: Lost,
}

impl Forgotten {
    /// The copies that may have forgotten anything.
    pub fn by(&self) -> ChildSet {
        let names = self.names.iter().map(|(_, lost)| lost);
        names
            .chain([&self.contents, &self.attributes, &self.more_names])
            .fold(ChildSet::NONE, |by, lost| by.or(lost.by))
    }

    /// Counts no copy as having kept anything.
    pub fn keep_nowhere(&mut self) {
        let names = self.names.iter_mut().map(|(_, lost)| lost);
        for lost in names.chain([&mut self.contents, &mut self.attributes, &mut self.more_names]) {
            lost.kept = ChildSet::NONE;
        }
    }

    /// Whether each change that some copies may have forgotten is still on another one.
    pub fn is_kept(&self) -> bool {
        let names = self.names.iter().map(|(_, lost)| lost);
        let mut all = names.chain([&self.contents, &self.attributes, &self.more_names]);
        all.all(|lost| lost.by.is_empty() || !lost.kept.is_empty())
    }

    pub fn is_nothing(&self) -> bool {
        self.contents.by.is_empty()
            && self.attributes.by.is_empty()
            && self.names.is_empty()
            && self.more_names.by.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions(sessions: [Option<u64>; 2]) -> Sessions {
        sessions.to_vec().into()
    }

    fn set(members: [bool; 2]) -> ChildSet {
        members.into_iter().collect()
    }

    fn changes(list: &[(ChangedAspect<'_>, [Option<u64>; 2])]) -> InodeChanges {
        let mut changes = InodeChanges::default();
        for (what, by) in list {
            changes.note(*what, Arc::new(sessions(*by)));
        }
        changes
    }

    #[test]
    fn a_copy_in_another_session_may_have_forgotten_the_change_and_the_other_one_kept_it() {
        let changes =
            changes(&[(ChangedAspect::Contents, [Some(0), Some(3)]), (ChangedAspect::Attributes, [Some(0), Some(4)])]);
        let forgotten = changes.forgotten(&sessions([Some(0), Some(4)]), None);
        assert_eq!(forgotten.contents, Lost { by: set([false, true]), kept: set([true, false]) });
        assert!(forgotten.attributes.by.is_empty() && forgotten.is_kept() && !forgotten.is_nothing());
    }

    #[test]
    fn contents_that_only_an_arbiter_has_heard_of_are_kept_by_no_copy() {
        let changes = changes(&[(ChangedAspect::Contents, [Some(0), Some(0)])]);
        let forgotten = changes.forgotten(&sessions([Some(1), Some(0)]), Some(set([false, true])));
        assert!(forgotten.contents.kept.is_empty() && !forgotten.is_kept());
    }

    #[test]
    fn of_several_changes_of_a_name_the_last_one_tells_which_copy_has_it() {
        let name = Bytes::from_static(b"a");
        let changes =
            changes(&[(ChangedAspect::Name(&name), [Some(0), None]), (ChangedAspect::Name(&name), [None, Some(0)])]);
        let forgotten = changes.forgotten(&sessions([Some(1), Some(0)]), None);
        assert_eq!(forgotten.names, [(name, Lost { by: set([true, false]), kept: set([false, true]) })]);
    }

    #[test]
    fn a_copy_that_kept_the_last_change_of_a_name_has_forgotten_nothing_of_it() {
        let name = Bytes::from_static(b"a");
        let changes =
            changes(&[(ChangedAspect::Name(&name), [Some(0), Some(0)]), (ChangedAspect::Name(&name), [Some(1), None])]);
        let forgotten = changes.forgotten(&sessions([Some(1), Some(1)]), None);
        assert_eq!(forgotten.names, [(name, Lost { by: set([false, true]), kept: set([true, false]) })]);
    }

    #[test]
    fn an_accused_copy_counts_as_never_having_made_the_change() {
        let mut changes =
            changes(&[(ChangedAspect::Contents, [Some(0), Some(0)]), (ChangedAspect::Attributes, [None, Some(0)])]);
        changes.drop_forgetful(&sessions([Some(0), Some(1)]));
        assert!(changes.attributes.is_none());
        assert!(changes.forgotten(&sessions([Some(0), Some(2)]), None).is_nothing());
    }
}
