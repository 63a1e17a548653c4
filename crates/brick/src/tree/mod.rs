//! The brick's directory on disk, in GlusterFS's format. The store, which performs requests, stands on it.
//!
//! ```text
//! finding      resolve        from a gfid to a place on disk
//!              handle_path    the paths below .glusterfs, and the text of a directory's handle
//!              handles        makes, checks, repairs and removes handles; what a crash leaves of them
//!              link_names     the names of a file, noted with its inode (gfid2path has the xattr's form)
//! remembering  inode          the locks and cached facts of each inode
//!              identities     gfids and times of unchanged files, so that a listing reads no xattrs
//!              streak         whether all changes of a file are synced, write by write
//!              counted_file   the size and the names of a file, as quota has counted them
//!              removed_dirs   removed directories that a process may still use
//!              held_files     removed files that a client may still open
//! attributes   attributes     what clients see of an inode, and its times (mdata has the rules for these)
//!              permission     mode bits and ACLs (acl_text has their text form, modes the volume's masks)
//! open files   fds            the table of fd numbers
//!              open_files     the file that a request's fd stands for (open_flags: how it is opened)
//! changing     past/          what is saved before a change, for snapshots
//!              sums/          a checksum for each block
//! options      options        what a store is opened with (settings holds the current ones)
//! ```

pub(crate) mod acl_text;
pub(crate) mod attributes;
pub(crate) mod counted_file;
pub(crate) mod fds;
pub(crate) mod gfid2path;
pub(crate) mod handle_path;
pub(crate) mod handles;
pub(crate) mod held_files;
pub(crate) mod identities;
pub(crate) mod inode;
pub(crate) mod link_names;
pub(crate) mod mdata;
pub(crate) mod modes;
pub(crate) mod open_files;
pub(crate) mod open_flags;
pub(crate) mod options;
pub(crate) mod past;
pub(crate) mod permission;
pub(crate) mod removed_dirs;
pub(crate) mod resolve;
pub(crate) mod settings;
pub(crate) mod staged_handles;
pub(crate) mod streak;
pub(crate) mod sums;

use std::os::fd::OwnedFd;
use std::sync::Arc;

use mortar_sys::file_system::FileSystem;

use fds::FdTable;
use held_files::HeldFiles;
use identities::IdentityTable;
use inode::InodeTable;
use options::StoreOptions;
use past::Past;
use removed_dirs::RemovedDirs;
use settings::Settings;
use tokio::sync::RwLock;

/// The brick's directory, and all that is remembered of it.
///
/// [`Self::attributes`], [`Self::handles`], [`Self::notes`] and [`Self::files`] return parts that borrow from it.
pub(crate) struct Tree {
    /// Held open, so that its file system cannot be unmounted.
    pub(crate) root: Arc<OwnedFd>,
    pub(crate) file_system: FileSystem,
    pub(crate) settings: Settings,
    pub(crate) inodes: InodeTable,
    /// Gfids and times of files that have not changed since these were read.
    pub(crate) known: IdentityTable,
    /// Directories that were removed a moment ago.
    pub(crate) removed: RemovedDirs,
    /// Files that stay on the disk for a while after they have lost their last name.
    pub(crate) held: HeldFiles,
    pub(crate) fds: FdTable,
    pub(crate) dir_handles: handles::DirHandleWrites,
    pub(crate) past: Past,
    pub(crate) sums: Arc<sums::Sums>,
    /// Every change holds this for reading, so that a barrier can hold it for writing. Taken before any inode's lock.
    pub(crate) barrier: Arc<RwLock<()>>,
}

impl Tree {
    pub(crate) fn new(
        root: Arc<OwnedFd>,
        file_system: FileSystem,
        options: StoreOptions,
        inodes: InodeTable,
        known: IdentityTable,
        past: Past,
    ) -> Self {
        Self {
            sums: Arc::clone(&past.sums),
            root,
            file_system,
            past,
            barrier: Arc::default(),
            settings: Settings::new(options),
            inodes,
            known,
            removed: RemovedDirs::default(),
            held: HeldFiles::default(),
            fds: FdTable::default(),
            dir_handles: handles::DirHandleWrites::new(),
        }
    }
}
