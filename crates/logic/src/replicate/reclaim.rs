//! Whether an application still owns a POSIX lock, by what the bricks say when it is reclaimed.

use mortar_types::ChildSet;

use super::quorum::Quorum;

/// The bricks' answers. A brick in none of the sets cannot know, or lacks the file.
#[derive(Clone, Copy, Default, Debug)]
pub struct ReclaimAnswers {
    /// These have granted no conflicting lock since they granted this one.
    pub vouching: ChildSet,
    /// These have granted a conflicting lock. Its request may still have failed on another brick.
    pub taken: ChildSet,
    pub away: ChildSet,
    /// These have joined the set empty. They have granted neither this lock nor a conflicting one.
    pub new: ChildSet,
    /// These were in use without a break since the lock was last known to be held.
    pub unbroken: ChildSet,
    /// These vouch, but the other one of their pair may have served alone since then. Locks are not healed.
    pub outdated: ChildSet,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ownership {
    Kept,
    Lost,
    /// It depends on bricks that are away.
    Undecided,
}

impl ReclaimAnswers {
    /// Whether some bricks vouch for the lock and others have given it away.
    pub fn is_disputed(self) -> bool {
        !self.vouching.is_empty() && !self.taken.is_empty()
    }

    pub fn judge(self, quorum: Quorum, children: usize) -> Ownership {
        // Where the bricks that gave the lock away are enough for another owner, only a brick that this client has used
        // all the time shows that they were not used alone.
        let counted = if quorum.is_met(self.taken, children) { self.unbroken } else { ChildSet::all(children) };
        let counted = counted.minus(self.outdated);
        // New bricks can be a majority. They count once all the others vouch.
        let is_unanimous = !self.vouching.is_empty() && self.vouching.or(self.new) == ChildSet::all(children);
        if is_unanimous || quorum.is_met(self.vouching.and(counted), children) {
            Ownership::Kept
        } else if self.outdated.is_empty() && quorum.is_met(self.vouching.or(self.away).and(counted), children) {
            // Beside an outdated brick nothing is awaited: other hosts would wait for the lock that it holds.
            Ownership::Undecided
        } else {
            Ownership::Lost
        }
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::SubvolId;

    use super::*;

    /// A letter for each brick: `U` vouches and is unbroken, `O` also is outdated, `v` vouches, `t` taken, `a` away,
    /// `n` new, `?` cannot know.
    fn judged(bricks: &str) -> Ownership {
        let of = |letters: &str| bricks.match_indices(|it| letters.contains(it)).map(|(at, _)| SubvolId(at)).collect();
        let (vouching, unbroken, outdated) = (of("UOv"), of("UO"), of("O"));
        let answers = ReclaimAnswers { vouching, taken: of("t"), away: of("a"), new: of("n"), unbroken, outdated };
        answers.judge(Quorum::default_for(bricks.len()), bricks.len())
    }

    #[test]
    fn a_lock_is_kept_only_if_no_other_owner_can_have_had_it() {
        let cases = [
            (Ownership::Kept, ["vv", "v?", "va", "tU", "vvt", "vnn"]),
            (Ownership::Lost, ["tv", "ta", "??", "Utt", "U??", "Unt"]),
            (Ownership::Undecided, ["aa", "?a", "vta", "v?a", "Uaa", "Una"]),
        ];
        for (ownership, cases) in cases {
            assert_eq!(cases.map(judged), [ownership; 6], "{cases:?}");
        }
        assert_eq!(["tO", "Oa"].map(judged), [Ownership::Lost; 2]);
    }
}
