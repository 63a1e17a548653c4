//! Why a call fails, and the code that the specification has for it.

use std::io;
use std::path::{Path, PathBuf};

use mortar_client::getspec::GetspecError;

use crate::grpc::{Code, Status};

/// A way of using a volume that the driver does not offer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("a folder cannot be a block device; ask for the volume mode Filesystem")]
    Block,
    #[error("the type of file system {0:?} is not Mortar's; leave it empty")]
    FsType(String),
    #[error("the access mode {0} is unknown")]
    AccessMode(i32),
    /// Holds the name alone: the specification counts the values as secret.
    #[error("the mount option {0:?} is not allowed or has a wrong value; docs/kubernetes.md lists the options")]
    MountOption(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the field {0} is missing")]
    Missing(&'static str),
    #[error("the field {field} is wrong: {why}")]
    Invalid { field: &'static str, why: &'static str },
    #[error("the parameter {key:?} cannot be {value:?}: {why}")]
    Parameter { key: String, value: String, why: String },
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// What [`Self::Unsupported`] is to a node, for which the specification has another code.
    #[error(transparent)]
    Exceeds(Unsupported),
    #[error("there is no volume {0:?}")]
    NoVolume(String),
    #[error("there is no snapshot {0:?}")]
    NoSnapshot(String),
    #[error("the pool refuses the snapshot: {0}")]
    SnapshotRefused(String),
    #[error("cannot ask the pool about snapshots: {0}; see `mortar status`")]
    Snapshots(GetspecError),
    #[error("{id} is being filled, and has {bytes} bytes so far; try again")]
    Filling { id: String, bytes: u64 },
    #[error("{id} cannot be filled: {why}")]
    NotFilled { id: String, why: String },
    #[error("a claim of {size} bytes is smaller than its source of {source_size}; ask for more")]
    BelowSource { size: u64, source_size: u64 },
    #[error(
        "{0} was not made by the driver, which neither deletes, expands nor copies it; use the reclaim policy Retain"
    )]
    NotOwn(String),
    #[error("this controller does not serve the volume {0}; add it to --volumes")]
    NotServed(String),
    #[error("{id} exists with another {what}; delete it, or use another name")]
    Differs { id: String, what: &'static str },
    #[error("{size} bytes are more than the {most} that the whole volume may give out; add bricks, or ask for less")]
    TooLarge { size: u64, most: u64 },
    #[error("{wanted} bytes are wanted and {available} are left; add bricks, delete claims, or raise --claim-percent")]
    NoRoom { wanted: u64, available: u64 },
    #[error("the volume has {size} bytes, and cannot shrink to {limit}")]
    Shrinks { size: u64, limit: u64 },
    #[error("none of the required nodes has a copy; the bricks are on {0:?}: compare with --brick-host of the nodes")]
    NoCopy(Vec<String>),
    #[error("the token {0:?} is not from this driver; list from the start")]
    Token(String),
    #[error("another call is working on {0}; try again")]
    Pending(String),
    #[error("{id} is not staged at {}; stage it first", path.display())]
    NotStaged { id: String, path: PathBuf },
    #[error("{id} is not mounted at {}", path.display())]
    NotThere { id: String, path: PathBuf },
    #[error("{id} is published at {}; unpublish it there first", path.display())]
    Published { id: String, path: PathBuf },
    #[error("{} has another volume, or this one with other options; take that away first", .0.display())]
    Occupied(PathBuf),
    #[error("{} is no directory; make one there", .0.display())]
    NoDirectory(PathBuf),
    #[error("{} is in use; end the processes that have it open", .0.display())]
    InUse(PathBuf),
    #[error("{} is damaged or from a newer driver ({why}); restore it, or upgrade the driver", path.display())]
    Record { path: PathBuf, why: String },
    #[error("{what} cannot be mounted: {why}")]
    NothingToMount { what: String, why: String },
    #[error("{what} cannot be mounted now: {why}")]
    MountFailed { what: String, why: String },
    #[error("the keeper is ending, and makes no new mounts; drain the node, or wait for the next keeper")]
    Ending,
    #[error("the keeper of mounts: {0}")]
    Keeper(Status),
    #[error("cannot change the folder's limit: {0}; see `mortar status`")]
    Limit(GetspecError),
    #[error("cannot learn where the copies are: {0}")]
    Getspec(#[from] GetspecError),
    #[error("cannot learn where the copies are: {0}")]
    Volfile(#[from] mortar_wire::volfile::ParseError),
    #[error("cannot {verb} {}: {error}", path.display())]
    Io { verb: &'static str, path: PathBuf, error: io::Error },
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// For `map_err`: adds to a system call's error what was tried.
pub(crate) fn cannot<E: Into<io::Error>>(verb: &'static str, path: &Path) -> impl FnOnce(E) -> Error {
    move |error| Error::Io { verb, path: path.to_owned(), error: error.into() }
}

impl Error {
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Missing(_)
            | Self::Invalid { .. }
            | Self::Parameter { .. }
            | Self::Unsupported(_)
            | Self::NotOwn(_) => Code::InvalidArgument,
            Self::NoVolume(_) | Self::NoSnapshot(_) | Self::NotThere { .. } | Self::NothingToMount { .. } => {
                Code::NotFound
            }
            Self::Differs { .. } | Self::Occupied(_) => Code::AlreadyExists,
            Self::NoRoom { .. } | Self::NoCopy(_) => Code::ResourceExhausted,
            Self::TooLarge { .. } | Self::Shrinks { .. } | Self::BelowSource { .. } => Code::OutOfRange,
            Self::Token(_) | Self::Pending(_) | Self::Filling { .. } => Code::Aborted,
            Self::Exceeds(_)
            | Self::NotServed(_)
            | Self::NotStaged { .. }
            | Self::Published { .. }
            | Self::NoDirectory(_)
            | Self::InUse(_)
            | Self::Record { .. } => Code::FailedPrecondition,
            Self::SnapshotRefused(_) | Self::Snapshots(_) | Self::NotFilled { .. } => Code::Unavailable,
            Self::MountFailed { .. } | Self::Ending | Self::Limit(_) | Self::Getspec(_) => Code::Unavailable,
            Self::Keeper(status) => status.code,
            Self::Volfile(_) => Code::Internal,
            Self::Io { error, .. } => match error.kind() {
                io::ErrorKind::StorageFull => Code::ResourceExhausted,
                // Bricks are away, or too few for a quorum. After this code Kubernetes reckons with half-done work.
                io::ErrorKind::NotConnected | io::ErrorKind::ReadOnlyFilesystem => Code::Unavailable,
                _ => Code::Internal,
            },
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// A text field that the specification requires.
pub(crate) fn required<'a>(field: &'static str, text: &'a str) -> Result<&'a str> {
    if text.is_empty() { Err(Error::Missing(field)) } else { Ok(text) }
}

/// `None` for a file that is not there.
pub(crate) fn if_there<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}
