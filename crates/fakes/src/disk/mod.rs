//! A brick's disk in memory, as a layer of fops below the brick's real lock layer.
//!
//! What a power cut leaves is legal for a journalling file system: changes of names and xattrs survive in order up to some
//! point at or after the last fsync; contents that were not synced survive or not, block by block.

mod attributes;
mod distribute;
mod fops;
mod held;
mod index;
mod names;
mod tree;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_brick::done::{Done, once};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_TRUNC};
use mortar_types::{ClientId, Context, Errno, Fd, Fops, Gfid, Outcome, Reply, Request, Timespec};
use parking_lot::Mutex;

use crate::rng::Rng;

pub use tree::{Node, Tree};

/// Limits the states that a power cut can go back to. Older ones count as written back, as a kernel does after some
/// seconds.
const STATES_MAX: usize = 48;
/// Bytes of a block that is written or lost as a whole.
pub const BLOCK_BYTES: usize = 8;

/// What is wrong with the disk now.
#[derive(Clone, Copy, Default, Debug)]
pub struct Sickness {
    /// Changes that need space fail with ENOSPC.
    pub full: bool,
    /// The percentage of fops that fail with EIO.
    pub eio_percent: u64,
    /// Every fop is delayed by up to this many ms.
    pub slow_ms: u64,
    /// Changes of contents are delayed by up to this many ms, while other fops go on.
    pub stall_ms: u64,
}

pub struct Disk {
    name: String,
    state: Mutex<DiskState>,
    /// Remembers changes that must be made only once. It is reset when the process ends.
    done: Mutex<Arc<Done>>,
}

struct Opened {
    gfid: Gfid,
    by: ClientId,
    /// Writes go to the end of the file, whatever their offset.
    appends: bool,
}

struct DiskState {
    tree: Tree,
    /// States that a power cut could bring back, oldest first.
    earlier: VecDeque<Tree>,
    keeps_earlier: bool,
    /// Stores no contents, as GlusterFS's features/arbiter on an arbiter brick.
    is_arbiter: bool,
    /// Open fds of the running process.
    fds: BTreeMap<i64, Opened>,
    next_fd: i64,
    virtual_gfids: [Gfid; 3],
    /// Removed directories. A process may still have one as its working directory, and ask for its attributes.
    removed_dirs: BTreeMap<Gfid, Arc<Node>>,
    /// Until when files are kept even without a name.
    held: BTreeMap<Gfid, tokio::time::Instant>,
    sickness: Sickness,
    rng: Rng,
    /// The brick's clock, for changes that bring no time.
    clock: i64,
    /// The client whose fop is being performed.
    client: ClientId,
    /// Counts the brick's processes. A fop that an earlier process began fails with ENOTCONN.
    process: u64,
    /// Counts power cuts.
    session: u32,
    /// Counts the changes that came again and were not made again.
    repeats: u64,
    /// See [`Disk::open_for_repeats`].
    opens_for_repeats: bool,
    /// See [`Disk::set_node`].
    node: Option<String>,
    /// The value of [`mortar_types::keys::FILLING`], until a new disk is filled.
    filling: Option<String>,
}

impl Disk {
    pub fn new(name: String, mut rng: Rng, keeps_earlier: bool, is_arbiter: bool) -> Arc<Self> {
        let virtual_gfids = [rng.gfid(), rng.gfid(), rng.gfid()];
        let state = DiskState {
            tree: Tree::empty(),
            earlier: VecDeque::new(),
            keeps_earlier,
            is_arbiter,
            fds: BTreeMap::new(),
            next_fd: 0,
            virtual_gfids,
            removed_dirs: BTreeMap::new(),
            held: BTreeMap::new(),
            sickness: Sickness::default(),
            rng,
            clock: 1_000_000,
            client: ClientId::default(),
            process: 0,
            session: 0,
            repeats: 0,
            opens_for_repeats: false,
            node: None,
            filling: None,
        };
        Arc::new(Self { name, state: Mutex::new(state), done: Mutex::default() })
    }

    /// Sets the uuid of the brick's host, by which movers share their work.
    pub fn set_node(&self, uuid: String) {
        self.state.lock().node = Some(uuid);
    }

    pub fn set_sickness(&self, sickness: Sickness) {
        self.state.lock().sickness = sickness;
    }

