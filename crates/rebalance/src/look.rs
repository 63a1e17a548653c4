//! The state of a file on one subvolume, from one lookup that returns everything that a move must copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::distribute::linkto::{self, Phase};
use mortar_types::fop::{ChangeReply, Lookup, LookupReply};
use mortar_types::{Dict, FileType, Gfid, Iatt, Value, keys};
use mortar_wire::fop::Sequence;

use super::lock::Step;
use super::{Error, File, Mover, Subvolume, WriterLock};

/// Files up to this size are read by the lookup itself.
pub(super) const CONTENT_BYTES_MAX: u64 = 64 * 1024;

#[derive(Clone, PartialEq, Debug)]
pub(super) struct FileState {
    pub(super) stat: Iatt,
    /// The xattrs that move with the file, ACLs included. Those that describe only this copy are left out.
    pub(super) xattrs: BTreeMap<String, Bytes>,
    /// The whole content, if it was asked for and the file is small enough.
    pub(super) content: Option<Bytes>,
    /// POSIX locks are held.
    pub(super) is_locked: bool,
    /// The subvolume that the link xattr names.
    pub(super) points_to: Option<String>,
    /// The times, if the brick stores them in an xattr.
    pub(super) mdata: Option<Value>,
    /// See [`keys::XATTR_MIGRATE_MODE`].
    pub(super) saved_mode: Option<u32>,
}

impl FileState {
    pub(super) const fn phase(&self) -> Phase {
        match linkto::phase(&self.stat) {
            Phase::Copying | Phase::Moved if self.points_to.is_none() => Phase::Resting,
            phase => phase,
        }
    }

    pub(super) const fn is_link(&self) -> bool {
        matches!(self.phase(), Phase::Moved)
    }

    /// Whether a mover has begun to copy this file elsewhere, as opposed to marks that are left from its arrival here.
    pub(super) fn is_leaving(&self) -> bool {
        self.phase() == Phase::Copying && self.saved_mode.is_some()
    }

    /// Whether the inode is not a regular file, and so has no contents to copy.
    pub(super) fn is_special(&self) -> bool {
        self.stat.file_type() != Some(FileType::Regular)
    }

    /// Permissions as the application set them, without the marks of a move.
    pub(super) const fn mode(&self) -> u32 {
        match self.phase() {
            Phase::Resting => self.stat.mode & 0o7777,
            _ => self.unmarked_mode(),
        }
    }

    /// The permissions without the marks of a move, even if no link xattr shows a move.
    pub(super) const fn unmarked_mode(&self) -> u32 {
        match self.saved_mode {
            Some(saved) => linkto::own_mode(self.stat.mode | linkto::COPYING_MARKS, saved),
            None => self.stat.mode & 0o4777,
        }
    }

    /// The same copy with other attributes.
    pub(super) fn with_stat(&self, stat: Iatt) -> Self {
        Self { stat, ..self.clone() }
    }

    /// The same copy just before a SETATTR that has asked for [`keys::XATTR_MIGRATE_MODE`].
    pub(super) fn before(&self, change: &ChangeReply) -> Self {
        let saved_mode = change.xdata.as_ref().and_then(linkto::saved_mode).or(self.saved_mode);
        Self { saved_mode, ..self.with_stat(change.pre) }
    }

    /// Whether no client has written in between, as far as attributes show.
    pub(super) fn has_same_content_as(&self, other: &Self) -> bool {
        let seen = |stat: &Iatt| (stat.size, stat.mtime);
        seen(&self.stat) == seen(&other.stat)
    }

    /// Whether this is the base of a sharded file, which holds the size of the whole file.
    pub(super) fn is_sharded(&self) -> bool {
        self.xattrs.contains_key(keys::XATTR_SHARD_FILE_SIZE)
    }

    pub(super) fn has_holes(&self) -> bool {
        self.stat.blocks.saturating_mul(512) < self.stat.size
    }
}

