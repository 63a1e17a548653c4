//! The processes, certificates and limits of this host.
//!
//! | module | job |
//! |---|---|
//! | `glusterfs` | GlusterFS's servers: found and ended |
//! | `daemon` | Mortar's daemon: asked, started and stopped, through systemd where it runs the daemon |
//! | `certificates` | whether Mortar can use the files of GlusterFS's TLS |
//! | `limits` | the limits of quota that GlusterFS has stored on the bricks |
//! | `process` | one process, and the wait for its end |

pub(crate) mod certificates;
pub(crate) mod daemon;
pub(crate) mod glusterfs;
pub(crate) mod limits;
mod process;

use std::fs::File;

use mortar_pool::Options;
use rustix::fs::FlockOperation;

use crate::Error;

pub(crate) fn must_be_root() -> Result<(), Error> {
    if rustix::process::geteuid().is_root() { Ok(()) } else { Err(Error::NotRoot) }
}

/// Keeps another `adopt` or `release` on this host from running, until the file is dropped.
pub(crate) fn lock() -> Result<File, Error> {
    must_be_root()?;
    let dir = Options::default().run_dir;
    let file = std::fs::create_dir_all(&dir).and_then(|()| File::open(&dir)).map_err(Error::at(&dir))?;
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| Error::Busy)?;
    Ok(file)
}
