//! The steps of a file's rename (`dht-rename.c` dht_rename_create_links and what follows), which can involve four
//! different subvolumes. After every step a lookup finds the file under one of its names.

use mortar_types::SubvolId;

/// Where the two names lie. The data of the old name is at `source_cached`; a link file points to it from
/// `source_hashed` when that is another one. Likewise for the new name, when there is one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Places {
    pub source_hashed: SubvolId,
    pub source_cached: SubvolId,
    pub target_hashed: SubvolId,
    /// The subvolume with the data of the file that is replaced. `None`: the new name does not exist.
    pub target_cached: Option<SubvolId>,
}

/// Which of the two names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Name {
    Old,
    New,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RenameStep {
    /// Remove the name there. Where it fails for a link file, a lookup repairs that.
    Unlink { name: Name, at: SubvolId },
    /// Make a link file to `source_cached` under the name.
    MakeLink { name: Name, at: SubvolId },
    /// A second name for the data: from here on the new name is there.
    HardLink { at: SubvolId },
    /// RENAME there: from here on the old name is gone. Elsewhere than at `source_cached` it moves a link file.
    Rename { at: SubvolId },
}

/// All steps in order. The old name is removed in one step, so a removal by another client either comes first and the
/// rename fails, or finds no file. If the new name does not exist, its link file is made first: a client that crashes
/// half-way leaves the file reachable under one name. (GlusterFS makes a second name and removes the first.) An
/// existing target is replaced in one step too, so other clients find the new name at any time. Only if the target is
/// on another subvolume than the data does the data have both names for a moment.
pub fn steps(places: &Places) -> Vec<RenameStep> {
    let steps = choose_steps(places);
    debug_assert!(
        matches!(
            steps.iter().find(|step| matches!(step, RenameStep::Rename { .. } | RenameStep::Unlink { .. })),
            Some(RenameStep::Rename { .. })
        ),
        "no name is removed before a rename has given the file its new name"
    );
    steps
}

fn choose_steps(places: &Places) -> Vec<RenameStep> {
    let Places { source_hashed: sh, source_cached: sc, target_hashed: dh, target_cached: dc } = *places;
    let mut steps = Vec::new();
    if dc.is_none() && sc != dh {
        steps.push(RenameStep::MakeLink { name: Name::New, at: dh });
        steps.push(RenameStep::Rename { at: sc });
        if sh != sc {
            steps.push(RenameStep::Unlink { name: Name::Old, at: sh });
        }
        return steps;
    }
    if dc == Some(sc) && sc != dh {
        // After the first rename the target's link file leads to the renamed file. The second rename replaces it.
        if dh != sh {
            steps.push(RenameStep::MakeLink { name: Name::Old, at: dh });
        }
        steps.push(RenameStep::Rename { at: sc });
        steps.push(RenameStep::Rename { at: dh });
        if sh != dh && sh != sc {
            steps.push(RenameStep::Unlink { name: Name::Old, at: sh });
        }
        return steps;
    }
    if sc != dh {
        if dh != sh {
            steps.push(RenameStep::MakeLink { name: Name::Old, at: dh });
        }
        steps.push(RenameStep::HardLink { at: sc });
    }
    steps.push(RenameStep::Rename { at: dh });
    if sc != dh {
        steps.push(RenameStep::Unlink { name: Name::Old, at: sc });
    }
    if sh != dh && sh != sc {
        steps.push(RenameStep::Unlink { name: Name::Old, at: sh });
    }
    if let Some(dc) = dc.filter(|dc| *dc != dh && *dc != sc) {
        steps.push(RenameStep::Unlink { name: Name::New, at: dc });
    }
    steps
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Entry {
        Source,
        Target,
        LinkTo(usize),
    }

    type Dir = BTreeMap<(usize, bool), Entry>;

    fn start(places: &Places) -> Dir {
        let mut dir = Dir::new();
        let (sh, sc, dh) = (places.source_hashed.0, places.source_cached.0, places.target_hashed.0);
        dir.insert((sc, false), Entry::Source);
        if sh != sc {
            dir.insert((sh, false), Entry::LinkTo(sc));
        }
        if let Some(dc) = places.target_cached {
            dir.insert((dc.0, true), Entry::Target);
            if dh != dc.0 {
                dir.insert((dh, true), Entry::LinkTo(dc.0));
            }
        }
        dir
    }

    fn run(dir: &mut Dir, step: RenameStep, sc: usize) {
        let is_new = |name| name == Name::New;
        match step {
            RenameStep::Unlink { name, at } => assert!(dir.remove(&(at.0, is_new(name))).is_some(), "{step:?}"),
            RenameStep::MakeLink { name, at } => {
                assert_eq!(dir.insert((at.0, is_new(name)), Entry::LinkTo(sc)), None, "{step:?}");
            }
            RenameStep::HardLink { at } => {
                let entry = dir[&(at.0, false)];
                let replaced = dir.insert((at.0, true), entry);
                assert!(matches!(replaced, None | Some(Entry::LinkTo(_))), "{step:?}");
            }
            RenameStep::Rename { at } => {
                let entry = dir.remove(&(at.0, false)).expect("the old name is there");
                dir.insert((at.0, true), entry);
            }
        }
    }

    /// What a lookup finds at the name's place, or by the link file there.
    fn found(dir: &Dir, hashed: usize, new: bool) -> Option<Entry> {
        match dir.get(&(hashed, new))? {
            Entry::LinkTo(at) => dir.get(&(*at, new)).copied().filter(|entry| !matches!(entry, Entry::LinkTo(_))),
            entry => Some(*entry),
        }
    }

    #[test]
    fn every_arrangement_ends_with_the_new_name_alone() {
        let ids = || (0..4).map(SubvolId);
        let mut seen = 0;
        for (sh, sc, dh) in ids().flat_map(|a| ids().flat_map(move |b| ids().map(move |c| (a, b, c)))) {
            for dc in ids().map(Some).chain([None]) {
                let places = Places { source_hashed: sh, source_cached: sc, target_hashed: dh, target_cached: dc };
                let mut dir = start(&places);
                for step in steps(&places) {
                    run(&mut dir, step, sc.0);
                    let (old, new) = (found(&dir, sh.0, false), found(&dir, dh.0, true));
                    assert!([old, new].contains(&Some(Entry::Source)), "{places:?} after {step:?}: {dir:?}");
                    assert!(dc.is_none() || new.is_some(), "{places:?} after {step:?}: {dir:?}");
                }
                let mut end = Dir::from([((sc.0, true), Entry::Source)]);
                if dh != sc {
                    end.insert((dh.0, true), Entry::LinkTo(sc.0));
                }
                assert_eq!(dir, end, "{places:?}");
                seen += 1;
            }
        }
        assert_eq!(seen, 320);
    }

    #[test]
    fn everything_in_one_place_is_one_rename() {
        let a = SubvolId(1);
        let places = Places { source_hashed: a, source_cached: a, target_hashed: a, target_cached: None };
        assert_eq!(steps(&places), [RenameStep::Rename { at: a }]);
    }
}
