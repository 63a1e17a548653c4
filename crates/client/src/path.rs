//! From a gfid to a path, as one brick knows it.

use bytes::Bytes;
use mortar_types::fop::{Getxattr, Lookup};
use mortar_types::{Context, Errno, Fops, Gfid, Outcome};

/// Virtual xattrs with which a brick reports an inode's path (`posix/posix-inode-fd-ops.c`). For a file with several
/// names, the first key gives only one path.
const PATH_KEYS: [&str; 3] = ["glusterfs.ancestry.path", "glusterfs.gfidtopath", "glusterfs.gfid2path"];

/// A path from the volume's root (`/a/b`), `None` if the child knows none. Of several links, the first.
pub async fn path(ctx: &Context, child: &dyn Fops, gfid: Gfid) -> Option<Bytes> {
    ask(ctx, child, gfid, &PATH_KEYS).await.into_iter().next()
}

/// All paths of the inode that the child knows.
pub async fn paths(ctx: &Context, child: &dyn Fops, gfid: Gfid) -> Vec<Bytes> {
    let [one, all @ ..] = PATH_KEYS;
    let paths = ask(ctx, child, gfid, &all).await;
    if paths.is_empty() { ask(ctx, child, gfid, &[one]).await } else { paths }
}

async fn ask(ctx: &Context, child: &dyn Fops, gfid: Gfid, keys: &[&'static str]) -> Vec<Bytes> {
    if gfid.is_root() {
        return vec![Bytes::from_static(b"/")];
    }
    for key in keys {
        let request = Getxattr { gfid, name: Some(Bytes::from_static(key.as_bytes())), xdata: None };
        let Ok(reply) = child.fop(ctx, request).await else { continue };
        let paths = reply.dict.as_ref().and_then(|dict| dict.get_bytes(key)).map(split).unwrap_or_default();
        if !paths.is_empty() {
            return paths;
        }
    }
    Vec::new()
}

/// Splits colon-separated paths, and drops the NUL and the trailing slashes that a brick may add. A directory name that
/// ends with a colon wrongly splits its path in two.
fn split(value: &Bytes) -> Vec<Bytes> {
    let text = value.split(|byte| *byte == 0).next().unwrap_or_default();
    let mut starts = vec![0];
    starts.extend(text.windows(2).enumerate().filter(|(_, pair)| pair == b":/").map(|(at, _)| at + 1));
    let ends = starts.iter().skip(1).map(|start| start - 1).chain([text.len()]);
    let paths = starts.iter().zip(ends).filter_map(|(start, end)| {
        let mut path = text.get(*start..end)?;
        while path.len() > 1 && path.ends_with(b"/") {
            path = &path[..path.len() - 1];
        }
        path.starts_with(b"/").then(|| value.slice_ref(path))
    });
    paths.collect()
}

/// Resolves `path` to the (directory, name) pairs that lead from the client's root to the inode. Empty for the root,
/// and `None` if the path does not lead to the inode now.
///
/// A brick reports paths from the volume's root, even to a client that mounts a subdirectory. The path may therefore
/// begin above the client's root.
pub async fn steps(ctx: &Context, child: &dyn Fops, gfid: Gfid, path: &[u8]) -> Outcome<Option<Vec<(Gfid, Bytes)>>> {
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).collect();
    for above in 0..=names.len() {
        if let Some(steps) = follow(ctx, child, gfid, &names[above..]).await? {
            return Ok(Some(steps));
        }
    }
    Ok(None)
}

async fn follow(ctx: &Context, child: &dyn Fops, gfid: Gfid, names: &[&[u8]]) -> Outcome<Option<Vec<(Gfid, Bytes)>>> {
    let (mut here, mut steps) = (Gfid::ROOT, Vec::new());
    for name in names {
        let name = Bytes::copy_from_slice(name);
        let request = Lookup { gfid: Gfid::NULL, parent: here, flags: 0, name: name.clone(), xdata: None };
        match child.fop(ctx, request).await {
            Ok(reply) => {
                steps.push((here, name));
                here = reply.stat.gfid;
            }
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE | Errno::ENOTDIR) => return Ok(None),
            Err(failure) => return Err(failure),
        }
    }
    Ok((here == gfid).then_some(steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_told_apart() {
        let check = |value: &'static [u8], paths: &[&'static str]| assert_eq!(split(&Bytes::from_static(value)), paths);
        check(b"/a/b:/c\0", &["/a/b", "/c"]);
        check(b"/a:b/", &["/a:b"]);
        check(b"/", &["/"]);
        check(b"", &[]);
        check(b"a/b", &[]);
    }
}
