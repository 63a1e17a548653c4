//! Mounts for tests: a volume of one brick behind a real FUSE mount, unmounted when dropped.

mod volume;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortar_mount::bridge::Config;
use mortar_mount::host::mountpoint::{Attachment, Mounted};
use mortar_mount::options::source::Source;
use mortar_mount::options::{Face, Options, TRANSFER_BYTES_MAX};
use mortar_mount::process::running::Running;
use mortar_types::{Fops, Gfid};
use rustix::mount::MountFlags;
use tokio::runtime::Runtime;

use self::volume::Volume;

pub(crate) struct TestMount {
    pub(crate) volume: Arc<Volume>,
    directory: tempfile::TempDir,
    mounted: Mounted,
    runtime: Option<(Runtime, Running)>,
}

impl TestMount {
    /// `None`, with the reason printed, where FUSE or trusted xattrs cannot be used.
    pub(crate) fn new() -> Option<Self> {
        Self::with(Config::default())
    }

    pub(crate) fn with(config: Config) -> Option<Self> {
        let root = rustix::process::geteuid().is_root();
        if !root || std::fs::File::open("/dev/fuse").is_err() {
            mortar_testkit::needs::skip("needs root and /dev/fuse");
            return None;
        }
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let volume = match Volume::new(runtime.handle().clone()) {
            Ok(volume) => volume,
            Err(errno) => {
                mortar_testkit::needs::skip(&format!("no trusted xattrs in temporary directories: {errno}"));
                return None;
            }
        };
        let directory = tempfile::tempdir().unwrap();
        let source = Source::Volume { servers: vec!["test".into()], volfile_id: "/test".into(), subdir: None };
        let wishes = Options::new(Face::Mortar, source, "test:/test", directory.path()).wishes();
        let attachment = Attachment {
            source: "test:/test".into(),
            subtype: "mortar".into(),
            flags: MountFlags::empty(),
            allow_other: true,
            default_permissions: true,
            max_read: TRANSFER_BYTES_MAX,
            further: vec![],
        };
        let fops = Arc::clone(&volume) as Arc<dyn Fops>;
        let running =
            runtime.block_on(Running::start(fops, Gfid::ROOT, directory.path(), &attachment, config, &wishes)).unwrap();
        Some(Self { volume, mounted: running.mounted().clone(), directory, runtime: Some((runtime, running)) })
    }

    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn root(&self) -> &Path {
        self.directory.path()
    }

    /// How many inodes the kernel knows.
    pub(crate) fn known_inodes(&self) -> usize {
        self.runtime.as_ref().map_or(0, |(_, running)| running.bridge().known_inodes())
    }

    /// Unmounts, unless the mount is busy.
    pub(crate) fn try_unmount(mut self) -> std::io::Result<()> {
        self.mounted.unmount(false)?;
        self.runtime.take().into_iter().for_each(|(runtime, running)| runtime.block_on(running.ended()).unwrap());
        Ok(())
    }

    /// Unmounts and waits for the session's end.
    pub(crate) fn unmount(mut self) {
        self.end();
    }

    fn end(&mut self) {
        let Some((runtime, running)) = self.runtime.take() else { return };
        if self.mounted.unmount(false).is_err() {
            self.mounted.unmount(true).unwrap();
        }
        runtime.block_on(running.ended()).unwrap();
    }
}

impl Drop for TestMount {
    fn drop(&mut self) {
        self.end();
    }
}
