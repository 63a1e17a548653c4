//! An actor's operations on names.

use bytes::Bytes;
use mortar_types::fop::{Create, Link, Lookup, Mkdir, Open, Rename, Rmdir, Unlink};
use mortar_types::open_flags::O_RDWR;
use mortar_types::{Along, Dict, Errno, Gfid, Iatt, Value as Xvalue, keys};

use super::{Actor, DIR_NAMES, LINK_NAMES, NAMES, O_CREAT_EXCL_RDWR};
use crate::history::Value;

impl Actor {
    pub(super) async fn create(&mut self) -> &'static str {
        let (parent, name) = (self.dir(), self.name_of(&NAMES));
        self.create_file(parent, name).await;
        "create"
    }

    pub(super) async fn create_file(&mut self, parent: Gfid, name: Bytes) {
        let gfid = self.rng.gfid();
        let begun = self
            .begin(
                || format!("create {parent}/{name:?} as {gfid}"),
                vec![(self.name_in(parent, name.clone()), Value::Inode(gfid))],
            )
            .exclusive();
        let request = Create {
            parent,
            flags: O_CREAT_EXCL_RDWR,
            mode: 0o644,
            umask: 0,
            name,
            along: Along::NOTHING,
            xdata: Some(Dict::new().with(keys::GFID_REQ, Xvalue::Gfid(gfid))),
        };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        self.end(begun, &outcome, |_| None);
        if let Ok(reply) = outcome {
            self.know_file(gfid);
            self.keep_open(gfid, reply.fd).await;
        }
    }

    pub(super) async fn look_up(&mut self, parent: Gfid, name: Bytes) -> Option<Iatt> {
        let began = self.stage.history.tick();
        let request = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        let value = match &outcome {
            Ok(reply) => Value::Inode(reply.stat.gfid),
            Err(failure) if failure.errno == Errno::ENOENT => Value::Absent,
            Err(_) => return None,
        };
        self.stage.trace.step(&[32], || {
            format!("{:>7} {}: lookup {parent}/{name:?} is {value:?}", self.stage.net.now_ms(), self.name)
        });
        self.stage.history.read(&self.name, self.name_in(parent, name), value, began);
        outcome.ok().map(|reply| reply.stat)
    }

    pub(super) async fn lookup(&mut self) -> &'static str {
        let parent = self.dir();
        let name = match self.rng.below(10) {
            0..5 => self.name_of(&NAMES),
            5..7 => self.name_of(&LINK_NAMES),
            _ => self.name_of(&DIR_NAMES),
        };
        let Some(stat) = self.look_up(parent, name).await else { return "lookup" };
        if stat.is_dir() {
            if !self.dirs.contains(&stat.gfid) {
                self.dirs.push(stat.gfid);
            }
        } else {
            self.know_file(stat.gfid);
            if self.rng.chance(50) {
                let open = Open { gfid: stat.gfid, flags: O_RDWR, xdata: None };
                if let Ok(reply) = self.fops.fop(&self.ctx(), open).await {
                    self.keep_open(stat.gfid, reply.fd).await;
                }
            }
        }
        "lookup"
    }

    pub(super) async fn rename(&mut self) -> &'static str {
        let (old_parent, new_parent) = (self.dir(), self.dir());
        let (old_name, new_name) = (self.name_of(&NAMES), self.name_of(&NAMES));
        if (old_parent, &old_name) != (new_parent, &new_name) {
            self.rename_name((old_parent, old_name), (new_parent, new_name)).await;
        }
        "rename"
    }

    pub(super) async fn rename_name(
        &self,
        (old_parent, old_name): (Gfid, Bytes),
        (new_parent, new_name): (Gfid, Bytes),
    ) {
        let target = self.name_in(new_parent, new_name.clone());
        let begun = self.begin(
            || format!("rename {old_parent}/{old_name:?} to {new_parent}/{new_name:?}"),
            vec![(self.name_in(old_parent, old_name.clone()), Value::Absent), (target.clone(), Value::AnyInode)],
        );
        let request = Rename { old_parent, new_parent, old_name, new_name, xdata: None };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        // A rename onto another name of the same file does nothing (rename(2)). Until the heal, each of the two
        // names may be on another copy, which counts one link.
        let history = &self.stage.history;
        let has_names = history.has_lost_power()
            && outcome.as_ref().is_ok_and(|reply| reply.stat.nlink != 1 || history.has_named(&target, reply.stat.gfid));
        self.end(begun.perhaps_nothing(has_names), &outcome, |reply| Some(Value::Inode(reply.stat.gfid)));
    }

    pub(super) async fn unlink(&mut self) -> &'static str {
        let parent = self.dir();
        let name = if self.rng.chance(70) { self.name_of(&NAMES) } else { self.name_of(&LINK_NAMES) };
        // `unlink_name` has already recorded a refusal in the history.
        let _refused = self.unlink_name(parent, name).await;
        "unlink"
    }

    pub(super) async fn unlink_name(&mut self, parent: Gfid, name: Bytes) -> Result<(), Errno> {
        let writes = vec![(self.name_in(parent, name.clone()), Value::Absent)];
        let begun = self.begin(|| format!("unlink {parent}/{name:?}"), writes);
        let outcome = self.fops.fop(&self.ctx(), Unlink { parent, name, flags: 0, xdata: None }).await;
        self.end(begun, &outcome, |_| None);
        outcome.map(drop).map_err(|failure| failure.errno)
    }

    pub(super) async fn link(&mut self) -> &'static str {
        let Some(gfid) = self.rng.pick(&self.files).copied() else { return "link" };
        let (new_parent, new_name) = (self.dir(), self.name_of(&LINK_NAMES));
        self.link_name(gfid, new_parent, new_name).await;
        "link"
    }

    /// Returns whether the link was acknowledged.
    pub(super) async fn link_name(&self, gfid: Gfid, new_parent: Gfid, new_name: Bytes) -> bool {
        let writes = vec![(self.name_in(new_parent, new_name.clone()), Value::Inode(gfid))];
        let begun = self.begin(|| format!("link {gfid} to {new_parent}/{new_name:?}"), writes).exclusive();
        let outcome = self.fops.fop(&self.ctx(), Link { gfid, new_parent, new_name, xdata: None }).await;
        if outcome.as_ref().is_err_and(|failure| failure.errno == Errno::ENOENT) {
            // The limit "Remove against link".
            self.stage.history.note_transient(&begun);
        }
        self.end(begun, &outcome, |_| None)
    }

    pub(super) async fn mkdir(&mut self) -> &'static str {
        let (parent, name) = (self.dir(), self.name_of(&DIR_NAMES));
        self.make_dir(parent, name).await;
        "mkdir"
    }

    pub(super) async fn make_dir(&mut self, parent: Gfid, name: Bytes) -> Option<Gfid> {
        let gfid = self.rng.gfid();
        let writes = vec![(self.name_in(parent, name.clone()), Value::Inode(gfid))];
        let begun = self.begin(|| format!("mkdir {parent}/{name:?} as {gfid}"), writes).exclusive();
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Xvalue::Gfid(gfid)));
        let outcome = self.fops.fop(&self.ctx(), Mkdir { parent, mode: 0o755, umask: 0, name, xdata }).await;
        let is_made = self.end(begun, &outcome, |_| None);
        if is_made {
            self.dirs.push(gfid);
        }
        is_made.then_some(gfid)
    }

    pub(super) async fn rmdir(&mut self) -> &'static str {
        let (parent, name) = (self.dir(), self.name_of(&DIR_NAMES));
        // `rmdir_name` has already recorded a refusal in the history.
        let _refused = self.rmdir_name(parent, name).await;
        "rmdir"
    }

    pub(super) async fn rmdir_name(&mut self, parent: Gfid, name: Bytes) -> Result<(), Errno> {
        let writes = vec![(self.name_in(parent, name.clone()), Value::Absent)];
        let begun = self.begin(|| format!("rmdir {parent}/{name:?}"), writes);
        let outcome = self.fops.fop(&self.ctx(), Rmdir { parent, flags: 0, name, xdata: None }).await;
        self.end(begun, &outcome, |_| None);
        outcome.map(drop).map_err(|failure| failure.errno)
    }
}
