//! Two hosts take turns: a call begins when the other host's has returned, so there is one right answer to each, and a
//! model in memory knows it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use rustix::fs::FlockOperation;

use crate::stress::Chance;

/// How files are held between the calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// Each call opens the file anew.
    OpenEach,
    /// Files stay open, and each call is made under an fcntl(2) lock.
    Fcntl,
    /// Files stay open, and each call is made under a flock(2) lock.
    Flock,
    /// Files stay open, without locks.
    Kept,
}

/// What a file is on any host.
#[derive(Default)]
struct Model {
    data: Vec<u8>,
    mode: u32,
    links: u64,
}

type Shared = Rc<RefCell<Model>>;

struct Turns<'a> {
    roots: [PathBuf; 2],
    mode: Mode,
    chance: &'a mut Chance,
    names: BTreeMap<String, Shared>,
    open: [Vec<(File, Shared)>; 2],
}

/// `steps` calls in a new directory.
pub(crate) fn run(mounts: &[PathBuf; 2], mode: Mode, seed: u64, steps: usize) -> Result<()> {
    let name = format!("{mode:?}-{seed}");
    fs::create_dir(mounts[0].join(&name))?;
    let mut chance = Chance::new(seed);
    let roots = [mounts[0].join(&name), mounts[1].join(&name)];
    let mut turns = Turns { roots, mode, chance: &mut chance, names: BTreeMap::new(), open: [Vec::new(), Vec::new()] };
    for step in 0..steps {
        let host = turns.chance.below(2);
        turns.step(host).with_context(|| format!("{mode:?}, seed {seed}, step {step}, host {host}"))?;
    }
    Ok(())
}

impl Turns<'_> {
    fn step(&mut self, host: usize) -> Result<()> {
        let name = format!("f{}", self.chance.below(3));
        let other = format!("f{}", self.chance.below(3));
        let path = |name: &str| self.roots[host].join(name);
        match self.chance.below(16) {
            0 | 1 => self.open(host, &name),
            2 if self.names.contains_key(&name) => {
                fs::remove_file(path(&name)).context("unlink")?;
                self.lose(&name);
                Ok(())
            }
            3 if self.names.contains_key(&name) && !self.is_same(&name, &other) => {
                fs::rename(path(&name), path(&other)).context("rename")?;
                self.lose(&other);
                if let Some(file) = self.names.remove(&name) {
                    self.names.insert(other, file);
                }
                Ok(())
            }
            4 if self.names.contains_key(&name) && !self.names.contains_key(&other) => {
                fs::hard_link(path(&name), path(&other)).context("link")?;
                let file = Rc::clone(&self.names[&name]);
                file.borrow_mut().links += 1;
                self.names.insert(other, file);
                Ok(())
            }
            5 => {
                let listed = fs::read_dir(&self.roots[host])?
                    .map(|entry| Ok(entry?.file_name().into_string().unwrap_or_default()));
                let mut listed = listed.collect::<Result<Vec<_>>>()?;
                listed.sort();
                ensure!(listed.iter().eq(self.names.keys()), "listed {listed:?}, right is {:?}", self.names.keys());
                Ok(())
            }
            6 => match (fs::metadata(path(&name)), self.names.get(&name)) {
                (Ok(stat), Some(file)) => check(&stat, &file.borrow()).with_context(|| format!("stat {name}")),
                (Err(error), None) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                (found, file) => anyhow::bail!("stat {name}: {found:?}, exists: {}", file.is_some()),
            },
            _ => self.work(host, &name),
        }
    }

    fn is_same(&self, one: &str, two: &str) -> bool {
        matches!((self.names.get(one), self.names.get(two)), (Some(one), Some(two)) if Rc::ptr_eq(one, two))
    }

    /// Removes the name from the model.
    fn lose(&mut self, name: &str) {
        if let Some(file) = self.names.remove(name) {
            file.borrow_mut().links -= 1;
        }
    }

    fn open(&mut self, host: usize, name: &str) -> Result<()> {
        let path = self.roots[host].join(name);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).context("open")?;
        if !self.names.contains_key(name) {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
            self.names
                .insert(name.to_owned(), Rc::new(RefCell::new(Model { mode: 0o644, links: 1, ..Model::default() })));
        }
        let open = &mut self.open[host];
        if open.len() > 3 {
            open.remove(self.chance.below(4));
        }
        open.push((file, Rc::clone(&self.names[name])));
        Ok(())
    }

    /// One operation on the contents or attributes of a file.
    fn work(&mut self, host: usize, name: &str) -> Result<()> {
        let operation = self.chance.below(8);
        let bytes = self.chance.bytes(3000);
        let at = self.chance.below(1 << 20);
        if self.mode == Mode::OpenEach {
            let Some(model) = self.names.get(name) else { return Ok(()) };
            let file = OpenOptions::new().read(true).write(true).open(self.roots[host].join(name)).context("open")?;
            return operate(&file, &mut model.borrow_mut(), operation, &bytes, at);
        }
        if self.open[host].is_empty() {
            return Ok(());
        }
        let which = self.chance.below(self.open[host].len());
        let (file, model) = &self.open[host][which];
        lock(file, self.mode, true)?;
        let mut model = model.borrow_mut();
        let done = operate(file, &mut model, operation, &bytes, at);
        let done = done.with_context(|| format!("a file with {} names", model.links));
        lock(file, self.mode, false)?;
        done
    }
}

fn lock(file: &File, mode: Mode, on: bool) -> Result<()> {
    let operation = if on { FlockOperation::LockExclusive } else { FlockOperation::Unlock };
    match mode {
        Mode::Fcntl => rustix::fs::fcntl_lock(file, operation)?,
        Mode::Flock => rustix::fs::flock(file, operation)?,
        Mode::OpenEach | Mode::Kept => {}
    }
    Ok(())
}

fn operate(file: &File, model: &mut Model, operation: usize, bytes: &[u8], at: usize) -> Result<()> {
    let size = model.data.len();
    match operation {
        0..=2 => {
            let mut read = vec![0; size + 100];
            let count = file.read_at(&mut read, 0).context("read")?;
            let same = read[..count].iter().zip(&model.data).take_while(|(read, right)| read == right).count();
            ensure!(
                count == size && same == size,
                "read {count} bytes, right are {size}; they differ from byte {same} on"
            );
        }
        3 => check(&file.metadata()?, model).context("fstat")?,
        4 => {
            let end = file.metadata()?.len();
            ensure!(end == size as u64, "append at {end}, right is {size}");
            file.write_all_at(bytes, end).context("append")?;
            model.data.extend_from_slice(bytes);
        }
        5 if size > 0 => {
            let at = at % size;
            file.write_all_at(bytes, at as u64).context("write")?;
            model.data.resize(size.max(at + bytes.len()), 0);
            model.data[at..at + bytes.len()].copy_from_slice(bytes);
        }
        6 => {
            file.set_len((at % (size + 1)) as u64).context("truncate")?;
            model.data.truncate(at % (size + 1));
        }
        _ => {
            model.mode = [0o600, 0o640, 0o644][at % 3];
            file.set_permissions(fs::Permissions::from_mode(model.mode)).context("chmod")?;
        }
    }
    Ok(())
}

fn check(stat: &fs::Metadata, model: &Model) -> Result<()> {
    let told = (stat.len(), stat.mode() & 0o7777, stat.nlink());
    let right = (model.data.len() as u64, model.mode, model.links);
    ensure!(told == right, "size, mode and names are {told:?}, right is {right:?}");
    Ok(())
}
