//! Messages that several services use.

use std::collections::BTreeMap;

use prost::Message;

/// Every message that has no fields.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Empty {}

/// A capability of a service or of the plugin, by its number.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CapabilityType {
    #[prost(int32, tag = "1")]
    pub number: i32,
}

/// A capability of the controller or of a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ServiceCapability {
    #[prost(message, optional, tag = "1")]
    pub rpc: Option<CapabilityType>,
}

/// The response to `ControllerGetCapabilities` and to `NodeGetCapabilities`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ServiceCapabilities {
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<ServiceCapability>,
}

impl ServiceCapabilities {
    pub(crate) fn of(numbers: &[i32]) -> Self {
        let capability = |&number| ServiceCapability { rpc: Some(CapabilityType { number }) };
        Self { capabilities: numbers.iter().map(capability).collect() }
    }
}

/// How a volume is to be used. It has either `block` or `mount`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub block: Option<Empty>,
    #[prost(message, optional, tag = "2")]
    pub mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub access_mode: Option<AccessMode>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct MountVolume {
    #[prost(string, tag = "1")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub mount_flags: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct AccessMode {
    #[prost(int32, tag = "1")]
    pub mode: i32,
}

impl AccessMode {
    pub const SINGLE_NODE_WRITER: i32 = 1;
    pub const SINGLE_NODE_READER_ONLY: i32 = 2;
    pub const MULTI_NODE_READER_ONLY: i32 = 3;
    pub const MULTI_NODE_SINGLE_WRITER: i32 = 4;
    pub const MULTI_NODE_MULTI_WRITER: i32 = 5;
    pub const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
    pub const SINGLE_NODE_MULTI_WRITER: i32 = 7;
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Topology {
    #[prost(btree_map = "string, string", tag = "1")]
    pub segments: BTreeMap<String, String>,
}
