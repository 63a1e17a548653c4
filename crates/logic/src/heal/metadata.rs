//! Metadata heal: from which copy to which (`__afr_selfheal_metadata_finalize_source`), and which xattrs take part.

use bytes::Bytes;
use mortar_types::{ChildSet, FileType, Iatt, SubvolId, SubvolMap, Timespec, keys};

use crate::distribute::linkto;
use crate::heal::data::Copy;
use crate::heal::{Direction, Resolve};

/// The attributes that replicas must share.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Attributes {
    pub uid: u32,
    pub gid: u32,
    /// Type and permission bits.
    pub mode: u32,
    pub size: u64,
    pub mtime: Timespec,
    pub ctime: Timespec,
    /// Those for which [`is_healed_xattr`] holds, sorted by name.
    pub xattrs: Vec<(String, Bytes)>,
    /// Another copy accuses this one of having missed a write.
    pub has_stale_contents: bool,
    /// The copy has missed changes of the attributes and has none of its own, such as one that a heal has only made.
    pub is_only_behind: bool,
}

impl Attributes {
    pub fn new<'a>(stat: &Iatt, xattrs: impl Iterator<Item = (&'a str, &'a Bytes)>) -> Self {
        let mut xattrs: Vec<_> = xattrs
            .filter(|(name, _)| is_healed_xattr(name))
            .map(|(name, value)| (name.to_owned(), value.clone()))
            .collect();
        xattrs.sort();
        Self {
            uid: stat.uid,
            gid: stat.gid,
            mode: stat.mode,
            size: stat.size,
            mtime: stat.mtime,
            ctime: stat.ctime,
            xattrs,
            has_stale_contents: false,
            is_only_behind: false,
        }
    }

    /// Whether owner, mode and xattrs are the same; times are not compared.
    pub fn is_like(&self, other: &Self) -> bool {
        (self.uid, self.gid, self.mode) == (other.uid, other.gid, other.mode) && self.xattrs == other.xattrs
    }

    fn sharded_size(&self) -> Option<i64> {
        let (_, value) = self.xattrs.iter().find(|(name, _)| name == keys::XATTR_SHARD_FILE_SIZE)?;
        value.first_chunk().copied().map(i64::from_be_bytes)
    }

    /// The attributes without distribute's xattrs of a directory.
    fn without_layout(&self) -> Self {
        let mut rest = self.clone();
        rest.xattrs.retain(|(name, _)| name != keys::XATTR_DHT && name != keys::XATTR_DHT_MDS);
        rest
    }
}

/// Whether an xattr is user-visible state that all replicas must share (`afr_is_xattr_ignorable`). A brick's own xattrs
/// (changelogs, identity, times, quota's sums) are not. Keys without a Linux namespace are replies of the brick, not
/// xattrs. A client's SELinux label is stored as `trusted.glusterfs.selinux`; `security.selinux` belongs to the brick's
/// host. Older bricks on XFS list each ACL again as `trusted.SGI_ACL_*`, whose removal removes the ACL.
pub fn is_healed_xattr(name: &str) -> bool {
    const NAMESPACES: [&str; 4] = ["user.", "trusted.", "security.", "system.posix_acl_"];
    const OWN: [&str; 11] = [
        "trusted.afr.",
        keys::XATTR_DHT_CRASHED,
        "trusted.gfid",
        "trusted.pgfid.",
        "trusted.ec.",
        "trusted.SGI_ACL_",
        "trusted.mortar.",
        "trusted.glusterfs.volume-id",
        "trusted.glusterfs.mdata",
        "trusted.glusterfs.quota.size",
        "security.selinux",
    ];
    NAMESPACES.iter().any(|prefix| name.starts_with(prefix)) && !OWN.iter().any(|prefix| name.starts_with(prefix))
}

/// What to do about an inode's attributes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetadataDecision {
    Clean,
    Heal(MetadataPlan),
    SplitBrain,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MetadataPlan {
    pub source: SubvolId,
    pub sources: ChildSet,
    pub sinks: ChildSet,
    /// Sinks that no changelog accuses: they only look different. They get a pending mark before they are touched, so that
    /// an interrupted heal is found again.
    pub unmarked_sinks: ChildSet,
    pub resolved_split_brain: bool,
}

