//! What requests use, so that none overtakes a change that was answered and is still on its way.

use bytes::Bytes;
use mortar_logic::turns::Use;
use mortar_types::{Gfid, Request};

/// Something that requests use.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Thing {
    Inode(Gfid),
    /// A name in a directory.
    Name(Gfid, Bytes),
}

/// What a request waits for before it is sent.
#[derive(Debug)]
pub(super) enum Wait {
    Nothing,
    For(Vec<(Thing, Use)>),
    /// Everything that was answered.
    All,
    /// The changes of an inode, or of the names in it.
    ChangesOf(Gfid),
}

impl Wait {
    /// For everybody who uses these things.
    pub(super) fn alone(uses: Vec<(Thing, Use)>) -> Self {
        Self::For(uses.into_iter().map(|(thing, _)| (thing, Use::Alone)).collect())
    }

    pub(super) fn of(request: &Request) -> Self {
        use Request as R;
        let inode = |gfid, usage| Self::For(vec![(Thing::Inode(gfid), usage)]);
        match request {
            R::Statfs(_) | R::Ipc(_) | R::Releasedir(_) => Self::Nothing,
            R::Lookup(r) if !r.name.is_empty() => {
                // Other names in the directory may change meanwhile.
                Self::For(vec![
                    (Thing::Name(r.parent, r.name.clone()), Use::Reads),
                    (Thing::Inode(r.parent), Use::Names),
                ])
            }
            R::Write(r) => inode(r.gfid, Use::Writes),
            R::Create(r) => made(r.parent, &r.name),
            R::Mkdir(r) => made(r.parent, &r.name),
            R::Mknod(r) => made(r.parent, &r.name),
            R::Symlink(r) => made(r.parent, &r.name),
            R::Lookup(_)
            | R::Stat(_)
            | R::Fstat(_)
            | R::Readlink(_)
            | R::Access(_)
            | R::Open(_)
            | R::Read(_)
            | R::Seek(_)
            | R::Getxattr(_)
            | R::Fgetxattr(_)
            | R::Opendir(_)
            | R::Readdir(_)
            | R::Readdirp(_)
            | R::Lk(_)
            | R::Flush(_)
            | R::Release(_) => request.gfid().map_or(Self::All, |gfid| inode(gfid, Use::Reads)),
            R::Setattr(_)
            | R::Fsetattr(_)
            | R::Truncate(_)
            | R::Ftruncate(_)
            | R::Fallocate(_)
            | R::Discard(_)
            | R::Zerofill(_)
            | R::Setxattr(_)
            | R::Fsetxattr(_) => request.gfid().map_or(Self::All, |gfid| inode(gfid, Use::Alone)),
            // They wait for the making of the file, and that for its directory's.
            R::Fsync(_) | R::Fsyncdir(_) => request.gfid().map_or(Self::All, Self::ChangesOf),
            _ => Self::All,
        }
    }
}

fn made(parent: Gfid, name: &Bytes) -> Wait {
    Wait::For(vec![(Thing::Name(parent, name.clone()), Use::Alone), (Thing::Inode(parent), Use::Names)])
}
