//! Answers to the keys of a request's xdata, in lookups, listings and stats.
//!
//! Source: GlusterFS `posix-helpers.c: _posix_xattr_get_set`.

use mortar_logic::shard::{self, PIECE_OF, PIECES};
use mortar_logic::wildcard::{is_pattern, wildcard};
use mortar_sys::{Loc, Result, file, xattr};
use mortar_types::keys::{
    CONTENT, GET_SIZE, LINK_COUNT, LIST_XATTR, MODE_IN_XATTR, OPEN_ACTIVE_FD_COUNT, OPEN_FD_COUNT, XATTR_ACL_ACCESS,
    XATTR_ACL_DEFAULT, XATTR_GFID, XATTR_GFID2PATH_PREFIX, XATTR_VOLUME_ID, XATTROP_INDEX_COUNT,
};
use mortar_types::{Dict, Errno, Value, key};
use rustix::fs::Stat;

use crate::index::Index;
use crate::tree::Tree;
use crate::tree::attributes::has_xattr_namespace;
use crate::tree::inode::Inode;
use crate::tree::resolve::is_regular;
use crate::tree::sums::SummedFile;
use crate::tree::{acl_text, gfid2path, open_flags};

/// The most of a file that a lookup carries: quick-read's largest setting is 1 MiB.
const CONTENT_BYTES_MAX: u64 = 1024 * 1024;

/// What a request asks about.
pub(crate) struct Subject<'a> {
    pub(crate) inode: &'a Inode,
    pub(crate) loc: Loc<'a>,
    pub(crate) stat: &'a Stat,
}

/// Answers the keys of a request.
pub(crate) struct XdataAnswers<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) index: &'a Index,
}

impl XdataAnswers<'_> {
    /// The reply's xdata: a value for every key that has an answer here.
    pub(crate) fn all(&self, subject: &Subject<'_>, request: Option<&Dict>) -> Result<Dict> {
        let mut reply = Dict::new();
        let Some(request) = request else { return Ok(reply) };
        let mut wanted = Vec::new();
        for (key, value) in request.iter() {
            match key {
                LIST_XATTR | LINK_COUNT => {}
                CONTENT => {
                    if let Some(content) = content(self.tree, subject, value)? {
                        reply.set(CONTENT, Value::ptr(content));
                    }
                }
                OPEN_FD_COUNT => reply.set(OPEN_FD_COUNT, Value::Uint(subject.inode.open_fds().into())),
                OPEN_ACTIVE_FD_COUNT => {
                    reply.set(OPEN_ACTIVE_FD_COUNT, Value::Uint(subject.inode.open_fds().into()));
                }
                MODE_IN_XATTR if is_regular(subject.stat) => {
                    reply.set(MODE_IN_XATTR, Value::Int(i64::from(subject.stat.st_mode)));
                }
                GET_SIZE if is_regular(subject.stat) => {
                    reply.set(GET_SIZE, Value::Uint(u64::try_from(subject.stat.st_size).unwrap_or(0)));
                }
                PIECE_OF if is_regular(subject.stat) => {
                    let name = gfid2path::list(subject.loc)?.into_iter().find(|(parent, _)| *parent == PIECES);
                    if let Some((base, _)) = name.and_then(|(_, name)| shard::parse_piece_name(name.as_bytes())) {
                        reply.set(PIECE_OF, Value::Gfid(base));
                    }
                }
                acl_text::ACCESS_KEY => answer_acl(subject, XATTR_ACL_ACCESS, acl_text::ACCESS_KEY, &mut reply),
                acl_text::DEFAULT_KEY => {
                    answer_acl(subject, XATTR_ACL_DEFAULT, acl_text::DEFAULT_KEY, &mut reply);
                }
                "glusterfs.ancestry.path" => {
                    if let Some(path) = self.tree.notes().paths_of(subject.inode.gfid, subject.loc)?.into_iter().next()
                    {
                        reply.set(key.to_owned(), Value::Str(path.into()));
                    }
                }
                _ if has_xattr_namespace(key) => wanted.push(key),
                _ => {}
            }
        }
        self.link_count(Some(request), &mut reply);
        self.answer_xattrs(subject, &wanted, request.contains(LIST_XATTR), &mut reply)?;
        Ok(reply)
    }

    /// `link-count`: whether this brick's index holds anything.
    pub(crate) fn link_count(&self, request: Option<&Dict>, reply: &mut Dict) {
        let asked = |key| request.is_some_and(|request| request.contains(key));
        if asked(LINK_COUNT) {
            reply.set(LINK_COUNT, Value::Int(i64::from(self.index.pending_count() > 0)));
        }
        if asked(XATTROP_INDEX_COUNT) {
            reply.set(XATTROP_INDEX_COUNT, Value::Int(i64::from(self.index.pending_count() > 0)));
        }
    }

    /// The stored xattrs that the keys, which may be patterns, name. One list call answers all keys that are not there,
    /// which are most.
    fn answer_xattrs(&self, subject: &Subject<'_>, wanted: &[&str], all: bool, reply: &mut Dict) -> Result<()> {
        if let ([key], false) = (wanted, all)
            && !is_pattern(key)
        {
            if is_answered(key.as_bytes())
                && let Some(value) = read(subject.loc, key.as_bytes())?
            {
                reply.set((*key).to_owned(), Value::ptr(value));
            }
            return Ok(());
        }
        if wanted.is_empty() && !all {
            return Ok(());
        }
        let names = match xattr::list(subject.loc) {
            Ok(names) => names,
            Err(Errno::EOPNOTSUPP) => return Ok(()),
            Err(error) => return Err(error),
        };
        for name in names.iter() {
            let named = || wanted.iter().any(|key| wildcard(key.as_bytes(), name));
            if !is_answered(name) || !((all && is_listed(name)) || named()) {
                continue;
            }
            if let Some(value) = read(subject.loc, name)? {
                reply.set(key::of_bytes(name).into_owned(), Value::ptr(value));
            }
        }
        Ok(())
    }
}

