//! Classifies a name for a job, by the subvolume that listed it and the subvolume that the layout assigns to it.

use mortar_types::SubvolId;

/// A name in the listing of one subvolume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedName {
    pub at: SubvolId,
    /// Where the layout has it; `None` in a hole.
    pub hashed: Option<SubvolId>,
    pub kind: ListedKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListedKind {
    Directory,
    /// A link file, and the subvolume that it names; `None`: none of this volume.
    Link(Option<SubvolId>),
    /// Anything with data or a meaning of its own.
    File,
    /// A file with the marks of being copied elsewhere.
    Copied,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judged {
    Directory,
    /// Where it should be.
    InPlace,
    /// On its hashed subvolume, with the marks of an interrupted move. Its name or the layout has changed since.
    Marked,
    /// A link file where lookups look for it.
    Pointer,
    /// A file that is not on its hashed subvolume. `moves`: this job moves it there.
    Misplaced {
        hashed: SubvolId,
        moves: bool,
    },
    /// A link file that is not on its hashed subvolume: an interrupted move left it, or it is older than the layout. It
    /// must be removed: if the file ever moved here, this name would become a file again.
    Leftover {
        hashed: SubvolId,
    },
    /// The name hashes into a hole of the layout.
    Ignored,
}

/// `leaving`: the job empties this subvolume. `only_leaving`: files elsewhere stay where they are.
pub fn judge(met: &ListedName, only_leaving: bool, leaving: bool) -> Judged {
    match (met.kind, met.hashed) {
        (ListedKind::Directory, _) => Judged::Directory,
        (ListedKind::Link(_), Some(hashed)) if hashed == met.at => Judged::Pointer,
        (ListedKind::Link(_), Some(hashed)) => Judged::Leftover { hashed },
        (_, None) => Judged::Ignored,
        (ListedKind::File, Some(hashed)) if hashed == met.at => Judged::InPlace,
        (ListedKind::Copied, Some(hashed)) if hashed == met.at => Judged::Marked,
        (ListedKind::File | ListedKind::Copied, Some(hashed)) => {
            Judged::Misplaced { hashed, moves: leaving || !only_leaving }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SubvolId = SubvolId(0);
    const B: SubvolId = SubvolId(1);
    const C: SubvolId = SubvolId(2);

    fn judged(at: SubvolId, hashed: Option<SubvolId>, kind: ListedKind) -> Judged {
        judge(&ListedName { at, hashed, kind }, false, false)
    }

    #[test]
    fn files_belong_where_their_names_lie() {
        assert_eq!(judged(A, Some(A), ListedKind::File), Judged::InPlace);
        assert_eq!(judged(A, Some(B), ListedKind::File), Judged::Misplaced { hashed: B, moves: true });
        assert_eq!(judged(A, None, ListedKind::File), Judged::Ignored);
        assert_eq!(judged(A, Some(A), ListedKind::Copied), Judged::Marked);
        assert_eq!(judged(A, Some(B), ListedKind::Copied), Judged::Misplaced { hashed: B, moves: true });
        assert_eq!(judged(A, Some(B), ListedKind::Directory), Judged::Directory);
    }

    #[test]
    fn only_what_leaves_is_moved_when_bricks_leave() {
        let met = ListedName { at: A, hashed: Some(B), kind: ListedKind::File };
        assert_eq!(judge(&met, true, false), Judged::Misplaced { hashed: B, moves: false });
        assert_eq!(judge(&met, true, true), Judged::Misplaced { hashed: B, moves: true });
    }

    #[test]
    fn link_files_are_pointers_or_left_over() {
        assert_eq!(judged(A, Some(A), ListedKind::Link(Some(B))), Judged::Pointer);
        assert_eq!(judged(A, Some(B), ListedKind::Link(Some(B))), Judged::Leftover { hashed: B });
        assert_eq!(judged(A, Some(B), ListedKind::Link(Some(C))), Judged::Leftover { hashed: B });
        assert_eq!(judged(A, Some(B), ListedKind::Link(None)), Judged::Leftover { hashed: B });
        assert_eq!(judged(A, None, ListedKind::Link(Some(B))), Judged::Ignored);
    }
}
