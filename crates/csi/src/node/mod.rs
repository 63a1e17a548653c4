//! The service `Node`. A stage is a mount of one folder, whose process belongs to the keeper. A publication is a bind
//! mount of a stage. Both are found again in the mount table, so this process may be killed at any moment.

mod counts;
pub(crate) mod notes;
mod walk;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::counts::Counts;
use self::notes::Notes;
use crate::error::{Error, Result, cannot, if_there, required};
use crate::grpc::{Service, Status, answer};
use crate::host::mount_table::{MountTable, mount_point};
use crate::host::mounted;
use crate::identity;
use crate::keeper::Keeper;
use crate::rules::capacity;
use crate::rules::ids::VolumeId;
use crate::rules::publishing::{Note, Occupant};
use crate::rules::record::CLAIM_XATTR;
use crate::rules::topology::DriverName;
use crate::rules::usage::Usage;
use crate::spec::{
    Empty, NodeGetInfoResponse, NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeStageVolumeRequest,
    ServiceCapabilities, VolumeAtPath, VolumeCondition,
};
use crate::turns::{CALL_PATIENCE, Turns};

const STAGE_UNSTAGE_VOLUME: i32 = 1;
const GET_VOLUME_STATS: i32 = 2;
const VOLUME_CONDITION: i32 = 4;
const SINGLE_NODE_MULTI_WRITER: i32 = 5;
const CAPABILITIES: [i32; 4] = [STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS, VOLUME_CONDITION, SINGLE_NODE_MULTI_WRITER];

/// The pause between two searches for mounts that have died.
const REPAIR_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct Node {
    driver: DriverName,
    info: NodeGetInfoResponse,
    servers: Vec<String>,
    keeper: Keeper,
    notes: Notes,
    counts: Counts,
    /// By the id of a volume, and by path.
    turns: Turns,
}

impl Service for Node {
    fn call(&self, method: &str, request: Bytes) -> Option<std::result::Result<Vec<u8>, Status>> {
        let Some(name) = method.strip_prefix("/csi.v1.Node/") else {
            return identity::call(&self.driver, || self.keeper.answers(), method, request);
        };
        Some(match name {
            "NodeStageVolume" => answer(request, |request| self.stage(&request)),
            "NodeUnstageVolume" => answer(request, |request| self.unstage(&request)),
            "NodePublishVolume" => answer(request, |request| self.publish(&request)),
            "NodeUnpublishVolume" => answer(request, |request| self.unpublish(&request)),
            "NodeGetVolumeStats" => answer(request, |request| self.stats(&request)),
            "NodeGetInfo" => answer(request, |Empty {}| Ok::<_, Status>(self.info.clone())),
            "NodeGetCapabilities" => {
                answer(request, |Empty {}| Ok::<_, Status>(ServiceCapabilities::of(&CAPABILITIES)))
            }
            _ => return None,
        })
    }
}

