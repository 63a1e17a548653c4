//! The service `Identity`. The controller and the nodes must give the same answers.

use bytes::Bytes;

use crate::grpc::{Status, answer};
use crate::rules::topology::DriverName;
use crate::spec::{
    CapabilityType, Empty, GetPluginCapabilitiesResponse, GetPluginInfoResponse, PluginCapability, ProbeResponse,
};

/// As [`crate::grpc::Service::call`].
pub(crate) fn call(
    driver: &DriverName,
    is_ready: impl FnOnce() -> bool,
    method: &str,
    request: Bytes,
) -> Option<Result<Vec<u8>, Status>> {
    Some(match method.strip_prefix("/csi.v1.Identity/")? {
        "GetPluginInfo" => answer(request, |Empty {}| Ok::<_, Status>(info(driver))),
        "GetPluginCapabilities" => answer(request, |Empty {}| Ok::<_, Status>(capabilities())),
        "Probe" => answer(request, |Empty {}| Ok::<_, Status>(ProbeResponse { ready: Some(is_ready()) })),
        _ => return None,
    })
}

fn info(driver: &DriverName) -> GetPluginInfoResponse {
    GetPluginInfoResponse { name: driver.as_str().to_owned(), vendor_version: env!("CARGO_PKG_VERSION").to_owned() }
}

fn capabilities() -> GetPluginCapabilitiesResponse {
    let service = |number| PluginCapability { service: Some(CapabilityType { number }), volume_expansion: None };
    let online = Some(CapabilityType { number: PluginCapability::EXPANSION_ONLINE });
    let capabilities = vec![
        service(PluginCapability::CONTROLLER_SERVICE),
        service(PluginCapability::VOLUME_ACCESSIBILITY_CONSTRAINTS),
        PluginCapability { service: None, volume_expansion: online },
    ];
    GetPluginCapabilitiesResponse { capabilities }
}
