//! Makes a folder of a volume equal to one of a snapshot, by the calls that an application would make.
//!
//! It goes down from the folder, one level at a time. What is in the way of a name is set aside, and removed at the end, so
//! that a file or directory which was only moved gets its name back and is not copied. A restore that has ended
//! half-way can be run again. A mirror's [`Transfer`] is a restore from another site's snapshot, which keeps all gfids.
//!
//! ```text
//! guide    which names differ, and which inodes can be taken back (no I/O)
//! patches  which pages of a file differ (no I/O)
//! tree     the calls on a graph
//! source   the questions to the snapshot
//! inodes   makes a new inode, and gives one its contents and attributes
//! ```

mod guide;
mod inodes;
mod patches;
pub mod source;
mod tree;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mortar_api::snapshot::CopyProgress;
use mortar_logic::snapshot::diff::{VolumeDiff, escaped};
use mortar_types::{Errno, Gfid, Iatt};
use mortar_volume::graph::Graph;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

pub use guide::Divergence;
use guide::Guide;
use inodes::{BYTES_AT_ONCE, Copier};
use source::{Source, SourceTree};
use tree::{Name, Tree};

/// How many names are worked on at the same time.
const AT_ONCE: usize = 32;
/// The same for a snapshot at another site, where each name takes two or three round trips.
const AT_ONCE_FROM_AFAR: usize = 256;
/// How many names are cleared before any of them is brought back. The two steps never overlap, because both move directories.
const NAMES_IN_TURN: usize = 1024;
/// Begins the name of what is set aside.
const ASIDE_PREFIX: &str = ".mortar-restore-";

/// One restore or clone.
pub struct Restore {
    pub snapshot: Graph,
    pub volume: Graph,
    /// The path in the snapshot, and the one in the volume. Their parts are no `.` or `..`.
    pub from: String,
    pub to: String,
    /// What differs between the snapshot and the volume, if both are of one volume and the paths are equal. A path that the
    /// snapshot lacks is then removed.
    pub diff: Option<VolumeDiff>,
    pub progress: Arc<Mutex<CopyProgress>>,
}

/// Makes a whole volume equal to a snapshot of another site.
pub struct Transfer {
    pub snapshot: Arc<dyn Source>,
    pub volume: Graph,
    /// `None`: the two have no known moment in common, and everything is compared.
    pub divergence: Option<Divergence>,
    pub progress: Arc<Mutex<CopyProgress>>,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the snapshot has no {0}")]
    Missing(String),
    #[error("{0} is a directory in the snapshot, and none in the volume. Move it away first.")]
    InTheWay(String),
    #[error("{path}: {}", errno.text())]
    At { path: String, errno: Errno },
}

/// A directory of the snapshot, and the one in the volume that is to equal it.
struct DirPair {
    old: Iatt,
    new: Gfid,
    path: Vec<u8>,
}

/// The names at one depth that may differ.
type Level = Vec<(Arc<DirPair>, Bytes)>;

/// A name in a [`DirPair`], with what it leads to on each side.
struct Errand {
    dir: Arc<DirPair>,
    name: Bytes,
    wanted: Option<Iatt>,
    /// `None` also when what was there is gone.
    kept: Option<Iatt>,
}

struct Restorer<'a> {
    copier: Copier<'a>,
    guide: Guide<'a>,
    at_once: usize,
    /// The volume may have any inode of the snapshot under another name, and no guide says where.
    must_search: bool,
    /// Held while a directory that was searched for is moved.
    moving: tokio::sync::Mutex<()>,
    /// What is removed at the end, with its path.
    aside: Mutex<Vec<(Name, Vec<u8>)>>,
    /// For each file with several names that is done, its inode in the volume.
    linked: Mutex<HashMap<Gfid, Arc<OnceCell<Gfid>>>>,
}

fn at(path: &[u8]) -> impl Fn(Errno) -> RestoreError {
    move |errno| RestoreError::At { path: escaped(if path.is_empty() { b"/" } else { path }), errno }
}

fn below(dir: &[u8], name: &[u8]) -> Vec<u8> {
    [dir, b"/", name].concat()
}

async fn all<T, E>(work: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    in_parallel(AT_ONCE, work).await
}

/// Runs the futures, and returns their results in any order. After a failure no more are begun, and those under way end.
async fn in_parallel<T, E>(at_once: usize, work: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    let (mut left, mut running, mut results) = (work.into_iter(), FuturesUnordered::new(), Ok(Vec::new()));
    running.extend(left.by_ref().take(at_once));
    while let Some(result) = running.next().await {
        results = results.and_then(|mut done: Vec<T>| result.map(|it| done.push(it)).map(|()| done));
        running.extend(left.next().filter(|_| results.is_ok()));
    }
    results
}

