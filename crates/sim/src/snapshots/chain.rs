//! Hosts take turns to add the numbered links of a chain: files that are written under one name and get another. A snapshot
//! must have the chain up to some link, and at least those that were done when it was asked for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mortar_fakes::disk::Tree;
use mortar_fakes::rng::Rng;
use mortar_types::fop::{Create, Release, Rename, Write};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_RDWR};
use mortar_types::{Along, Context, Dict, Fops, Gfid, Outcome, Value, keys};
use parking_lot::Mutex;

use crate::rules::Host;
use crate::walk::ctx;

/// The mode of a link file.
const LINK_FILE: u32 = 0o1000;

#[derive(Default)]
pub(crate) struct Chain {
    /// For each link that was tried, the host that has made it without an error.
    makers: Mutex<Vec<Option<usize>>>,
}

fn names(link: usize) -> [Bytes; 2] {
    ["draft", "link"].map(|word| format!("{word}-{link}").into())
}

/// The contents of the files in the root of a volume, from one tree for each replica set.
fn files<'a>(trees: &[&'a Tree]) -> BTreeMap<&'a Bytes, &'a [u8]> {
    let entries = trees.iter().flat_map(|tree| {
        let root = &tree.nodes[&Gfid::ROOT];
        root.entries.iter().map(|(name, gfid)| (name, &tree.nodes[gfid]))
    });
    entries.filter(|(_, node)| node.mode & 0o7777 != LINK_FILE).map(|(name, node)| (name, &node.data[..])).collect()
}

impl Chain {
    pub(crate) fn length(&self) -> usize {
        self.makers.lock().len()
    }

    pub(crate) async fn grow(&self, hosts: &[Host], mut rng: Rng, over: &AtomicBool) {
        let mut at = 0;
        while !over.load(Ordering::Relaxed) {
            // Only a host that is alone for a while answers changes early.
            if rng.chance(10) {
                at = rng.index(hosts.len());
            }
            let made = add(&*hosts[at].volume, self.length(), rng.gfid()).await;
            self.makers.lock().push(made.is_ok().then_some(at));
            tokio::time::sleep(Duration::from_millis(rng.between(1, 40))).await;
        }
    }

    /// Judges a snapshot by the links that the volume has in the end, and whose hosts have paused. `done`: the chain's length
    /// when it was asked for. Returns how many links it had to have.
    pub(crate) fn check(
        &self,
        [snapshot, end]: [&[&Tree]; 2],
        done: usize,
        has_paused: impl Fn(usize) -> bool,
    ) -> Result<usize, String> {
        let (snapshot, end, makers) = (files(snapshot), files(end), self.makers.lock());
        let is_in = |files: &BTreeMap<&Bytes, &[u8]>, link| {
            let [draft, name] = names(link);
            files.get(&name) == Some(&&name[..]) && !files.contains_key(&draft)
        };
        let judged = (0..makers.len()).filter(|link| makers[*link].is_some_and(&has_paused) && is_in(&end, *link));
        let judged: Vec<usize> = judged.collect();
        let is_begun = |link: &usize| names(*link).iter().any(|name| snapshot.contains_key(name));
        let newest = judged.iter().copied().rfind(is_begun).unwrap_or(0);
        for link in judged.iter().copied().filter(|link| !is_in(&snapshot, *link)) {
            if link < done {
                return Err(format!("chain: lacks link {link}, although {done} were done"));
            } else if link < newest {
                return Err(format!("chain: lacks link {link}, and has {newest}"));
            } else if snapshot.contains_key(&names(link)[1]) {
                return Err(format!("chain: link {link} is half made"));
            }
        }
        Ok(judged.iter().filter(|link| **link < done).count())
    }
}

async fn add(volume: &dyn Fops, link: usize, gfid: Gfid) -> Outcome<()> {
    let ([draft, name], parent) = (names(link), Gfid::ROOT);
    let (flags, xdata) = (O_CREAT | O_EXCL | O_RDWR, Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid))));
    let create = Create { parent, flags, mode: 0o644, umask: 0, name: draft.clone(), along: Along::NOTHING, xdata };
    let fd = volume.fop(&ctx(), create).await?.fd;
    let written = volume.fop(&ctx(), Write::new(gfid, fd, 0, name.clone())).await;
    drop(volume.fop(&ctx(), Release { gfid, fd, xdata: None }).await);
    written?;
    let rename = Rename { old_parent: parent, new_parent: parent, old_name: draft, new_name: name, xdata: None };
    volume.fop(&Context { subject: Some(gfid), ..ctx() }, rename).await.map(drop)
}
