//! Brings new small files to stale children, each with its name, content and attributes in one message, instead of an empty file that is
//! healed afterwards.
//!
//! ```text
//!  directory locked:     sources     lock the file, look at attributes, xattrs, marks and content
//!                        sinks       names, contents, attributes of all
//!  directory unlocked:   sinks       sync
//!                        sources     marks, synced; unlock
//! ```
//! This is done only when the sources accuse the sinks of lacking both content and attributes, as they do from a file's
//! creation on. An index therefore lists whatever a crash leaves on a sink, even half a file. The syncs run outside the
//! directory's lock, for which clients wait.

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::replicate::changelog::Slot;
use mortar_types::fop::{Mknod, Write, setattr_valid};
use mortar_types::{ChildSet, Dict, Fd, FileType, Gfid, Iatt, Request, SubvolId, Value, keys};
use mortar_wire::fop::Sequence;

use super::BYTES_MAX;
use super::messages::{Copied, FILES_MAX, File, sync, take_back};
use super::plan::{Marks, content_of};
use crate::lock::Lock;
use crate::look::{CopyState, CopyStates};
use crate::set::Session;
use crate::{Healable as _, Healed};

/// A name that sinks lack, and the file that it leads to on `from`.
pub(crate) struct NewFile<'a> {
    pub(crate) dir: Gfid,
    pub(crate) name: &'a Bytes,
    pub(crate) from: SubvolId,
    pub(crate) stat: Iatt,
    pub(crate) sinks: ChildSet,
}

/// A file that the sinks have got. Must be passed to [`settle`]: until then its sources are locked.
pub(crate) struct LockedNewFile {
    pub(crate) gfid: Gfid,
    locks: [Lock; 3],
    marks: Marks,
    sinks: ChildSet,
    bytes: u64,
}

/// Locks a file on its sources, and returns the requests that make it on each sink. `None`: it is not plain, and nothing was done.
pub(crate) async fn prepare(
    session: &Session<'_>,
    new: NewFile<'_>,
) -> Option<(LockedNewFile, Vec<(SubvolId, Vec<Request>)>)> {
    // All children must be up: an absent one is accused of missing the file, and the new copies would lack that accusation.
    let is_plain = session.is_complete()
        && new.stat.file_type() == Some(FileType::Regular)
        && new.stat.nlink == 1
        && new.stat.size <= BYTES_MAX
        && !session.set.is_arbiter(new.from);
    if !is_plain {
        return None;
    }
    let (gfid, sinks) = (new.stat.gfid, new.sinks);
    let locks = session.file_locks(gfid);
    let file = File { session, gfid, locks: &locks };
    let sources = session.set.all().minus(sinks);
    let looks = file.lock_and_look(sources).await;
    let Some((look, content)) = copy(session, &looks, &new, sources) else {
        file.unlock().await;
        return None;
    };
    let with_content = sinks.filter(|sink| !session.set.is_arbiter(sink));
    let requests = sinks.iter().map(|sink| {
        let content = with_content.contains(sink).then_some(&content);
        (sink, make(&file, &new, look, content))
    });
    let requests = requests.collect();
    let (bytes, marks) = (content.len() as u64 * with_content.len() as u64, Marks::new(session, &looks));
    Some((LockedNewFile { gfid, locks, marks, sinks, bytes }, requests))
}

/// The good copy and its content, if all sources are like it, accuse the sinks of missing all of it, and accuse no other copy.
fn copy<'l>(
    session: &Session<'_>,
    looks: &'l CopyStates,
    new: &NewFile<'_>,
    sources: ChildSet,
) -> Option<(&'l CopyState, Bytes)> {
    let look = looks.get(new.from)?;
    let attributes = look.attributes();
    let is_like = |source| {
        let other = looks.get(source)?;
        let is_as_long = other.stat.size == look.stat.size || session.set.is_arbiter(source);
        (is_as_long && other.attributes().is_like(&attributes)).then_some(())
    };
    sources.iter().map(is_like).collect::<Option<()>>()?;
    let accuse = [Slot::Data, Slot::Metadata].iter().all(|slot| {
        let matrix = looks.matrix(*slot);
        sources.iter().all(|source| {
            let rightly = |child| (matrix.count(source, child) > 0) == new.sinks.contains(child);
            matrix.dirty(source) == 0 && session.set.all().iter().all(rightly)
        })
    });
    if !accuse || !attributes.xattrs.is_empty() || look.stat.nlink != 1 {
        return None;
    }
    Some((look, content_of(look)?))
}

fn make(file: &File<'_>, new: &NewFile<'_>, look: &CopyState, content: Option<&Bytes>) -> Vec<Request> {
    let (gfid, parent, name, mode) = (look.stat.gfid, new.dir, new.name.clone(), look.stat.mode);
    // Not an internal fop: the brick would then link an existing file of this gfid instead of failing.
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
    let mut requests: Vec<Request> = vec![Mknod { parent, dev: 0, mode, umask: 0, name, xdata }.into()];
    if let Some(data) = content.filter(|content| !content.is_empty()).cloned() {
        requests.push(Write::new(gfid, Fd::ANONYMOUS, 0, data).into());
    }
    let owner_and_mode = setattr_valid::UID | setattr_valid::GID | setattr_valid::MODE;
    requests.push(file.times_and(look, owner_and_mode).into());
    // The brick keeps no times of the inode yet, and begins with these.
    requests.extend(file.kept_times(look).map(Request::from));
    requests
}

impl LockedNewFile {
    /// Releases the locks. Whatever a sink has of the file is left to the general heal.
    pub(crate) async fn give_up(&self, session: &Session<'_>) {
        File { session, gfid: self.gfid, locks: &self.locks }.unlock().await;
    }
}

/// Brings files to the sinks' disks and then takes their marks back. Where that fails, the marks stay and show what is left to do, and
/// the file is healed like others.
pub(crate) async fn settle(session: &Session<'_>, brought: &[LockedNewFile]) -> Healed {
    let mut healed = Healed::default();
    for settled in join_all(brought.chunks(FILES_MAX).map(|files| settle_together(session, files))).await {
        healed.add(settled);
    }
    healed
}

async fn settle_together(session: &Session<'_>, files: &[LockedNewFile]) -> Healed {
    let all = session.set.all();
    let syncs = all.iter().map(async |sink| {
        let new = files.iter().filter(|file| file.sinks.contains(sink));
        let gfids: Vec<Gfid> = new.map(|file| file.gfid).collect();
        sync(session, sink, &gfids, Sequence::default()).await
    });
    let synced = join_all(syncs).await.into_iter().all(|synced| synced);
    let all_files: Vec<_> = files.iter().map(|file| File { session, gfid: file.gfid, locks: &file.locks }).collect();
    let copied = files.iter().zip(&all_files);
    let copied = copied.map(|(brought, file)| Copied { file, marks: &brought.marks, locked: all.minus(brought.sinks) });
    let gfids = files.iter().map(|file| file.gfid).collect();
    if synced && take_back(session, &copied.collect::<Vec<_>>()).await {
        let bytes = files.iter().map(|file| file.bytes).sum();
        return Healed { whole: gfids, bytes, ..Healed::default() };
    }
    join_all(files.iter().map(|file| file.give_up(session))).await;
    Healed { follow: gfids, ..Healed::default() }
}