impl Restore {
    /// Succeeds when the result is on the disks.
    pub fn run(self) -> BoxFuture<'static, Result<(), RestoreError>> {
        Box::pin(async move {
            let (old, new, room) = (SourceTree(&self.snapshot), Tree::of(&self.volume), &Semaphore::new(BYTES_AT_ONCE));
            let divergence = self.diff.map(|of_volume| Divergence { of_volume, ..Divergence::default() });
            let guide = Guide::of(divergence.as_ref(), self.to.trim_end_matches('/').as_bytes());
            let copier = Copier { old, new, progress: &self.progress, room, keeps_gfids: false };
            let restored = match Restorer::new(copier, guide).run(&self.from, &self.to).await {
                Err(RestoreError::Missing(_)) if divergence.is_some() => remove(&self.volume, &self.to).await,
                restored => restored,
            };
            self.volume.leave().await;
            restored?;
            new.sync().await.map_err(at(self.to.as_bytes()))
        })
    }
}

impl Transfer {
    /// Succeeds when the result is on the disks.
    pub fn run(self) -> BoxFuture<'static, Result<(), RestoreError>> {
        Box::pin(async move {
            let (old, new, room) =
                (SourceTree(&*self.snapshot), Tree::of(&self.volume), &Semaphore::new(BYTES_AT_ONCE));
            let copier = Copier { old, new, progress: &self.progress, room, keeps_gfids: true };
            let transferring = async {
                // A file that comes back under its gfid must not find the shards that it had when it was removed.
                self.volume.sweep_shards().await.map_err(at(b"/"))?;
                let must_search = self.divergence.is_none() && !is_empty(&self.volume).await?;
                let restorer = Restorer::new(copier, Guide::of(self.divergence.as_ref(), b""));
                Restorer { at_once: AT_ONCE_FROM_AFAR, must_search, ..restorer }.run("/", "/").await
            };
            let transferred = transferring.await;
            self.volume.leave().await;
            transferred?;
            new.sync().await.map_err(at(b"/"))
        })
    }
}

/// # Errors
/// Its root cannot be listed.
pub async fn is_empty(volume: &Graph) -> Result<bool, RestoreError> {
    let tree = Tree::of(volume);
    let listing = async { tree.list(tree.root().await?.gfid).await };
    Ok(listing.await.map_err(at(b"/"))?.is_empty())
}

/// Whether the snapshot has this path, and the volume can get it.
///
/// # Errors
/// Why not, or one of them cannot be read.
pub async fn check_path(snapshot: &Graph, volume: &Graph, path: &str) -> Result<(), RestoreError> {
    let (new, way) = (Tree::of(volume), find(SourceTree(snapshot), path).await?);
    let (mut dir, mut reached) = (new.root().await.map_err(at(b"/"))?.gfid, Vec::new());
    for (name, _) in names(path).into_iter().zip(&way[1..]).filter(|(_, old)| old.is_dir()) {
        reached = below(&reached, &name);
        match new.find(&(dir, name)).await.map_err(at(&reached))? {
            Some(there) if there.is_dir() => dir = there.gfid,
            Some(_) => return Err(RestoreError::InTheWay(escaped(&reached))),
            None => break,
        }
    }
    Ok(())
}

async fn remove(volume: &Graph, path: &str) -> Result<(), RestoreError> {
    let way = match find(SourceTree(volume), path).await {
        Err(RestoreError::Missing(_)) => return Ok(()),
        way => way?,
    };
    let Some((dir, name)) = way.iter().nth_back(1).zip(names(path).pop()) else { return Ok(()) };
    Tree::of(volume).remove_all((dir.gfid, name)).await.map_err(at(path.as_bytes()))
}

/// The inodes from the root down to `path`.
async fn find(old: SourceTree<'_>, path: &str) -> Result<Vec<Iatt>, RestoreError> {
    let mut way = vec![old.root().await.map_err(at(b"/"))?];
    for name in names(path) {
        let dir = way[way.len() - 1];
        let found = if dir.is_dir() { old.find(&(dir.gfid, name)).await.map_err(at(path.as_bytes()))? } else { None };
        way.push(found.ok_or_else(|| RestoreError::Missing(path.to_owned()))?);
    }
    Ok(way)
}

fn names(path: &str) -> Vec<Bytes> {
    path.split('/').filter(|name| !name.is_empty()).map(|name| Bytes::from(name.to_owned())).collect()
}

