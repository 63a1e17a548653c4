//! The messages of the service `Identity`.

use prost::Message;

use super::CapabilityType;

#[derive(Clone, PartialEq, Eq, Message)]
pub struct GetPluginInfoResponse {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub vendor_version: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct GetPluginCapabilitiesResponse {
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<PluginCapability>,
}

/// It has one of its two fields.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PluginCapability {
    #[prost(message, optional, tag = "1")]
    pub service: Option<CapabilityType>,
    #[prost(message, optional, tag = "2")]
    pub volume_expansion: Option<CapabilityType>,
}

impl PluginCapability {
    pub const CONTROLLER_SERVICE: i32 = 1;
    pub const VOLUME_ACCESSIBILITY_CONSTRAINTS: i32 = 2;
    pub const EXPANSION_ONLINE: i32 = 1;
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeResponse {
    #[prost(message, optional, tag = "1")]
    pub ready: Option<bool>,
}
