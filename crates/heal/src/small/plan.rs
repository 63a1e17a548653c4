//! The plan for the heal of a small file, for the simple cases.

use bytes::Bytes;
use mortar_logic::heal::metadata::Attributes;
use mortar_logic::heal::{data, metadata};
use mortar_logic::replicate::changelog::Slot;
use mortar_types::fop::setattr_valid;
use mortar_types::keys::XATTR_CAPABILITY;
use mortar_types::{ChildSet, FileType, SubvolId, keys};

use super::BYTES_MAX;
use crate::look::{CopyState, CopyStates, Slots, takes_back};
use crate::set::Session;

/// What a heal has to do for one file.
pub(crate) struct Plan {
    /// `None`: all copies are alike, and at most marks are left.
    pub(super) copy: Option<Transfer>,
    pub(super) marks: Marks,
}

/// What is copied from one source to which sinks.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) source: SubvolId,
    /// All copies that are changed, even if they get only the source's times.
    pub(super) sinks: ChildSet,
    pub(super) content_to: ChildSet,
    pub(super) attributes_to: ChildSet,
}

impl Plan {
    /// `None` if the file needs the general heal: it is large, a piece or has capabilities, or its copies contradict
    /// each other or differ without a mark.
    pub(super) fn new(session: &Session<'_>, looks: &CopyStates) -> Option<Self> {
        let (set, all) = (session.set, session.there);
        let is_file =
            |child: SubvolId| looks.get(child).and_then(|look| look.stat.file_type()) == Some(FileType::Regular);
        if !all.iter().all(is_file) || looks.piece_of().is_some() {
            return None;
        }
        let direction = |slot| session.direction(slot, &looks.matrix(slot)).ok();
        let content = match data::decide(&direction(Slot::Data)?, all, &looks.copies(set.arbiter), set.policy) {
            data::DataDecision::Clean => None,
            data::DataDecision::Heal(plan) if !plan.resolved_split_brain => Some((plan.source, plan.sinks)),
            _ => return None,
        };
        let attributes = match metadata::decide(&direction(Slot::Metadata)?, all, &looks.attributes(), set.policy) {
            metadata::MetadataDecision::Clean => None,
            metadata::MetadataDecision::Heal(plan) if !plan.resolved_split_brain && plan.unmarked_sinks.is_empty() => {
                Some((plan.source, plan.sinks))
            }
            _ => return None,
        };
        let is_unfit = |(source, _)| {
            looks.get(source).is_none_or(|look| look.stat.size > BYTES_MAX || look.xattrs.contains(XATTR_CAPABILITY))
        };
        // The times are copied once, so everything must come from one copy.
        let disagree = content.zip(attributes).is_some_and(|((one, _), (other, _))| one != other);
        // Each copy was read as soon as its own lock was granted. Another heal may have accused a copy after the others
        // were read, and then made it. It is empty, and looks like the one that has missed nothing.
        let may_be_new = |slot, part: Option<(SubvolId, ChildSet)>| {
            let marks = looks.matrix(slot);
            part.is_some_and(|(source, _)| marks.is_pending() && !marks.accuses_any(source))
        };
        if may_be_new(Slot::Data, content) || may_be_new(Slot::Metadata, attributes) {
            return None;
        }
        if content.is_some_and(is_unfit) || disagree {
            return None;
        }
        let sinks_of = |part: Option<(SubvolId, ChildSet)>| part.map_or(ChildSet::NONE, |(_, sinks)| sinks);
        let copy = content.or(attributes).map(|(source, _)| Transfer {
            source,
            sinks: sinks_of(content).or(sinks_of(attributes)),
            content_to: sinks_of(content).filter(|sink| !set.is_arbiter(sink)),
            attributes_to: sinks_of(attributes),
        });
        Some(Self { copy, marks: Marks::new(session, looks) })
    }
}

impl Transfer {
    /// The source's content, or nothing if no sink needs it. `None` if the brick did not send it.
    pub(super) fn content(&self, source: &CopyState) -> Option<Bytes> {
        if self.content_to.is_empty() { Some(Bytes::new()) } else { content_of(source) }
    }
}

/// A small file's content, which comes with a look at it. `None` when the brick did not send all of it.
pub(super) fn content_of(look: &CopyState) -> Option<Bytes> {
    if look.stat.size == 0 {
        return Some(Bytes::new());
    }
    let content = look.xattrs.get_bytes(keys::CONTENT)?;
    (content.len() as u64 == look.stat.size).then(|| content.clone())
}

/// The marks as they were found, and what takes them back. No client's change can be under way, because the heal holds all locks.
pub(super) struct Marks {
    pub(super) are_none: bool,
    pub(super) corrections: [Slots; 2],
}

impl Marks {
    pub(super) fn new(session: &Session<'_>, looks: &CopyStates) -> Self {
        let read = [Slot::Data, Slot::Metadata].map(|slot| (slot, looks.matrix(slot)));
        let are_none = !read.iter().any(|(_, read)| read.asks_for_heal(session.there));
        let corrections = read.map(|(slot, read)| (slot, session.undo(&read, session.there, ChildSet::NONE)));
        Self { are_none, corrections }
    }

    /// Whether the child has marks to take back.
    pub(super) fn has(&self, child: SubvolId) -> bool {
        let mut corrections = self.corrections.iter().filter_map(|(_, corrections)| corrections[child].as_ref());
        !self.are_none && corrections.any(|correction| !correction.is_zero())
    }

    /// Whether the child's dirty mark on the contents is taken back. The contents must be synced first, even on a
    /// source: without the mark, nothing would show what a power cut loses.
    pub(super) fn is_dirty_on(&self, child: SubvolId) -> bool {
        let of_contents = self.corrections.iter().filter(|(slot, _)| *slot == Slot::Data);
        let mut corrections = of_contents.filter_map(|(_, corrections)| corrections[child].as_ref());
        !self.are_none && corrections.any(|correction| correction.dirty < 0)
    }

    /// Whether the child takes back accusations of others.
    pub(super) fn accuse_on(&self, child: SubvolId) -> bool {
        !self.are_none && takes_back(child, &self.corrections)
    }
}

/// The [`setattr_valid`] bits of owner and mode that make `found` equal to `wanted`; they can be set together with the
/// times. `None` if the copies differ and have xattrs, which need their own order of requests.
pub(super) fn differing_bits(wanted: &Attributes, found: &Attributes) -> Option<i32> {
    if wanted.is_like(found) {
        return Some(0);
    }
    let are_plain = wanted.xattrs.is_empty() && found.xattrs.is_empty();
    are_plain.then_some(setattr_valid::UID | setattr_valid::GID | setattr_valid::MODE)
}
