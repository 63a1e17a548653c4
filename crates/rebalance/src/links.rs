//! Finds all names of a file with hard links. They share one inode on a brick, so they move together or not at all.

use bytes::Bytes;
use mortar_types::fop::{Getxattr, Link, Lookup};
use mortar_types::{Dict, Errno, Gfid};

use super::{Error, File, Mover, Subvolume};

/// Paths of an inode from the root, joined by colons (GlusterFS: `GFID2PATH_VIRT_XATTR_KEY`).
const PATHS: &str = "glusterfs.gfidtopath";

/// The file's other names. `None` if not all `count` names can be found, as on bricks that do not record them.
pub(super) async fn other_names(
    mover: &Mover,
    file: &File,
    at: &Subvolume,
    count: u32,
) -> Result<Option<Vec<File>>, Error> {
    let name = Some(Bytes::from_static(PATHS.as_bytes()));
    let reply = match mover.must(at, Getxattr { gfid: file.gfid, name, xdata: None }).await {
        Err(error) if matches!(error.errno(), Some(Errno::ENODATA | Errno::EOPNOTSUPP)) => return Ok(None),
        reply => reply?,
    };
    let joined = reply.dict.as_ref().and_then(|dict| dict.get_bytes(PATHS)).cloned().unwrap_or_default();
    let mut others = Vec::new();
    for path in split(&joined) {
        match find(mover, path, at).await? {
            Some(found) if found == *file => {}
            Some(found) if found.gfid == file.gfid => others.push(found),
            _ => return Ok(None),
        }
    }
    Ok((others.len() + 1 == count as usize).then_some(others))
}

/// Splits the joined paths at `:/`. Names may contain colons. Only a directory name that ends in one is split wrongly,
/// and gives paths that do not exist.
fn split(joined: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = joined;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let end = rest.windows(2).position(|pair| pair == b":/");
        let (path, left) = end.map_or((rest, &[][..]), |end| (&rest[..end], &rest[end + 1..]));
        rest = left;
        Some(path.strip_suffix(&[0]).unwrap_or(path))
    })
}

async fn find(mover: &Mover, path: &[u8], at: &Subvolume) -> Result<Option<File>, Error> {
    let mut found = File { parent: Gfid::NULL, name: Bytes::new(), gfid: Gfid::ROOT };
    for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
        let (parent, name) = (found.gfid, Bytes::copy_from_slice(name));
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let Some(reply) = mover.find(at, lookup).await? else { return Ok(None) };
        found = File { parent, name, gfid: reply.stat.gfid };
    }
    Ok(Some(found))
}

/// Makes `name` as a hard link at `at`. Succeeds if the name already leads to the same file.
pub(super) async fn link(mover: &Mover, name: &File, at: &Subvolume, xdata: Dict) -> Result<(), Error> {
    let request = Link { gfid: name.gfid, new_parent: name.parent, new_name: name.name.clone(), xdata: Some(xdata) };
    match mover.must(at, request).await {
        Err(error) if error.errno() == Some(Errno::EEXIST) => match mover.look(name, at, false).await? {
            Some(_) => Ok(()),
            None => Err(Error::OtherFile { subvolume: at.name().to_owned() }),
        },
        linked => linked.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_have_colons() {
        let joined = b"/user/1/cur/7.mail:2,S:/user/2/a:b:/c\0";
        let paths: Vec<&[u8]> = split(joined).collect();
        assert_eq!(paths, [&b"/user/1/cur/7.mail:2,S"[..], b"/user/2/a:b", b"/c"]);
        assert_eq!(split(b"").count(), 0);
    }
}
