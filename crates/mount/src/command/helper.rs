//! The arguments of mount(8)'s helper, `mount.glusterfs SOURCE DIRECTORY [-V] [-h] [-nsfv] [-o OPTION,…]`, and of
//! `mortar mount`, which also has `--foreground`. With `-f` everything is checked and nothing mounted.
//!
//! Grammar and messages follow GlusterFS 10's `mount.glusterfs.in`. Helpers must be linked under `mount.TYPE` for the types
//! that users write (`glusterfs`, `mortar`) and under `mount.fuse.TYPE` for `mount -o remount`, where mount(8) takes the
//! type from /proc/mounts.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use crate::host::mount_table::{is_own_mount, mounted_source};
use crate::options::source::{self, Source};
use crate::options::{Face, OptionError, Options};

/// What the helper's arguments ask for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HelperAction {
    Mount(Box<Options>),
    /// `-V`.
    Version,
    /// `-h`: the text for stdout.
    Usage(String),
}

/// Why a helper cannot do what it was asked; the message is for stderr.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct HelperError {
    pub exit_code: u8,
    pub message: String,
}

impl HelperError {
    /// mount(8)'s exit codes: 1 wrong call, 2 system error, 32 mount failure.
    pub fn new(exit_code: u8, message: impl Into<String>) -> Self {
        Self { exit_code, message: message.into() }
    }
}

impl From<OptionError> for HelperError {
    fn from(error: OptionError) -> Self {
        Self::new(1, error.to_string())
    }
}

/// Parses the arguments after the helper's `name`. The name selects the [`Face`]: Mortar's if it ends in `mortar`,
/// otherwise GlusterFS's.
pub fn parse(name: &str, words: &[String]) -> Result<HelperAction, HelperError> {
    let mut positional: Vec<&str> = Vec::new();
    let mut lists: Vec<&str> = Vec::new();
    let (mut foreground, mut dry_run) = (false, false);
    let mut rest = words.iter().map(String::as_str);
    while let Some(word) = rest.next() {
        match word {
            "-V" | "--version" => return Ok(HelperAction::Version),
            "-h" | "--help" => return Ok(HelperAction::Usage(usage(name))),
            "-o" => lists.push(rest.next().ok_or_else(|| HelperError::new(1, usage(name)))?),
            "-f" | "--fake" => dry_run = true,
            "-n" | "-s" | "-v" => {}
            // Ignored, together with their values.
            "-t" | "-N" => drop(rest.next()),
            "--foreground" | "--no-daemon" => foreground = true,
            _ => match word.strip_prefix("-o") {
                Some(list) if positional.len() >= 2 => lists.push(list),
                Some(_) => return Err(HelperError::new(1, misplaced_options(name))),
                None if word.starts_with('-') => return Ok(HelperAction::Usage(usage(name))),
                None => positional.push(word),
            },
        }
    }
    let [source, directory] = positional[..] else { return Err(HelperError::new(1, usage(name))) };
    let mut options = options(name, source, directory, &lists)?;
    options.foreground = foreground;
    options.dry_run = dry_run;
    Ok(HelperAction::Mount(Box::new(options)))
}

fn options(name: &str, source: &str, directory: &str, lists: &[&str]) -> Result<Options, HelperError> {
    let face = if name.ends_with("mortar") { Face::Mortar } else { Face::Glusterfs };
    let parsed = Source::parse(source).map_err(|error| match (face, error) {
        (Face::Mortar, error) => HelperError::new(1, error.to_string()),
        (_, source::SourceError::NoServer(_)) => {
            HelperError::new(1, "ERROR: No valid servers found on command line.. exiting")
        }
        (_, source::SourceError::Malformed(_)) => HelperError::new(
            1,
            format!(
                "ERROR: Server name/volume name unspecified cannot proceed further..\nPlease specify correct format\n\
                 Usage:\nman 8 {name}"
            ),
        ),
    })?;
    let mut options = Options::new(face, parsed, source, directory);
    let words = || lists.iter().flat_map(|list| list.split(',')).filter(|word| !word.is_empty());
    // Set first, because it decides which other options are accepted.
    options.remount = words().any(|word| word == "remount");
    for word in words() {
        match word.split_once('=') {
            Some((key, value)) => options.set(key, Some(value))?,
            None => options.set(word, None)?,
        }
    }
    options.complete();
    Ok(options)
}

