//! An application that delivers mail. It uses names that no other actor uses, and completes each file before it gives
//! it the final name. So the final contents of the volume are known name by name.

use bytes::Bytes;
use mortar_types::fop::{Create, Fsync, Read, Rename, Unlink, Write};
use mortar_types::{Along, Dict, Fd, Gfid, Value as Xvalue, keys};

use super::{Actor, BLOCK_BYTES, BLOCKS, O_CREAT_EXCL_RDWR, numbers};
use crate::history::{Register, Value};

/// A letter whose name is known.
#[derive(Clone)]
pub(super) struct Letter {
    gfid: Gfid,
    parent: Gfid,
    name: Bytes,
}

impl Actor {
    pub(super) async fn mail_step(&mut self) -> &'static str {
        match self.rng.below(100) {
            0..45 => self.deliver().await,
            45..60 => self.mark_as_read().await,
            60..72 => self.write_letter().await,
            72..84 => self.read_letter().await,
            84..92 => self.list().await,
            92..95 => self.throw_away().await,
            _ => self.make_box().await,
        }
    }

    async fn make_box(&mut self) -> &'static str {
        if self.dirs.len() > 3 {
            return self.list().await;
        }
        self.number += 1;
        let (parent, name) = (self.dir(), Bytes::from(format!("box{:x}", self.number)));
        self.make_dir(parent, name).await;
        "mkdir"
    }

    async fn deliver(&mut self) -> &'static str {
        self.number += 1;
        let (parent, gfid) = (self.dir(), self.rng.gfid());
        let name = Bytes::from(format!("tmp.{:x}", self.number));
        let writes = vec![(Register::Name(parent, name.clone()), Value::Inode(gfid))];
        let begun = self.begin(|| format!("create {parent}/{name:?} as {gfid}"), writes);
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Xvalue::Gfid(gfid)));
        let request = Create {
            parent,
            flags: O_CREAT_EXCL_RDWR,
            mode: 0o644,
            umask: 0,
            name: name.clone(),
            along: Along::NOTHING,
            xdata,
        };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        if !self.end(begun, &outcome, |_| None) {
            return "create";
        }
        self.stage.history.keep(gfid);
        let letter = Letter { gfid, parent, name };
        let Ok(reply) = outcome else { return "create" };
        self.write_at(gfid, reply.fd, 0, BLOCKS).await;
        if self.rng.chance(50) {
            drop(self.fops.fop(&self.ctx(), Fsync { gfid, fd: reply.fd, datasync: 0, xdata: None }).await);
        }
        let (parent, name) = (self.dir(), Bytes::from(format!("new.{:x}", self.number)));
        self.rename_letter(letter, parent, name).await;
        self.keep_open(gfid, reply.fd).await;
        "deliver"
    }

    async fn write_at(&mut self, gfid: Gfid, fd: Fd, first: u64, count: u64) {
        let (mut data, mut writes) = (Vec::new(), Vec::new());
        for block in first..first + count {
            self.number += 1;
            data.extend_from_slice(&self.number.to_le_bytes());
            writes.push((Register::Block(gfid, block), Value::Number(self.number)));
        }
        let begun = self.begin(|| format!("write {gfid} {writes:?}"), writes.clone());
        let offset = first * BLOCK_BYTES as u64;
        let request = Write::new(gfid, fd, offset, data);
        let outcome = self.write_all(request).await;
        self.end(begun, &outcome, |()| None);
    }

    /// Renames a letter. If that fails, the actor forgets the letter, because its name may be unknown.
    async fn rename_letter(&mut self, letter: Letter, parent: Gfid, name: Bytes) {
        let Letter { gfid, parent: old_parent, name: old_name } = letter.clone();
        let writes = vec![
            (Register::Name(old_parent, old_name.clone()), Value::Absent),
            (Register::Name(parent, name.clone()), Value::Inode(gfid)),
        ];
        let begun = self.begin(|| format!("rename {old_parent}/{old_name:?} to {parent}/{name:?}"), writes);
        let request = Rename { old_parent, new_parent: parent, old_name, new_name: name.clone(), xdata: None };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        if self.end(begun, &outcome, |_| None) {
            self.letters.push(Letter { gfid, parent, name });
        }
    }

    async fn mark_as_read(&mut self) -> &'static str {
        if self.letters.is_empty() {
            return self.deliver().await;
        }
        let at = self.rng.index(self.letters.len());
        let letter = self.letters.swap_remove(at);
        self.number += 1;
        let name = Bytes::from(format!("cur.{:x}:2,S", self.number));
        let parent = if self.rng.chance(70) { letter.parent } else { self.dir() };
        self.rename_letter(letter, parent, name).await;
        "rename"
    }

    async fn write_letter(&mut self) -> &'static str {
        let fd = self.rng.pick(&self.open).copied();
        let Some((gfid, fd)) = fd else { return self.deliver().await };
        let first = self.rng.below(BLOCKS);
        self.write_at(gfid, fd, first, 1).await;
        "write"
    }

    async fn read_letter(&mut self) -> &'static str {
        let Some(letter) = self.rng.pick(&self.letters).cloned() else { return "read" };
        if self.look_up(letter.parent, letter.name).await.is_none() {
            return "lookup";
        }
        let (gfid, began) = (letter.gfid, self.stage.history.tick());
        let size = (BLOCKS * BLOCK_BYTES as u64) as u32;
        let read = Read { gfid, fd: Fd::ANONYMOUS, offset: 0, size, flags: 0, xdata: None };
        if let Ok(reply) = self.fops.fop(&self.ctx(), read).await {
            for (block, number) in (0..).zip(numbers(&reply.data)) {
                let register = Register::Block(gfid, block);
                self.stage.history.read(&self.name, register, Value::Number(number), began);
            }
        }
        "read"
    }

    async fn throw_away(&mut self) -> &'static str {
        if self.letters.is_empty() {
            return "unlink";
        }
        let at = self.rng.index(self.letters.len());
        let Letter { gfid, parent, name } = self.letters.swap_remove(at);
        self.stage.history.let_go(gfid);
        let writes = vec![(Register::Name(parent, name.clone()), Value::Absent)];
        let begun = self.begin(|| format!("unlink {parent}/{name:?}"), writes);
        let outcome = self.fops.fop(&self.ctx(), Unlink { parent, name, flags: 0, xdata: None }).await;
        self.end(begun, &outcome, |_| None);
        "unlink"
    }
}