impl Node {
    /// Also starts a thread that replaces dead mounts, and that ends with the service.
    pub(crate) fn start(
        driver: DriverName,
        info: NodeGetInfoResponse,
        servers: Vec<String>,
        keeper: Keeper,
        notes: Notes,
        count_every: Duration,
    ) -> Arc<Self> {
        let (counts, turns) = (Counts::new(count_every), Turns::new(CALL_PATIENCE));
        let node = Arc::new(Self { driver, info, servers, keeper, notes, counts, turns });
        let service = Arc::downgrade(&node);
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(REPAIR_EVERY);
                let Some(node) = service.upgrade() else { return };
                if let Err(error) = node.repair_all() {
                    tracing::warn!(%error, "dead mounts are not looked for");
                }
            }
        });
        node
    }

    /// The kubelet does not publish a volume again, so a container whose mount has died could never start.
    fn repair_all(&self) -> Result<()> {
        for stage in self.notes.all()?.iter().filter(|note| note.stage.is_none()) {
            if let Err(error) = self.repair(stage) {
                tracing::warn!(volume = stage.volume_id, %error, "a mount may be dead, and cannot be replaced now");
            }
        }
        Ok(())
    }

    fn repair(&self, stage: &Note) -> Result<()> {
        let id = VolumeId::parse(&stage.volume_id)?;
        let _turn = self.turns.take(&[&stage.volume_id, &stage.path.to_string_lossy()])?;
        let table = MountTable::read()?;
        let mut published = self.publications(&table, &stage.volume_id, &id)?;
        published.retain(|note| note.stage.as_ref() == Some(&stage.path));
        let Some(first) = published.first() else { return Ok(()) };
        // An earlier process was killed between the two steps of a replacement.
        for note in published.iter().filter(|note| table.is_covered(&note.path)) {
            mounted::detach(&note.path)?;
        }
        self.revive(&table, &id, &stage.path, first)?;
        let table = MountTable::read()?;
        for note in published.iter().filter(|note| !table.is_same_mount(&note.path, &stage.path)) {
            replace(&stage.path, note)?;
            tracing::warn!(path = %note.path.display(), "a dead mount is replaced; containers get the new one when they restart");
        }
        Ok(())
    }

    fn stage(&self, request: &NodeStageVolumeRequest) -> Result<Empty> {
        let volume_id = required("volume_id", &request.volume_id)?.to_owned();
        let path = mount_point("staging_target_path", &request.staging_target_path)?;
        let usage = Usage::on_node(request.volume_capability.as_ref())?;
        let id = VolumeId::parse(&volume_id)?;
        let _turn = self.turns.take(&[&volume_id, &path.to_string_lossy()])?;
        self.keeper.settle(&path)?;
        let note = Note { volume_id, path, stage: None, usage };
        let (occupant, before) = (MountTable::read()?.occupant(&note.path, &id), self.notes.at(&note.path)?);
        note.check_path(occupant, before.as_ref())?;
        if occupant == Occupant::Nothing {
            check_directory(&note.path)?;
        }
        self.notes.write(&note)?;
        let staged = self.keeper.ensure(id.source(&self.servers), &note.path, &note.usage.options);
        if staged.is_err() && before.as_ref() != Some(&note) {
            self.notes.remove(&note.path)?;
        }
        staged.map(|()| Empty {})
    }

    fn unstage(&self, request: &VolumeAtPath) -> Result<Empty> {
        required("volume_id", &request.volume_id)?;
        let path = mount_point("staging_target_path", &request.path)?;
        // The specification wants success for whatever is not staged there.
        let Ok(id) = VolumeId::parse(&request.volume_id) else { return Ok(Empty {}) };
        let _turn = self.turns.take(&[&request.volume_id, &path.to_string_lossy()])?;
        self.keeper.settle(&path)?;
        let (table, note) = (MountTable::read()?, self.notes.at(&path)?);
        if note.is_some_and(|note| note.stage.is_some()) {
            return Ok(Empty {});
        }
        let published = self.publications(&table, &request.volume_id, &id)?;
        if let Some(other) = published.iter().find(|other| other.stage.as_ref() == Some(&path)) {
            return Err(other.in_the_way());
        }
        if table.occupant(&path, &id) == Occupant::Volume
            && let Err(error) = mounted::space(&path)
        {
            tracing::warn!(%error, "a stage goes without a sign that its last changes have reached the bricks");
        }
        self.take_away(&request.volume_id, &id, &path).map(|()| Empty {})
    }

    fn publish(&self, request: &NodePublishVolumeRequest) -> Result<Empty> {
        let volume_id = required("volume_id", &request.volume_id)?.to_owned();
        let path = mount_point("target_path", &request.target_path)?;
        let mut usage = Usage::on_node(request.volume_capability.as_ref())?;
        usage.read_only |= request.readonly;
        let id = VolumeId::parse(&volume_id)?;
        if request.staging_target_path.is_empty() {
            return Err(Error::NotStaged { id: volume_id, path: "an empty staging_target_path".into() });
        }
        let stage = mount_point("staging_target_path", &request.staging_target_path)?;
        if path.starts_with(&stage) {
            return Err(Error::Invalid { field: "target_path", why: "it lies in staging_target_path" });
        }
        let _turn = self.turns.take(&[&volume_id, &path.to_string_lossy(), &stage.to_string_lossy()])?;
        let note = Note { volume_id, path, stage: Some(stage.clone()), usage };
        let (table, before) = (MountTable::read()?, self.notes.at(&note.path)?);
        let occupant = table.occupant(&note.path, &id);
        note.check_path(occupant, before.as_ref())?;
        note.check_sharing(&self.publications(&table, &note.volume_id, &id)?)?;
        self.revive(&table, &id, &stage, &note)?;
        if occupant == Occupant::Volume {
            // Without a note, nobody knows whether it is read-only.
            if before.is_some() && MountTable::read()?.is_same_mount(&note.path, &stage) {
                return Ok(Empty {});
            }
            replace(&stage, &note)?;
            return self.notes.write(&note).map(|()| Empty {});
        }
        match DirBuilder::new().mode(0o750).create(&note.path) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => check_directory(&note.path)?,
            made => made.map_err(cannot("make", &note.path))?,
        }
        self.notes.write(&note)?;
        bind(&stage, &note).map(|()| Empty {})
    }

    fn unpublish(&self, request: &VolumeAtPath) -> Result<Empty> {
        required("volume_id", &request.volume_id)?;
        let path = mount_point("target_path", &request.path)?;
        let id = VolumeId::parse(&request.volume_id)?;
        let _turn = self.turns.take(&[&request.volume_id, &path.to_string_lossy()])?;
        if self.notes.at(&path)?.is_some_and(|note| note.stage.is_none()) {
            return Ok(Empty {});
        }
        self.take_away(&request.volume_id, &id, &path)?;
        if MountTable::read()?.occupant(&path, &id) == Occupant::Nothing {
            if_there(fs::remove_dir(&path)).map_err(cannot("remove", &path))?;
        }
        Ok(Empty {})
    }

    fn stats(&self, request: &VolumeAtPath) -> Result<NodeGetVolumeStatsResponse> {
        required("volume_path", &request.path)?;
        let id = VolumeId::parse(&request.volume_id)?;
        let not_there = || Error::NotThere { id: request.volume_id.clone(), path: request.path.clone().into() };
        let path = mount_point("volume_path", &request.path).map_err(|_| not_there())?;
        let _turn = self.turns.take(&[&request.volume_id])?;
        let table = MountTable::read()?;
        if table.occupant(&path, &id) != Occupant::Volume {
            return Err(not_there());
        }
        let space = match mounted::space(&path) {
            Ok(space) => space,
            Err(error) => {
                let message = format!("{error}; if `mortar status` shows no bricks away, look at the keeper");
                let volume_condition = Some(VolumeCondition { abnormal: true, message });
                return Ok(NodeGetVolumeStatsResponse { usage: Vec::new(), volume_condition });
            }
        };
        // All pods of the node share the count of their stage.
        let stage = self.notes.at(&path)?.and_then(|note| note.stage).filter(|stage| table.is_same_mount(stage, &path));
        let contents = self.counts.latest(stage.as_ref().unwrap_or(&path));
        let message =
            if contents.is_some() { "the volume answers" } else { "not counted: these are the whole volume's numbers" };
        Ok(NodeGetVolumeStatsResponse {
            usage: capacity::report(space, claim(&path), contents),
            volume_condition: Some(VolumeCondition { abnormal: false, message: message.to_owned() }),
        })
    }

    /// Makes sure that the stage for a publication works. The kubelet does not stage a volume again while a pod of the
    /// node has it, so a stage whose process has died must be replaced here.
    fn revive(&self, table: &MountTable, id: &VolumeId, stage: &Path, publication: &Note) -> Result<()> {
        let staged =
            self.notes.at(stage)?.filter(|note| note.volume_id == publication.volume_id && note.stage.is_none());
        let usage = match (table.occupant(stage, id), &staged) {
            (Occupant::Volume | Occupant::Nothing, Some(staged)) => &staged.usage,
            (Occupant::Volume, None) => &publication.usage,
            _ => return Err(Error::NotStaged { id: publication.volume_id.clone(), path: stage.to_owned() }),
        };
        self.keeper.ensure(id.source(&self.servers), stage, &usage.options)
    }

    fn publications(&self, table: &MountTable, volume_id: &str, id: &VolumeId) -> Result<Vec<Note>> {
        let mut notes = self.notes.all()?;
        notes.retain(|note| {
            note.volume_id == volume_id && note.stage.is_some() && table.occupant(&note.path, id) == Occupant::Volume
        });
        Ok(notes)
    }

    /// Unmounts the volume from `path`, and removes its note. Another volume stays as it is.
    fn take_away(&self, volume_id: &str, id: &VolumeId, path: &Path) -> Result<()> {
        while MountTable::read()?.occupant(path, id) == Occupant::Volume {
            self.counts.forget(path);
            mounted::unmount(path)?;
        }
        if self.notes.at(path)?.is_none_or(|note| note.volume_id == volume_id) {
            self.notes.remove(path)?;
        }
        Ok(())
    }
}

fn bind(stage: &Path, publication: &Note) -> Result<()> {
    let Note { path, usage, .. } = publication;
    mortar_sys::bind_mount::bind(stage, path, usage.read_only).map_err(cannot("mount", path))
}

/// Containers restart at just this time. One that got the bare directory would write to the node's disk.
fn replace(stage: &Path, publication: &Note) -> Result<()> {
    let Note { path, usage, .. } = publication;
    mortar_sys::bind_mount::replace(stage, path, usage.read_only).map_err(cannot("mount", path))
}

/// A link does not count: the mount would lie elsewhere than the note says.
fn check_directory(path: &Path) -> Result<()> {
    let found = if_there(fs::symlink_metadata(path)).map_err(cannot("look at", path))?;
    if found.is_some_and(|found| found.is_dir()) { Ok(()) } else { Err(Error::NoDirectory(path.to_owned())) }
}

/// The size that the controller has written on a folder.
fn claim(path: &Path) -> Option<u64> {
    let mut digits = [0; 20];
    let length = rustix::fs::getxattr(path, CLAIM_XATTR, &mut digits[..]).ok()?;
    str::from_utf8(digits.get(..length)?).ok()?.parse().ok()
}