/// Mounts, or remounts an existing mount, as `options` say.
pub fn mount(name: &str, options: &Options) -> Result<(), HelperError> {
    if !options.remount {
        check_directory(name, &options.directory)?;
    }
    if options.dry_run {
        return Ok(());
    }
    crate::process::run::run(options).map_err(|error| {
        let directory = options.directory.display();
        let last = match (options.remount, options.face) {
            (true, _) => format!("Remounting {directory} failed."),
            (false, Face::Glusterfs) => format!("Mounting glusterfs on {directory} failed."),
            (false, Face::Mortar) => {
                format!("Mounting on {directory} failed; see also {}", options.log_path().display())
            }
        };
        HelperError::new(if options.remount { 32 } else { 1 }, format!("{error}\n{last}"))
    })
}

/// The most dead mounts, stacked on one directory, that are removed.
const STACKED_MAX: usize = 16;

/// Detaches mounts whose process has died: the kernel answers ENOTCONN for them, and they can never be used again.
fn take_away_dead_mounts(directory: &Path) -> Result<(), HelperError> {
    for _ in 0..STACKED_MAX {
        // The kernel still knows the attributes of a mount that has just died; opening asks its process.
        let error = match std::fs::read_dir(directory) {
            Err(error) if is_dead(&error) => error,
            _ => return Ok(()),
        };
        let place = place_of(directory);
        let taken = match mounted_source(&place) {
            Some(_) => unmount(&place, UnmountFlags::DETACH).map_err(io::Error::from),
            None => Err(error),
        };
        let at = directory.display();
        taken.map_err(|error| {
            HelperError::new(
                32,
                format!("{at} cannot be used: {error}; a dead mount is left there, take it off with: umount {at}"),
            )
        })?;
        eprintln!("the process of the volume mounted on {at} has died; its mount was taken away");
    }
    Ok(())
}

fn is_dead(error: &io::Error) -> bool {
    [Errno::NOTCONN, Errno::CONNABORTED].iter().any(|dead| error.raw_os_error() == Some(dead.raw_os_error()))
}

/// The directory's path as /proc/mounts has it, without asking the directory itself.
fn place_of(directory: &Path) -> PathBuf {
    let absolute = std::path::absolute(directory).unwrap_or_else(|_| directory.to_path_buf());
    match (absolute.parent().and_then(|parent| parent.canonicalize().ok()), absolute.file_name()) {
        (Some(parent), Some(name)) => parent.join(name),
        _ => absolute,
    }
}

/// Checks that a volume can be mounted on the directory. A dead mount of a volume there is detached first.
pub fn check_directory(name: &str, directory: &Path) -> Result<(), HelperError> {
    take_away_dead_mounts(directory)?;
    if !directory.is_dir() {
        let message = format!("ERROR: Mount point does not exist\nPlease specify a mount point\nUsage:\nman 8 {name}");
        return Err(HelperError::new(1, message));
    }
    let real = directory.canonicalize().unwrap_or_else(|_| directory.to_path_buf());
    for forbidden in ["/", "/tmp"] {
        if real == Path::new(forbidden) {
            let place = if forbidden == "/" { "root" } else { forbidden };
            return Err(HelperError::new(2, format!("Cannot mount over {place}")));
        }
    }
    let mut gfid = [0_u8; 16];
    if rustix::fs::lgetxattr(&real, "trusted.gfid", &mut gfid[..]).is_ok() && !is_own_mount(&real) {
        let message = format!("ERROR: {} is in use as a brick of a gluster volume", directory.display());
        return Err(HelperError::new(2, message));
    }
    if is_own_mount(&real) {
        let message = format!(
            "{name}: according to mtab, GlusterFS is already mounted on {}; take it off first with: umount {}",
            directory.display(),
            directory.display()
        );
        return Err(HelperError::new(32, message));
    }
    Ok(())
}

