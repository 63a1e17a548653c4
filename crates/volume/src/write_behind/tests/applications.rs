//! Random applications see the same with and without early answers.

use std::collections::HashMap;

use proptest::prelude::*;

use super::*;

/// One step of an application, on few names.
#[derive(Clone, Debug)]
enum Step {
    Create(usize, usize, bool),
    Mkdir(usize, usize),
    Write(usize, u64, u8),
    Append(usize, u8),
    Chmod(usize, u32),
    Touch(usize, i64),
    Close(usize),
    Fsync(usize),
    /// Opens a file for reading, and closes it again.
    Peek(usize),
    Link(usize, (usize, usize)),
    Rename((usize, usize), (usize, usize)),
    Unlink(usize, usize),
    Rmdir(usize, usize),
    Look(usize, usize),
    Sync,
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn step() -> impl Strategy<Value = Step> {
    // Mostly the first directory and the newest file, so that changes meet in batches.
    let place = || (prop_oneof![3 => Just(0), 1 => 0..3_usize], 0..NAMES.len());
    let file = || prop_oneof![3 => Just(0), 1 => 0..8_usize];
    prop_oneof![
        4 => (place(), any::<bool>()).prop_map(|((at, name), private)| Step::Create(at, name, private)),
        1 => place().prop_map(|(at, name)| Step::Mkdir(at, name)),
        4 => (file(), 0..3_u64, 1..200_u8).prop_map(|(file, at, bytes)| Step::Write(file, at * 100, bytes)),
        1 => (file(), 1..200_u8).prop_map(|(file, bytes)| Step::Append(file, bytes)),
        2 => (file(), prop_oneof![Just(0o600), Just(0o644), 0..0o1000_u32]).prop_map(|(file, mode)| Step::Chmod(file, mode)),
        2 => (file(), 0..1000_i64).prop_map(|(file, time)| Step::Touch(file, time)),
        3 => file().prop_map(Step::Close),
        1 => file().prop_map(Step::Fsync),
        1 => file().prop_map(Step::Peek),
        2 => (file(), place()).prop_map(|(file, new)| Step::Link(file, new)),
        3 => (place(), place()).prop_map(|(old, new)| Step::Rename(old, new)),
        5 => place().prop_map(|(at, name)| Step::Unlink(at, name)),
        1 => place().prop_map(|(at, name)| Step::Rmdir(at, name)),
        2 => place().prop_map(|(at, name)| Step::Look(at, name)),
        1 => Just(Step::Sync),
    ]
}

/// Mode, links and size: the attributes that are the same on every volume.
type Seen = (u32, u32, u64);

const fn seen(stat: &Iatt) -> Option<Seen> {
    Some((stat.mode, stat.nlink, if stat.is_dir() { 0 } else { stat.size }))
}

/// An application and its kernel. Like a kernel, it sends no change that it knows to be impossible.
struct Application {
    volume: Arc<dyn Fops>,
    directories: Vec<Gfid>,
    /// The newest first. A closed file has no fd.
    files: Vec<(Gfid, Option<Fd>)>,
    names: HashMap<(Gfid, Bytes), (Gfid, bool)>,
}

impl Application {
    fn new(volume: Arc<dyn Fops>) -> Self {
        Self { volume, directories: vec![Gfid::ROOT], files: Vec::new(), names: HashMap::new() }
    }

    fn place(&self, at: usize, name: usize) -> (Gfid, Bytes) {
        (self.directories[at % self.directories.len()], Bytes::from_static(NAMES[name].as_bytes()))
    }

    /// One of the files, if it has a name.
    fn named(&self, file: usize) -> Option<Gfid> {
        let (gfid, _) = self.files.get(file.checked_rem(self.files.len())?)?;
        self.names.values().any(|(named, _)| named == gfid).then_some(*gfid)
    }

    async fn set(&self, file: usize, stat: Iatt, valid: i32) -> Outcome<Option<Seen>> {
        let Some(gfid) = self.named(file) else { return Ok(None) };
        Ok(seen(&self.volume.fop(&ctx(), Setattr { gfid, stat, valid, xdata: None }).await?.post))
    }

