//! A site of real GlusterFS with a client of each kind, and what an admin does to it during a switch.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::wait;

use crate::cluster::{self, System};
use crate::script::Script;

pub(super) const GLUSTER: &str = "gluster --mode=script";
/// GlusterFS's client runs on the first, Mortar's on the second.
const CLIENTS: [&str; 2] = ["kolab", "webmail"];
const PATIENCE: Duration = Duration::from_secs(90);

pub(super) struct Site {
    lab: Lab,
    servers: &'static [&'static str],
    begun: Instant,
}

/// A writer on each client and volume. Each ends at its first error.
pub(super) struct Writers<'a> {
    site: &'a Site,
    /// With the names of their ledgers.
    scripts: Vec<(String, Script)>,
}

impl Site {
    /// GlusterFS on all `servers`, after these `gluster volume` commands.
    pub(super) fn start(servers: &'static [&'static str], commands: &[&str]) -> Result<Self> {
        let begun = Instant::now();
        let mut options = Options::howto(servers.len(), Some(cluster::binary()));
        options.hosts.push(CLIENTS[1].to_owned());
        let lab = cluster::lab_of(options, |host| if host == CLIENTS[1] { System::Mortar } else { System::Glusterfs })?;
        let site = Self { lab, servers, begun };
        for host in &servers[1..] {
            site.host("gfs1").ok(&format!("gluster peer probe {host}"))?;
        }
        site.peers_are_friends()?;
        // Real glusterd answers before its handshakes have finished, and a failed create leaves its xattrs on the bricks.
        std::thread::sleep(Duration::from_secs(2));
        for command in commands {
            site.host("gfs1").ok(&format!("{GLUSTER} volume {command}"))?;
        }
        Ok(site)
    }

    pub(super) fn host(&self, name: &str) -> &Host {
        self.lab.host(name)
    }

    /// Starts the volumes, mounts each on both clients, and starts the writers.
    pub(super) fn serve(&self, volumes: &[&str]) -> Result<Writers<'_>> {
        let (dir, mut scripts) = (self.lab.dir().display(), Vec::new());
        for volume in volumes {
            self.host("gfs1").ok(&format!("{GLUSTER} volume start {volume}"))?;
        }
        for (volume, client) in volumes.iter().flat_map(|volume| CLIENTS.map(|client| (volume, client))) {
            let (place, name) = (format!("/var/spool/{volume}"), format!("{volume}-{client}"));
            let mount = format!("mount -t glusterfs -o backup-volfile-servers=gfs2 gfs1:/{volume} {place}");
            self.host(client).ok(&format!("mkdir {place} && {mount}"))?;
            let args = format!("{place}/{client} {dir}/{name}.ledger 100000 {dir}/stop 0.3");
            let script = Script::start(&self.lab, client, &name, include_str!("../ledger.py"), &args)?;
            scripts.push((name, script));
        }
        let writers = Writers { site: self, scripts };
        writers.go_on()?;
        // A mount begins to work when its first brick is connected.
        self.healed("gfs1", volumes)?;
        println!("{:.1?} GlusterFS serves", self.begun.elapsed());
        Ok(writers)
    }

    /// The exit code and the output of a command of the program under test, which need not be installed.
    pub(super) fn mortar(&self, host: &str, words: &str) -> Result<(i32, String)> {
        let output = self.host(host).run(&format!("{} {words} 2>&1", cluster::binary().display()))?;
        Ok((output.status.code().context("it was killed")?, String::from_utf8_lossy(&output.stdout).into_owned()))
    }

    /// Installs Mortar and adopts the host.
    pub(super) fn adopt(&self, host: &str) -> Result<()> {
        self.host(host).install()?;
        self.switch(host, "mortar adopt --wait 90")
    }

    /// Releases the host, puts GlusterFS's programs back, and starts them.
    pub(super) fn release(&self, name: &str, volumes: &[&str]) -> Result<()> {
        self.switch(name, "mortar release --wait 90")?;
        let host = self.host(name);
        host.ok("umount --lazy /usr/sbin")?;
        cluster::start_daemon(host)?;
        // With two peers or more, GlusterFS's daemon starts no brick until it has met one.
        if self.servers.len() > 2 && name == self.servers[0] {
            for volume in volumes {
                host.ok(&format!("{GLUSTER} volume start {volume} force"))?;
            }
        }
        Ok(())
    }

    fn switch(&self, host: &str, command: &str) -> Result<()> {
        let said = self.host(host).ok(&format!("{command} 2>&1")).with_context(|| cluster::logs(self.host(host)))?;
        println!("{:.1?} {host}# {command}\n{said}", self.begun.elapsed());
        Ok(())
    }

    pub(super) fn peers_are_friends(&self) -> Result<()> {
        for host in self.servers {
            let mut said = String::new();
            let friends = wait::until(PATIENCE, || {
                said = self.host(host).ok("gluster peer status").unwrap_or_default();
                said.matches("Peer in Cluster (Connected)").count() == self.servers.len() - 1
            });
            ensure!(friends, "{host}:\n{said}");
        }
        Ok(())
    }

    /// The lines of `volume info`, sorted: GlusterFS lists options in another order after a restart.
    pub(super) fn described(&self, host: &str) -> Result<String> {
        // GlusterFS 11 shows an option of its NFS server that it does not store, until its next restart.
        let stored =
            "if grep -qs ^nfs.disable= /var/lib/glusterd/vols/*/info; then cat; else grep -v ^nfs.disable:; fi";
        self.host(host).ok(&format!("set -o pipefail; gluster volume info | {stored} | LC_ALL=C sort"))
    }

    pub(super) fn is_described_as(&self, host: &str, wanted: &str) -> Result<()> {
        let found = self.described(host)?;
        ensure!(found == wanted, "volume info on {host} was\n{wanted}\nand is\n{found}");
        Ok(())
    }

    /// The ports on which a host's bricks listen.
    pub(super) fn ports(&self, host: &str) -> Result<String> {
        self.host(host).ok("ss -Hltnp | awk '/glusterfsd/ { sub(/.*:/, \"\", $4); print $4 }' | sort -u")
    }

    /// Waits until `heal info` on `host` lists nothing, and all bricks answer.
    pub(super) fn healed(&self, host: &str, volumes: &[&str]) -> Result<()> {
        for volume in volumes {
            let mut said = String::new();
            let healed = wait::until(PATIENCE, || {
                said = self.host(host).ok(&format!("gluster volume heal {volume} info")).unwrap_or_default();
                let is_healed =
                    !said.is_empty() && said.matches("Brick ").count() == said.matches("entries: 0\n").count();
                if !is_healed {
                    // GlusterFS's healer would look again only after minutes. A failure shows in the next look.
                    let _ = self.host(host).run(&format!("gluster volume heal {volume}"));
                }
                is_healed
            });
            ensure!(healed, "{volume} is not healed:\n{said}");
        }
        Ok(())
    }

    /// Checks that bricks, as `HOST:FOLDER`, have the same files with the same contents.
    pub(super) fn hold_the_same(&self, bricks: &[&str]) -> Result<()> {
        let mut sums = Vec::new();
        for (host, folder) in bricks.iter().filter_map(|brick| brick.split_once(':')) {
            let line = format!("cd /srv/gfs/{folder} && find * -type f | LC_ALL=C sort | xargs -r sha256sum");
            sums.push(self.host(host).ok(&line)?);
        }
        ensure!(
            !sums[0].is_empty() && sums.iter().all(|of| *of == sums[0]),
            "{bricks:?} differ:\n{}",
            sums.join("--\n")
        );
        Ok(())
    }
}

