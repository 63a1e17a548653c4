//! The list of fuzz targets. Each panics if its input shows a fault.

use crate::site::Site;
use crate::{codecs, ports};

pub struct Target {
    pub name: &'static str,
    pub run: Run,
    /// Inputs to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

#[derive(Clone, Copy)]
pub enum Run {
    Alone(fn(&[u8])),
    AtSite(fn(&Site, &[u8])),
}

const fn target(name: &'static str, run: Run, seeds: fn() -> Vec<Vec<u8>>) -> Target {
    Target { name, run, seeds }
}

pub const TARGETS: [Target; 14] = [
    target("record", Run::Alone(codecs::record), codecs::record_seeds),
    target("handshake", Run::Alone(codecs::handshake), codecs::handshake_seeds),
    target("request", Run::Alone(codecs::request), codecs::request_seeds),
    target("reply", Run::Alone(codecs::reply), codecs::reply_seeds),
    target("callback", Run::Alone(codecs::callback), codecs::callback_seeds),
    target("dict", Run::Alone(codecs::dict), codecs::dict_seeds),
    target("dict_v3", Run::Alone(codecs::dict_v3), codecs::dict_v3_seeds),
    target("volfile", Run::Alone(codecs::volfile), codecs::volfile_seeds),
    target("lineage", Run::Alone(codecs::lineage), codecs::lineage_seeds),
    target("first_bytes", Run::AtSite(ports::first_bytes), ports::first_bytes_seeds),
    target("daemon_call", Run::AtSite(ports::daemon_call), ports::daemon_call_seeds),
    target("brick_call", Run::AtSite(ports::brick_call), ports::brick_call_seeds),
    target("certificate", Run::AtSite(ports::certificate), ports::certificate_seeds),
    target("http", Run::AtSite(ports::http), ports::http_seeds),
];
