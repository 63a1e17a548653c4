//! The kernel's table of mounts, proc_pid_mountinfo(5). Reading it asks no file system, so it works beside mounts that hang.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// The table of this process.
pub const PATH: &str = "/proc/self/mountinfo";

/// One line of the table.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Mount {
    pub id: u64,
    /// The id of the mount that this one lies on.
    pub parent: u64,
    /// `MAJOR:MINOR`. A bind mount has that of its origin.
    pub device: String,
    /// The directory of its file system that is mounted.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The type of the file system.
    pub kind: String,
    pub source: String,
    /// Those of the mount, and then the further ones of its superblock.
    pub options: Vec<String>,
}

/// The mounts of this process, oldest first.
///
/// # Errors
/// When `/proc` cannot be read.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read(PATH)?))
}

/// The mounts of a table. It is not text: the name of a mount point may have any bytes.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

/// The mount that holds `path`. This resolves the path, so it waits for a file system that hangs.
pub fn holding(path: &Path) -> Option<Mount> {
    deepest(read().ok()?, &path.canonicalize().ok()?)
}

/// Of several mounts at one point, the last one counts.
fn deepest(mounts: Vec<Mount>, path: &Path) -> Option<Mount> {
    let above = mounts.into_iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.components().count())
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let text = |field: &[u8]| String::from_utf8_lossy(&unescape(field)).into_owned();
    let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let (front, back) = fields.split_at(fields.iter().position(|field| *field == b"-")?);
    let ([id, parent, device, root, point, of_mount, ..], [_, kind, source, of_superblock, ..]) = (front, back) else {
        return None;
    };
    let mut options = Vec::new();
    for option in [of_mount, of_superblock].into_iter().flat_map(|list| list.split(|byte| *byte == b',')).map(text) {
        if !options.contains(&option) {
            options.push(option);
        }
    }
    Some(Mount {
        id: text(id).parse().ok()?,
        parent: text(parent).parse().ok()?,
        device: text(device),
        root: path_in(root),
        point: path_in(point),
        kind: text(kind),
        source: text(source),
        options,
    })
}

/// The path in a field of this table, or of `/proc/swaps`.
pub fn path_in(field: &[u8]) -> PathBuf {
    OsString::from_vec(unescape(field)).into()
}

/// Decodes a field, in which blanks and backslashes are written as `\ooo`.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((byte, tail)) = rest.split_first() {
        let octal = tail.get(..3).filter(|_| *byte == b'\\');
        let value = octal.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        match value {
            Some(value) => {
                out.push(value);
                rest = &tail[3..];
            }
            None => {
                out.push(*byte);
                rest = tail;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"22 1 8:1 / / rw,relatime shared:1 master:2 - ext4 /dev/sda1 rw,errors=remount-ro\n\
        30 22 0:4 / /media/m\xfcller rw - tmpfs  rw\n\
        31 22 0:5 / /srv rw - ramfs - rw\n\
        32 31 0:6 / /srv rw - tmpfs tmpfs rw\n\
        40 32 8:17 /part /srv/gfs\\0401 rw,noatime - xfs /dev/sdb1 rw,attr2\n";

    #[test]
    fn every_line_is_read_whatever_its_names() {
        let [root, latin, dash, _, brick] = &parse(TABLE)[..] else { panic!("a line is missing") };
        assert_eq!([root, latin, dash].map(|mount| mount.source.as_str()), ["/dev/sda1", "", "-"]);
        assert_eq!(latin.point.as_os_str().as_encoded_bytes(), b"/media/m\xfcller");
        assert_eq!((brick.id, brick.parent, brick.device.as_str()), (40, 32, "8:17"));
        assert_eq!([&brick.root, &brick.point], ["/part", "/srv/gfs 1"].map(Path::new));
        assert_eq!(brick.options, ["rw", "noatime", "attr2"]);
    }

    #[test]
    fn the_deepest_and_topmost_mount_holds_a_path() {
        let kind = |path| deepest(parse(TABLE), Path::new(path)).unwrap().kind;
        assert_eq!(["/srv/gfs 1/brick", "/srv/gfs", "/home"].map(kind), ["xfs", "tmpfs", "ext4"]);
    }

    #[test]
    fn octal_codes_become_what_they_stand_for() {
        assert_eq!(unescape(br"my\040notes\134x"), br"my notes\x");
        assert_eq!(unescape(br"\04"), br"\04");
    }
}