impl<'a> Restorer<'a> {
    fn new(copier: Copier<'a>, guide: Guide<'a>) -> Self {
        let (moving, aside, linked) = Default::default();
        Self { copier, guide, at_once: AT_ONCE, must_search: false, moving, aside, linked }
    }

    async fn run(&self, from: &str, to: &str) -> Result<(), RestoreError> {
        let (mut visited, mut level) = self.begin(from, to).await?;
        while !level.is_empty() {
            self.copier.progress.lock().names_left += level.len() as u64;
            let mut dirs = Vec::new();
            for names in level.chunks(NAMES_IN_TURN) {
                let errands =
                    in_parallel(self.at_once, names.iter().map(|(dir, name)| self.clear(dir, name)).collect()).await?;
                let brought = in_parallel(self.at_once, errands.into_iter().map(|errand| self.bring(errand)).collect());
                dirs.extend(brought.await?.into_iter().flatten());
            }
            level.clear();
            for some in dirs.chunks(NAMES_IN_TURN) {
                level.extend(
                    in_parallel(self.at_once, some.iter().map(|dir| self.names_of(dir)).collect()).await?.concat(),
                );
            }
            visited.extend(dirs);
        }
        let aside = std::mem::take(&mut *self.aside.lock());
        let remove =
            |(name, path): (Name, Vec<u8>)| async move { self.copier.new.remove_all(name).await.map_err(at(&path)) };
        all(aside.into_iter().map(remove).collect()).await?;
        // Last, because every change of a name moves the time of its directory.
        for some in visited.chunks(NAMES_IN_TURN) {
            in_parallel(self.at_once, some.iter().map(|dir| self.finish(dir)).collect()).await?;
        }
        Ok(())
    }

    /// Makes the directories above the path that the volume lacks. Returns those that are to get their attributes,
    /// and the first names.
    async fn begin(&self, from: &str, to: &str) -> Result<(Vec<Arc<DirPair>>, Level), RestoreError> {
        let (Copier { old, new, .. }, mut to_names) = (self.copier, names(to));
        let (mut way, mut made) = (find(old, from).await?, Vec::new());
        let file = way.pop_if(|last| !last.is_dir()).and_then(|_| to_names.pop());
        let mut dir =
            Arc::new(DirPair { old: way[0], new: new.root().await.map_err(at(b"/"))?.gfid, path: Vec::new() });
        let count = to_names.len();
        for (depth, name) in (1..).zip(to_names) {
            let (path, place) = (below(&dir.path, &name), (dir.new, name));
            let old = way[(way.len() - 1 + depth).saturating_sub(count)];
            let there = new.find(&place).await.map_err(at(&path))?;
            let gfid = match there {
                Some(there) if there.is_dir() => there.gfid,
                Some(_) => return Err(at(&path)(Errno::ENOTDIR)),
                None => self.copier.make(&old, &place).await.map_err(at(&path))?,
            };
            dir = Arc::new(DirPair { old, new: gfid, path });
            made.extend(there.is_none().then(|| Arc::clone(&dir)));
        }
        if let Some(name) = file {
            return Ok((made, vec![(dir, name)]));
        }
        let dir = Arc::new(DirPair { old: way[way.len() - 1], new: dir.new, path: dir.path.clone() });
        made.retain(|other| other.new != dir.new);
        made.push(Arc::clone(&dir));
        Ok((made, self.names_of(&dir).await?))
    }

    /// The names that may differ.
    async fn names_of(&self, dir: &Arc<DirPair>) -> Result<Level, RestoreError> {
        let names: BTreeSet<Bytes> = if let Some(names) = self.guide.names(dir.new).filter(|_| dir.old.gfid == dir.new)
        {
            names
        } else {
            let listed = futures::try_join!(self.copier.old.list(dir.old.gfid), self.copier.new.list(dir.new));
            <[_; 2]>::from(listed.map_err(at(&dir.path))?).into_iter().flatten().collect()
        };
        Ok(names.into_iter().map(|name| (Arc::clone(dir), name)).collect())
    }