    /// Runs a step, and returns what the application sees.
    async fn step(&mut self, step: &Step) -> Outcome<Option<Seen>> {
        let ctx = ctx();
        match *step {
            Step::Create(at, name, private) => {
                let (parent, name) = self.place(at, name);
                if self.names.contains_key(&(parent, name.clone())) {
                    return Ok(None);
                }
                let (mode, flags) = (if private { 0o600 } else { 0o666 }, O_RDWR | O_CREAT);
                let request = Create {
                    parent,
                    flags,
                    mode,
                    umask: 0o22,
                    name: name.clone(),
                    along: Along::NOTHING,
                    xdata: fresh(),
                };
                let reply = self.volume.fop(&ctx, request).await?;
                self.names.insert((parent, name), (reply.stat.gfid, false));
                self.files.insert(0, (reply.stat.gfid, Some(reply.fd)));
                Ok(seen(&reply.stat))
            }
            Step::Mkdir(at, name) => {
                let (parent, name) = self.place(at, name);
                if self.names.contains_key(&(parent, name.clone())) {
                    return Ok(None);
                }
                let request = Mkdir { parent, mode: 0o777, umask: 0o22, name: name.clone(), xdata: fresh() };
                let reply = self.volume.fop(&ctx, request).await?;
                self.names.insert((parent, name), (reply.stat.gfid, true));
                self.directories.push(reply.stat.gfid);
                Ok(seen(&reply.stat))
            }
            Step::Write(file, offset, bytes) if !self.files.is_empty() => {
                let (gfid, Some(fd)) = self.files[file % self.files.len()] else { return Ok(None) };
                let data = Bytes::from(vec![bytes; bytes.into()]);
                let reply = self.volume.fop(&ctx, Write::new(gfid, fd, offset, data)).await?;
                Ok(Some((reply.written, 0, 0)))
            }
            Step::Append(file, bytes) if !self.files.is_empty() => {
                let Some(gfid) = self.named(file) else { return Ok(None) };
                let reply = self.volume.fop(&ctx, Stat { gfid, xdata: None }).await?;
                let fd = self.volume.fop(&ctx, Open { gfid, flags: O_RDWR, xdata: None }).await?.fd;
                let (offset, data) = (reply.stat.size, Bytes::from(vec![bytes; bytes.into()]));
                let read = Read { gfid, fd, offset: 0, size: 4096, flags: 0, xdata: None };
                assert_eq!(self.volume.fop(&ctx, read).await?.data.len() as u64, offset);
                self.volume.fop(&ctx, Write::new(gfid, fd, offset, data)).await?;
                self.volume.fop(&ctx, Release { gfid, fd, xdata: None }).await?;
                Ok(seen(&reply.stat))
            }
            Step::Chmod(file, mode) => self.set(file, Iatt { mode, ..Iatt::default() }, setattr_valid::MODE).await,
            Step::Touch(file, time) => {
                self.set(file, Iatt { mtime: Timespec::new(time, 0), ..Iatt::default() }, setattr_valid::MTIME).await
            }
            Step::Close(file) if !self.files.is_empty() => {
                let at = file % self.files.len();
                let (gfid, Some(fd)) = (self.files[at].0, self.files[at].1.take()) else { return Ok(None) };
                self.volume.fop(&ctx, Release { gfid, fd, xdata: None }).await.map(|_| None)
            }
            Step::Fsync(file) if !self.files.is_empty() => {
                let (gfid, Some(fd)) = self.files[file % self.files.len()] else { return Ok(None) };
                self.volume.fop(&ctx, Fsync { gfid, fd, datasync: 0, xdata: None }).await.map(|_| None)
            }
            Step::Peek(file) => {
                let Some(gfid) = self.named(file) else { return Ok(None) };
                let fd = self.volume.fop(&ctx, Open { gfid, flags: 0, xdata: None }).await?.fd;
                self.volume.fop(&ctx, Release { gfid, fd, xdata: None }).await.map(|_| None)
            }
            Step::Link(file, new) => {
                let new = self.place(new.0, new.1);
                let Some(gfid) = self.named(file).filter(|_| !self.names.contains_key(&new)) else { return Ok(None) };
                let request = Link { gfid, new_parent: new.0, new_name: new.1.clone(), xdata: None };
                let reply = self.volume.fop(&ctx, request).await?;
                self.names.insert(new, (gfid, false));
                Ok(seen(&reply.stat))
            }
            Step::Rename(old, new) => {
                let (old, new) = (self.place(old.0, old.1), self.place(new.0, new.1));
                let is_file = |place| self.names.get(place).map(|(_, is_directory)| !is_directory);
                if self.names.get(&old) == self.names.get(&new)
                    || is_file(&old) != Some(true)
                    || is_file(&new) == Some(false)
                {
                    return Ok(None);
                }
                let request = Rename {
                    old_parent: old.0,
                    new_parent: new.0,
                    old_name: old.1.clone(),
                    new_name: new.1.clone(),
                    xdata: None,
                };
                self.volume.fop(&ctx, request).await?;
                let moved = self.names.remove(&old).unwrap();
                self.names.insert(new, moved);
                Ok(None)
            }
            Step::Unlink(at, name) => {
                let (parent, name) = self.place(at, name);
                if self.names.get(&(parent, name.clone())).is_none_or(|(_, is_directory)| *is_directory) {
                    return Ok(None);
                }
                self.volume.fop(&ctx, Unlink { parent, name: name.clone(), flags: 0, xdata: None }).await?;
                self.names.remove(&(parent, name));
                Ok(None)
            }
            Step::Rmdir(at, name) => {
                let (parent, name) = self.place(at, name);
                let Some((gfid, true)) = self.names.get(&(parent, name.clone())).copied() else { return Ok(None) };
                self.volume.fop(&ctx, Rmdir { parent, flags: 0, name: name.clone(), xdata: None }).await?;
                self.names.remove(&(parent, name));
                self.directories.retain(|known| *known != gfid);
                Ok(None)
            }
            Step::Look(at, name) => {
                let (parent, name) = self.place(at, name);
                let request = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
                Ok(seen(&self.volume.fop(&ctx, request).await?.stat))
            }
            Step::Sync => {
                let request = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
                let _ = self.volume.fop(&ctx, request).await;
                Ok(None)
            }
            Step::Write(..) | Step::Append(..) | Step::Close(_) | Step::Fsync(_) => Ok(None),
        }
    }