/// Decides. `copies` holds what each locked child answered; a child without an answer takes no part.
pub fn decide(
    direction: &Direction,
    locked: ChildSet,
    copies: &SubvolMap<Option<Attributes>>,
    resolve: Resolve,
) -> MetadataDecision {
    let locked = locked.filter(|child| copies[child].is_some());
    let accused = direction.sinks.and(locked);
    let sources = direction.sources.and(locked);
    if sources.is_empty() || accused == locked {
        return settle(locked, copies, resolve);
    }
    let witnesses = sources.filter(|child| direction.witness[child] != 0);
    let advanced = linkto::most_advanced(sources, |child| copies[child].as_ref().map(|copy| copy.mode));
    // A client that has read a size which reached one copy only has not stored it again after its own writes.
    let longest = advanced.with_max(|child| copies[child].as_ref().and_then(Attributes::sharded_size));
    // A brick that has crashed marks its own copy dirty, although that may have lost the last change.
    let changed = |child: SubvolId| copies[child].as_ref().map(|copy| copy.ctime).filter(|_| !witnesses.is_empty());
    let fit = longest.with_max(changed).with_max(|child| witnesses.contains(child));
    // Every write removes a file's capabilities without a mark. So a copy that has missed a write has too many, and one
    // that a heal is writing to has too few.
    let current = fit.with_max(|child| copies[child].as_ref().is_some_and(|copy| !copy.has_stale_contents));
    let Some(source) = current.first() else { return MetadataDecision::SplitBrain };
    let is_like_source = |child: SubvolId| match (&copies[child], &copies[source]) {
        (Some(copy), Some(model)) => copy.is_like(model),
        _ => false,
    };
    // A standing dirty mark: an operation's outcome is unknown, so only one copy can be the model, times included.
    let has_times_of_source = |child: SubvolId| match (&copies[child], &copies[source]) {
        (Some(copy), Some(model)) => (copy.mtime, copy.ctime) == (model.mtime, model.ctime),
        _ => false,
    };
    let good = sources.filter(|child| is_like_source(child) && (witnesses.is_empty() || has_times_of_source(child)));
    assert!(
        good.contains(source) && good.and(accused).is_empty(),
        "attributes are taken from an unaccused copy, which is no sink"
    );
    let sinks = locked.minus(good);
    if sinks.is_empty() {
        return MetadataDecision::Clean;
    }
    MetadataDecision::Heal(MetadataPlan {
        source,
        sources: good,
        sinks,
        unmarked_sinks: sinks.minus(accused),
        resolved_split_brain: false,
    })
}

