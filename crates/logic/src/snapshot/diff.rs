//! What differs between two snapshots of a volume: the inodes that the replica sets tell of, joined by their gfids.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;
use std::ops::Range;

use mortar_api::snapshot::{PathChange, PathChangeKind};
use mortar_types::keys::PARKING_PREFIX;
use mortar_types::{FileType, Gfid};

use super::past::{HardLink, InodeDiff, Outline};
use crate::shard;

/// Stops loops of damaged directories.
const DEPTH_MAX: usize = 16_384;

/// One of the two snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiffSide {
    Before,
    After,
}

impl Outline {
    pub const fn is_dir(&self) -> bool {
        matches!(FileType::from_mode(self.mode), Some(FileType::Directory))
    }
}

impl InodeDiff {
    const fn side(&self, side: DiffSide) -> Option<&Outline> {
        match side {
            DiffSide::Before => self.before.as_ref(),
            DiffSide::After => self.after.as_ref(),
        }
    }

    /// Adds what another replica set has of the inode.
    #[must_use]
    pub fn joined(mut self, other: Self) -> Self {
        if other.before.is_some() || other.after.is_some() {
            self.is_broken |= other.is_broken || other.before.is_some() != other.after.is_some();
            self.ranges.extend(other.ranges);
        }
        let first_named = |own: Option<Outline>, other| own.filter(|it| !it.links.is_empty()).or(other);
        Self { before: first_named(self.before, other.before), after: first_named(self.after, other.after), ..self }
    }

    /// The contents are equal outside these ranges.
    pub fn differing(&self) -> Vec<Range<u64>> {
        let sides = [&self.before, &self.after];
        let whole = 0..sides.into_iter().flatten().map(|it| it.size).max().unwrap_or(0);
        // A brick keeps a removed inode for a while, so it need not be broken.
        let is_named = sides.iter().all(|side| side.as_ref().is_some_and(|it| !it.links.is_empty()));
        if self.is_broken || !is_named { vec![whole] } else { self.ranges.clone() }
    }

    fn is_modified(&self) -> bool {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return false };
        // A file that a rebalance has moved is broken, and keeps its times.
        let has_other_contents = !self.ranges.is_empty()
            || (before.size, before.mtime) != (after.size, after.mtime)
            || self.is_broken && before.ctime != after.ctime;
        (before.mode, before.owner, before.xattrs) != (after.mode, after.owner, after.xattrs)
            || !after.is_dir() && has_other_contents
    }

    /// The base and the index, if this is a piece of a sharded file.
    fn piece(&self) -> Option<(Gfid, u64)> {
        self.links().find(|link| link.parent == shard::PIECES).and_then(|link| shard::parse_piece_name(&link.name))
    }

    fn links(&self) -> impl Iterator<Item = &HardLink> {
        [&self.before, &self.after].into_iter().flatten().flat_map(|outline| &outline.links)
    }
}

/// The inodes that have changed, and all directories above them.
#[derive(Clone, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct VolumeDiff {
    pub inodes: HashMap<Gfid, InodeDiff>,
}

