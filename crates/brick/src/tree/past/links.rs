//! The names that an inode had at a snapshot.
//!
//! A name is either still noted with the living inode, or a record has it. Only for a file whose notes are incomplete is
//! the whole snapshot walked.

use std::collections::{BTreeSet, HashMap};

use mortar_logic::snapshot::past::HardLink;
use mortar_sys::Result;
use mortar_types::{EntryName, Gfid};

use super::epoch::RecordKind;
use super::reading::Moment;
use super::record::InodeRecord;
use super::unless_missing;
use crate::tree::resolve::link_count;
use crate::tree::{Tree, gfid2path};

type LinkIndex = HashMap<Gfid, Vec<HardLink>>;

/// Remembers what it has read of one snapshot.
#[derive(Default)]
pub(crate) struct LinkFinder {
    /// What the records of names since the snapshot led to.
    recorded: LinkIndex,
    /// False if `recorded` may lack records that are older than the present question.
    is_fresh: bool,
    walked: Option<LinkIndex>,
}

impl LinkFinder {
    /// To be called before each question.
    pub(crate) const fn age(&mut self) {
        self.is_fresh = false;
    }

    /// `record`: the inode at the snapshot.
    pub(crate) fn find(&mut self, moment: Moment<'_>, gfid: Gfid, record: &InodeRecord) -> Result<Vec<HardLink>> {
        if let Some(walked) = &self.walked {
            return Ok(walked.get(&gfid).cloned().unwrap_or_default());
        }
        let wanted = if record.is_dir() { usize::from(!gfid.is_root()) } else { record.nlink as usize };
        let (noted, are_all_noted) = noted(moment.tree, gfid)?;
        let mut links = true_ones(moment, gfid, noted.iter().chain(self.recorded.get(&gfid).into_iter().flatten()))?;
        // The name may have changed since the records were read, even during this question.
        if links.len() < wanted && (!self.is_fresh || has_changed_lately(moment, gfid)) {
            (self.recorded, self.is_fresh) = (recorded(moment)?, true);
            links = true_ones(moment, gfid, noted.iter().chain(self.recorded.get(&gfid).into_iter().flatten()))?;
        }
        if links.len() < wanted && !are_all_noted {
            return Ok(self.walk(moment)?.get(&gfid).cloned().unwrap_or_default());
        }
        Ok(links)
    }

    /// All inodes that have a name.
    pub(super) fn walk(&mut self, moment: Moment<'_>) -> Result<&LinkIndex> {
        let mut index = LinkIndex::new();
        let mut left = if self.walked.is_none() { vec![Gfid::ROOT] } else { Vec::new() };
        while let Some(parent) = left.pop() {
            for name in moment.names(parent)? {
                let Some(gfid) = moment.target(parent, &name)? else { continue };
                let links = index.entry(gfid).or_default();
                let is_new_dir =
                    links.is_empty() && moment.inode_at(parent, &name, gfid)?.is_some_and(|it| it.is_dir());
                links.push(HardLink { parent, name });
                left.extend(is_new_dir.then_some(gfid));
            }
        }
        Ok(self.walked.get_or_insert(index))
    }
}

/// Whether the epoch that gets new records has one of the inode.
fn has_changed_lately(moment: Moment<'_>, gfid: Gfid) -> bool {
    let chain = moment.tree.past.chain.load();
    chain.current().is_some_and(|at| chain.epochs[at].0.may_have(gfid))
}

/// The names that the living inode has noted, and whether these are all.
fn noted(tree: &Tree, gfid: Gfid) -> Result<(Vec<HardLink>, bool)> {
    let link = |(parent, name): (Gfid, EntryName)| HardLink { parent, name: name.as_bytes().to_vec() };
    let read = || match tree.find_living(gfid)? {
        None => Ok((Vec::new(), true)),
        Some(node) if node.is_dir() => {
            Ok((tree.dir_handle(gfid).into_iter().map(|handle| link((handle.parent, handle.name))).collect(), true))
        }
        Some(node) => {
            let mut notes = gfid2path::list(node.loc())?;
            notes.retain(|(parent, name)| tree.notes().leads_to(*parent, name, gfid));
            // One of the links is the handle.
            let are_all = notes.len() as u64 + 1 >= link_count(&node.loc().stat()?);
            Ok((notes.into_iter().map(link).collect(), are_all))
        }
    };
    Ok(unless_missing(read())?.unwrap_or((Vec::new(), true)))
}

fn recorded(moment: Moment<'_>) -> Result<LinkIndex> {
    let mut index = LinkIndex::new();
    moment.each_epoch(None, |epoch| {
        for parent in epoch.gfids_of(RecordKind::Names)? {
            for name in epoch.names(parent)? {
                if let Some(gfid) = epoch.name(parent, &name)?.flatten() {
                    index.entry(gfid).or_default().push(HardLink { parent, name });
                }
            }
        }
        Ok(())
    })?;
    Ok(index)
}

/// Those of the names that led to the inode at the snapshot, sorted.
fn true_ones<'a>(moment: Moment<'_>, gfid: Gfid, names: impl Iterator<Item = &'a HardLink>) -> Result<Vec<HardLink>> {
    let mut links = Vec::new();
    for link in names.collect::<BTreeSet<_>>() {
        if moment.inode(link.parent)?.is_some() && moment.target(link.parent, &link.name)? == Some(gfid) {
            links.push(link.clone());
        }
    }
    Ok(links)
}