fn usage(name: &str) -> String {
    format!(
        "Usage: {name} <server>:<volume/subdir> <mountpoint> -o<options>\nOptions:\nman 8 {name}\n\
         To display the version number of the mount helper: {name} -V"
    )
}

fn misplaced_options(name: &str) -> String {
    format!(
        "ERROR: -o options cannot be specified in either first two arguments..\nPlease specify correct style\nUsage:\n\
         man 8 {name}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn mount(line: &str) -> Options {
        match parse("mount.glusterfs", &words(line)) {
            Ok(HelperAction::Mount(options)) => *options,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn refused(line: &str) -> HelperError {
        parse("mount.glusterfs", &words(line)).unwrap_err()
    }

    #[test]
    fn an_fstab_line_as_mount_hands_it_over() {
        let options = mount("gfs1:/imap0 /var/spool/imap -o rw,_netdev,backup-volfile-servers=gfs2,log-level=WARNING");
        assert_eq!(options.source_text, "gfs1:/imap0");
        assert_eq!(options.directory, Path::new("/var/spool/imap"));
        assert_eq!(options.log_level, mortar_observe::Level::Warning);
        assert!(!options.read_only);
        let Source::Volume { servers, .. } = options.source else { panic!() };
        assert_eq!(servers, ["gfs1", "gfs2"]);
    }

    #[test]
    fn an_invalid_option_is_named() {
        assert_eq!(refused("gfs1:/v /mnt -o user"), HelperError::new(1, "Invalid option user"));
        assert_eq!(refused("gfs1:/v /mnt -o uid=5"), HelperError::new(1, "Invalid option: uid"));
    }

    #[test]
    fn options_may_not_come_first() {
        assert!(refused("-oro gfs1:/v /mnt").message.starts_with("ERROR: -o options cannot be specified"));
    }

    #[test]
    fn the_name_chooses_the_face() {
        let Ok(HelperAction::Mount(options)) = parse("mount.mortar", &words("gfs1:/v /mnt")) else { panic!() };
        assert_eq!(options.face, Face::Mortar);
        assert_eq!(mount("gfs1:/v /mnt").face, Face::Glusterfs);
    }

    #[test]
    fn version_usage_and_ignored_flags() {
        assert_eq!(parse("mount.glusterfs", &words("-V")), Ok(HelperAction::Version));
        assert!(matches!(parse("mount.glusterfs", &words("-h")), Ok(HelperAction::Usage(_))));
        mount("gfs1:/v /mnt -n -s -o ro");
    }

    #[test]
    fn a_dry_run_checks_and_mounts_nothing() {
        let mut options = mount("gfs1:/v /proc -f");
        assert!(options.dry_run);
        assert_eq!(super::mount("mount.glusterfs", &options), Ok(()));
        options.directory = "/nowhere".into();
        assert!(super::mount("mount.glusterfs", &options).is_err());
    }

    #[test]
    fn a_remount_takes_what_the_kernel_shows() {
        let line = "gfs1:/v /mnt -o rw,relatime,user_id=0,group_id=0,default_permissions,allow_other,remount";
        assert!(mount(line).remount);
    }

    #[test]
    fn mounting_over_root_is_refused() {
        assert_eq!(check_directory("mount.glusterfs", Path::new("/")).unwrap_err().exit_code, 2);
        assert_eq!(check_directory("mount.glusterfs", Path::new("/nowhere")).unwrap_err().exit_code, 1);
    }
}
