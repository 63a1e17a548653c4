//! What a restore asks of its snapshot, which may be that of another site.
//!
//! Between sites the questions and answers travel in postcard's format, which names no field. So add one instead of changing one.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_types::fop::Readlink;
use mortar_types::{Dict, Errno, Fd, Gfid, Iatt, Timespec, Value, key};
use mortar_volume::graph::Graph;
use serde::{Deserialize, Serialize};

use super::patches::{self, CHUNK_BYTES, PageHashes, Patch};
use super::tree::{Name, Tree};

const LINK_BYTES_MAX: u32 = 4096;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SourceQuestion {
    Root,
    Find {
        parent: Gfid,
        name: Vec<u8>,
    },
    List(Gfid),
    LinkTarget(Gfid),
    Xattrs(Gfid),
    /// What differs in one chunk from the bytes that the asker has.
    Contents {
        gfid: Gfid,
        range: Range<u64>,
        known: PageHashes,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SourceAnswer {
    Inode(Option<SourceInode>),
    Names(Vec<Vec<u8>>),
    LinkTarget(Vec<u8>),
    Xattrs(Vec<(Vec<u8>, Vec<u8>)>),
    /// `hole_end`: where the next data may lie, if the chunk has only zeros.
    Contents {
        patches: Vec<Patch>,
        hole_end: Option<u64>,
    },
}

/// The attributes that a copy gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SourceInode {
    gfid: Gfid,
    mode: u32,
    uid: u32,
    gid: u32,
    nlink: u32,
    size: u64,
    rdev: u64,
    atime: Timespec,
    mtime: Timespec,
}

impl From<Iatt> for SourceInode {
    fn from(Iatt { gfid, mode, uid, gid, nlink, size, rdev, atime, mtime, .. }: Iatt) -> Self {
        Self { gfid, mode, uid, gid, nlink, size, rdev, atime, mtime }
    }
}

impl From<SourceInode> for Iatt {
    fn from(SourceInode { gfid, mode, uid, gid, nlink, size, rdev, atime, mtime }: SourceInode) -> Self {
        Self { gfid, mode, uid, gid, nlink, size, rdev, atime, mtime, ..Self::default() }
    }
}

/// A snapshot that is copied.
#[async_trait]
pub trait Source: Send + Sync {
    async fn answer(&self, question: SourceQuestion) -> Result<SourceAnswer, Errno>;
}

#[async_trait]
impl Source for Graph {
    async fn answer(&self, question: SourceQuestion) -> Result<SourceAnswer, Errno> {
        let tree = Tree::of(self);
        Ok(match question {
            SourceQuestion::Root => SourceAnswer::Inode(Some(tree.root().await?.into())),
            SourceQuestion::Find { parent, name } => {
                SourceAnswer::Inode(tree.find(&(parent, name.into())).await?.map(Into::into))
            }
            SourceQuestion::List(gfid) => {
                SourceAnswer::Names(tree.list(gfid).await?.into_iter().map(Vec::from).collect())
            }
            SourceQuestion::LinkTarget(gfid) => {
                let reply = tree.ask(Readlink { gfid, size: LINK_BYTES_MAX, xdata: None }).await?;
                SourceAnswer::LinkTarget(reply.target.into())
            }
            SourceQuestion::Xattrs(gfid) => {
                let dict = tree.xattrs(gfid).await?;
                let pairs = dict.iter().map(|(name, value)| {
                    (key::to_bytes(name).to_vec(), value.as_bytes().map(|it| it.to_vec()).unwrap_or_default())
                });
                SourceAnswer::Xattrs(pairs.collect())
            }
            SourceQuestion::Contents { gfid, range, known } => {
                let length = range.end.checked_sub(range.start).filter(|it| *it <= CHUNK_BYTES).ok_or(Errno::EINVAL)?;
                let bytes = tree.read(gfid, Fd::ANONYMOUS, range.clone()).await?;
                if bytes.len() as u64 != length {
                    return Err(Errno::EIO);
                }
                let hole_end = match patches::is_zero(&bytes) {
                    true => Some(tree.hole_end(gfid, Fd::ANONYMOUS, range.end).await),
                    false => None,
                };
                SourceAnswer::Contents { patches: patches::between(range.start, &known, &bytes), hole_end }
            }
        })
    }
}

/// The questions as calls. EPROTO: the answer does not fit.
#[derive(Clone, Copy)]
pub(super) struct SourceTree<'a>(pub(super) &'a dyn Source);

impl SourceTree<'_> {
    async fn inode(self, question: SourceQuestion) -> Result<Option<Iatt>, Errno> {
        let SourceAnswer::Inode(found) = self.0.answer(question).await? else { return Err(Errno::EPROTO) };
        Ok(found.map(Into::into))
    }

    pub(super) async fn root(self) -> Result<Iatt, Errno> {
        self.inode(SourceQuestion::Root).await?.ok_or(Errno::EPROTO)
    }

    pub(super) async fn find(self, (parent, name): &Name) -> Result<Option<Iatt>, Errno> {
        self.inode(SourceQuestion::Find { parent: *parent, name: name.to_vec() }).await
    }

    pub(super) async fn list(self, gfid: Gfid) -> Result<Vec<Bytes>, Errno> {
        let SourceAnswer::Names(names) = self.0.answer(SourceQuestion::List(gfid)).await? else {
            return Err(Errno::EPROTO);
        };
        Ok(names.into_iter().map(Bytes::from).collect())
    }

    pub(super) async fn link_target(self, gfid: Gfid) -> Result<Bytes, Errno> {
        let SourceAnswer::LinkTarget(target) = self.0.answer(SourceQuestion::LinkTarget(gfid)).await? else {
            return Err(Errno::EPROTO);
        };
        Ok(target.into())
    }

    pub(super) async fn xattrs(self, gfid: Gfid) -> Result<Dict, Errno> {
        let SourceAnswer::Xattrs(pairs) = self.0.answer(SourceQuestion::Xattrs(gfid)).await? else {
            return Err(Errno::EPROTO);
        };
        let mut dict = Dict::new();
        for (name, value) in pairs.into_iter().filter(|(name, _)| super::tree::is_copied_xattr(name)) {
            dict.set(key::of_bytes(&name).into_owned(), Value::ptr(value));
        }
        Ok(dict)
    }

    /// See [`SourceAnswer::Contents`]. All patches lie within `range`.
    pub(super) async fn contents(
        self,
        gfid: Gfid,
        range: Range<u64>,
        known: PageHashes,
    ) -> Result<(Vec<Patch>, Option<u64>), Errno> {
        let fits = |patch: &Patch| patch.range().is_some_and(|it| range.start <= it.start && it.end <= range.end);
        match self.0.answer(SourceQuestion::Contents { gfid, range: range.clone(), known }).await? {
            SourceAnswer::Contents { patches, hole_end } if patches.iter().all(fits) => Ok((patches, hole_end)),
            _ => Err(Errno::EPROTO),
        }
    }
}
