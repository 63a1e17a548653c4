//! An application that makes trees of directories and removes them as `mkdir -p` and `rm -rf` do, on names that others use too.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use mortar_types::fop::Rename;
use mortar_types::{Errno, Gfid};

use super::{Actor, DIR_NAMES, NAMES};
use crate::history::{Register, Value};

/// How deep a tree is.
const DEPTH: u64 = 3;

impl Actor {
    pub(super) async fn tree_step(&mut self) -> &'static str {
        let name = self.name_of(&DIR_NAMES);
        match self.rng.below(100) {
            0..40 => {
                self.make_tree(Gfid::ROOT, name, DEPTH).await;
                "mkdir -p"
            }
            40..75 => {
                self.remove_tree(Gfid::ROOT, name).await;
                "rm -rf"
            }
            75..85 => self.rename_tree(name).await,
            _ => self.list().await,
        }
    }

    /// Makes a tree in which each directory has two subdirectories, and some have a file.
    fn make_tree(&mut self, parent: Gfid, name: Bytes, depth: u64) -> BoxFuture<'_, ()> {
        async move {
            let gfid = match self.make_dir(parent, name.clone()).await {
                Some(gfid) => gfid,
                None => match self.look_up(parent, name).await {
                    Some(stat) if stat.is_dir() => stat.gfid,
                    _ => return,
                },
            };
            if self.rng.chance(40) {
                let name = self.name_of(&NAMES);
                self.create_file(gfid, name).await;
            }
            if depth > 1 {
                for below in DIR_NAMES {
                    self.make_tree(gfid, Bytes::from_static(below.as_bytes()), depth - 1).await;
                }
            }
        }
        .boxed()
    }

    async fn rename_tree(&mut self, old_name: Bytes) -> &'static str {
        let new_name = self.name_of(&DIR_NAMES);
        let (old_parent, new_parent) = (Gfid::ROOT, self.dir());
        if old_parent == new_parent && old_name == new_name {
            return "rename";
        }
        let writes = vec![
            (Register::Name(old_parent, old_name.clone()), Value::Absent),
            (Register::Name(new_parent, new_name.clone()), Value::AnyInode),
        ];
        let begun = self.begin(|| format!("rename {old_parent}/{old_name:?} to {new_parent}/{new_name:?}"), writes);
        let request = Rename { old_parent, new_parent, old_name, new_name, xdata: None };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        self.end(begun, &outcome, |reply| Some(Value::Inode(reply.stat.gfid)));
        "rename"
    }

    /// `rm -rf`. Returns its error messages; entries that other actors remove concurrently are no error.
    pub fn remove_tree(&mut self, parent: Gfid, name: Bytes) -> BoxFuture<'_, Vec<String>> {
        async move {
            let mut said = Vec::new();
            let Some(stat) = self.look_up(parent, name.clone()).await else { return said };
            if stat.is_dir() {
                said = self.empty(stat.gfid).await;
            }
            let removed = if stat.is_dir() {
                self.rmdir_name(parent, name.clone()).await
            } else {
                self.unlink_name(parent, name.clone()).await
            };
            if let Some(errno) = removed.err().filter(|errno| !is_gone(*errno)) {
                said.push(format!("cannot remove {parent}/{name:?}: {errno}"));
            }
            said
        }
        .boxed()
    }

    /// Removes all that is in a directory.
    pub async fn empty(&mut self, dir: Gfid) -> Vec<String> {
        let mut said = Vec::new();
        match self.pages(dir).await {
            Ok(entries) => {
                for name in entries.into_iter().map(|entry| entry.entry.name) {
                    if !matches!(&name[..], b"." | b"..") {
                        said.extend(self.remove_tree(dir, name).await);
                    }
                }
            }
            Err(errno) if is_gone(errno) => {}
            Err(errno) => said.push(format!("cannot list {dir}: {errno}")),
        }
        said
    }
}

/// Whether the errno is ENOENT or ESTALE. A mount reports both as ENOENT, which `rm -f` ignores.
const fn is_gone(errno: Errno) -> bool {
    matches!(errno, Errno::ENOENT | Errno::ESTALE)
}
