//! What the answers of all subvolumes about one name add up to (`dht-common.c` dht_lookup_everywhere_done).

use mortar_types::{Errno, Gfid, SubvolId, SubvolMap};

/// One subvolume's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SubvolAnswer {
    Directory {
        gfid: Gfid,
    },
    /// Data, or anything else that is not a directory.
    File {
        gfid: Gfid,
        /// Marked as being copied or moved elsewhere. If another subvolume has the file too, that copy counts.
        is_leaving: bool,
    },
    /// A link file; `target` as its xattr says, `None` when no such subvolume is known.
    Link {
        gfid: Gfid,
        target: Option<SubvolId>,
        is_open: bool,
    },
    Absent,
    Failed(Errno),
}

/// What the name is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameKind {
    Nothing,
    Directory,
    File {
        at: SubvolId,
    },
    /// A file on one subvolume and a directory on another: one of them is being removed, or they contradict each other.
    FileAndDirectory,
    /// The name may be on a subvolume that does not answer.
    Unknown(Errno),
}

/// What is to be tidied up at the hashed subvolume so that the next lookup is one round trip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pointer {
    /// The link file is right, or that cannot be found out.
    Right,
    /// A link file is to be made.
    Make,
    /// A wrong one is to be replaced.
    Replace,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Findings {
    pub found: NameKind,
    pub pointer: Pointer,
    /// Link files that lead nowhere and that no client has open.
    pub stale: Vec<SubvolId>,
}

/// Decides what the name is and what to repair. `hashed` is where the name should be; `None` in a layout's hole.
pub fn everywhere(answers: &SubvolMap<SubvolAnswer>, hashed: Option<SubvolId>) -> Findings {
    let nothing_to_do = |found| Findings { found, pointer: Pointer::Right, stale: Vec::new() };
    let directories = answers.iter().filter(|(_, answer)| matches!(answer, SubvolAnswer::Directory { .. })).count();
    // The same file twice: a move was interrupted. Lookups go to the hashed subvolume first, so that one counts.
    let files = answers.iter().filter_map(|(id, answer)| match answer {
        SubvolAnswer::File { gfid, is_leaving } => Some((*is_leaving, Some(id) != hashed, id, *gfid)),
        _ => None,
    });
    let file = files.min_by_key(|(is_leaving, is_elsewhere, ..)| (*is_leaving, *is_elsewhere));
    let file = file.map(|(.., id, gfid)| (id, gfid));
    let failed = answers.iter().find_map(|(_, answer)| match answer {
        SubvolAnswer::Failed(errno) => Some(*errno),
        _ => None,
    });
    if directories > 0 && file.is_some() {
        return nothing_to_do(NameKind::FileAndDirectory);
    }
    let closed_links = |keep: Option<SubvolId>| {
        let stale = |(id, answer): (SubvolId, &SubvolAnswer)| match answer {
            SubvolAnswer::Link { is_open: false, .. } if Some(id) != keep => Some(id),
            _ => None,
        };
        answers.iter().filter_map(stale).collect::<Vec<_>>()
    };
    let Some((at, gfid)) = file else {
        let found =
            if directories > 0 { NameKind::Directory } else { failed.map_or(NameKind::Nothing, NameKind::Unknown) };
        // A link file may point to a file on a subvolume that does not answer.
        let stale = if failed.is_some() { Vec::new() } else { closed_links(None) };
        return Findings { found, pointer: Pointer::Right, stale };
    };
    let other =
        answers.iter().any(|(_, answer)| matches!(answer, SubvolAnswer::File { gfid: other, .. } if *other != gfid));
    let found = NameKind::File { at };
    // Two different files under one name, or a subvolume that does not answer: nothing is removed.
    if other || failed.is_some() {
        return nothing_to_do(found);
    }
    let pointer = match hashed.map(|hashed| &answers[hashed]) {
        _ if hashed.is_none() || hashed == Some(at) => Pointer::Right,
        Some(SubvolAnswer::Link { gfid: linked, target, .. }) if *linked == gfid && *target == Some(at) => {
            Pointer::Right
        }
        Some(SubvolAnswer::Link { is_open: false, .. }) => Pointer::Replace,
        Some(SubvolAnswer::Absent) => Pointer::Make,
        _ => Pointer::Right,
    };
    Findings { found, pointer, stale: closed_links(hashed) }
}

/// What is known when the hashed subvolume says that a name is not there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trust {
    pub subvolumes: usize,
    /// `cluster.lookup-optimize`.
    pub optimize: bool,
    /// `cluster.lookup-unhashed` is not off.
    pub unhashed: bool,
    /// The layout's and the volume's commit hashes, read no earlier than the layout was.
    pub layout_commit: u32,
    pub volume_commit: u32,
    /// Exactly the subvolumes that take part have a range.
    pub spans: bool,
}

