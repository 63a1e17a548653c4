//! Whether a change of names may begin, and on which copies.

use mortar_types::ChildSet;

use super::quorum::Quorum;

/// What is known before a change of names is sent.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The copies whose names are locked, and which have the dirty mark where one is raised.
    pub targets: ChildSet,
    /// How many copies there are.
    pub children: usize,
    pub quorum: Quorum,
    /// The change removes, moves or replaces what a name stands for. A copy with old names would take away something else,
    /// perhaps the only good contents.
    pub takes_away: bool,
}

/// How to go on after the marks are raised.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameChangeStep {
    /// Send the change.
    Begin,
    /// No copy that knows all names takes part: refuse the change.
    Refuse,
    /// Send the change only to the copies on which its names lead to the same inodes as on the first of these copies.
    Compare(ChildSet),
}

impl Start {
    const fn is_on_all(&self) -> bool {
        self.targets.len() == self.children
    }

    /// Whether the directories need a dirty mark: some copy takes no part, or one that does may lack names. `informed`: the
    /// copies that have all names as far as is remembered, `None` where that is unknown. Unknown counts as a doubt only with a
    /// quorum; without one, the remaining copy goes on all the same.
    pub fn needs_mark(&self, informed: Option<ChildSet>) -> bool {
        let is_unknown_doubted = self.takes_away && self.quorum.is_configured();
        let is_doubted = informed.map_or(is_unknown_doubted, |informed| !self.targets.minus(informed).is_empty());
        !self.is_on_all() || is_doubted
    }

    /// Decides the next step. `informed`: for each directory, the copies that have all names, as the bricks reported
    /// with their marks; empty without marks. `witnesses`: the copies that took part in every unfinished change of
    /// names.
    pub fn next(&self, informed: &[ChildSet], witnesses: ChildSet) -> NameChangeStep {
        let has_quorum = self.quorum.is_configured();
        // Without a quorum the change may begin if no copy has all names. If some copy has, one such copy must take
        // part.
        let is_barred =
            |informed: ChildSet| if informed.is_empty() { has_quorum } else { informed.and(self.targets).is_empty() };
        if informed.iter().copied().any(is_barred) {
            return NameChangeStep::Refuse;
        }
        let Some(informed) = informed.iter().copied().reduce(ChildSet::and) else { return NameChangeStep::Begin };
        let is_sure = self.is_on_all() && self.targets.minus(witnesses).is_empty();
        if !self.takes_away || is_sure || !has_quorum && informed.is_empty() {
            return NameChangeStep::Begin;
        }
        // If no copy has all names of both directories, the names must at least agree on a quorum. The same holds while
        // a copy is away: it cannot learn that another copy has lost the contents together with the last name it knew.
        let models = [witnesses, informed].into_iter().find(|models| !models.is_empty());
        NameChangeStep::Compare(models.unwrap_or(self.targets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(members: &[u8]) -> ChildSet {
        members.iter().map(|member| *member == 1).collect()
    }

    fn next(targets: &[u8], quorum: Quorum, informed: &[&[u8]], witnesses: &[u8]) -> NameChangeStep {
        let informed: Vec<ChildSet> = informed.iter().map(|members| set(members)).collect();
        Start { targets: set(targets), children: targets.len(), quorum, takes_away: true }
            .next(&informed, set(witnesses))
    }

    #[test]
    fn a_mark_is_needed_while_a_copy_is_away_or_may_lack_names() {
        let needs = |targets: &[u8], informed: Option<&[u8]>, quorum, takes_away| {
            let informed = informed.map(set);
            Start { targets: set(targets), children: targets.len(), quorum, takes_away }.needs_mark(informed)
        };
        assert!(!needs(&[1, 1], Some(&[1, 1]), Quorum::None, true));
        assert!(needs(&[1, 0], Some(&[1, 1]), Quorum::None, false));
        assert!(needs(&[1, 1], Some(&[0, 1]), Quorum::None, false));
        assert!(needs(&[1, 1], None, Quorum::Auto, true));
        assert!(!needs(&[1, 1], None, Quorum::None, true), "without a quorum, the copy that is left goes on");
        assert!(!needs(&[1, 1], None, Quorum::Auto, false), "a new name takes nothing away");
    }

    #[test]
    fn a_change_is_refused_without_a_copy_that_has_all_names() {
        assert_eq!(next(&[1, 0], Quorum::None, &[&[0, 1]], &[1, 0]), NameChangeStep::Refuse);
        assert_eq!(next(&[1, 1, 1], Quorum::Auto, &[&[0, 0, 0]], &[1, 1, 1]), NameChangeStep::Refuse);
        assert_eq!(next(&[1, 1], Quorum::None, &[&[0, 0]], &[1, 0]), NameChangeStep::Begin);
        assert_eq!(next(&[1, 1], Quorum::None, &[], &[1, 0]), NameChangeStep::Begin, "nothing was doubted");
    }

    #[test]
    fn names_are_compared_where_some_copy_may_have_missed_a_change_under_way() {
        assert_eq!(next(&[1, 1], Quorum::None, &[&[1, 1]], &[1, 1]), NameChangeStep::Begin);
        assert_eq!(next(&[1, 1], Quorum::None, &[&[1, 1]], &[1, 0]), NameChangeStep::Compare(set(&[1, 0])));
        assert_eq!(
            next(&[1, 1, 0], Quorum::Auto, &[&[1, 0, 0], &[0, 1, 0]], &[0, 0, 0]),
            NameChangeStep::Compare(set(&[1, 1, 0]))
        );
        assert_eq!(next(&[1, 1, 0], Quorum::Auto, &[&[0, 1, 0]], &[0, 0, 0]), NameChangeStep::Compare(set(&[0, 1, 0])));
    }
}
