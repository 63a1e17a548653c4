//! What a brick remembers of its scrubs and its damage, also over a restart. Losing it loses only progress.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use mortar_api::bitrot::{DamageSummary, DamagedFile, ScrubPass, ScrubReport, ScrubSettings};
use mortar_types::Gfid;
use rangemap::RangeSet;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::tree::past::SavedFile;
use crate::tree::sums::FOLDER;

const FORMAT: u32 = 1;
/// More damaged files are not listed. Reads of them fail all the same, and the next scrub finds them again.
const DAMAGED_MAX: usize = 10_000;
const REPORTED_MAX: usize = 1000;
const RANGES_MAX: usize = 32;

/// Where a scrub goes on. It takes the living files in the order of their gfids, and then the saved ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ScrubPlace {
    pub(super) gfid: u128,
    pub(super) offset: u64,
    /// `None` among the living files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) saved: Option<SavedFile>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ScrubRecord {
    format: u32,
    pub(super) running: Option<(ScrubPass, ScrubPlace)>,
    last: Option<ScrubPass>,
    /// Files may lack sums, so a pass is due when the running one has ended.
    pub(super) has_gaps: bool,
    repaired_blocks: u64,
    repaired_ms: Option<u64>,
    pub(super) damaged: DamageList,
    /// In what only snapshots have.
    #[serde(default)]
    pub(super) damaged_saved: DamageList,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct DamageList(BTreeMap<Uuid, DamagedFile>);

/// What a damaged file is called: its path, and the number of the snapshot that has that path.
pub(super) type DamagedName = (String, Option<u64>);

impl DamageList {
    pub(super) fn name_of(&self, gfid: Gfid) -> Option<DamagedName> {
        self.0.get(&Uuid::from_bytes(gfid.0)).map(|file| (file.path.clone(), file.snapshot))
    }

    /// Of the range `seen` of a file, exactly `left` is damaged now.
    pub(super) fn note(&mut self, gfid: Gfid, (path, snapshot): DamagedName, seen: Range<u64>, left: Vec<Range<u64>>) {
        let gfid = Uuid::from_bytes(gfid.0);
        let mut ranges: RangeSet<u64> = self.0.remove(&gfid).into_iter().flat_map(|it| it.ranges).collect();
        ranges.remove(seen);
        ranges.extend(left.into_iter().filter(|range| !range.is_empty()));
        let mut ranges: Vec<_> = ranges.into_iter().collect();
        if let Some(end) = ranges.last().filter(|_| ranges.len() > RANGES_MAX).map(|last| last.end) {
            ranges.truncate(RANGES_MAX);
            ranges[RANGES_MAX - 1].end = end;
        }
        if !ranges.is_empty() && self.0.len() < DAMAGED_MAX {
            self.0.insert(gfid, DamagedFile { gfid, path, ranges, snapshot });
        }
    }
}

fn path(root: &Path) -> PathBuf {
    root.join(&*String::from_utf8_lossy(FOLDER)).join("scrub.json")
}

impl ScrubRecord {
    pub(super) fn load(root: &Path) -> Self {
        let stored = std::fs::read(path(root)).ok().and_then(|text| serde_json::from_slice::<Self>(&text).ok());
        stored.filter(|it| it.format == FORMAT).unwrap_or_default()
    }

    pub(super) fn save(&self, root: &Path) -> std::io::Result<()> {
        let (path, new) = (path(root), path(root).with_extension("new"));
        if *self == Self::default() {
            return std::fs::remove_file(&path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) });
        }
        std::fs::write(&new, serde_json::to_vec(&Self { format: FORMAT, ..self.clone() })?)?;
        std::fs::rename(new, path)
    }

    /// Begins a scrub, unless one runs.
    pub(super) fn start(&mut self) {
        if self.running.is_none_or(|(pass, _)| pass.only_sums) {
            (self.running, self.has_gaps) = (Some(Default::default()), false);
        }
    }

    pub(super) fn start_if_due(&mut self, settings: ScrubSettings, now_ms: u64) {
        let pause_ms = settings.frequency.pause().as_millis() as u64;
        if self.last.is_none_or(|last| now_ms.abs_diff(last.at_ms) >= pause_ms) {
            self.start();
        } else if self.running.is_none() && std::mem::take(&mut self.has_gaps) {
            self.running = Some((ScrubPass { only_sums: true, ..ScrubPass::default() }, ScrubPlace::default()));
        }
    }

    pub(super) fn end(&mut self, pass: ScrubPass) {
        self.running = None;
        self.last = if pass.only_sums { self.last } else { Some(pass) };
    }

    pub(super) const fn note_repair(&mut self, blocks: u64, now_ms: u64) {
        (self.repaired_blocks, self.repaired_ms) = (self.repaired_blocks + blocks, Some(now_ms));
    }

    pub(super) fn all_damaged(&self) -> impl Iterator<Item = &DamagedFile> {
        self.damaged.0.values().chain(self.damaged_saved.0.values())
    }

    pub(super) fn summary(&self) -> DamageSummary {
        let Self { repaired_blocks, repaired_ms, .. } = *self;
        DamageSummary { repaired_blocks, repaired_ms, damaged_files: self.all_damaged().count() as u64 }
    }

    pub(super) fn report(&self) -> ScrubReport {
        let damaged = self.all_damaged().take(REPORTED_MAX).cloned().collect();
        ScrubReport { running: self.running.map(|(pass, _)| pass), last: self.last, damage: self.summary(), damaged }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_filled_between_scrubs_and_put_none_off() {
        let (mut record, settings) = (ScrubRecord::default(), ScrubSettings::default());
        let mut begun = |now_ms, has_gaps| {
            record.has_gaps = has_gaps;
            record.start_if_due(settings, now_ms);
            let (pass, _) = record.running?;
            record.end(ScrubPass { at_ms: now_ms, ..pass });
            Some(pass.only_sums)
        };
        let due_ms = settings.frequency.pause().as_millis() as u64;
        assert_eq!([begun(0, true), begun(1, false), begun(2, true)], [Some(false), None, Some(true)]);
        assert_eq!([begun(due_ms - 1, false), begun(due_ms, false)], [None, Some(false)]);
    }
}
