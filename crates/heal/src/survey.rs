//! Surveys of a directory of a replica set.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hash, RandomState};

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use mortar_logic::heal::metadata::Attributes;
use mortar_logic::heal::name::NameOnChild;
use mortar_types::fop::DirentPlus;
use mortar_types::{Dict, FileType, Gfid, SubvolId};

use crate::entry::seen;
use crate::healable::Survey;
use crate::set::Session;
use crate::{Error, listing};

/// The names that are looked up at the same time.
const LOOKUPS_AT_ONCE: usize = 16;

/// One copy of a directory. The sums are of keyed hashes of its entries, so they need no order and no memory.
#[derive(Default)]
struct Digest {
    /// The sum over names, gfids, owners, modes and xattrs.
    attributes: u64,
    /// The sum over the sizes of files, which an arbiter does not have.
    sizes: u64,
    /// Some entry came without its attributes or xattrs.
    has_gaps: bool,
    /// The directories, and the files that have marks.
    survey: Survey,
}

impl Survey {
    /// From one listing of each copy, if these agree in everything that a heal compares: then only files with marks need
    /// one. `None` if they differ, which a client's change at the same moment causes too. Also `None` if a listing fails:
    /// one bad inode may cause that, and must not end the walk.
    pub(crate) async fn of_equal_copies(session: &Session<'_>, dir: Gfid) -> Option<Self> {
        // Only Mortar's bricks are known to put all xattrs into a listing.
        if !session.all_compound() {
            return None;
        }
        let key = RandomState::new();
        let digest = async |child| Digest::of(session, child, dir, &key).await.map(|digest| (child, digest));
        let digests = try_join_all(session.there.iter().map(digest)).await;
        let digests =
            digests.inspect_err(|error| tracing::info!(%dir, %error, "names are looked up one by one")).ok()?;
        let attributes: BTreeSet<u64> = digests.iter().map(|(_, digest)| digest.attributes).collect();
        let with_contents = digests.iter().filter(|(child, _)| !session.set.is_arbiter(*child));
        let sizes: BTreeSet<u64> = with_contents.map(|(_, digest)| digest.sizes).collect();
        if attributes.len() > 1 || sizes.len() > 1 || digests.iter().any(|(_, digest)| digest.has_gaps) {
            return None;
        }
        let mut all = Self::default();
        for (_, digest) in digests {
            all.directories.extend(digest.survey.directories);
            all.files.extend(digest.survey.files);
        }
        Some(all)
    }

    /// All inodes that the directory names on any copy.
    pub(crate) async fn by_lookups(session: &Session<'_>, dir: Gfid) -> Result<Self, Error> {
        let mut names = BTreeSet::new();
        for child in session.there.iter() {
            names.extend(listing::names(session, child, dir).await?);
        }
        let names = names.into_iter().filter(|name| !session.set.is_private(dir, name));
        let look_up = |name: Bytes| async move { seen(session, dir, &name).await };
        let mut answers = stream::iter(names).map(look_up).buffered(LOOKUPS_AT_ONCE);
        let mut survey = Self::default();
        while let Some(answer) = answers.next().await {
            for (_, seen) in answer.iter() {
                match seen {
                    NameOnChild::Present { gfid, kind: FileType::Directory } => survey.directories.insert(*gfid),
                    NameOnChild::Present { gfid, .. } if !gfid.is_null() => survey.files.insert(*gfid),
                    _ => continue,
                };
            }
        }
        Ok(survey)
    }
}

impl Digest {
    async fn of(session: &Session<'_>, child: SubvolId, dir: Gfid, key: &RandomState) -> Result<Self, Error> {
        let (mut digest, mut questions) = (Self::default(), Dict::new());
        session.add_questions(&mut questions);
        let add = |listed: DirentPlus| {
            if !session.set.is_private(dir, &listed.entry.name) {
                digest.add(session, &listed, key);
            }
        };
        listing::with_attributes(session, child, dir, Some(questions), add).await?;
        Ok(digest)
    }

    fn add(&mut self, session: &Session<'_>, DirentPlus { entry, stat, xdata }: &DirentPlus, key: &RandomState) {
        let Some(xattrs) = xdata.as_ref().filter(|_| !stat.gfid.is_null()) else {
            self.has_gaps = true;
            return;
        };
        if stat.is_dir() {
            // The walk compares a directory's attributes when it gets there.
            add_hash(&mut self.attributes, key, (&entry.name, stat.gfid));
            self.survey.directories.insert(stat.gfid);
            return;
        }
        let values = xattrs.iter().filter_map(|(name, value)| Some((name, value.as_bytes()?)));
        let Attributes { uid, gid, mode, size, xattrs: healed, .. } = Attributes::new(stat, values);
        add_hash(&mut self.attributes, key, (&entry.name, stat.gfid, uid, gid, mode, healed));
        add_hash(&mut self.sizes, key, (stat.gfid, size));
        if !session.set.keys.parse(Some(xattrs)).is_clean() {
            self.survey.files.insert(stat.gfid);
        }
    }
}

fn add_hash(sum: &mut u64, key: &RandomState, value: impl Hash) {
    *sum = sum.wrapping_add(key.hash_one(value));
}
