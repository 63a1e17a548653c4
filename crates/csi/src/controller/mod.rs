//! The service `Controller`. All that it knows lies in the volumes, so any node can run it, and two can run at once.

mod copies;
mod limits;
mod shelf;
mod snapshots;
mod upkeep;
pub(crate) mod volumes;

use std::sync::Arc;

use bytes::Bytes;

use self::copies::{Copies, snapshot_for_clone};
use self::shelf::Shelf;
use self::upkeep::Upkeep;
use self::volumes::Volumes;
use crate::error::{Error, Result, cannot, if_there, required};
use crate::grpc::{Service, Status, answer};
use crate::host::mounted;
use crate::identity;
use crate::rules::capacity::{Bounds, Budget, signed};
use crate::rules::ids::{FolderId, VolumeId};
use crate::rules::paging::Page;
use crate::rules::parameters::{Parameters, Placement};
use crate::rules::record::{Record, Source};
use crate::rules::topology::DriverName;
use crate::rules::usage::{self, Usage};
use crate::spec::{
    Confirmed, ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, CreateVolumeRequest,
    CreateVolumeResponse, DeleteVolumeRequest, Empty, GetCapacityRequest, GetCapacityResponse, ListEntry,
    ListVolumesRequest, ListVolumesResponse, ServiceCapabilities, ValidateVolumeCapabilitiesRequest,
    ValidateVolumeCapabilitiesResponse,
};
use crate::turns::{CALL_PATIENCE, Turns};

const CREATE_DELETE_VOLUME: i32 = 1;
const LIST_VOLUMES: i32 = 3;
const GET_CAPACITY: i32 = 4;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const LIST_SNAPSHOTS: i32 = 6;
const CLONE_VOLUME: i32 = 7;
const EXPAND_VOLUME: i32 = 9;
const SINGLE_NODE_MULTI_WRITER: i32 = 13;
const CAPABILITIES: [i32; 8] = [
    CREATE_DELETE_VOLUME,
    LIST_VOLUMES,
    GET_CAPACITY,
    CREATE_DELETE_SNAPSHOT,
    LIST_SNAPSHOTS,
    CLONE_VOLUME,
    EXPAND_VOLUME,
    SINGLE_NODE_MULTI_WRITER,
];

pub(crate) struct Controller {
    driver: DriverName,
    volumes: Arc<Volumes>,
    claim_percent: u32,
    /// By the folder's name without its volume, because a name may exist in one volume only.
    turns: Turns,
    upkeep: Upkeep,
    copies: Copies,
}

impl Service for Controller {
    fn call(&self, method: &str, request: Bytes) -> Option<std::result::Result<Vec<u8>, Status>> {
        let Some(name) = method.strip_prefix("/csi.v1.Controller/") else {
            return identity::call(&self.driver, || true, method, request);
        };
        Some(match name {
            "CreateVolume" => answer(request, |request| self.create(&request)),
            "DeleteVolume" => answer(request, |request| self.delete(&request)),
            "ControllerExpandVolume" => answer(request, |request| self.expand(&request)),
            "ValidateVolumeCapabilities" => answer(request, |request| self.validate(request)),
            "ListVolumes" => answer(request, |request| self.list(&request)),
            "GetCapacity" => answer(request, |request| self.capacity(&request)),
            "CreateSnapshot" => answer(request, |request| self.create_snapshot(&request)),
            "DeleteSnapshot" => answer(request, |request| self.delete_snapshot(&request)),
            "ListSnapshots" => answer(request, |request| self.list_snapshots(&request)),
            "ControllerGetCapabilities" => {
                answer(request, |Empty {}| Ok::<_, Status>(ServiceCapabilities::of(&CAPABILITIES)))
            }
            _ => return None,
        })
    }
}

impl Controller {
    pub(crate) fn start(driver: DriverName, volumes: Arc<Volumes>, claim_percent: u32) -> Self {
        let upkeep = Upkeep::start(&volumes);
        Self { driver, volumes, claim_percent, turns: Turns::new(CALL_PATIENCE), upkeep, copies: Copies::default() }
    }