fn settle(locked: ChildSet, copies: &SubvolMap<Option<Attributes>>, resolve: Resolve) -> MetadataDecision {
    let attributes: Vec<_> = locked.iter().filter_map(|child| copies[child].as_ref()).collect();
    let equal = attributes.windows(2).all(|pair| pair[0].is_like(pair[1]));
    let is_dir = attributes.first().is_some_and(|copy| FileType::from_mode(copy.mode) == Some(FileType::Directory));
    let differ_in_layout_only =
        attributes.windows(2).all(|pair| pair[0].without_layout().is_like(&pair[1].without_layout()));
    let as_copy = |child: SubvolId| {
        copies[child].as_ref().map_or_else(Copy::default, |copy| Copy {
            size: copy.size,
            mtime: copy.mtime,
            ctime: copy.ctime,
            lacks_contents: false,
        })
    };
    let winner = match (equal, is_dir) {
        // Nothing but times can differ: the newest are right for a directory, and for a file any will do.
        (true, true) => locked.with_max(|child| as_copy(child).mtime).first(),
        (true, false) => locked.first(),
        // Any layout will do: clients repair one that is torn or missing.
        (false, true) if differ_in_layout_only => locked.with_max(|child| as_copy(child).ctime).first(),
        (false, _) => match resolve {
            // The size says nothing about owner and mode.
            Resolve::Size | Resolve::Majority => None,
            Resolve::Child(_) => resolve.winner(locked, &as_copy),
            // The heal of the contents may have given the newest times to a copy that is only behind.
            other => other.winner(
                locked.filter(|child| copies[child].as_ref().is_some_and(|copy| !copy.is_only_behind)),
                &as_copy,
            ),
        },
    };
    let Some(source) = winner else { return MetadataDecision::SplitBrain };
    let sources = ChildSet::only(source);
    let sinks = locked.minus(sources);
    MetadataDecision::Heal(MetadataPlan {
        source,
        sources,
        sinks,
        unmarked_sinks: ChildSet::NONE,
        resolved_split_brain: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heal::{Matrix, find_direction};
    use crate::replicate::changelog::Slot;

    fn owned_by(uid: u32) -> Option<Attributes> {
        Some(Attributes { uid, mode: 0o100_644, ..Attributes::default() })
    }

    fn check(matrix: &Matrix, copies: &[Option<Attributes>]) -> MetadataDecision {
        let direction = find_direction(Slot::Metadata, matrix, matrix.children(), None);
        decide(&direction, matrix.children(), &copies.to_vec().into(), Resolve::Leave)
    }

    fn only(child: usize) -> ChildSet {
        ChildSet::only(SubvolId(child))
    }

    #[test]
    fn no_policy_takes_the_attributes_of_a_new_copy() {
        let matrix = Matrix::from_rows(&[&[0, 1, 1], &[1, 0, 1], &[0, 0, 0]], &[0, 0, 0]);
        let direction = find_direction(Slot::Metadata, &matrix, matrix.children(), None);
        let copies = [0, 1, 2].map(|uid| {
            let mtime = Timespec { sec: uid.into(), nsec: 0 };
            Some(Attributes { uid, mtime, is_only_behind: uid == 2, ..Attributes::default() })
        });
        let decision = decide(&direction, matrix.children(), &copies.to_vec().into(), Resolve::Mtime);
        assert!(matches!(decision, MetadataDecision::Heal(plan) if plan.source == SubvolId(1)), "{decision:?}");
    }

    #[test]
    fn clean_and_equal_heals_nothing() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 0]);
        assert_eq!(check(&matrix, &[owned_by(1), owned_by(1)]), MetadataDecision::Clean);
    }

    #[test]
    fn copies_that_differ_unaccused_follow_the_first_and_are_marked() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 0]);
        let MetadataDecision::Heal(plan) = check(&matrix, &[owned_by(1), owned_by(2)]) else { panic!("must heal") };
        assert_eq!((plan.source, plan.sinks, plan.unmarked_sinks), (SubvolId(0), only(1), only(1)));
    }

    #[test]
    fn a_moved_file_does_not_become_a_link_file_again_unless_its_copy_is_accused() {
        let copies = [Some(Attributes { mode: 0o101_000, ..Attributes::default() }), owned_by(1)];
        for (accusations, source) in [(0, 1), (1, 0)] {
            let matrix = Matrix::from_rows(&[&[0, accusations], &[0, 0]], &[1, 0]);
            let MetadataDecision::Heal(plan) = check(&matrix, &copies) else { panic!("must heal") };
            assert_eq!(plan.source, SubvolId(source));
        }
    }

    #[test]
    fn the_larger_size_of_a_sharded_file_wins_unless_its_copy_is_accused() {
        let copies = [0_i64, 4096].map(|size| {
            let xattrs = vec![(keys::XATTR_SHARD_FILE_SIZE.to_owned(), size.to_be_bytes().to_vec().into())];
            Some(Attributes { xattrs, ..Attributes::default() })
        });
        for (accusations, source) in [(0, 1), (1, 0)] {
            let matrix = Matrix::from_rows(&[&[0, accusations], &[0, 0]], &[1, 1]);
            let MetadataDecision::Heal(plan) = check(&matrix, &copies) else { panic!("must heal") };
            assert_eq!(plan.source, SubvolId(source));
        }
    }

    #[test]
    fn the_accused_follows_its_accuser() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[2, 0]], &[0, 0]);
        let MetadataDecision::Heal(plan) = check(&matrix, &[owned_by(1), owned_by(2)]) else { panic!("must heal") };
        assert_eq!((plan.source, plan.sinks, plan.unmarked_sinks), (SubvolId(1), only(0), ChildSet::NONE));
    }

    #[test]
    fn a_dirty_copy_does_not_undo_a_later_change() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[1, 0]);
        let copies =
            [1, 2].map(|uid| Some(Attributes { uid, ctime: Timespec::new(uid.into(), 0), ..Attributes::default() }));
        let MetadataDecision::Heal(plan) = check(&matrix, &copies) else { panic!("must heal") };
        assert_eq!(plan.source, SubvolId(1));
    }

    #[test]
    fn a_witness_is_the_only_model() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 1]);
        assert_eq!(check(&matrix, &[owned_by(1), owned_by(1)]), MetadataDecision::Clean);
        let MetadataDecision::Heal(plan) = check(&matrix, &[owned_by(1), owned_by(2)]) else { panic!("must heal") };
        assert_eq!((plan.source, plan.sinks), (SubvolId(1), only(0)));
    }

    #[test]
    fn split_brain_is_left_alone_unless_the_copies_agree() {
        let matrix = Matrix::from_rows(&[&[0, 1], &[1, 0]], &[0, 0]);
        assert_eq!(check(&matrix, &[owned_by(1), owned_by(2)]), MetadataDecision::SplitBrain);
        assert!(matches!(
            check(&matrix, &[owned_by(1), owned_by(1)]),
            MetadataDecision::Heal(MetadataPlan { source: SubvolId(0), resolved_split_brain: true, .. })
        ));
    }

    #[test]
    fn directories_that_differ_only_in_their_layout_are_in_no_split_brain() {
        let matrix = Matrix::from_rows(&[&[0, 1], &[1, 0]], &[0, 0]);
        let bare = Attributes { mode: 0o040_755, ..Attributes::default() };
        let with = |name: &str| {
            let xattrs = vec![(name.to_owned(), Bytes::from_static(b"1"))];
            [Some(bare.clone()), Some(Attributes { xattrs, ctime: Timespec::new(5, 0), ..bare.clone() })]
        };
        assert!(matches!(
            check(&matrix, &with(keys::XATTR_DHT)),
            MetadataDecision::Heal(MetadataPlan { source: SubvolId(1), .. })
        ));
        assert_eq!(check(&matrix, &with("user.note")), MetadataDecision::SplitBrain);
    }

    #[test]
    fn directories_that_differ_only_in_times_follow_the_newest() {
        let matrix = Matrix::from_rows(&[&[0, 1], &[1, 0]], &[0, 0]);
        let dir = |sec| Some(Attributes { mode: 0o040_755, mtime: Timespec::new(sec, 0), ..Attributes::default() });
        assert!(matches!(
            check(&matrix, &[dir(1), dir(2)]),
            MetadataDecision::Heal(MetadataPlan { source: SubvolId(1), resolved_split_brain: true, .. })
        ));
    }

    #[test]
    fn a_copy_on_an_older_brick_does_not_differ_by_the_second_name_of_its_acl() {
        let acl = Bytes::from_static(b"acl");
        let of = |names: &[&str]| Attributes::new(&Iatt::default(), names.iter().map(|name| (*name, &acl)));
        let older = of(&["system.posix_acl_access", "trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT"]);
        assert!(older.is_like(&of(&["system.posix_acl_access"])));
    }

    #[test]
    fn xattrs_that_a_brick_keeps_for_itself_do_not_take_part() {
        for name in
            ["trusted.afr.v-client-0", "trusted.gfid", "trusted.gfid2path.00", "trusted.glusterfs.mdata", "link-count"]
        {
            assert!(!is_healed_xattr(name), "{name}");
        }
        for name in
            ["user.a", "trusted.mine", "security.capability", "system.posix_acl_access", "trusted.glusterfs.dht"]
        {
            assert!(is_healed_xattr(name), "{name}");
        }
    }
}