    pub fn jump_clock(&self, seconds: i64) {
        self.state.lock().clock += seconds;
    }

    /// The brick's process ends; with `power_cut` what was not on the platter is lost.
    pub fn stop(&self, power_cut: bool) {
        *self.done.lock() = Arc::default();
        let mut state = self.state.lock();
        state.process += 1;
        state.fds.clear();
        state.held.clear();
        state.removed_dirs.clear();
        if power_cut {
            state.session += 1;
            state.lose();
        }
        state.tree.nodes.retain(|_, node| node.nlink > 0);
        let mut rng = state.rng.clone();
        state.virtual_gfids = [rng.gfid(), rng.gfid(), rng.gfid()];
        state.rng = rng;
    }

    /// Puts an empty disk in this one's place. `doubts`: see [`mortar_logic::replicate::doubts`].
    pub fn exchange(&self, doubts: &[String]) {
        let mut state = self.state.lock();
        state.commit();
        state.tree = Tree::empty();
        // `replace-brick` may choose another directory of the same file system.
        state.session += u32::from(state.rng.chance(50));
        state.filling = Some(format!("1 {}", doubts.join(" ")));
    }

    pub fn is_filling(&self) -> bool {
        self.state.lock().filling.is_some()
    }

    pub fn end_filling(&self) {
        let mut state = self.state.lock();
        state.commit();
        state.filling = None;
    }

    /// Gives a dirty mark to the inodes whose names or attributes have changed, as a replica does when it starts after a crash.
    pub fn mark_listed_changes(&self) {
        self.state.lock().mark_listed_changes();
    }

    /// The worst that a power cut can do to contents. Names and attributes are on the platter, and files stay open.
    pub fn lose_unsynced(&self) {
        let mut state = self.state.lock();
        state.session += 1;
        for node in state.tree.nodes.values_mut().map(Arc::make_mut) {
            node.data.clone_from(&node.synced);
        }
    }

    /// How often its host has lost its power.
    pub fn session(&self) -> u32 {
        self.state.lock().session
    }

    /// How many changes came again and were not made again.
    pub fn repeats(&self) -> u64 {
        self.state.lock().repeats
    }

    /// Makes a CREATE that comes again open the file for its sender, as a real brick does. Otherwise the reply has the
    /// fd of the first sender.
    pub fn open_for_repeats(&self) {
        self.state.lock().opens_for_repeats = true;
    }

    /// A client's connection has ended: its files are closed, and kept for `held_for` if they are removed.
    pub fn close_all_of(&self, client: ClientId, held_for: Duration) {
        let mut state = self.state.lock();
        let of_client = state.fds.iter().filter(|(_, open)| open.by == client);
        let (fds, files): (Vec<i64>, Vec<Gfid>) = of_client.map(|(fd, open)| (*fd, open.gfid)).unzip();
        state.hold(&files, held_for);
        for fd in fds {
            state.release(Fd(fd));
        }
    }

    /// Sets an xattr without any client. The index is what it would be if clients had done it.
    pub fn plant_xattr(&self, gfid: Gfid, key: &str, value: impl Into<bytes::Bytes>) {
        let mut state = self.state.lock();
        if let Ok(node) = state.tree.get_mut(gfid) {
            node.xattrs.insert(key.to_owned(), value.into());
            state.index_anew(gfid);
        }
    }

    /// Whether the inode is there, if only because it is open.
    pub fn has(&self, gfid: Gfid) -> bool {
        self.state.lock().tree.get(gfid).is_ok()
    }

    /// How often an inode is open.
    pub fn open_count(&self, gfid: Gfid) -> u64 {
        self.state.lock().open_count(gfid)
    }

    /// A copy of what is on the disk, without the removed files that are only held for a moment.
    pub fn tree(&self) -> Tree {
        self.state.lock().without_held()
    }

    /// Inodes that the index names.
    pub fn indexed(&self) -> usize {
        let state = self.state.lock();
        state.tree.pending.len() + state.tree.dirty.len()
    }
}