    /// Everything below the root.
    async fn tree(&self) -> Vec<(Vec<usize>, u32, u64, Bytes)> {
        let (mut tree, mut left) = (Vec::new(), vec![(Gfid::ROOT, Vec::new())]);
        while let Some((parent, path)) = left.pop() {
            for (at, name) in NAMES.iter().enumerate() {
                let name = Bytes::from_static(name.as_bytes());
                let request = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
                let Ok(reply) = self.volume.fop(&ctx(), request).await else { continue };
                let (stat, path) = (reply.stat, [&path[..], &[at]].concat());
                if stat.is_dir() {
                    left.push((stat.gfid, path.clone()));
                    tree.push((path, stat.mode, 0, Bytes::new()));
                    continue;
                }
                let gfid = stat.gfid;
                let fd = self.volume.fop(&ctx(), Open { gfid, flags: 0, xdata: None }).await.unwrap().fd;
                let read = Read { gfid, fd, offset: 0, size: 4096, flags: 0, xdata: None };
                let data = self.volume.fop(&ctx(), read).await.unwrap().data;
                tree.push((path, stat.mode, stat.size, data));
            }
        }
        tree
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Early answers change neither what an application sees nor the resulting tree, and their attributes are right.
    #[test]
    fn answers_are_those_of_the_brick(steps in prop::collection::vec(step(), 1..120), is_alone: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (early, late) = (Setting::new(), Setting::new());
            *early.slow.sole.lock() = if is_alone { Exclusivity::Everywhere } else { Exclusivity::Claimed };
            *late.slow.sole.lock() = Exclusivity::Nowhere;
            let mut one = Application::new(Arc::clone(&early.layer));
            let mut other = Application::new(Arc::clone(&late.layer));
            // The first directory is one that the client has made, so it knows all names there.
            for application in [&mut one, &mut other] {
                application.step(&Step::Mkdir(0, 0)).await.unwrap();
                application.directories.reverse();
            }
            for step in &steps {
                prop_assert_eq!(one.step(step).await, other.step(step).await, "{:?}", step);
            }
            early.behind.all_done().await;
            prop_assert!(early.behind.core.state.lock().failures.is_empty());
            for (gfid, _) in one.names.values() {
                let stat = async |volume: &dyn Fops| {
                    let stat = volume.fop(&ctx(), Stat { gfid: *gfid, xdata: None }).await.unwrap().stat;
                    (seen(&stat), stat.atime, stat.mtime, stat.ctime)
                };
                prop_assert_eq!(stat(&*early.layer).await, stat(&*early.slow).await);
            }
            prop_assert_eq!(one.tree().await, other.tree().await);
            Ok(())
        })?;
    }
}
