//! Which processes the configuration wants on this node, with their arguments and volfiles.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use mortar_logic::pool::{self, PoolConfig, Volume, VolumeState};
use mortar_logic::values::is_on;

use super::process::Brick;
use super::{Key, Settings, Spec, Supervisor};
use crate::clients::getspec::shared_brick_count;
use crate::volgen::{self, Surroundings};

impl Supervisor {
    pub(super) fn wanted(&self, state: &PoolConfig) -> BTreeMap<Key, (Spec, String)> {
        let (mut wanted, node) = (BTreeMap::new(), self.peers.local());
        let started = || state.volumes.values().filter(|volume| volume.state == VolumeState::Started);
        for volume in started() {
            for (index, brick) in
                volume.bricks.iter().enumerate().filter(|(_, brick)| brick.node == node && !brick.reset)
            {
                let around = Surroundings {
                    data_dir: &self.settings.paths.data,
                    shared_brick_count: shared_brick_count(volume, index),
                };
                let key_file = self.settings.paths.host_key();
                let guarded = |text: String| volgen::keys::for_brick(&text, state, volume, node, &key_file);
                let Some(text) = volgen::brick(volume, index, around).and_then(guarded) else { continue };
                let key = Key::Brick { volume: volume.name.clone(), path: brick.path.clone() };
                wanted.insert(key, (self.brick_spec(volume, brick), text));
            }
        }
        self.wanted_rebalances(state, &mut wanted);
        let healed: Vec<&Volume> = started().filter(|volume| heals(volume)).collect();
        if !healed.is_empty() {
            let names: Vec<String> = healed.iter().map(|volume| volume.name.clone()).collect();
            // heald fetches its volfiles itself and is told when they change.
            wanted.insert(Key::Heald, (self.heald_spec(&names), String::new()));
        }
        wanted
    }

    fn brick_spec(&self, volume: &Volume, brick: &pool::Brick) -> Spec {
        let pool::Brick { host, path, brick_id, .. } = brick;
        let Settings { paths, listen, executable, .. } = &self.settings;
        let volfile = paths.brick_volfile(&volume.name, host, path);
        let pid_file = paths.brick_pid_file(&volume.name, host, path);
        let (control, log) = (paths.brick_control(&volume.name, path), paths.brick_log(path));
        let arguments = [
            ("--volfile", volfile.display().to_string()),
            ("--listen", listen.to_string()),
            ("--control", control.display().to_string()),
            ("--pid-file", pid_file.display().to_string()),
            ("--log-file", log.display().to_string()),
            ("--node-uuid", self.peers.local().to_string()),
            ("--brick-name", path.clone()),
            ("--server", self.own_server().to_string()),
            ("--volume", volume.name.clone()),
            ("--brick-id", brick_id.clone()),
        ];
        Spec {
            name: format!("brick {host}:{path}"),
            executable: executable.clone(),
            arguments: command("brick", &arguments, &[]),
            volfile: Some(volfile),
            control,
            pid_file,
            log,
            brick: Some(Brick { volume: volume.name.clone(), volume_id: volume.id, path: path.to_owned() }),
            finishes: false,
        }
    }

    /// Where this node's volfile server is found from this node.
    pub(super) fn own_server(&self) -> SocketAddr {
        let Settings { listen, port, .. } = &self.settings;
        let server = if listen.is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { *listen };
        SocketAddr::new(server, *port)
    }

    fn heald_spec(&self, volumes: &[String]) -> Spec {
        let Settings { paths, executable, .. } = &self.settings;
        let arguments = [
            ("--server", self.own_server().to_string()),
            ("--node-uuid", self.peers.local().to_string()),
            ("--control", paths.heald_control().display().to_string()),
            ("--pid-file", paths.heald_pid_file().display().to_string()),
            ("--log-file", paths.heald_log().display().to_string()),
        ];
        Spec {
            name: "heald".to_owned(),
            executable: executable.clone(),
            arguments: command("heald", &arguments, volumes),
            volfile: None,
            control: paths.heald_control(),
            pid_file: paths.heald_pid_file(),
            log: paths.heald_log(),
            brick: None,
            finishes: false,
        }
    }
}

fn command(role: &str, options: &[(&str, String)], volumes: &[String]) -> Vec<String> {
    let mut arguments = vec![role.to_owned()];
    for (option, value) in options {
        arguments.extend([(*option).to_owned(), value.clone()]);
    }
    for volume in volumes {
        arguments.extend(["--volume".to_owned(), volume.clone()]);
    }
    arguments
}

/// Whether heald works on a volume.
pub(crate) fn heals(volume: &Volume) -> bool {
    volume.layout.heals() && volume.option("cluster.self-heal-daemon").is_none_or(is_on)
}
