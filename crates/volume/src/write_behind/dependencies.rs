//! The inodes and names that each request uses, so that no request overtakes a queued change that it depends on.

use bytes::Bytes;
use mortar_logic::turns::Use;
use mortar_types::{Effect, Gfid, Request};

/// An inode or a name that a request uses.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum InodeOrName {
    Inode(Gfid),
    /// A name in a directory.
    Name(Gfid, Bytes),
}

/// What a request waits for before it is sent.
#[derive(Debug)]
pub(super) enum Wait {
    Nothing,
    For(Vec<(InodeOrName, Use)>),
    /// All changes that were answered so far.
    All,
    /// The changes of an inode and, for a directory, of its names.
    ChangesOf(Gfid),
}

impl Wait {
    /// Waits for every change that uses one of these inodes or names, in whatever way.
    pub(super) fn alone(uses: Vec<(InodeOrName, Use)>) -> Self {
        Self::For(uses.into_iter().map(|(thing, _)| (thing, Use::Alone)).collect())
    }

    pub(super) fn of(request: &Request) -> Self {
        use Request as R;
        let inode = |gfid, usage| Self::For(vec![(InodeOrName::Inode(gfid), usage)]);
        let of_its_inode = |usage| request.gfid().map_or(Self::All, |gfid| inode(gfid, usage));
        match (request, request.kind().effect()) {
            (R::Statfs(_) | R::Ipc(_) | R::Releasedir(_), _) => Self::Nothing,
            // Other names in the directory may change meanwhile.
            (R::Lookup(r), _) if !r.name.is_empty() => Self::For(vec![
                (InodeOrName::Name(r.parent, r.name.clone()), Use::Reads),
                (InodeOrName::Inode(r.parent), Use::Names),
            ]),
            (R::Write(_), _) => of_its_inode(Use::Writes),
            // A sync waits for the creation of its file, and that creation waits for the creation of its directory.
            (R::Fsync(_) | R::Fsyncdir(_), _) => request.gfid().map_or(Self::All, Self::ChangesOf),
            // These are rare, and a copy uses two files: they wait for everything.
            (R::CopyFileRange(_) | R::Removexattr(_) | R::Fremovexattr(_), _) => Self::All,
            (_, Effect::Reads) => of_its_inode(Use::Reads),
            (_, Effect::Contents | Effect::Attributes | Effect::Xattrs) => of_its_inode(Use::Alone),
            (_, Effect::Creates) => request.made_and_removed().0.map_or(Self::All, |(parent, name)| made(parent, name)),
            (_, Effect::Marks | Effect::Links | Effect::Removes | Effect::Renames | Effect::Unserved) => Self::All,
        }
    }
}

fn made(parent: Gfid, name: &Bytes) -> Wait {
    Wait::For(vec![(InodeOrName::Name(parent, name.clone()), Use::Alone), (InodeOrName::Inode(parent), Use::Names)])
}