impl Mover {
    /// The file by its name; `None` when the name is not there or leads elsewhere.
    pub(super) async fn look(&self, file: &File, at: &Subvolume, content: bool) -> Result<Option<FileState>, Error> {
        let look = self.look_at_name(file, at, content).await?;
        Ok(look.filter(|look| look.stat.gfid == file.gfid))
    }

    /// Looks up the file's name, whichever inode it leads to. `None` if the name does not exist.
    pub(super) async fn look_at_name(
        &self,
        file: &File,
        at: &Subvolume,
        content: bool,
    ) -> Result<Option<FileState>, Error> {
        let mut xdata = questions();
        if content {
            xdata.set(keys::CONTENT, Value::Uint(CONTENT_BYTES_MAX));
        }
        let (parent, name) = (file.parent, file.name.clone());
        self.look_up(Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: Some(xdata) }, at).await
    }

    /// Looks up the inode by gfid. `None` if the subvolume lacks it.
    pub(super) async fn look_at_inode(&self, gfid: Gfid, at: &Subvolume) -> Result<Option<FileState>, Error> {
        let xdata = Some(questions());
        self.look_up(Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata }, at).await
    }

    /// Takes all of the file's locks without waiting and looks at it, in one message to each of our own bricks. `None`: not all
    /// were granted, or a copy may have missed something; some locks may be held then.
    pub(super) async fn lock_and_look(&self, file: &File, at: &WriterLock) -> Option<FileState> {
        // One brick's contents are enough. Never read the third brick of a set: it may be an arbiter, which has none.
        let reader = usize::from(file.gfid.0[15]) % at.bricks.len().clamp(1, 2);
        let calls = at.bricks.iter().enumerate().map(|(number, brick)| {
            let mut xdata = questions().with(keys::SEQUENCE, Sequence::before(at.all(file.gfid, Step::Try)).encode());
            if number == reader {
                xdata.set(keys::CONTENT, Value::Uint(CONTENT_BYTES_MAX));
            }
            let (parent, name) = (file.parent, file.name.clone());
            brick.fop(&self.ctx, Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: Some(xdata) })
        });
        let replies = join_all(calls).await.into_iter().collect::<Result<Vec<_>, _>>().ok()?;
        let is_sound = |reply: &LookupReply| reply.stat.gfid == file.gfid && !reply.xdata.as_ref().is_some_and(accuses);
        if !replies.iter().all(is_sound) {
            return None;
        }
        let mut looks: Vec<FileState> =
            replies.iter().map(|reply| interpret(reply.stat, reply.xdata.as_ref())).collect();
        let is_locked = looks.iter().any(|look| look.is_locked);
        Some(FileState { is_locked, ..looks.swap_remove(reader) })
    }

    async fn look_up(&self, request: Lookup, at: &Subvolume) -> Result<Option<FileState>, Error> {
        let reply = self.find(at, request).await?;
        Ok(reply.map(|reply| interpret(reply.stat, reply.xdata.as_ref())))
    }
}

/// Whether a copy has any changelog counter set (`trusted.afr.*`), so that some copy may have missed a change.
fn accuses(xattrs: &Dict) -> bool {
    let mut marks = xattrs.iter().filter(|(key, _)| key.starts_with(keys::XATTR_AFR_PREFIX));
    marks.any(|(_, value)| value.as_bytes().is_none_or(|counters| counters.iter().any(|byte| *byte != 0)))
}

fn questions() -> Dict {
    Dict::new()
        .with(keys::LIST_XATTR, Value::Uint(1))
        .with(keys::POSIXLK_COUNT, Value::Uint(0))
        .with(keys::XATTR_DHT_LINKTO, Value::Uint(256))
}