#[async_trait]
impl Fops for Disk {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let memory = Arc::clone(&self.done.lock());
        let done = memory.of(ctx, &mut request);
        let (wait, process) = {
            let mut state = self.state.lock();
            let Sickness { slow_ms, stall_ms, .. } = state.sickness;
            let slow = if request.effect() == mortar_types::Effect::Contents { slow_ms + stall_ms } else { slow_ms };
            let wait = if slow == 0 { 0 } else { state.rng.below(slow) };
            (wait, state.process)
        };
        if wait > 0 {
            tokio::time::sleep(Duration::from_millis(wait)).await;
        }
        let mut state = self.state.lock();
        if state.process != process {
            return Err(Errno::ENOTCONN.into());
        }
        state.let_go();
        state.check_health(&request)?;
        let time = ctx.time.unwrap_or_else(|| state.now());
        state.client = ctx.client;
        let mut perform =
            |request| memory.with_receipt(request, |request| state.perform(ctx, request, time, &self.name));
        let Some(done) = done else { return perform(request) };
        let created = if let Request::Create(create) = &request { Some(create.flags) } else { None };
        let mut is_repeat = true;
        let mut reply = once(&done, || {
            is_repeat = false;
            perform(request)
        })?;
        state.repeats += u64::from(is_repeat);
        if let (Reply::CreateReply(reply), Some(flags), true) =
            (&mut reply, created, is_repeat && state.opens_for_repeats)
        {
            reply.fd = state.open(reply.stat.gfid, flags & !(O_CREAT | O_EXCL | O_TRUNC))?;
        }
        Ok(reply)
    }

    fn name(&self) -> &str {
        &self.name
    }
}

impl DiskState {
    fn check_health(&mut self, request: &Request) -> Result<(), Errno> {
        if self.sickness.eio_percent > 0 && !is_harmless(request) && self.rng.chance(self.sickness.eio_percent) {
            return Err(Errno::EIO);
        }
        if self.sickness.full && needs_space(request) {
            return Err(Errno::ENOSPC);
        }
        Ok(())
    }

    fn now(&mut self) -> Timespec {
        self.clock += 1;
        Timespec::new(self.clock, 0)
    }

    /// Saves the current state as one that a power cut can go back to.
    fn remember(&mut self) {
        if !self.keeps_earlier {
            return;
        }
        if self.earlier.len() == STATES_MAX {
            self.earlier.pop_front();
        }
        self.earlier.push_back(self.tree.clone());
    }

    /// Commits the journal: everything except unsynced file contents is now durable.
    fn commit(&mut self) {
        self.earlier.clear();
    }

    fn lose(&mut self) {
        let at = self.rng.index(self.earlier.len() + 1);
        if let Some(tree) = self.earlier.get(at) {
            self.tree = tree.clone();
        }
        self.earlier.clear();
        let gfids: Vec<Gfid> = self.tree.nodes.keys().copied().collect();
        for gfid in gfids {
            let Some(node) = self.tree.nodes.get(&gfid) else { continue };
            if node.data == node.synced {
                continue;
            }
            let (new, mut data) = (node.data.clone(), node.synced.clone());
            if new.len() > data.len() {
                // Contents reach the platter from the front, size with them.
                let blocks = (new.len() - data.len()).div_ceil(BLOCK_BYTES);
                let kept = self.rng.index(blocks + 1) * BLOCK_BYTES;
                let end = (data.len() + kept).min(new.len());
                data.extend_from_slice(&new[data.len()..end]);
            } else {
                data.truncate(new.len());
            }
            for start in (0..data.len()).step_by(BLOCK_BYTES) {
                let end = (start + BLOCK_BYTES).min(data.len());
                if self.rng.chance(50) {
                    data[start..end].copy_from_slice(&new[start..end]);
                }
            }
            if let Ok(node) = self.tree.get_mut(gfid) {
                node.data.clone_from(&data);
                node.synced = data;
            }
        }
    }
}

/// Whether the request only closes a file, which does not touch the disk and so cannot fail with EIO.
const fn is_harmless(request: &Request) -> bool {
    matches!(request, Request::Release(_) | Request::Releasedir(_) | Request::Flush(_))
}

const fn needs_space(request: &Request) -> bool {
    matches!(
        request,
        Request::Create(_)
            | Request::Mkdir(_)
            | Request::Mknod(_)
            | Request::Symlink(_)
            | Request::Link(_)
            | Request::Write(_)
            | Request::Setxattr(_)
    )
}
