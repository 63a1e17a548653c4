//! One file for each family of requests. The table from a request to its function is in `store::brick`.
//!
//! ```text
//! names       lookup, readdir    LOOKUP; OPENDIR, READDIR, READDIRP, FSYNCDIR
//!             create             CREATE, MKNOD, MKDIR, SYMLINK, LINK, PUT (new_entry has their common steps)
//!             remove, rename     UNLINK, RMDIR; RENAME
//!             below              whether inodes lie below a directory
//! contents    data               OPEN, READ, WRITE, FLUSH, FSYNC, RELEASE
//!             extents, checksum  TRUNCATE, FALLOCATE, SEEK and other requests about ranges; RCHECKSUM
//!             former_contents    what the brick held before it joined its replica set, and how a heal reuses it
//! attributes  attrs              STAT, READLINK, ACCESS, SETATTR
//! xattrs      xattrs             SETXATTR, GETXATTR, REMOVEXATTR
//!             virtual_xattrs     names that are questions to the brick
//!             directory_xattrs   makes a directory's xattrs equal to those on another subvolume
//!             xattrop            XATTROP: the counters of replication (xattr_room keeps room for them)
//! any reply   xdata_answers      answers to the keys in a request's xdata
//! ```

pub(crate) mod attrs;
pub(crate) mod below;
mod checksum;
pub(crate) mod create;
pub(crate) mod data;
mod directory_xattrs;
pub(crate) mod extents;
pub(crate) mod former_contents;
pub(crate) mod lookup;
pub(crate) mod new_entry;
pub(crate) mod readdir;
pub(crate) mod remove;
pub(crate) mod rename;
pub(crate) mod virtual_xattrs;
mod xattr_room;
pub(crate) mod xattrop;
pub(crate) mod xattrs;
pub(crate) mod xdata_answers;
