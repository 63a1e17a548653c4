//! Which names of a directory to look at, and what they are on every child.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::distribute::linkto;
use mortar_logic::heal::name::NameOnChild;
use mortar_types::fop::Lookup;
use mortar_types::{Dict, Errno, Gfid, Iatt, SubvolMap, Value, keys};

use crate::index::Changed;
use crate::set::Session;
use crate::{Error, index, listing};

/// Names to look at, each once, and the indexes that name them.
pub(crate) struct Names {
    pub(crate) names: Vec<Bytes>,
    pub(super) indexes: Vec<Changed>,
}

impl Names {
    /// From the indexes of all children, or with `full` from all their directories. An index that names nothing although
    /// the directory is pending was not kept (a client without granular entry heal): then everything is looked at.
    pub(crate) async fn collect(session: &Session<'_>, dir: Gfid, full: bool) -> Result<Self, Error> {
        let indexes = if full { Vec::new() } else { indexes(session, dir).await? };
        let mut names = BTreeSet::new();
        if indexes.iter().all(|index| index.names.is_empty()) {
            for child in session.there.iter() {
                names.extend(listing::names(session, child, dir).await?);
            }
        }
        Ok(Self::new(session, dir, names, indexes))
    }

    /// `names`, and those of the indexes of all children.
    pub(super) async fn with_indexed(session: &Session<'_>, dir: Gfid, names: BTreeSet<Bytes>) -> Result<Self, Error> {
        let indexes = if session.set.granular { indexes(session, dir).await? } else { Vec::new() };
        Ok(Self::new(session, dir, names, indexes))
    }

    fn new(session: &Session<'_>, dir: Gfid, mut names: BTreeSet<Bytes>, indexes: Vec<Changed>) -> Self {
        names.extend(indexes.iter().flat_map(|index| index.names.iter().cloned()));
        names.retain(|name| !session.set.is_private(dir, name));
        Self { names: names.into_iter().collect(), indexes }
    }

    /// Takes names that are right everywhere off the indexes. Only under the directory's lock: a client that changes one
    /// of them later enters it anew.
    pub(super) async fn forget(&self, session: &Session<'_>, names: &[&Bytes]) {
        let of_index = |index| names.iter().map(move |name| Changed::forget(index, session, name));
        join_all(self.indexes.iter().flat_map(of_index)).await;
    }
}

/// What the children's indexes have for a directory.
async fn indexes(session: &Session<'_>, dir: Gfid) -> Result<Vec<Changed>, Error> {
    let changed = join_all(session.there.iter().map(|child| index::changed_names(session, child, dir))).await;
    changed.into_iter().filter_map(Result::transpose).collect()
}

/// What a name is on every child, and what it leads to.
pub(crate) struct NameOnCopies {
    pub(crate) seen: SubvolMap<NameOnChild>,
    pub(super) inodes: SubvolMap<Option<Inode>>,
}

#[derive(Clone)]
pub(super) struct Inode {
    pub(super) stat: Iatt,
    /// The brick keeps times beside the inode, and `stat` has them from there.
    pub(super) keeps_times: bool,
    /// The subvolume to which a link file leads.
    pub(super) link_target: Option<Bytes>,
}

impl NameOnCopies {
    pub(super) fn new(answers: &SubvolMap<Result<Inode, Errno>>) -> Self {
        let seen = answers.map(|_, answer| match answer {
            Ok(Inode { stat, .. }) => match stat.file_type() {
                Some(kind) => NameOnChild::Present { gfid: stat.gfid, kind },
                None => NameOnChild::Unknown(Errno::EIO),
            },
            Err(Errno::ENOENT) => NameOnChild::Absent,
            Err(errno) => NameOnChild::Unknown(*errno),
        });
        Self { seen, inodes: answers.map(|_, answer| answer.clone().ok()) }
    }
}

impl Inode {
    /// What a lookup or a listing must ask for.
    pub(super) fn questions() -> Dict {
        Dict::new().with(keys::XATTR_MDATA, Value::Uint(64)).with(keys::XATTR_DHT_LINKTO, Value::Uint(256))
    }

    pub(super) fn new(stat: Iatt, answers: Option<&Dict>) -> Self {
        let link_target = answers
            .filter(|_| linkto::may_be_link(&stat))
            .and_then(|answers| answers.get_bytes(keys::XATTR_DHT_LINKTO))
            .cloned();
        Self { stat, link_target, keeps_times: answers.is_some_and(|answers| answers.contains(keys::XATTR_MDATA)) }
    }
}

/// What the name is on every child.
pub(crate) async fn seen(session: &Session<'_>, dir: Gfid, name: &Bytes) -> SubvolMap<NameOnChild> {
    find(session, dir, name).await.seen
}

pub(super) async fn find(session: &Session<'_>, dir: Gfid, name: &Bytes) -> NameOnCopies {
    // Without this a brick answers ENODATA for an inode that a crash left without gfid.
    let xdata = Inode::questions().with(keys::GFIDLESS_LOOKUP, Value::Int(1));
    let request =
        |_| Lookup { gfid: Gfid::NULL, parent: dir, flags: 0, name: name.clone(), xdata: Some(xdata.clone()) };
    let answers = session.each(session.there, request).await;
    NameOnCopies::new(&answers.map(|_, answer| match answer {
        Some(Ok(reply)) => Ok(Inode::new(reply.stat, reply.xdata.as_ref())),
        Some(Err(failure)) => Err(failure.errno),
        None => Err(Errno::ENOTCONN),
    }))
}
