//! umount(8)'s helper: `umount.fuse.glusterfs DIRECTORY [-flnrv] [-t TYPE] [-N NAMESPACE]`.
//!
//! A FUSE mount disappears immediately, while its process may still be sending changes that it has already answered.
//! umount(8) usually calls statfs(2) first, which a volume answers only when all changes are sent. With `-c`, as
//! systemd calls it, umount(8) skips that call. It does run this helper, which makes the call.

use std::path::PathBuf;

use rustix::fs::{Mode, OFlags, open, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_remount, unmount};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::command::helper::HelperError;

/// The arguments from umount(8).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Unmount {
    directory: PathBuf,
    lazy: bool,
    force: bool,
    /// `-r`: remount read-only if the mount is busy.
    or_read_only: bool,
    /// `-N`: the file of the mount namespace in which to unmount.
    namespace: Option<PathBuf>,
}

impl Unmount {
    /// Parses the arguments after the helper's `name`.
    pub fn parse(name: &str, words: &[String]) -> Result<Self, HelperError> {
        let usage = || HelperError::new(1, format!("Usage: {name} <mountpoint> [-flnrv] [-t <type>] [-N <namespace>]"));
        let (mut asked, mut directory) = (Self::default(), None);
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            match word.as_str() {
                "-t" => drop(rest.next().ok_or_else(usage)?),
                "-N" => asked.namespace = Some(rest.next().ok_or_else(usage)?.into()),
                word => match word.strip_prefix('-') {
                    Some(letters) if !letters.is_empty() => {
                        for letter in letters.chars() {
                            match letter {
                                'l' => asked.lazy = true,
                                'f' => asked.force = true,
                                'r' => asked.or_read_only = true,
                                'n' | 'v' => {}
                                _ => return Err(usage()),
                            }
                        }
                    }
                    _ if directory.is_none() => directory = Some(PathBuf::from(word)),
                    _ => return Err(usage()),
                },
            }
        }
        asked.directory = directory.ok_or_else(usage)?;
        Ok(asked)
    }

    /// Unmounts after all changes are sent; a lazy or forced unmount does not wait. Must be called while the process
    /// has no other threads.
    pub fn run(&self) -> Result<(), HelperError> {
        let failed = |errno: Errno| {
            let reason = match errno {
                Errno::BUSY => "target is busy.".to_owned(),
                Errno::INVAL => "not mounted.".to_owned(),
                errno => std::io::Error::from(errno).to_string(),
            };
            HelperError::new(32, format!("umount: {}: {reason}", self.directory.display()))
        };
        if let Some(namespace) = &self.namespace {
            let namespace = open(namespace, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map_err(failed)?;
            move_into_link_name_space(std::os::fd::AsFd::as_fd(&namespace), Some(LinkNameSpaceType::Mount))
                .map_err(failed)?;
        }
        let mut flags = UnmountFlags::empty();
        flags.set(UnmountFlags::DETACH, self.lazy);
        flags.set(UnmountFlags::FORCE, self.force);
        if flags.is_empty() {
            // Errors are ignored: the mount's process may have died, and it can still be unmounted.
            let _ = statvfs(&self.directory);
        }
        match unmount(&self.directory, flags) {
            Err(Errno::BUSY) if self.or_read_only => {
                mount_remount(&self.directory, MountFlags::RDONLY, c"").map_err(failed)
            }
            outcome => outcome.map_err(failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Unmount, HelperError> {
        Unmount::parse("umount.fuse.mortar", &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_words_of_umount_are_understood() {
        let plain = Unmount { directory: "/mnt".into(), ..Unmount::default() };
        assert_eq!(parse("/mnt -n -v -t fuse.mortar"), Ok(plain.clone()));
        assert_eq!(parse("/mnt -l -f"), Ok(Unmount { lazy: true, force: true, ..plain.clone() }));
        assert_eq!(parse("/mnt -r"), Ok(Unmount { or_read_only: true, ..plain.clone() }));
        assert_eq!(parse("/mnt -N /proc/7/ns/mnt").unwrap().namespace, Some("/proc/7/ns/mnt".into()));
        for wrong in ["-l", "/mnt /other", "/mnt -x", "/mnt -N"] {
            assert_eq!(parse(wrong).unwrap_err().exit_code, 1, "{wrong}");
        }
    }

    #[test]
    fn what_is_not_mounted_is_said() {
        let directory = tempfile::tempdir().unwrap();
        let error = Unmount { directory: directory.path().into(), ..Unmount::default() }.run().unwrap_err();
        assert_eq!(error.exit_code, 32);
    }
}