    /// Frees a name, unless it leads to what is wanted.
    async fn clear(&self, dir: &Arc<DirPair>, name: &Bytes) -> Result<Errand, RestoreError> {
        let (Copier { old, new, .. }, path) = (self.copier, below(&dir.path, name));
        let (former, place) = ((dir.old.gfid, name.clone()), (dir.new, name.clone()));
        let (wanted, there) = futures::try_join!(old.find(&former), new.find(&place)).map_err(at(&path))?;
        let is_needed = |inode: &Iatt| self.guide.place(inode.gfid).is_some();
        let serves = |there: &Iatt, wanted: &Iatt| {
            let stands_in = there.is_dir() && wanted.is_dir() && !is_needed(there) && !is_needed(wanted);
            there.gfid == wanted.gfid || stands_in && !self.copier.keeps_gfids
        };
        let kept = there.filter(|there| wanted.is_some_and(|wanted| serves(there, &wanted)));
        match there.filter(|_| kept.is_none()) {
            // A transfer removes nothing before its end. A snapshot keeps the room anyway, and to undo it would take more.
            Some(_) if self.copier.keeps_gfids && wanted.is_none() => self.aside.lock().push((place, path)),
            Some(there) if there.is_dir() || is_needed(&there) || self.copier.keeps_gfids => {
                let aside = (dir.new, Bytes::from(format!("{ASIDE_PREFIX}{}", Gfid::random())));
                new.rename(&place, &aside).await.map_err(at(&path))?;
                self.guide.moved(there.gfid, aside.clone());
                self.aside.lock().push((aside, path));
            }
            Some(_) => new.remove(place, false).await.map_err(at(&path))?,
            None => {}
        }
        Ok(Errand { dir: Arc::clone(dir), name: name.clone(), wanted, kept })
    }

    /// Gives a name what is wanted. Returns a directory, whose names come next.
    async fn bring(&self, Errand { dir, name, wanted, kept }: Errand) -> Result<Option<Arc<DirPair>>, RestoreError> {
        let (path, place) = (below(&dir.path, &name), (dir.new, name));
        let brought = match wanted {
            Some(old) if old.is_dir() => {
                let new = self.bring_dir(&old, kept, &place).await.map_err(at(&path))?;
                Some(Arc::new(DirPair { old, new, path }))
            }
            Some(old) => self.bring_file(&old, kept.is_some(), &place).await.map(|()| None).map_err(at(&path))?,
            None => None,
        };
        let mut progress = self.copier.progress.lock();
        (progress.names, progress.names_left) = (progress.names + 1, progress.names_left - 1);
        Ok(brought)
    }

    async fn bring_dir(&self, old: &Iatt, kept: Option<Iatt>, place: &Name) -> Result<Gfid, Errno> {
        if let Some(kept) = kept {
            return Ok(kept.gfid);
        }
        let (new, known) = (self.copier.new, self.guide.place(old.gfid));
        // An application may have moved it since the guide was made.
        if let Some(now) = &known
            && new.find(now).await?.is_some_and(|there| there.gfid == old.gfid)
        {
            return new.rename(now, place).await.map(|()| old.gfid);
        }
        if (self.must_search || self.copier.keeps_gfids && known.is_some()) && new.has(old.gfid).await? {
            let _alone = self.moving.lock().await;
            return new.rename(&new.name_of(old.gfid).await?, place).await.map(|()| old.gfid);
        }
        self.copier.make(old, place).await
    }

    /// Also for symbolic links and special files.
    async fn bring_file(&self, old: &Iatt, is_kept: bool, place: &Name) -> Result<(), Errno> {
        let (new, is_first) = (self.copier.new, AtomicBool::new(false));
        let first = || async {
            is_first.store(true, Ordering::Relaxed);
            match is_kept || self.link_back(old, place).await? {
                true => self.copier.mend(old, self.guide.differing(old.gfid)).await.map(|()| old.gfid),
                false => self.copier.make(old, place).await,
            }
        };
        if old.nlink == 1 {
            return first().await.map(drop);
        }
        let once = Arc::clone(self.linked.lock().entry(old.gfid).or_default());
        let gfid = *once.get_or_try_init(first).await?;
        match (is_first.into_inner(), is_kept) {
            (false, false) => new.link(gfid, place).await,
            // Another name has got a copy, because the file could not be linked there.
            (false, true) if gfid != old.gfid => self.copier.mend(old, self.guide.differing(old.gfid)).await,
            _ => Ok(()),
        }
    }

    /// Gives the name to the volume's own inode. False if that is gone, or if a copy must do.
    async fn link_back(&self, old: &Iatt, place: &Name) -> Result<bool, Errno> {
        let new = self.copier.new;
        if self.guide.place(old.gfid).is_none() && !(self.must_search && new.has(old.gfid).await?) {
            return Ok(false);
        }
        match new.link(old.gfid, place).await {
            // After ENOSPC a brick with room may have made the link.
            Err(errno) if errno == Errno::ENOSPC || self.copier.keeps_gfids => Err(errno),
            linked => Ok(linked.is_ok()),
        }
    }

    async fn finish(&self, dir: &DirPair) -> Result<(), RestoreError> {
        self.copier.set_attributes(&dir.old, dir.new).await.map_err(at(&dir.path))
    }
}
