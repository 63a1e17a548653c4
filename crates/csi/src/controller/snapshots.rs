//! The snapshots of claims. Each is a snapshot of the claim's whole volume, and the pool remembers which folder it is of
//! (`docs/protocol.md`). Its id is `VOLUME/NAME`.

use super::volumes::Volumes;
use super::{Controller, own_folder};
use crate::error::{Error, Result, required};
use crate::rules::ids::{FolderId, digest};
use crate::rules::paging::Page;
use crate::spec::{
    CreateSnapshotRequest, Empty, ListSnapshotsRequest, ListSnapshotsResponse, Snapshot, SnapshotEntry, SourceId,
    Timestamp,
};

#[derive(Clone)]
pub(super) struct ClaimSnapshot {
    /// Its "folder" is the snapshot's name in the pool.
    pub(super) id: FolderId,
    pub(super) of: FolderId,
    created_ms: i64,
}

impl ClaimSnapshot {
    /// A size of 0 is an unknown one.
    fn entry(&self) -> SnapshotEntry {
        let time = Timestamp { seconds: self.created_ms / 1000, nanos: (self.created_ms % 1000) as i32 * 1_000_000 };
        let (snapshot_id, source_volume_id) = (self.id.to_string(), self.of.to_string());
        let snapshot =
            Snapshot { size_bytes: 0, snapshot_id, source_volume_id, creation_time: Some(time), ready_to_use: true };
        SnapshotEntry { snapshot: Some(snapshot) }
    }
}

impl Volumes {
    /// `words`: what the pool is to do first. Returns the snapshots that it has then.
    fn ask_for_snapshots(&self, volume: &str, words: &str) -> Result<Vec<ClaimSnapshot>> {
        let text = self.fetch(&format!("claim-snapshots/{volume}{words}")).map_err(Error::Snapshots)?;
        if let Some(why) = text.strip_prefix("! ") {
            return Err(Error::SnapshotRefused(why.trim_end().to_owned()));
        }
        let read = |line: &str| {
            let [name, folder, created_ms] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let (id, of) = (FolderId::new(volume, name)?, FolderId::new(volume, folder)?);
            Some(ClaimSnapshot { id, of, created_ms: created_ms.parse().ok()? })
        };
        Ok(text.lines().filter_map(read).collect())
    }

    fn all_snapshots(&self) -> Result<Vec<ClaimSnapshot>> {
        Ok(self.names.iter().map(|volume| self.ask_for_snapshots(volume, "")).collect::<Result<Vec<_>>>()?.concat())
    }

    pub(super) fn find_snapshot(&self, id: &str) -> Result<ClaimSnapshot> {
        let found = self.all_snapshots()?.into_iter().find(|snapshot| snapshot.id.to_string() == id);
        found.ok_or_else(|| Error::NoSnapshot(id.to_owned()))
    }

    /// Takes it unless it exists.
    pub(super) fn take_snapshot(&self, name: &str, of: &FolderId) -> Result<ClaimSnapshot> {
        let all = self.ask_for_snapshots(of.volume(), &format!("/take/{name}/{}", of.folder()))?;
        all.into_iter().find(|snapshot| snapshot.id.folder() == name).ok_or_else(|| Error::NoSnapshot(name.to_owned()))
    }

    pub(super) fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()> {
        self.ask_for_snapshots(volume, &format!("/delete/{name}")).map(drop)
    }
}

/// The snapshots of clones begin otherwise, and are not listed.
const PREFIX: &str = "csi-";

impl Controller {
    pub(super) fn create_snapshot(&self, request: &CreateSnapshotRequest) -> Result<SnapshotEntry> {
        let name = format!("{PREFIX}{}", digest(required("name", &request.name)?.as_bytes()));
        let of = own_folder(required("source_volume_id", &request.source_volume_id)?)?;
        if !request.parameters.keys().all(|key| key.starts_with("csi.storage.k8s.io/")) {
            return Err(Error::Invalid { field: "parameters", why: "snapshots have none" });
        }
        let _turn = self.turns.take(&[&name])?;
        let snapshot = match self.volumes.all_snapshots()?.into_iter().find(|snapshot| snapshot.id.folder() == name) {
            Some(existing) => existing,
            None => {
                let shelf = self.shelf_of(of.volume(), &request.source_volume_id)?;
                shelf.find(&of)?.ok_or_else(|| Error::NoVolume(of.to_string()))?;
                self.volumes.take_snapshot(&name, &of)?
            }
        };
        if snapshot.of != of {
            return Err(Error::Differs { id: snapshot.id.to_string(), what: "source" });
        }
        Ok(snapshot.entry())
    }

    pub(super) fn delete_snapshot(&self, request: &SourceId) -> Result<Empty> {
        let Some(id) = FolderId::parse(required("snapshot_id", &request.id)?) else { return Ok(Empty {}) };
        if !self.volumes.names.iter().any(|name| name == id.volume()) {
            return Err(Error::NotServed(id.volume().to_owned()));
        }
        let _turn = self.turns.take(&[id.folder()])?;
        self.volumes.delete_snapshot(id.volume(), id.folder()).map(|()| Empty {})
    }

    pub(super) fn list_snapshots(&self, request: &ListSnapshotsRequest) -> Result<ListSnapshotsResponse> {
        let fits = |wanted: &str, id: &FolderId| wanted.is_empty() || wanted == id.to_string();
        let (page, all) = (Page::of(request.max_entries, &request.starting_token)?, self.volumes.all_snapshots()?);
        let wanted =
            all.into_iter().filter(|it| fits(&request.snapshot_id, &it.id) && fits(&request.source_volume_id, &it.of));
        let mut wanted: Vec<_> =
            wanted.filter(|it| it.id.folder().starts_with(PREFIX)).map(|it| (it.id.clone(), it)).collect();
        let next_token = page.cut(&mut wanted);
        Ok(ListSnapshotsResponse { entries: wanted.iter().map(|(_, it)| it.entry()).collect(), next_token })
    }
}