fn content(tree: &Tree, subject: &Subject<'_>, max: &Value) -> Result<Option<Vec<u8>>> {
    let max = max.as_u64().unwrap_or(0).min(CONTENT_BYTES_MAX);
    let size = u64::try_from(subject.stat.st_size).unwrap_or(u64::MAX);
    if !is_regular(subject.stat) || size > max {
        return Ok(None);
    }
    if size == 0 {
        return Ok(Some(Vec::new()));
    }
    let Loc::At(dir, name) = subject.loc else { return Ok(None) };
    let opened = mortar_sys::at::open(dir, name, open_flags::of_client(0), 0)?;
    let file = SummedFile { gfid: subject.inode.gfid, fd: std::os::fd::AsFd::as_fd(&opened) };
    // The client's READ has damage repaired.
    let data = match file::read_at(file.fd, 0, size as usize) {
        Err(Errno::EIO) => return Ok(None),
        data => data?,
    };
    // Grown or cut since the stat: content that contradicts the attributes would be cached as truth.
    Ok((data.len() as u64 == size && tree.sums.fit(file, 0, &data)).then_some(data))
}

fn answer_acl(subject: &Subject<'_>, xattr_name: &str, key: &'static str, reply: &mut Dict) {
    let value = xattr::get(subject.loc, xattr_name.as_bytes()).ok().flatten();
    if let Some(text) = value.as_deref().and_then(acl_text::to_text) {
        reply.set(key, Value::str(text));
    }
}

/// Reads an xattr. `None` if it does not exist, or if the file system does not support it.
fn read(loc: Loc<'_>, name: &[u8]) -> Result<Option<Vec<u8>>> {
    match xattr::get(loc, name) {
        Err(Errno::EOPNOTSUPP) => Ok(None),
        result => result,
    }
}

/// Whether a request may get this xattr. The gfid is sent in the attributes, and gfid2path notes are the brick's own.
fn is_answered(name: &[u8]) -> bool {
    name != XATTR_GFID.as_bytes() && !name.starts_with(XATTR_GFID2PATH_PREFIX.as_bytes())
}

/// Whether `list-xattr` includes this xattr: those that replicas compare and heal copies (`posix-helpers.c:
/// _handle_list_xattr`).
pub(crate) fn is_listed(name: &[u8]) -> bool {
    const OWN: [&[u8]; 3] = [XATTR_GFID.as_bytes(), XATTR_VOLUME_ID.as_bytes(), b"security.selinux"];
    const PATTERNS: [&[u8]; 6] = [
        b"trusted.glusterfs.quota.*",
        b"trusted.glusterfs.*.xtime",
        b"*.glusterfs.*.stime",
        b"*.glusterfs.*.entry_stime",
        b"*.glusterfs.lockinfo",
        b"*.glusterfs.volume-mark*",
    ];
    !OWN.contains(&name)
        && !name.starts_with(XATTR_GFID2PATH_PREFIX.as_bytes())
        && !PATTERNS.iter().any(|pattern| wildcard(pattern, name))
}
