//! Whether Mortar's daemon does what `glusterd.vol` asks for: a finding for each option that matters to it.

use std::path::Path;

use mortar_logic::values::boolean;
use mortar_pool::{BRICK_PORTS, PORT};

use crate::report::{Finding, Topic, Verdict};
use crate::store::{DIR, Settings};

/// Options that tune GlusterFS's daemon, or serve a feature that has a finding of its own where it is used.
const WITHOUT_MEANING: [&str; 15] = [
    "transport-type",
    "transport.address-family",
    "transport.rdma.listen-port",
    "transport.listen-backlog",
    "transport.socket.keepalive-time",
    "transport.socket.keepalive-interval",
    "transport.socket.keepalive-count",
    "transport.socket.read-fail-log",
    "ping-timeout",
    "event-threads",
    "lock-timer",
    "mgmt-v3-lock-timeout",
    "snap-brick-path",
    "mountbroker-root",
    "geo-replication-log-group",
];

pub(super) fn findings(settings: &Settings) -> Vec<Finding> {
    settings.options.iter().filter_map(|(key, value)| option(settings, key, value)).collect()
}

fn option(settings: &Settings, key: &str, value: &str) -> Option<Finding> {
    let about =
        |verdict, text: &str| Finding::new(verdict, Topic::Option, format!("glusterd.vol, {key} {value}"), text);
    let remove = format!("Remove that line from {}", Settings::PATH);
    Some(match key {
        "working-directory" if Path::new(value) == Path::new(DIR) => return None,
        "working-directory" => about(Verdict::Note, "The configuration is read there, but not its hooks and groups.")
            .advise("Copy the folders hooks and groups to /var/lib/mortar, and keep glusterd.vol for the way back."),
        "base-port" | "max-port" => match settings.brick_ports() {
            Some(range) if range == BRICK_PORTS => return None,
            Some(range) => about(Verdict::Fine, &format!("Bricks get the ports {} to {}.", range.start(), range.end())),
            None => about(Verdict::Stop, "The two options name no range of ports.").advise(format!("{remove}.")),
        },
        "transport.socket.listen-port" if value.parse() == Ok(PORT) => return None,
        "transport.socket.listen-port" => about(Verdict::Stop, &format!("The hosts of a switch meet on port {PORT}."))
            .advise(format!("{remove} on all hosts, restart glusterd, and mount with the usual port.")),
        "transport.socket.bind-address" => about(Verdict::Stop, "Mortar's daemon and bricks listen on all addresses.")
            .advise(format!(
                "{remove} if you accept that. With systemd, first add '--listen ADDRESS' to MORTARD_OPTIONS in \
                 /etc/default/mortar to keep the address."
            )),
        "rpc-auth-allow-insecure" if boolean(value) != Some(false) => return None,
        "rpc-auth-allow-insecure" => about(Verdict::Note, "Mortar's daemon gives the volfiles for mounts to any port.")
            .advise("Keep users' own clients away from a volume by 'server.allow-insecure off'."),
        _ if WITHOUT_MEANING.contains(&key) => return None,
        _ => about(Verdict::Note, "It has no effect in Mortar."),
    })
}