impl VolumeDiff {
    /// What must still be asked for, to know the paths of `newest`: their directories, and the bases of pieces.
    pub fn missing(&self, newest: &[Gfid]) -> Vec<Gfid> {
        let inodes = newest.iter().filter_map(|gfid| self.inodes.get(gfid));
        let needed = inodes.flat_map(|it| it.links().map(|link| link.parent).chain(it.piece().map(|(base, _)| base)));
        needed.filter(|gfid| !self.inodes.contains_key(gfid)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Counts what has changed in pieces for their files. To be called once, when nothing is missing.
    pub fn fold_pieces(&mut self) {
        let pieces: Vec<_> = self.inodes.values().filter_map(|it| Some((it.piece()?, it.differing()))).collect();
        for ((base, index), ranges) in pieces {
            let Some(file) = self.inodes.get_mut(&base) else { continue };
            let Some(start) = file.before.as_ref().and_then(|it| it.piece_bytes?.checked_mul(index)) else { continue };
            file.ranges
                .extend(ranges.into_iter().map(|it| start.saturating_add(it.start)..start.saturating_add(it.end)));
        }
    }

    /// The names of an inode that applications can reach, each with its path.
    pub fn paths(&self, gfid: Gfid, side: DiffSide) -> Vec<(&HardLink, Vec<u8>)> {
        self.links(gfid, side).iter().filter_map(|link| Some((link, self.path(link, side)?))).collect()
    }

    fn links(&self, gfid: Gfid, side: DiffSide) -> &[HardLink] {
        self.inodes.get(&gfid).and_then(|inode| inode.side(side)).map_or(&[], |outline| &outline.links)
    }

    fn path<'a>(&'a self, mut link: &'a HardLink, side: DiffSide) -> Option<Vec<u8>> {
        let mut names = vec![&link.name[..]];
        while !link.parent.is_root() {
            link = self.links(link.parent, side).first().filter(|_| names.len() < DEPTH_MAX)?;
            names.push(&link.name);
        }
        let is_hidden = shard::is_own_name(Gfid::ROOT, &link.name) || link.name.starts_with(PARKING_PREFIX.as_bytes());
        (!is_hidden).then(|| names.into_iter().rev().flat_map(|name| [b"/", name]).flatten().copied().collect())
    }

    /// Sorted by kind and path. What lies in a renamed directory is not listed for that alone.
    pub fn changes(&self) -> Vec<PathChange> {
        use PathChangeKind as K;
        let mut changes = BTreeSet::new();
        for (gfid, inode) in &self.inodes {
            let is_directory = [&inode.before, &inode.after].into_iter().flatten().any(Outline::is_dir);
            let mut tell = |kind, path: &[u8], from: Option<&[u8]>| {
                changes.insert(PathChange { kind, path: escaped(path), from: from.map(escaped), is_directory });
            };
            let [before, after] = [DiffSide::Before, DiffSide::After].map(|side| self.paths(*gfid, side));
            let [had, has] = [&before, &after].map(|paths| paths.iter().map(|it| it.0).collect::<BTreeSet<_>>());
            let mut gone = before.iter().filter(|(link, _)| !has.contains(link)).map(|(_, path)| &path[..]);
            for (link, path) in &after {
                if !had.contains(link) {
                    let Some(from) = gone.next() else {
                        tell(K::Added, path, None);
                        continue;
                    };
                    tell(K::Renamed, path, Some(from));
                }
                if inode.is_modified() {
                    tell(K::Modified, path, None);
                }
            }
            gone.for_each(|path| tell(K::Removed, path, None));
            if gfid.is_root() && inode.is_modified() {
                tell(K::Modified, b"/", None);
            }
        }
        // A path that has got a new inode, as editors save, is modified.
        let as_kind = |change: &PathChange, kind| PathChange { kind, ..change.clone() };
        let added: Vec<_> = changes.iter().filter(|change| change.kind == K::Added).cloned().collect();
        for change in added {
            if changes.remove(&as_kind(&change, K::Removed)) {
                changes.remove(&change);
                changes.insert(as_kind(&change, K::Modified));
            }
        }
        let mut changes: Vec<_> = changes.into_iter().collect();
        // A directory is removed after what it holds.
        let removed = changes.partition_point(|change| change.kind == K::Removed);
        changes[..removed].reverse();
        changes
    }
}

/// See [`PathChange`].
pub fn escaped(path: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| _ = write!(text, "%{byte:02X}"));
    for chunk in path.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter == '%' || letter.is_control() {
                escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(letter);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: u32 = 0o040_755;
    const FILE: u32 = 0o100_644;

    fn gfid(number: u128) -> Gfid {
        Gfid(number.to_be_bytes())
    }

    /// `links`: the number of each directory, with a name in it. The root has the number 1.
    fn outline(mode: u32, links: &[(u128, &str)]) -> Option<Outline> {
        let links: Vec<_> =
            links.iter().map(|(at, name)| HardLink { parent: gfid(*at), name: (*name).into() }).collect();
        (!links.is_empty()).then(|| Outline { mode, links, size: 10, ..Outline::default() })
    }

    fn inode(mode: u32, before: &[(u128, &str)], after: &[(u128, &str)]) -> InodeDiff {
        InodeDiff::default().joined(InodeDiff {
            before: outline(mode, before),
            after: outline(mode, after),
            ..InodeDiff::default()
        })
    }

    fn listed(inodes: impl IntoIterator<Item = InodeDiff>) -> String {
        let mut diff = VolumeDiff { inodes: (2..).map(gfid).zip(inodes).collect() };
        diff.fold_pieces();
        let line = |it: PathChange| format!("{:?} {}{}", it.kind, it.from.unwrap_or_default(), it.path);
        diff.changes().into_iter().map(line).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn paths_are_those_of_their_time() {
        let inodes = [
            inode(DIR, &[(1, "a")], &[(1, "b")]),
            inode(FILE, &[(2, "same")], &[(2, "same")]),
            inode(FILE, &[(2, "kept")], &[(2, "kept"), (1, "link")]),
            inode(DIR, &[(2, "d")], &[]),
            inode(FILE, &[(5, "f")], &[]),
        ];
        assert_eq!(listed(inodes), "Removed /a/d/f, Removed /a/d, Renamed /a/b, Added /link");
    }

    #[test]
    fn a_replaced_file_is_modified_and_one_that_has_moved_to_another_set_is_not() {
        assert_eq!(listed([inode(FILE, &[(1, "f")], &[]), inode(FILE, &[], &[(1, "f")])]), "Modified /f");
        let moved = inode(FILE, &[(1, "f")], &[]).joined(inode(FILE, &[], &[(1, "f")]));
        assert_eq!(moved.differing().first(), Some(&(0..10)));
        assert_eq!(listed([moved]), "");
    }

    #[test]
    fn a_piece_counts_for_its_file_and_is_not_listed() {
        let mut base = inode(FILE, &[(1, "image")], &[(1, "image")]);
        base.before.iter_mut().for_each(|it| it.piece_bytes = Some(100));
        let name = format!("{}.3", gfid(2));
        let piece = inode(FILE, &[], &[(u128::from_be_bytes(shard::PIECES.0), &name)]);
        let diff = VolumeDiff { inodes: [(gfid(3), piece.clone())].into() };
        assert_eq!(diff.missing(&[gfid(3)]), [gfid(2), shard::PIECES]);
        assert_eq!(listed([base, piece]), "Modified /image");
    }

    #[test]
    fn a_removed_piece_differs_although_its_brick_still_keeps_it() {
        let after = Some(Outline { size: 10, ..Outline::default() });
        let piece = InodeDiff { after, before: outline(FILE, &[(2, "piece")]), ..InodeDiff::default() };
        for sets in [[piece.clone(), InodeDiff::default()], [InodeDiff::default(), piece]] {
            let joined = sets.into_iter().fold(InodeDiff::default(), InodeDiff::joined);
            assert_eq!(joined.differing().first(), Some(&(0..10)));
        }
    }

    #[test]
    fn any_name_is_one_line_of_text() {
        assert_eq!(escaped(b"/K\xc3\xa4se 5%\n\xff"), "/Käse 5%25%0A%FF");
    }
}
