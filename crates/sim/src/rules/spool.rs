//! The work of a program that syncs only files, and its judge: a synced file is found by its path, without a listing.

use std::time::Duration;

use bytes::Bytes;
use mortar_types::fop::{Fsync, Link, Mkdir};
use mortar_types::{Dict, Errno, Fops, Gfid, Value, keys};

use super::ledger::contents;
use super::process::{OpenFd, RuleProcess};
use crate::walk;

/// The longest pause before a step, so that faults fall between the steps too.
const PAUSE_MS_MAX: u64 = 200;

/// A path of a file whose fsync has succeeded.
#[derive(Clone)]
pub(super) struct SyncedPath {
    names: Vec<Bytes>,
    /// The new name of a later rename that is not synced. The file is found by one of the two.
    renamed: Option<Bytes>,
    gfid: Gfid,
    number: u64,
}

impl SyncedPath {
    pub(super) async fn check(&self, volume: &dyn Fops) -> Result<(), String> {
        let (Self { names, renamed, gfid, number }, mut found) = (self, Gfid::ROOT);
        for name in names {
            let lost = |errno| format!("lost: {names:?} ({gfid}) at {found}/{name:?}: {errno}");
            let mut next = walk::look_up(volume, found, name).await;
            if let (Err(Errno::ENOENT), Some(renamed)) = (next, renamed) {
                next = walk::look_up(volume, found, renamed).await;
            }
            found = next.map_err(lost)?.gfid;
        }
        let is_whole = found == *gfid && walk::read(volume, found).await == Ok(contents(*number));
        if is_whole { Ok(()) } else { Err(format!("not whole: {names:?} ({gfid})")) }
    }
}

impl RuleProcess {
    /// Writes a file below up to two new directories, may rename or link it, syncs it, and may rename it again.
    pub(super) async fn spool(&mut self) -> Result<(), Errno> {
        let (mut parent, mut names) = (Gfid::ROOT, Vec::new());
        for _ in 0..self.rng.below(3) {
            let (gfid, name) = (self.rng.gfid(), self.next_name().await);
            let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
            self.call(Mkdir { parent, mode: 0o755, umask: 0, name: name.clone(), xdata }, self.lost_file()).await?;
            names.push(name);
            parent = gfid;
        }
        let (draft, number) = (self.next_name().await, self.next_number());
        let file = self.create_open(parent, draft.clone(), self.lost_file()).await?;
        let named = self.fill_and_sync(file, (parent, draft), number).await;
        self.close(file).await;
        for name in named? {
            let renamed = if self.rng.chance(50) { Some(self.next_name().await) } else { None };
            let names = names.iter().chain([&name]).cloned().collect();
            self.all.ledger.lock().paths.push(SyncedPath { names, renamed: renamed.clone(), gfid: file.0, number });
            if let Some(renamed) = renamed {
                self.rename(file.0, (parent, name), (parent, renamed), &[]).await?;
            }
        }
        Ok(())
    }

    /// Returns the file's names.
    async fn fill_and_sync(
        &mut self,
        (gfid, fd): OpenFd,
        (dir, draft): (Gfid, Bytes),
        number: u64,
    ) -> Result<Vec<Bytes>, Errno> {
        self.write((gfid, fd), 0, contents(number)).await?;
        let names = if self.rng.chance(30) {
            vec![draft]
        } else {
            let name = self.next_name().await;
            if self.rng.chance(50) {
                self.rename(gfid, (dir, draft), (dir, name.clone()), self.lost_file()).await?;
                vec![name]
            } else {
                self.call(Link { gfid, new_parent: dir, new_name: name.clone(), xdata: None }, self.lost_file())
                    .await?;
                vec![draft, name]
            }
        };
        self.call(Fsync { gfid, fd, datasync: 0, xdata: None }, self.lost_file()).await?;
        Ok(names)
    }

    async fn next_name(&mut self) -> Bytes {
        tokio::time::sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX))).await;
        self.next_number().to_string().into()
    }
}