impl Writers<'_> {
    /// Waits until every writer has been promised two more messages.
    pub(super) fn go_on(&self) -> Result<()> {
        let count = |name: &str| {
            fs::read_to_string(self.site.lab.dir().join(format!("{name}.ledger"))).unwrap_or_default().lines().count()
        };
        let before: Vec<usize> = self.scripts.iter().map(|(name, _)| count(name)).collect();
        for ((name, script), before) in self.scripts.iter().zip(before) {
            wait::until(PATIENCE, || count(name) >= before + 2 || !script.output().is_empty());
            ensure!(count(name) >= before + 2, "writer {name} does not go on:\n{}", script.output());
        }
        Ok(())
    }

    /// Runs `work` while the writers are stopped.
    pub(super) fn held(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        self.scripts.iter().try_for_each(|(_, script)| script.hold(true))?;
        work()?;
        self.scripts.iter().try_for_each(|(_, script)| script.hold(false))
    }

    /// Ends the writers, none of which may have seen an error, and reads every promised message on both clients.
    pub(super) fn have_lost_nothing(self) -> Result<()> {
        let dir = self.site.lab.dir();
        fs::write(dir.join("stop"), "")?;
        for (_, script) in self.scripts {
            script.finish(PATIENCE)?;
        }
        for client in CLIENTS {
            self.site.host(client).ok(&format!("cat {}/*.ledger | sha256sum --quiet -c", dir.display()))?;
        }
        let count = self.site.host(CLIENTS[0]).ok(&format!("cat {}/*.ledger | wc -l", dir.display()))?;
        println!("{:.1?} {} messages are kept", self.site.begun.elapsed(), count.trim());
        Ok(())
    }
}
