//! The messages against the bytes that Google's protobuf library makes of them, as in Kubernetes' own clients. They come from
//! `protoc --encode=csi.v1.NAME csi.proto` with CSI 1.11.0. Some requests have further fields, which must be skipped.

use std::collections::BTreeMap;
use std::fmt::Debug;

use prost::Message;

use super::*;

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

#[track_caller]
fn reads<M: Message + Default + PartialEq + Debug>(hex: &str, message: &M) {
    assert_eq!(&M::decode(&bytes(hex)[..]).unwrap(), message);
}

#[track_caller]
fn writes(hex: &str, message: &impl Message) {
    assert_eq!(message.encode_to_vec(), bytes(hex));
}

fn pair() -> BTreeMap<String, String> {
    [("k".into(), "v".into())].into()
}

fn topology() -> Topology {
    Topology { segments: pair() }
}

fn mount() -> VolumeCapability {
    let mount = Some(MountVolume { fs_type: "f".into(), mount_flags: vec!["ro".into()] });
    VolumeCapability { block: None, mount, access_mode: Some(AccessMode { mode: AccessMode::MULTI_NODE_MULTI_WRITER }) }
}

#[test]
fn requests_are_read_as_a_real_client_writes_them() {
    let range = || Some(CapacityRange { required_bytes: 1, limit_bytes: 2 });
    let block = VolumeCapability { block: Some(Empty {}), mount: None, access_mode: None };
    let at_path = VolumeAtPath { volume_id: "i".into(), path: "/p".into() };
    reads(
        "0a016e1204080110021a0d12070a01661202726f1a02080522060a016b1201762a060a017312017432050a030a01733a0a0a080a060a016b12017642060a016d120177",
        &CreateVolumeRequest {
            name: "n".into(),
            capacity_range: range(),
            volume_capabilities: vec![mount()],
            parameters: pair(),
            volume_content_source: Some(ContentSource { snapshot: Some(SourceId { id: "s".into() }), volume: None }),
            accessibility_requirements: Some(TopologyRequirement { requisite: vec![topology()] }),
            mutable_parameters: [("m".into(), "w".into())].into(),
        },
    );
    reads("0a016912060a0173120174", &DeleteVolumeRequest { volume_id: "i".into() });
    reads(
        "0a01691a020a0022060a016b120176",
        &ValidateVolumeCapabilitiesRequest {
            volume_id: "i".into(),
            volume_capabilities: vec![block],
            parameters: pair(),
        },
    );
    reads("0803120174", &ListVolumesRequest { max_entries: 3, starting_token: "t".into() });
    reads(
        "0a0d12070a01661202726f1a02080512060a016b1201761a080a060a016b120176",
        &GetCapacityRequest {
            volume_capabilities: vec![mount()],
            parameters: pair(),
            accessible_topology: Some(topology()),
        },
    );
    reads(
        "0a0169120408011002220d12070a01661202726f1a020805",
        &ControllerExpandVolumeRequest {
            volume_id: "i".into(),
            capacity_range: range(),
            volume_capability: Some(mount()),
        },
    );
    reads(
        "0a01691a022f73220d12070a01661202726f1a0208052a060a0173120174",
        &NodeStageVolumeRequest {
            volume_id: "i".into(),
            staging_target_path: "/s".into(),
            volume_capability: Some(mount()),
        },
    );
    reads(
        "0a01691a022f7322022f742a0d12070a01661202726f1a0208053001",
        &NodePublishVolumeRequest {
            volume_id: "i".into(),
            staging_target_path: "/s".into(),
            target_path: "/t".into(),
            volume_capability: Some(mount()),
            readonly: true,
        },
    );
    reads("0a016912022f70", &at_path); // NodeUnstageVolumeRequest
    reads("0a016912022f70", &at_path); // NodeUnpublishVolumeRequest
    reads("0a016912022f701a022f73", &at_path); // NodeGetVolumeStatsRequest
}

#[test]
fn responses_are_written_as_a_real_client_reads_them() {
    let volume = || {
        Some(Volume {
            capacity_bytes: 9,
            volume_id: "i".into(),
            content_source: None,
            accessible_topology: vec![topology()],
        })
    };
    let kind = |number| Some(CapabilityType { number });
    writes("0a0f08091201692a080a060a016b120176", &CreateVolumeResponse { volume: volume() });
    writes(
        "0a17120d12070a01661202726f1a0208051a060a016b12017612016d",
        &ValidateVolumeCapabilitiesResponse {
            confirmed: Some(Confirmed { volume_capabilities: vec![mount()], parameters: pair() }),
            message: "m".into(),
        },
    );
    writes(
        "0a110a0f08091201692a080a060a016b120176120174",
        &ListVolumesResponse { entries: vec![ListEntry { volume: volume() }], next_token: "t".into() },
    );
    writes("0807", &GetCapacityResponse { available_capacity: 7 });
    writes("08071001", &ControllerExpandVolumeResponse { capacity_bytes: 7, node_expansion_required: true });
    writes(
        "0a0808011003180220021205080112016d",
        &NodeGetVolumeStatsResponse {
            usage: vec![VolumeUsage { available: 1, total: 3, used: 2, unit: VolumeUsage::INODES }],
            volume_condition: Some(VolumeCondition { abnormal: true, message: "m".into() }),
        },
    );
    writes(
        "0a016e1a080a060a016b120176",
        &NodeGetInfoResponse { node_id: "n".into(), accessible_topology: Some(topology()) },
    );
    writes("0a040a020802", &ServiceCapabilities::of(&[2])); // NodeGetCapabilitiesResponse
    writes("0a016e120176", &GetPluginInfoResponse { name: "n".into(), vendor_version: "v".into() });
    writes(
        "0a040a0208020a0412020801",
        &GetPluginCapabilitiesResponse {
            capabilities: vec![
                PluginCapability {
                    service: kind(PluginCapability::VOLUME_ACCESSIBILITY_CONSTRAINTS),
                    volume_expansion: None,
                },
                PluginCapability { service: None, volume_expansion: kind(PluginCapability::EXPANSION_ONLINE) },
            ],
        },
    );
    writes("0a020801", &ProbeResponse { ready: Some(true) });
}
