//! A sparse file as a disk.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tempfile::TempDir;

use crate::{program, wait};

/// A loop device over a file in a folder of its own, with a place to mount it beside it; all gone when dropped.
/// Needs root and losetup.
#[derive(Debug)]
pub struct LoopDisk {
    folder: TempDir,
    device: PathBuf,
}

impl LoopDisk {
    /// A disk of `bytes`, of which only what is written takes space.
    ///
    /// # Errors
    /// When the file or the device cannot be made.
    pub fn new(bytes: u64) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let image = folder.path().join("disk");
        File::create(&image)?.set_len(bytes)?;
        let device = program::output(Command::new("losetup").args(["--find", "--show"]).arg(&image))?;
        let device = PathBuf::from(device.trim());
        let disk = Self { folder, device };
        // The kernel may still show the partitions of the disk that had this loop device before.
        disk.forget_partitions();
        Ok(disk)
    }

    /// `/dev/loopN`.
    pub fn device(&self) -> &Path {
        &self.device
    }

    /// Where the disk may be mounted; not made yet.
    pub fn mount_point(&self) -> PathBuf {
        self.folder.path().join("srv-gfs")
    }

    /// What may be used in the place of `/etc/fstab`; not made yet.
    pub fn fstab(&self) -> PathBuf {
        self.folder.path().join("fstab")
    }

    /// Puts an ext4 on it and mounts that.
    ///
    /// # Errors
    /// When a program is missing or fails.
    pub fn mount_ext4(&self) -> Result<()> {
        self.mount_new("mkfs.ext4", &[])
    }

    /// As [`Self::mount_ext4`], with inodes so small that their times count whole seconds.
    ///
    /// # Errors
    /// When a program is missing or fails.
    pub fn mount_coarse_ext4(&self) -> Result<()> {
        self.mount_new("mkfs.ext4", &[Path::new("-I128")])
    }

    /// Puts an XFS on the disk and mounts that.
    ///
    /// # Errors
    /// When a program is missing or fails.
    pub fn mount_xfs(&self) -> Result<()> {
        self.mount_new("mkfs.xfs", &[])
    }

    /// Puts a btrfs on the disk and mounts that.
    ///
    /// # Errors
    /// When a program is missing or fails.
    pub fn mount_btrfs(&self) -> Result<()> {
        self.mount_new("mkfs.btrfs", &[])
    }

    /// As [`Self::lose_power`], for an idle file system that cannot be shut down: the disk gets back what it has now.
    ///
    /// # Errors
    /// When something on it is open.
    pub fn lose_power_by_copy(&self) -> Result<()> {
        let [image, copy] = ["disk", "copy"].map(|name| self.folder.path().join(name));
        run("cp", &[&image, &copy])?;
        self.unmount()?;
        run("cp", &[&copy, &image])?;
        run("blockdev", &[Path::new("--flushbufs"), &self.device])?;
        self.mount()
    }

    fn mount_new(&self, mkfs: &str, options: &[&Path]) -> Result<()> {
        run(mkfs, &[options, &[Path::new("-q"), &self.device]].concat())?;
        std::fs::create_dir_all(self.mount_point())?;
        self.mount()
    }

    fn mount(&self) -> Result<()> {
        run("mount", &[&self.device, &self.mount_point()])
    }

    /// Waits while the disk is busy: a program that another test is starting has copies of all descriptors until its exec.
    fn unmount(&self) -> Result<()> {
        let mut outcome = Ok(());
        wait::until(Duration::from_secs(10), || {
            outcome = run("umount", &[&self.mount_point()]);
            outcome.is_ok()
        });
        outcome
    }

    /// Unmounts and mounts it again, as a host that is restarted in order.
    ///
    /// # Errors
    /// When something on it is open.
    pub fn remount(&self) -> Result<()> {
        self.unmount()?;
        self.mount()
    }

    /// Drops all unsynced data, as a power cut does, and mounts the disk again.
    ///
    /// # Errors
    /// When something on it is open.
    pub fn lose_power(&self) -> Result<()> {
        self.fail()?;
        self.remount()
    }

    /// Shuts the file system down without flushing, so that it answers EIO.
    ///
    /// # Errors
    /// When it is neither ext4 nor XFS.
    pub fn fail(&self) -> Result<()> {
        run("bash", &[Path::new("-c"), Path::new(&power_cut_line(&self.mount_point()))])
    }

    fn forget_partitions(&self) {
        quiet("partx", &[Path::new("--delete"), &self.device]);
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        quiet("umount", &[&self.mount_point()]);
        // Partitions that parted announced outlive the disk's file unless they are taken back.
        self.forget_partitions();
        quiet("losetup", &[Path::new("--detach"), &self.device]);
    }
}

/// The command that shuts a file system down without flushing: FS_IOC_SHUTDOWN with "no log flush", for ext4 and XFS.
pub(crate) fn power_cut_line(mounted: &Path) -> String {
    let mounted = mounted.display();
    format!(
        "python3 -c 'import fcntl, os, struct
fcntl.ioctl(os.open(\"{mounted}\", os.O_RDONLY), 0x8004587D, struct.pack(\"I\", 2))'"
    )
}

fn run(program: &str, words: &[&Path]) -> Result<()> {
    program::output(Command::new(program).args(words)).map(drop)
}

/// Runs a cleanup command and ignores failure, which means that there was nothing to undo.
fn quiet(program: &str, words: &[&Path]) {
    let _ = Command::new(program).args(words).output();
}