    fn create(&self, request: &CreateVolumeRequest) -> Result<CreateVolumeResponse> {
        let parameters = Parameters::parse(&request.parameters, &self.volumes.names)?;
        let id = FolderId::for_name(&parameters.volume, &request.name)?;
        usage::check_all(&request.volume_capabilities)?;
        let bounds = Bounds::of(request.capacity_range.as_ref())?;
        let wrong_source = || Error::Invalid { field: "volume_content_source", why: "name one snapshot or one volume" };
        let source =
            request.volume_content_source.as_ref().map(|it| Source::of(it).ok_or_else(wrong_source)).transpose()?;
        if !request.mutable_parameters.is_empty() {
            return Err(Error::Invalid { field: "mutable_parameters", why: "the driver has none" });
        }
        let requisite = request.accessibility_requirements.as_ref().map_or(&[][..], |wanted| &wanted.requisite);

        let _turn = self.turns.take(&[id.folder()])?;
        for volume in self.volumes.names.iter().filter(|volume| *volume != id.volume()) {
            let namesake = FolderId::for_name(volume, &request.name)?;
            if self.volumes.open(volume)?.find(&namesake)?.is_some() {
                return Err(Error::Differs { id: namesake.to_string(), what: "volume" });
            }
        }
        let shelf = self.volumes.open(id.volume())?;
        let locked = shelf.lock()?;
        if let Some(record) = shelf.find(&id)? {
            let other_source = (record.source != source).then_some("source");
            if let Some(what) = record.difference(bounds, &parameters, &self.driver, requisite).or(other_source) {
                return Err(Error::Differs { id: id.to_string(), what });
            }
            self.complete(&id, &record)?;
            return Ok(CreateVolumeResponse { volume: Some(record.volume(&id, &self.driver)) });
        }
        let hosts = match parameters.placement {
            Placement::Anywhere => Vec::new(),
            Placement::Copies => match self.volumes.hosts_with_copies(id.volume())? {
                hosts if self.driver.reaches(&hosts, requisite) => hosts,
                hosts => return Err(Error::NoCopy(hosts)),
            },
        };
        let mut record = Record::new(&request.name, bounds.first_size(), parameters, hosts);
        self.budget(&shelf)?.allow(0, record.bytes)?;
        match source {
            None => locked.make(&id, &record)?,
            Some(source) => {
                drop(locked);
                let _filled =
                    self.copies.fill(&self.volumes, (&shelf, &id), || self.snapshot_of(&source, &id, record.bytes))?;
                record.source = Some(source);
                shelf.lock()?.adopt(&id, &record)?;
            }
        }
        self.complete(&id, &record)?;
        tracing::info!(%id, bytes = record.bytes, "a folder is made");
        Ok(CreateVolumeResponse { volume: Some(record.volume(&id, &self.driver)) })
    }

    /// The snapshot from which a new folder of `size` bytes is filled.
    fn snapshot_of(&self, source: &Source, id: &FolderId, size: u64) -> Result<snapshots::ClaimSnapshot> {
        let text = match source {
            Source::Snapshot(snapshot) => return self.volumes.find_snapshot(snapshot),
            Source::Volume(text) => text,
        };
        let of = own_folder(text)?;
        let source_size =
            self.shelf_of(of.volume(), text)?.find(&of)?.ok_or_else(|| Error::NoVolume(text.clone()))?.bytes;
        if size < source_size {
            return Err(Error::BelowSource { size, source_size });
        }
        self.volumes.take_snapshot(&snapshot_for_clone(id), &of)
    }

    /// The steps after a folder has got its record, which a repeated call repeats.
    fn complete(&self, id: &FolderId, record: &Record) -> Result<()> {
        if let Some(Source::Volume(source)) = &record.source {
            self.volumes.delete_snapshot(own_folder(source)?.volume(), &snapshot_for_clone(id))?;
        }
        self.volumes.limit(id, record.bytes)
    }

    fn delete(&self, request: &DeleteVolumeRequest) -> Result<Empty> {
        let id = match own_folder(&request.volume_id) {
            Err(Error::NoVolume(_)) => return Ok(Empty {}),
            id => id?,
        };
        let _turn = self.turns.take(&[id.folder()])?;
        let shelf = self.volumes.open(id.volume())?;
        let locked = shelf.lock()?;
        locked.discard(&id)?;
        if let Err(error) = self.volumes.limit(&id, 0) {
            tracing::info!(%id, %error, "the upkeep will remove the limit");
        }
        tracing::info!(%id, "a folder is deleted");
        self.upkeep.empty_trash_soon();
        Ok(Empty {})
    }

