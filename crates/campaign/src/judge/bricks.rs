//! After the heal, the copies of a replica set are equal, and no directory has lost its permissions.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mortar_testkit::tree::{self, Facts};

use super::{Breach, Fault};

/// What lies on a brick.
pub(crate) struct Contents {
    pub(crate) brick: String,
    pub(crate) is_arbiter: bool,
    pub(crate) tree: BTreeMap<PathBuf, Facts>,
}

impl Contents {
    /// The tree with only the xattrs of each name, among them its gfid.
    fn names(&self) -> BTreeMap<PathBuf, Facts> {
        let xattrs = |facts: &Facts| facts.split_inclusive(' ').filter(|word| word.contains('=')).collect();
        self.tree.iter().map(|(path, facts)| (path.clone(), xattrs(facts))).collect()
    }
}

pub(crate) fn judge(set: &[Contents]) -> Vec<Fault> {
    let Some((first, others)) = set.split_first() else { return Vec::new() };
    // The work runs as root, which would not notice.
    let closed = first.tree.iter().filter(|(_, facts)| facts.starts_with("40000 "));
    let seen = closed.map(|(path, _)| format!("the directory {} has the mode 0", path.display()));
    let mut faults: Vec<Fault> =
        seen.map(|seen| Fault { breach: Breach::WrongData, subject: first.brick.clone(), seen }).collect();
    for other in others {
        let lines = if other.is_arbiter {
            tree::differences(&first.names(), &other.names())
        } else {
            tree::differences(&first.tree, &other.tree)
        };
        let subject = format!("{} and {}", first.brick, other.brick);
        faults.extend(lines.into_iter().map(|seen| Fault {
            breach: Breach::CopiesDiffer,
            subject: subject.clone(),
            seen,
        }));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_have_the_same_contents_and_an_arbiter_the_same_names() {
        let brick = |is_arbiter, name: &str, facts: &str| Contents {
            brick: String::new(),
            is_arbiter,
            tree: [(name.into(), facts.into())].into(),
        };
        let differs = |other| !judge(&[brick(false, "a", "9 bytes gfid=1"), other]).is_empty();
        assert!(!differs(brick(false, "a", "9 bytes gfid=1")));
        assert!(differs(brick(false, "a", "0 bytes gfid=1")));
        assert!(!differs(brick(true, "a", "0 bytes gfid=1")));
        assert!(differs(brick(true, "a", "0 bytes gfid=2")));
        assert!(differs(brick(true, "b", "0 bytes gfid=1")));
        let faults = |facts| judge(&[brick(false, "d", facts), brick(false, "d", facts)]).len();
        assert_eq!([faults("40777 0:0"), faults("40000 0:0")], [0, 1], "equal copies of a directory");
    }
}