/// Builds a [`FileState`] from the attributes and xdata of a reply.
pub(super) fn interpret(stat: Iatt, xdata: Option<&Dict>) -> FileState {
    let mut look = FileState {
        stat,
        xattrs: BTreeMap::new(),
        content: None,
        is_locked: false,
        points_to: None,
        mdata: None,
        saved_mode: None,
    };
    let Some(xdata) = xdata else { return look };
    look.is_locked = xdata.get_i64(keys::POSIXLK_COUNT).is_some_and(|count| count > 0);
    look.points_to = linkto::named(xdata).map(str::to_owned);
    look.content = xdata.get_bytes(keys::CONTENT).filter(|content| content.len() as u64 == stat.size).cloned();
    look.mdata = xdata.get(keys::XATTR_MDATA).cloned();
    look.saved_mode = linkto::saved_mode(xdata);
    for (key, value) in xdata.iter().filter(|(key, _)| moves_along(key)) {
        if let Some(bytes) = value.as_bytes() {
            look.xattrs.insert(key.to_owned(), bytes.clone());
        }
    }
    look
}

/// Whether an xattr moves with the file: all stored xattrs do, except those that describe only this copy.
fn moves_along(key: &str) -> bool {
    const NAMESPACES: [&str; 4] = ["user.", "trusted.", "security.", "system.posix_acl_"];
    let own = key == keys::XATTR_MDATA
        || key == keys::XATTR_GFID
        || key == keys::XATTR_MIGRATE_MODE
        || key.starts_with(keys::XATTR_DHT)
        || key.starts_with(keys::XATTR_AFR_PREFIX)
        || key.starts_with("trusted.ec.")
        || key.starts_with("trusted.pgfid.")
        || key.starts_with("trusted.SGI_ACL_")
        || key.starts_with("trusted.glusterfs.protect.")
        || key.starts_with(keys::XATTR_GFID2PATH_PREFIX);
    !own && NAMESPACES.iter().any(|namespace| key.starts_with(namespace))
}

/// Whether the target may lack an xattr when it has become the file. GlusterFS's bricks ignore the ACL of a link file, and
/// the flip's change of owner removes capabilities.
pub(super) fn follows_flip(key: &str) -> bool {
    key.starts_with("system.posix_acl_") || key == "security.capability"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(mode: u32) -> Iatt {
        Iatt { mode: 0o100_000 | mode, ..Iatt::default() }
    }

    #[test]
    fn marks_without_the_link_xattr_are_the_files_own() {
        assert_eq!(interpret(file(0o3644), Some(&Dict::new())).mode(), 0o3644);
        let moving = Dict::new().with(keys::XATTR_DHT_LINKTO, linkto::value("t"));
        let look = interpret(file(0o3644), Some(&moving));
        assert_eq!((look.phase(), look.mode(), look.points_to.as_deref()), (Phase::Copying, 0o644, Some("t")));
    }

    #[test]
    fn the_mode_before_the_marks_is_remembered() {
        let moving = Dict::new()
            .with(keys::XATTR_DHT_LINKTO, linkto::value("t"))
            .with(keys::XATTR_MIGRATE_MODE, linkto::saved_mode_value(0o2755));
        assert_eq!(interpret(file(0o3700), Some(&moving)).mode(), 0o2700);
    }

    #[test]
    fn a_mark_of_any_kind_accuses() {
        let marked = |counter: u32| {
            let value = [0, counter, 0].map(u32::to_be_bytes).concat();
            Dict::new().with("trusted.afr.dirty", Value::ptr(value)).with("user.a", Value::ptr(b"b".to_vec()))
        };
        assert!(accuses(&marked(1)));
        assert!(!accuses(&marked(0)) && !accuses(&Dict::new()));
    }

    #[test]
    fn what_belongs_to_a_place_stays_there() {
        for key in [
            "trusted.afr.v-client-0",
            "trusted.glusterfs.dht.linkto",
            keys::XATTR_MIGRATE_MODE,
            "trusted.SGI_ACL_FILE",
            "trusted.gfid2path.0",
            "x",
        ] {
            assert!(!moves_along(key), "{key}");
        }
        for key in ["user.a", "security.capability", "system.posix_acl_access", "trusted.other"] {
            assert!(moves_along(key), "{key}");
        }
    }
}