/// Whether the other subvolumes must be asked too (`dht_should_lookup_everywhere`).
pub const fn asks_everywhere(trust: &Trust) -> bool {
    if trust.subvolumes <= 1 {
        return false;
    }
    if trust.optimize {
        return !(trust.spans
            && trust.layout_commit == trust.volume_commit
            && trust.layout_commit != super::layout::COMMIT_INVALID);
    }
    trust.unhashed
}

#[cfg(test)]
mod tests {
    use super::*;

    const GFID: Gfid = Gfid([7; 16]);
    const OTHER: Gfid = Gfid([8; 16]);

    fn judge(answers: &[SubvolAnswer]) -> Findings {
        everywhere(&answers.to_vec().into(), Some(SubvolId(0)))
    }

    const fn link(target: usize, is_open: bool) -> SubvolAnswer {
        SubvolAnswer::Link { gfid: GFID, target: Some(SubvolId(target)), is_open }
    }

    const FILE: SubvolAnswer = SubvolAnswer::File { gfid: GFID, is_leaving: false };

    #[test]
    fn a_misplaced_file_gets_a_pointer() {
        let findings = judge(&[SubvolAnswer::Absent, FILE]);
        assert_eq!((findings.found, findings.pointer), (NameKind::File { at: SubvolId(1) }, Pointer::Make));
        assert_eq!(judge(&[link(1, false), FILE]).pointer, Pointer::Right);
        assert_eq!(judge(&[link(2, false), FILE, SubvolAnswer::Absent]).pointer, Pointer::Replace);
        assert_eq!(judge(&[link(2, true), FILE, SubvolAnswer::Absent]).pointer, Pointer::Right);
        assert_eq!(judge(&[FILE, SubvolAnswer::Absent]).pointer, Pointer::Right);
    }

    #[test]
    fn links_to_nothing_are_stale_unless_open_or_somebody_is_silent() {
        let findings = judge(&[link(1, false), SubvolAnswer::Absent]);
        assert_eq!((findings.found, findings.stale), (NameKind::Nothing, vec![SubvolId(0)]));
        assert!(judge(&[link(1, true), SubvolAnswer::Absent]).stale.is_empty());
        let silent = judge(&[link(1, false), SubvolAnswer::Failed(Errno::ENOTCONN)]);
        assert_eq!((silent.found, silent.stale.len()), (NameKind::Unknown(Errno::ENOTCONN), 0));
        assert_eq!(judge(&[FILE, link(0, false)]).stale, [SubvolId(1)]);
        assert_eq!(judge(&[SubvolAnswer::Directory { gfid: OTHER }, link(0, false)]).stale, [SubvolId(1)]);
    }

    #[test]
    fn a_file_and_a_directory_of_one_name_are_neither() {
        let directory = SubvolAnswer::Directory { gfid: OTHER };
        assert_eq!(judge(&[directory.clone(), FILE]).found, NameKind::FileAndDirectory);
        assert_eq!(judge(&[SubvolAnswer::Absent, directory]).found, NameKind::Directory);
    }

    #[test]
    fn two_copies_are_served_from_the_hashed_place_and_two_files_touch_nothing() {
        assert_eq!(judge(&[FILE, FILE]).found, NameKind::File { at: SubvolId(0) });
        let leaving = SubvolAnswer::File { gfid: GFID, is_leaving: true };
        assert_eq!(judge(&[leaving.clone(), FILE]).found, NameKind::File { at: SubvolId(1) });
        assert_eq!(judge(&[SubvolAnswer::Absent, leaving]).found, NameKind::File { at: SubvolId(1) });
        let findings = judge(&[link(2, false), FILE, SubvolAnswer::File { gfid: OTHER, is_leaving: false }]);
        assert_eq!((findings.pointer, findings.stale.len()), (Pointer::Right, 0));
    }

    #[test]
    fn only_a_layout_of_the_volume_s_commit_hash_is_trusted() {
        let trust =
            Trust { subvolumes: 2, optimize: true, unhashed: true, layout_commit: 5, volume_commit: 5, spans: true };
        assert!(!asks_everywhere(&trust));
        assert!(asks_everywhere(&Trust { volume_commit: 6, ..trust }));
        assert!(asks_everywhere(&Trust { spans: false, ..trust }));
        assert!(asks_everywhere(&Trust { layout_commit: 1, volume_commit: 1, ..trust }));
        assert!(asks_everywhere(&Trust { optimize: false, ..trust }));
        assert!(!asks_everywhere(&Trust { optimize: false, unhashed: false, ..trust }));
        assert!(!asks_everywhere(&Trust { subvolumes: 1, volume_commit: 6, ..trust }));
    }
}
