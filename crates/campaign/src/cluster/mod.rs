//! A pool with one volume and its clients, on the hosts of a lab.

mod glusterfs_client;
pub(crate) mod processes;
mod records;
pub(crate) mod servers;
pub(crate) mod volume;

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use anyhow::{Context, Result};
use mortar_testkit::lab::{DiskFormat, Host, Lab, Options};
use mortar_testkit::wait;

use crate::mirror;
use crate::settings::Settings;
use crate::setup::{FRESH_CLIENT, FileSystem, GLUSTERFS_CLIENT, Setup};
use servers::Condition;

pub(crate) const VOLUME: &str = "v";
pub(crate) const MOUNT_POINT: &str = "/srv/volume";

pub(crate) struct Cluster {
    lab: Lab,
    pub(crate) setup: Setup,
    pub(crate) settings: Settings,
    conditions: Vec<Mutex<Condition>>,
    bricks_named: AtomicUsize,
}

fn server_name(server: usize) -> String {
    format!("gfs{}", server + 1)
}

impl Cluster {
    /// Makes the hosts, on which nothing runs yet.
    pub(crate) fn new(settings: &Settings, setup: Setup, has_new_server: bool) -> Result<Self> {
        let servers = 0..setup.layout.servers() + usize::from(has_new_server);
        let clients = setup
            .clients()
            .into_iter()
            .chain([FRESH_CLIENT])
            .chain(settings.mirror.then_some(mirror::FAR))
            .map(str::to_owned);
        let lab = Lab::start(&Options {
            hosts: servers.clone().map(server_name).chain(clients).collect(),
            aliases: Vec::new(),
            binary: Some(settings.binary.canonicalize()?),
            without_binary: vec![GLUSTERFS_CLIENT.to_owned()],
            disk_bytes: 4 << 30,
            inode_bytes: 512,
        })?;
        let conditions = servers.map(|_| Mutex::default()).collect();
        let cluster = Self { lab, setup, settings: settings.clone(), conditions, bricks_named: AtomicUsize::new(0) };
        std::fs::create_dir(cluster.records())?;
        let format = match setup.fs {
            FileSystem::Ext4 => return Ok(cluster),
            FileSystem::Xfs => DiskFormat::Xfs,
            FileSystem::Btrfs => DiskFormat::Btrfs,
            FileSystem::Zfs => DiskFormat::Zfs,
        };
        cluster.servers().try_for_each(|server| cluster.server(server).format(format))?;
        Ok(cluster)
    }

    /// Founds the pool, starts the volume and mounts it. With `older`, the servers run the older program.
    pub(crate) fn start(&self, older: bool) -> Result<()> {
        for server in self.servers() {
            if let Some(binary) = self.settings.older.as_ref().filter(|_| older) {
                self.server(server).install_version(&binary.canonicalize()?)?;
            }
            self.start_daemon(server)?;
        }
        for server in self.servers().skip(1) {
            insist(self.settings.patience(), || self.admin(&format!("gluster peer probe {}", server_name(server))))?;
        }
        self.create_volume()?;
        if self.settings.mirror {
            mirror::found(self)?;
        }
        self.setup.clients().into_iter().try_for_each(|client| self.mount(client))
    }

    pub(crate) fn host(&self, name: &str) -> &Host {
        self.lab.host(name)
    }

    pub(crate) fn servers(&self) -> std::ops::Range<usize> {
        0..self.conditions.len()
    }

    /// See [`crate::event::Mark::NeedsNewServer`].
    pub(crate) fn has_new_server(&self) -> bool {
        self.conditions.len() > self.setup.layout.servers()
    }

    pub(crate) fn server(&self, server: usize) -> &Host {
        self.host(&server_name(server))
    }

    /// Runs a line, and notes it in the timeline with its answer.
    pub(crate) fn run(&self, host: &Host, line: &str) -> Result<String> {
        self.note(&format!("{}# {line}", host.name()));
        let outcome = host.ok_within(self.settings.patience(), line);
        match &outcome {
            Ok(text) if text.is_empty() => {}
            Ok(text) => self.note(text),
            Err(error) => self.note(&format!("failed: {error:#}")),
        }
        outcome
    }

    /// Runs an admin's line on a server that is well, if there is one.
    pub(crate) fn admin(&self, line: &str) -> Result<String> {
        self.run(self.admin_host(), line)
    }

    pub(crate) fn mount(&self, client: &str) -> Result<()> {
        let others = self.servers().skip(1).map(server_name).collect::<Vec<_>>().join(":");
        let acl = if self.setup.acl && client != GLUSTERFS_CLIENT { "acl," } else { "" };
        let line = format!(
            "mkdir -p {MOUNT_POINT} && mount -t glusterfs -o {acl}backup-volfile-servers={others} gfs1:/{VOLUME} {MOUNT_POINT}"
        );
        insist(self.settings.patience(), || self.run(self.host(client), &line)).map(drop)
    }

    pub(crate) fn unmount(&self, client: &str) -> Result<()> {
        self.run(self.host(client), &format!("umount {MOUNT_POINT}")).map(drop)
    }

    /// Detaches a mount and fails all its requests, which frees the processes that no signal can end.
    pub(crate) fn abort_mount(&self, client: &str) -> Result<()> {
        let line = format!("umount --force --lazy --internal-only --no-canonicalize {MOUNT_POINT}");
        self.run(self.host(client), &line).map(drop)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for client in self.setup.clients().into_iter().chain([FRESH_CLIENT]) {
            // This fails where nothing is mounted.
            let _ = self.abort_mount(client);
        }
    }
}

/// Repeats `attempt` until it succeeds. After `limit`, returns its last error.
pub(crate) fn insist<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut outcome = attempt();
    if outcome.is_err() {
        wait::until(limit, || {
            crate::clock::sleep(0.5);
            outcome = attempt();
            outcome.is_ok()
        });
    }
    outcome.with_context(|| format!("after {limit:?}"))
}
