//! Good requests, which the tests spoil field by field.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use mortar_csi::spec::*;

use super::site::{KUBELET, Socket};

pub(super) const MIB: i64 = 1 << 20;

pub(super) const CREATE: &str = "Controller/CreateVolume";
pub(super) const DELETE: &str = "Controller/DeleteVolume";
pub(super) const EXPAND: &str = "Controller/ControllerExpandVolume";
pub(super) const STAGE: &str = "Node/NodeStageVolume";
pub(super) const UNSTAGE: &str = "Node/NodeUnstageVolume";
pub(super) const PUBLISH: &str = "Node/NodePublishVolume";
pub(super) const UNPUBLISH: &str = "Node/NodeUnpublishVolume";
pub(super) const STATS: &str = "Node/NodeGetVolumeStats";

pub(super) fn capability(mode: i32, flags: &[&str]) -> VolumeCapability {
    let mount = MountVolume { fs_type: String::new(), mount_flags: flags.iter().map(|flag| (*flag).into()).collect() };
    VolumeCapability { block: None, mount: Some(mount), access_mode: Some(AccessMode { mode }) }
}

pub(super) fn many_writers() -> VolumeCapability {
    capability(AccessMode::MULTI_NODE_MULTI_WRITER, &[])
}

pub(super) fn block() -> VolumeCapability {
    VolumeCapability { block: Some(Empty {}), mount: None, ..many_writers() }
}

pub(super) fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

pub(super) fn on_host(host: &str) -> Topology {
    Topology { segments: pairs(&[("mortar.csi/host", host)]) }
}

pub(super) fn range(required_bytes: i64, limit_bytes: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes, limit_bytes })
}

pub(super) fn create(name: &str, bytes: i64, parameters: &[(&str, &str)]) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.into(),
        capacity_range: range(bytes, 0),
        volume_capabilities: vec![many_writers()],
        parameters: pairs(parameters),
        ..CreateVolumeRequest::default()
    }
}

pub(super) fn created(controller: &Socket, request: &CreateVolumeRequest) -> Result<Volume> {
    controller.insist::<CreateVolumeResponse>(CREATE, request)?.volume.context("the response has no volume")
}

pub(super) fn delete(id: &str) -> DeleteVolumeRequest {
    DeleteVolumeRequest { volume_id: id.into() }
}

pub(super) fn expand(id: &str, bytes: i64) -> ControllerExpandVolumeRequest {
    ControllerExpandVolumeRequest { volume_id: id.into(), capacity_range: range(bytes, 0), volume_capability: None }
}

/// `stage`, and `target` below, are names in the kubelet's folder.
pub(super) fn stage(id: &str, stage: &str) -> NodeStageVolumeRequest {
    NodeStageVolumeRequest {
        volume_id: id.into(),
        staging_target_path: format!("{KUBELET}/{stage}"),
        volume_capability: Some(many_writers()),
    }
}

pub(super) fn publish(id: &str, stage: &str, target: &str) -> NodePublishVolumeRequest {
    NodePublishVolumeRequest {
        volume_id: id.into(),
        staging_target_path: format!("{KUBELET}/{stage}"),
        target_path: format!("{KUBELET}/{target}"),
        volume_capability: Some(many_writers()),
        readonly: false,
    }
}

pub(super) fn at(id: &str, name: &str) -> VolumeAtPath {
    VolumeAtPath { volume_id: id.into(), path: format!("{KUBELET}/{name}") }
}

/// The numbers of the capabilities of `Controller` or `Node`.
pub(super) fn capabilities(socket: &Socket, service: &str) -> Result<Vec<i32>> {
    let answer: ServiceCapabilities = socket.call(&format!("{service}/{service}GetCapabilities"), &Empty {})?;
    Ok(answer.capabilities.into_iter().filter_map(|capability| Some(capability.rpc?.number)).collect())
}
