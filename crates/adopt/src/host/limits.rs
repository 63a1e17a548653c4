//! GlusterFS's limits on folders. Its configuration lists the folders, and their xattrs on the bricks hold the values.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use mortar_api::quota::{LimitId, Subject, Unit};
use mortar_logic::pool::quota::Limit;
use uuid::Uuid;

use crate::Error;
use crate::store::SiteVolume;

const ROOT: Uuid = Uuid::from_u128(1);
/// Ends the walk through handles that damage has made a loop.
const DEPTH_MAX: usize = 2048;

/// The limits that the bricks of host `node` have. `dir` holds GlusterFS's configuration.
///
/// # Errors
/// When the list of the folders cannot be read.
pub(crate) fn read(dir: &Path, stored: &SiteVolume, node: Uuid) -> Result<Vec<Limit>, Error> {
    let file = dir.join("vols").join(&stored.volume.name).join("quota.conf");
    let list = match fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(Error::at(&file))?,
    };
    let own = || stored.volume.bricks.iter().filter(|brick| brick.node == node);
    // The list still names folders that were removed.
    let find =
        |(folder, unit)| own().find_map(|brick| limit(Path::new(&brick.path), folder, unit, stored.quota_version));
    Ok(folders(&list).into_iter().filter_map(find).collect())
}

/// After its first line, `quota.conf` has a gfid for each limit. Since version 1.2 a byte for the unit follows each.
fn folders(list: &[u8]) -> Vec<(Uuid, Unit)> {
    let Some(end) = list.iter().position(|byte| *byte == b'\n') else { return Vec::new() };
    let entries = list[end + 1..].chunks_exact(if list[..end].ends_with(b"v1.1") { 16 } else { 17 });
    let entry = |entry: &[u8]| {
        let (gfid, unit) = entry.split_first_chunk()?;
        Some((Uuid::from_bytes(*gfid), if unit == [2] { Unit::Objects } else { Unit::Bytes }))
    };
    entries.filter_map(entry).collect()
}

fn limit(brick: &Path, folder: Uuid, unit: Unit, version: u32) -> Option<Limit> {
    let kind = if unit == Unit::Bytes { "set" } else { "objects" };
    let suffix = if version > 0 { format!(".{version}") } else { String::new() };
    let (path, mut value) = (path_of(brick, folder)?, [0; 16]);
    rustix::fs::lgetxattr(brick.join(&path), format!("trusted.glusterfs.quota.limit-{kind}{suffix}"), &mut value)
        .ok()?;
    let [hard, soft] = [*value.first_chunk()?, *value.last_chunk()?].map(i64::from_be_bytes);
    Some(Limit {
        id: LimitId { subject: Subject::Folder(folder), unit },
        path: format!("/{}", path.display()),
        hard: hard.try_into().ok().filter(|hard| *hard > 0)?,
        // -1 stands for the volume's default.
        soft_percent: soft.try_into().ok().filter(|percent| (1..=100).contains(percent)),
    })
}

/// A folder's handle is a symbolic link that ends in `PARENT-GFID/NAME`.
fn path_of(brick: &Path, mut folder: Uuid) -> Option<PathBuf> {
    let mut names = Vec::new();
    while folder != ROOT && names.len() < DEPTH_MAX {
        let gfid = folder.to_string();
        let link = fs::read_link(brick.join(".glusterfs").join(&gfid[..2]).join(&gfid[2..4]).join(&gfid)).ok()?;
        names.push(link.file_name()?.to_owned());
        folder = link.parent()?.file_name()?.to_str()?.parse().ok()?;
    }
    (folder == ROOT).then(|| names.iter().rev().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_the_list_are_read() {
        let (one, two) = (Uuid::from_bytes([b'\n'; 16]), Uuid::from_bytes([2; 16]));
        let new = [b"GlusterFS Quota conf | version: v1.2\n", &[b'\n'; 16][..], &[1], &[2; 17]].concat();
        assert_eq!(folders(&new), [(one, Unit::Bytes), (two, Unit::Objects)]);
        let old = [b"GlusterFS Quota conf | version: v1.1\n", &[b'\n'; 16][..], &[2; 16]].concat();
        assert_eq!(folders(&old), [(one, Unit::Bytes), (two, Unit::Bytes)]);
    }
}