    fn expand(&self, request: &ControllerExpandVolumeRequest) -> Result<ControllerExpandVolumeResponse> {
        required("volume_id", &request.volume_id)?;
        let bounds = Bounds::of(Some(request.capacity_range.as_ref().ok_or(Error::Missing("capacity_range"))?))?;
        request.volume_capability.as_ref().map(Usage::of).transpose()?;
        let id = own_folder(&request.volume_id)?;
        let _turn = self.turns.take(&[id.folder()])?;
        let shelf = self.shelf_of(id.volume(), &request.volume_id)?;
        let locked = shelf.lock()?;
        let mut record = shelf.find(&id)?.ok_or_else(|| Error::NoVolume(id.to_string()))?;
        let bytes = bounds.expanded(record.bytes)?;
        if bytes > record.bytes {
            self.budget(&shelf)?.allow(record.bytes, bytes)?;
            record.bytes = bytes;
            locked.store(&id, &record)?;
            tracing::info!(%id, bytes, "a folder is expanded");
        }
        self.volumes.limit(&id, bytes)?;
        Ok(ControllerExpandVolumeResponse { capacity_bytes: signed(bytes), node_expansion_required: false })
    }

    fn validate(&self, request: ValidateVolumeCapabilitiesRequest) -> Result<ValidateVolumeCapabilitiesResponse> {
        let ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities, parameters } = request;
        let mut objection = match usage::check_all(&volume_capabilities) {
            Err(Error::Unsupported(what)) => Some(what.to_string()),
            checked => checked.map(|()| None)?,
        };
        let missing = || Error::NoVolume(volume_id.clone());
        let stored = match VolumeId::parse(&volume_id)? {
            VolumeId::Folder(id) => Some(self.shelf_of(id.volume(), &volume_id)?.find(&id)?.ok_or_else(missing)?),
            VolumeId::Existing { volume, path } => {
                let path = self.shelf_of(&volume, &volume_id)?.root.join(path);
                let found = if_there(path.symlink_metadata()).map_err(cannot("look at", &path))?;
                found.filter(std::fs::Metadata::is_dir).ok_or_else(missing)?;
                None
            }
        };
        let stored = stored.map(|record| record.parameters);
        let fits = Parameters::parse(&parameters, &self.volumes.names).is_ok_and(|given| Some(given) == stored);
        if !parameters.is_empty() && !fits {
            objection = Some(format!("{volume_id} was not made with these parameters"));
        }
        let confirmed = objection.is_none().then_some(Confirmed { volume_capabilities, parameters });
        Ok(ValidateVolumeCapabilitiesResponse { confirmed, message: objection.unwrap_or_default() })
    }

    fn list(&self, request: &ListVolumesRequest) -> Result<ListVolumesResponse> {
        let (page, mut all) = (Page::of(request.max_entries, &request.starting_token)?, Vec::new());
        for volume in &self.volumes.names {
            all.extend(self.volumes.open(volume)?.all()?);
        }
        let next_token = page.cut(&mut all);
        let entries = all.iter().map(|(id, record)| ListEntry { volume: Some(record.volume(id, &self.driver)) });
        Ok(ListVolumesResponse { entries: entries.collect(), next_token })
    }

    fn capacity(&self, request: &GetCapacityRequest) -> Result<GetCapacityResponse> {
        let Parameters { volume, placement, .. } = Parameters::parse(&request.parameters, &self.volumes.names)?;
        // A capability without an access mode is no error here: the question may be about every mode.
        let is_refused = |capability| matches!(Usage::of(capability), Err(Error::Unsupported(_)));
        let wanted = request.accessible_topology.as_slice();
        let has_none = request.volume_capabilities.iter().any(is_refused)
            || placement == Placement::Copies
                && !self.driver.reaches(&self.volumes.hosts_with_copies(&volume)?, wanted);
        let available = if has_none { 0 } else { self.budget(&self.volumes.open(&volume)?)?.available };
        Ok(GetCapacityResponse { available_capacity: signed(available) })
    }

    fn budget(&self, shelf: &Shelf) -> Result<Budget> {
        let claims = shelf.all()?.into_iter().map(|(_, record)| record.bytes);
        Ok(Budget::new(mounted::space(&shelf.root)?, self.claim_percent, claims))
    }

    /// For calls to which a volume that is not served does not exist. A deletion must not say so: the data would stay.
    fn shelf_of(&self, volume: &str, id: &str) -> Result<Shelf> {
        match self.volumes.open(volume) {
            Err(Error::NotServed(_)) => Err(Error::NoVolume(id.to_owned())),
            shelf => shelf,
        }
    }
}

fn own_folder(id: &str) -> Result<FolderId> {
    match VolumeId::parse(id)? {
        VolumeId::Folder(folder) => Ok(folder),
        VolumeId::Existing { .. } => Err(Error::NotOwn(id.to_owned())),
    }
}
