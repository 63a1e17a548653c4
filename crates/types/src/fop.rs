//! The file operations: one request struct per fop of GlusterFS's v4 program (1298437/400), one reply struct per shape.
//!
//! Field meanings follow `rpc/xdr/src/glusterfs4-xdr.x` and `docs/compat.md`. The one table below makes the structs,
//! [`Request`], [`FopKind`], the typed link from a request to its reply, and what all layers ask of a request: its inode, its
//! open file, what it changes ([`Effect`]). Adding a fop means adding a row.

use bytes::Bytes;

use crate::fops::{Fop, UnexpectedReply};

use crate::iatt::Statvfs;
use crate::open_flags::O_TRUNC;
use crate::{Along, Dict, DoneAlong, Effect, Gfid, Iatt, LkOwner, ThenSync};

/// An open file as the layer that returned it knows it. Meaningful only to that layer: each layer keeps its own table
/// from its fds to its children's. On the wire it is the brick connection's number.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Fd(pub i64);

impl Fd {
    /// "The inode itself": the brick opens it for the one call (GlusterFS `GF_ANON_FD_NO`).
    pub const ANONYMOUS: Self = Self(-2);

    pub const fn is_anonymous(self) -> bool {
        self.0 == Self::ANONYMOUS.0
    }
}

macro_rules! wire_enum {
    ($(#[$meta:meta])* $name:ident: $raw:ty { $($(#[$vmeta:meta])* $variant:ident = $number:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum $name { $($(#[$vmeta])* $variant = $number,)* }

        impl $name {
            /// From the wire's number; `None` when it names nothing.
            pub const fn from_raw(raw: $raw) -> Option<Self> {
                match raw { $($number => Some(Self::$variant),)* _ => None }
            }

            /// The wire's number.
            pub const fn raw(self) -> $raw {
                self as $raw
            }
        }
    };
}

wire_enum! {
    /// Lock type of posix and inode locks (`GF_LK_F_*`).
    LockType: u32 { Read = 0, Write = 1, Unlock = 2, Eol = 3, }
}
wire_enum! {
    /// What a lock call asks (`GF_LK_*`).
    LockCmd: u32 { Get = 0, Set = 1, SetWait = 2, ReserveSet = 3, ReserveSetWait = 4, ReserveUnset = 5, }
}
wire_enum! {
    /// What an entrylk call asks (`entrylk_cmd`).
    EntrylkCmd: u32 { Lock = 0, Unlock = 1, LockNonBlocking = 2, }
}
wire_enum! {
    /// Lock type of entry locks (`entrylk_type`).
    EntrylkType: u32 { Read = 0, Write = 1, }
}
wire_enum! {
    /// How xattrop combines the stored value and the given one (`gf_xattrop_flags_t`).
    XattropOp: u32 {
        AddArray = 0, AddArray64 = 1, Or = 2, And = 3, GetAndSet = 4, AddArrayWithDefault = 5, AddArray64WithDefault = 6,
    }
}
wire_enum! {
    /// What seek looks for (`gf_seek_what_t`).
    SeekWhat: i32 { Data = 0, Hole = 1, }
}

/// A byte range lock (`gf_proto_flock`). `len` 0 means to the end of the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flock {
    pub kind: LockType,
    pub whence: u32,
    pub start: u64,
    pub len: u64,
    pub pid: u32,
    /// In requests ignored by bricks (they take the credential's owner), in replies the holder.
    pub owner: LkOwner,
}

/// A lease request or answer (`gf_proto_lease`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseInfo {
    pub cmd: u32,
    pub kind: u32,
    pub id: [u8; 16],
    pub flags: u32,
}

/// A lock in lock migration (`gfs3_locklist`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ActiveLock {
    pub flock: Flock,
    pub client_uid: Bytes,
    pub flags: u32,
}

/// One entry of a listing. `offset` continues after it; `kind` is `DT_*`.
#[derive(Clone, PartialEq, Debug)]
pub struct Dirent {
    pub ino: u64,
    pub offset: u64,
    pub kind: u32,
    pub name: Bytes,
}

/// One entry of a listing with attributes. An empty `stat` means that the brick could not stat it: look it up.
#[derive(Clone, PartialEq, Debug)]
pub struct DirentPlus {
    pub entry: Dirent,
    pub stat: Iatt,
    pub xdata: Option<Dict>,
}

/// Which fields of [`Setattr`] count (`GF_SET_ATTR_*`).
pub mod setattr_valid {
    pub const MODE: i32 = 1;
    pub const UID: i32 = 2;
    pub const GID: i32 = 4;
    pub const SIZE: i32 = 8;
    pub const ATIME: i32 = 0x10;
    pub const MTIME: i32 = 0x20;
    pub const CTIME: i32 = 0x40;
    pub const ATIME_NOW: i32 = 0x80;
    pub const MTIME_NOW: i32 = 0x100;
}

/// Calls a function for each attribute structure among a reply's fields.
macro_rules! each_iatt {
    ($reply:ident $change:ident) => {};
    ($reply:ident $change:ident stat $($rest:ident)*) => { each_iatt!(@ $reply $change stat $($rest)*) };
    ($reply:ident $change:ident pre $($rest:ident)*) => { each_iatt!(@ $reply $change pre $($rest)*) };
    ($reply:ident $change:ident post $($rest:ident)*) => { each_iatt!(@ $reply $change post $($rest)*) };
    ($reply:ident $change:ident preparent $($rest:ident)*) => { each_iatt!(@ $reply $change preparent $($rest)*) };
    ($reply:ident $change:ident postparent $($rest:ident)*) => { each_iatt!(@ $reply $change postparent $($rest)*) };
    ($reply:ident $change:ident preoldparent $($rest:ident)*) => { each_iatt!(@ $reply $change preoldparent $($rest)*) };
    ($reply:ident $change:ident postoldparent $($rest:ident)*) => {
        each_iatt!(@ $reply $change postoldparent $($rest)*)
    };
    ($reply:ident $change:ident prenewparent $($rest:ident)*) => { each_iatt!(@ $reply $change prenewparent $($rest)*) };
    ($reply:ident $change:ident postnewparent $($rest:ident)*) => {
        each_iatt!(@ $reply $change postnewparent $($rest)*)
    };
    (@ $reply:ident $change:ident $field:ident $($rest:ident)*) => {
        $change(&mut $reply.$field);
        each_iatt!($reply $change $($rest)*);
    };
    ($reply:ident $change:ident $other:ident $($rest:ident)*) => { each_iatt!($reply $change $($rest)*) };
}

macro_rules! replies {
    ($($(#[$meta:meta])* $name:ident { $($(#[$fmeta:meta])* $field:ident: $type:ty,)* })*) => {
        $(
            $(#[$meta])*
            #[derive(Clone, PartialEq, Debug)]
            pub struct $name {
                $($(#[$fmeta])* pub $field: $type,)*
                pub xdata: Option<Dict>,
            }

            impl From<$name> for Reply {
                fn from(reply: $name) -> Self {
                    Self::$name(Box::new(reply))
                }
            }

            impl TryFrom<Reply> for $name {
                type Error = UnexpectedReply;

                fn try_from(reply: Reply) -> Result<Self, UnexpectedReply> {
                    match reply {
                        Reply::$name(reply) => Ok(*reply),
                        _ => Err(UnexpectedReply),
                    }
                }
            }
        )*

        /// Any successful answer, by shape.
        // Boxed: a reply has up to five iatts of 150 bytes each, and every layer that passes it on moves it several times, in
        // futures that are as large as all that they may hold.
        #[derive(Clone, PartialEq, Debug)]
        pub enum Reply { $($name(Box<$name>),)* }

        impl Reply {
            pub fn xdata(&self) -> Option<&Dict> {
                match self { $(Self::$name(reply) => reply.xdata.as_ref(),)* }
            }

            pub fn xdata_mut(&mut self) -> &mut Option<Dict> {
                match self { $(Self::$name(reply) => &mut reply.xdata,)* }
            }

            /// Calls `change` for every attribute structure in the reply.
            #[allow(unused_variables, reason = "not every reply has a field of this kind")]
            pub fn for_each_iatt(&mut self, mut change: impl FnMut(&mut Iatt)) {
                if let Self::ReaddirpReply(reply) = self {
                    return reply.entries.iter_mut().for_each(|entry| change(&mut entry.stat));
                }
                match self { $(Self::$name(reply) => { each_iatt!(reply change $($field)*); })* }
            }
        }
    };
}

replies! {
    /// Nothing but xdata.
    AckReply {}
    /// The object's attributes.
    StatReply { stat: Iatt, }
    /// Attributes before and after a change of the object; of the **parent** for UNLINK and RMDIR.
    ChangeReply { pre: Iatt, post: Iatt, }
    /// As [`ChangeReply`], with the number of bytes written (op_ret). `is_synced`: all copies have made the
    /// request's [`ThenSync`].
    WriteReply { written: u32, pre: Iatt, post: Iatt, is_synced: bool, }
    /// A new or linked entry; `stat` is the object. For COPY_FILE_RANGE see [`CopyReply`].
    EntryReply { stat: Iatt, preparent: Iatt, postparent: Iatt, }
    /// The object and its parent; a nameless lookup's `postparent` is empty.
    LookupReply { stat: Iatt, postparent: Iatt, }
    ReadlinkReply { stat: Iatt, target: Bytes, }
    OpenReply { fd: Fd, }
    CreateReply { fd: Fd, stat: Iatt, preparent: Iatt, postparent: Iatt, done: DoneAlong, }
    /// `eof`: the read ended at the end of the file (op_errno ENOENT).
    ReadReply { stat: Iatt, data: Bytes, eof: bool, }
    StatfsReply { statfs: Statvfs, }
    /// GETXATTR and XATTROP families. `len`: op_ret, the value's length or the list's size.
    DictReply { len: u32, dict: Option<Dict>, }
    LkReply { flock: Flock, }
    /// `eof`: nothing follows (op_errno ENOENT).
    ReaddirReply { entries: Vec<Dirent>, eof: bool, }
    ReaddirpReply { entries: Vec<DirentPlus>, eof: bool, }
    RenameReply { stat: Iatt, preoldparent: Iatt, postoldparent: Iatt, prenewparent: Iatt, postnewparent: Iatt, }
    /// `flags` 1: `strong` is SHA-256 (32 bytes), 0: MD5 (16); unless `xdata` has [`crate::keys::BLAKE3`].
    RchecksumReply { flags: u32, weak: u32, strong: Bytes, }
    SeekReply { offset: u64, }
    LeaseReply { lease: LeaseInfo, }
    ActiveLocksReply { locks: Vec<ActiveLock>, }
    /// `copied` bytes; source attributes, destination before and after.
    CopyReply { copied: u32, stat: Iatt, pre: Iatt, post: Iatt, }
}

/// Picks the fd out of a request's fields: the one that is written, where there are two.
macro_rules! fd_field {
    ($request:ident) => { None };
    ($request:ident fd $($rest:ident)*) => { Some(&mut $request.fd) };
    ($request:ident fd_out $($rest:ident)*) => { Some(&mut $request.fd_out) };
    ($request:ident $other:ident $($rest:ident)*) => { fd_field!($request $($rest)*) };
}

macro_rules! fd_value {
    ($request:ident) => { None };
    ($request:ident fd $($rest:ident)*) => { Some($request.fd) };
    ($request:ident fd_out $($rest:ident)*) => { Some($request.fd_out) };
    ($request:ident $other:ident $($rest:ident)*) => { fd_value!($request $($rest)*) };
}

/// Picks the inode out of a request's fields: the one that is written, where there are two.
macro_rules! gfid_field {
    ($request:ident) => { None };
    ($request:ident gfid $($rest:ident)*) => { Some($request.gfid) };
    ($request:ident gfid_out $($rest:ident)*) => { Some($request.gfid_out) };
    ($request:ident $other:ident $($rest:ident)*) => { gfid_field!($request $($rest)*) };
}

/// Picks each fd out of a request's fields, with the inode that belongs to it.
macro_rules! fds_fields {
    ($request:ident) => { [None, None] };
    ($request:ident gfid fd $($rest:ident)*) => { [Some((&mut $request.fd, &mut $request.gfid)), None] };
    ($request:ident gfid_in gfid_out fd_in fd_out $($rest:ident)*) => {
        [Some((&mut $request.fd_in, &mut $request.gfid_in)), Some((&mut $request.fd_out, &mut $request.gfid_out))]
    };
    ($request:ident $other:ident $($rest:ident)*) => { fds_fields!($request $($rest)*) };
}

/// Calls a function for each inode among a request's fields.
macro_rules! each_gfid {
    ($request:ident $change:ident) => {};
    ($request:ident $change:ident gfid $($rest:ident)*) => { each_gfid!(@ $request $change gfid $($rest)*) };
    ($request:ident $change:ident gfid_in $($rest:ident)*) => { each_gfid!(@ $request $change gfid_in $($rest)*) };
    ($request:ident $change:ident gfid_out $($rest:ident)*) => { each_gfid!(@ $request $change gfid_out $($rest)*) };
    ($request:ident $change:ident parent $($rest:ident)*) => { each_gfid!(@ $request $change parent $($rest)*) };
    ($request:ident $change:ident old_parent $($rest:ident)*) => { each_gfid!(@ $request $change old_parent $($rest)*) };
    ($request:ident $change:ident new_parent $($rest:ident)*) => { each_gfid!(@ $request $change new_parent $($rest)*) };
    (@ $request:ident $change:ident $field:ident $($rest:ident)*) => {
        $change(&mut $request.$field);
        each_gfid!($request $change $($rest)*);
    };
    ($request:ident $change:ident $other:ident $($rest:ident)*) => { each_gfid!($request $change $($rest)*) };
}

/// Picks the name that a request makes and the name that it removes, by its effect.
macro_rules! names_fields {
    ($request:ident Creates) => {
        (Some(($request.parent, &$request.name)), None)
    };
    ($request:ident Links) => {
        (Some(($request.new_parent, &$request.new_name)), None)
    };
    ($request:ident Removes) => {
        (None, Some(($request.parent, &$request.name)))
    };
    ($request:ident Renames) => {
        (Some(($request.new_parent, &$request.new_name)), Some(($request.old_parent, &$request.old_name)))
    };
    ($request:ident $other:ident) => {
        (None, None)
    };
}

macro_rules! fops {
    ($($(#[$meta:meta])* $name:ident = $number:literal, $label:literal, $effect:ident
        { $($(#[$fmeta:meta])* $field:ident: $type:ty,)* } -> $reply:ident;)*) => {
        $(
            $(#[$meta])*
            #[derive(Clone, PartialEq, Debug)]
            pub struct $name {
                $($(#[$fmeta])* pub $field: $type,)*
                pub xdata: Option<Dict>,
            }

            impl From<$name> for Request {
                fn from(request: $name) -> Self {
                    Self::$name(request)
                }
            }

            impl Fop for $name {
                const KIND: FopKind = FopKind::$name;
                type Reply = $reply;
            }
        )*

        /// Any request.
        #[derive(Clone, PartialEq, Debug)]
        pub enum Request { $($name($name),)* }

        impl Request {
            pub const fn kind(&self) -> FopKind {
                match self { $(Self::$name(_) => FopKind::$name,)* }
            }

            pub const fn xdata(&self) -> Option<&Dict> {
                match self { $(Self::$name(request) => request.xdata.as_ref(),)* }
            }

            pub const fn xdata_mut(&mut self) -> &mut Option<Dict> {
                match self { $(Self::$name(request) => &mut request.xdata,)* }
            }

            /// The fd that the request names, if any. Each layer replaces it by the child's own.
            #[allow(unused_variables, reason = "not every request has a field of this kind")]
            pub const fn fd_mut(&mut self) -> Option<&mut Fd> {
                match self { $(Self::$name(request) => fd_field!(request $($field)*),)* }
            }

            /// The open file that the request names.
            #[allow(unused_variables, reason = "not every request has a field of this kind")]
            pub const fn fd(&self) -> Option<Fd> {
                match self { $(Self::$name(request) => fd_value!(request $($field)*),)* }
            }

            /// All fds of the request, each with its inode.
            #[allow(unused_variables, reason = "not every request has a field of this kind")]
            pub const fn fds_mut(&mut self) -> [Option<(&mut Fd, &mut Gfid)>; 2] {
                match self { $(Self::$name(request) => fds_fields!(request $($field)*),)* }
            }

            /// Calls `change` for every inode that the request names: objects and directories.
            #[allow(unused_variables, reason = "not every request has a field of this kind")]
            pub fn for_each_gfid(&mut self, mut change: impl FnMut(&mut Gfid)) {
                match self { $(Self::$name(request) => { each_gfid!(request change $($field)*); })* }
            }

            /// The inode that the request is about. `None` for one that names a file by its directory only.
            #[allow(unused_variables, reason = "not every request has a field of this kind")]
            pub const fn gfid(&self) -> Option<Gfid> {
                match self { $(Self::$name(request) => gfid_field!(request $($field)*),)* }
            }

            /// The name that the request may make, and the name that its success removes. A RENAME has both.
            #[allow(unused_variables, reason = "not every request has a field of this kind")]
            pub const fn made_and_removed(&self) -> (Option<Entry<'_>>, Option<Entry<'_>>) {
                match self { $(Self::$name(request) => names_fields!(request $effect),)* }
            }
        }

        /// Which fop, by its number on the wire (`GFS3_OP_*`).
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
        pub enum FopKind { $($name = $number,)* }

        impl FopKind {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub const fn from_number(number: u32) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }

            pub const fn number(self) -> u32 {
                self as u32
            }

            /// The name in profiles and logs, as GlusterFS prints it.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }

            /// What the fop changes, whatever its flags. [`Request::effect`] also looks at the flags.
            pub const fn effect(self) -> Effect {
                match self { $(Self::$name => Effect::$effect,)* }
            }

            /// Whether the fop can change anything on a brick's disk (a read-only mount or brick refuses it).
            pub const fn is_change(self) -> bool {
                self.effect().is_change()
            }
        }
    };
}

fops! {
    Stat = 1, "STAT", Reads { gfid: Gfid, } -> StatReply;
    Readlink = 2, "READLINK", Reads { gfid: Gfid, size: u32, } -> ReadlinkReply;
    /// `mode` with type bits; `dev` Linux's 32-bit encoding (new_encode_dev).
    Mknod = 3, "MKNOD", Creates { parent: Gfid, dev: u64, mode: u32, umask: u32, name: Bytes, } -> EntryReply;
    Mkdir = 4, "MKDIR", Creates { parent: Gfid, mode: u32, umask: u32, name: Bytes, } -> EntryReply;
    Unlink = 5, "UNLINK", Removes { parent: Gfid, name: Bytes, flags: u32, } -> ChangeReply;
    /// `flags` bit 0: remove the whole tree (to the brick's landfill).
    Rmdir = 6, "RMDIR", Removes { parent: Gfid, flags: i32, name: Bytes, } -> ChangeReply;
    Symlink = 7, "SYMLINK", Creates { parent: Gfid, name: Bytes, umask: u32, target: Bytes, } -> EntryReply;
    Rename = 8, "RENAME", Renames { old_parent: Gfid, new_parent: Gfid, old_name: Bytes, new_name: Bytes, } -> RenameReply;
    Link = 9, "LINK", Links { gfid: Gfid, new_parent: Gfid, new_name: Bytes, } -> EntryReply;
    Truncate = 10, "TRUNCATE", Contents { gfid: Gfid, offset: u64, } -> ChangeReply;
    /// `flags`: Linux open flags.
    Open = 11, "OPEN", Reads { gfid: Gfid, flags: u32, } -> OpenReply;
    Read = 12, "READ", Reads { gfid: Gfid, fd: Fd, offset: u64, size: u32, flags: u32, } -> ReadReply;
    Write = 13, "WRITE", Contents
        { gfid: Gfid, fd: Fd, offset: u64, flags: u32, data: Bytes, then_sync: Option<ThenSync>, } -> WriteReply;
    Statfs = 14, "STATFS", Reads { gfid: Gfid, } -> StatfsReply;
    Flush = 15, "FLUSH", Reads { gfid: Gfid, fd: Fd, } -> AckReply;
    /// `datasync` 1: data only.
    Fsync = 16, "FSYNC", Reads { gfid: Gfid, fd: Fd, datasync: u32, } -> ChangeReply;
    /// `flags`: XATTR_CREATE 1, XATTR_REPLACE 2.
    Setxattr = 17, "SETXATTR", Xattrs { gfid: Gfid, flags: u32, dict: Option<Dict>, } -> AckReply;
    /// `name` `None`: all of them.
    Getxattr = 18, "GETXATTR", Reads { gfid: Gfid, name: Option<Bytes>, } -> DictReply;
    /// An empty `name` removes every key of xdata.
    Removexattr = 19, "REMOVEXATTR", Xattrs { gfid: Gfid, name: Bytes, } -> AckReply;
    Opendir = 20, "OPENDIR", Reads { gfid: Gfid, } -> OpenReply;
    Fsyncdir = 21, "FSYNCDIR", Reads { gfid: Gfid, fd: Fd, datasync: i32, } -> AckReply;
    /// `mask`: R 4, W 2, X 1.
    Access = 22, "ACCESS", Reads { gfid: Gfid, mask: u32, } -> AckReply;
    Create = 23, "CREATE", Creates
        { parent: Gfid, flags: u32, mode: u32, umask: u32, name: Bytes, along: Along, } -> CreateReply;
    Ftruncate = 24, "FTRUNCATE", Contents { gfid: Gfid, fd: Fd, offset: u64, } -> ChangeReply;
    Fstat = 25, "FSTAT", Reads { gfid: Gfid, fd: Fd, } -> StatReply;
    Lk = 26, "LK", Reads { gfid: Gfid, fd: Fd, cmd: LockCmd, kind: LockType, flock: Flock, } -> LkReply;
    /// By parent and name, or nameless by gfid (empty `name`). `gfid` is set beside a name on revalidation.
    Lookup = 27, "LOOKUP", Reads { gfid: Gfid, parent: Gfid, flags: u32, name: Bytes, } -> LookupReply;
    Readdir = 28, "READDIR", Reads { gfid: Gfid, fd: Fd, offset: u64, size: u32, } -> ReaddirReply;
    Inodelk = 29, "INODELK", Reads { gfid: Gfid, cmd: LockCmd, kind: LockType, flock: Flock, domain: Bytes, } -> AckReply;
    Finodelk = 30, "FINODELK", Reads
        { gfid: Gfid, fd: Fd, cmd: LockCmd, kind: LockType, flock: Flock, domain: Bytes, } -> AckReply;
    /// `name` `None`: the whole directory.
    Entrylk = 31, "ENTRYLK", Reads
        { gfid: Gfid, cmd: EntrylkCmd, kind: EntrylkType, name: Option<Bytes>, domain: Bytes, } -> AckReply;
    Fentrylk = 32, "FENTRYLK", Reads
        { gfid: Gfid, fd: Fd, cmd: EntrylkCmd, kind: EntrylkType, name: Option<Bytes>, domain: Bytes, } -> AckReply;
    Xattrop = 33, "XATTROP", Marks { gfid: Gfid, op: XattropOp, dict: Option<Dict>, } -> DictReply;
    Fxattrop = 34, "FXATTROP", Marks { gfid: Gfid, fd: Fd, op: XattropOp, dict: Option<Dict>, } -> DictReply;
    Fgetxattr = 35, "FGETXATTR", Reads { gfid: Gfid, fd: Fd, name: Option<Bytes>, } -> DictReply;
    Fsetxattr = 36, "FSETXATTR", Xattrs { gfid: Gfid, fd: Fd, flags: u32, dict: Option<Dict>, } -> AckReply;
    Rchecksum = 37, "RCHECKSUM", Reads { gfid: Gfid, fd: Fd, offset: u64, len: u32, flags: u32, } -> RchecksumReply;
    /// Only the fields that `valid` names (see [`setattr_valid`]) are read.
    Setattr = 38, "SETATTR", Attributes { gfid: Gfid, stat: Iatt, valid: i32, } -> ChangeReply;
    Fsetattr = 39, "FSETATTR", Attributes { gfid: Gfid, fd: Fd, stat: Iatt, valid: i32, } -> ChangeReply;
    /// xdata keys are asked for every entry.
    Readdirp = 40, "READDIRP", Reads { gfid: Gfid, fd: Fd, offset: u64, size: u32, } -> ReaddirpReply;
    Release = 41, "RELEASE", Reads { gfid: Gfid, fd: Fd, } -> AckReply;
    Releasedir = 42, "RELEASEDIR", Reads { gfid: Gfid, fd: Fd, } -> AckReply;
    Fremovexattr = 43, "FREMOVEXATTR", Xattrs { gfid: Gfid, fd: Fd, name: Bytes, } -> AckReply;
    /// `flags`: FALLOC_FL_*; punching and zeroing have fops of their own.
    Fallocate = 44, "FALLOCATE", Contents { gfid: Gfid, fd: Fd, flags: u32, offset: u64, size: u64, } -> ChangeReply;
    Discard = 45, "DISCARD", Contents { gfid: Gfid, fd: Fd, offset: u64, size: u64, } -> ChangeReply;
    Zerofill = 46, "ZEROFILL", Contents { gfid: Gfid, fd: Fd, offset: u64, size: u64, } -> ChangeReply;
    Ipc = 47, "IPC", Reads { op: i32, } -> AckReply;
    Seek = 48, "SEEK", Reads { gfid: Gfid, fd: Fd, offset: u64, what: SeekWhat, } -> SeekReply;
    Lease = 50, "LEASE", Reads { gfid: Gfid, lease: LeaseInfo, } -> LeaseReply;
    GetActiveLk = 51, "GETACTIVELK", Reads { gfid: Gfid, } -> ActiveLocksReply;
    SetActiveLk = 52, "SETACTIVELK", Reads { gfid: Gfid, locks: Vec<ActiveLock>, } -> AckReply;
    Icreate = 53, "ICREATE", Unserved { gfid: Gfid, mode: u32, } -> StatReply;
    Namelink = 54, "NAMELINK", Unserved { parent: Gfid, name: Bytes, } -> ChangeReply;
    Put = 55, "PUT", Creates {
        parent: Gfid, name: Bytes, mode: u32, umask: u32, flags: u32, offset: u64, xattr: Option<Dict>, data: Bytes,
    } -> EntryReply;
    CopyFileRange = 56, "COPY_FILE_RANGE", Contents {
        gfid_in: Gfid, gfid_out: Gfid, fd_in: Fd, fd_out: Fd, offset_in: u64, offset_out: u64, size: u32, flags: u32,
    } -> CopyReply;
}

impl Write {
    /// A write without flags or keys, which brings nothing along.
    pub fn new(gfid: Gfid, fd: Fd, offset: u64, data: impl Into<Bytes>) -> Self {
        Self { gfid, fd, offset, flags: 0, data: data.into(), then_sync: None, xdata: None }
    }
}

impl Reply {
    /// Whether the sync that the request brought along was made. `None` for a request that cannot bring one.
    pub fn is_synced_mut(&mut self) -> Option<&mut bool> {
        match self {
            Self::WriteReply(reply) => Some(&mut reply.is_synced),
            Self::CreateReply(reply) => Some(&mut reply.done.is_synced),
            _ => None,
        }
    }
}

/// A name, with its directory.
pub type Entry<'a> = (Gfid, &'a Bytes);

impl Request {
    /// What the request changes: its column in the table, except that an OPEN with `O_TRUNC` changes contents.
    pub const fn effect(&self) -> Effect {
        match self {
            Self::Open(open) if open.flags & O_TRUNC != 0 => Effect::Contents,
            _ => self.kind().effect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_tell_their_inode_and_their_open_file() {
        let (xdata, fd) = (None, Fd(3));
        let mut flush = Request::from(Flush { gfid: Gfid::ROOT, fd, xdata });
        assert_eq!((flush.gfid(), flush.fd()), (Some(Gfid::ROOT), Some(fd)));
        *flush.fd_mut().expect("a flush has an fd") = Fd(4);
        assert_eq!(flush.fd(), Some(Fd(4)));
        let unlink = Request::from(Unlink { parent: Gfid::ROOT, name: Bytes::new(), flags: 0, xdata: None });
        assert_eq!((unlink.gfid(), unlink.fd()), (None, None));
    }

    #[test]
    fn of_a_copy_the_file_that_is_written_counts() {
        let copy = CopyFileRange {
            gfid_in: Gfid::ROOT,
            gfid_out: Gfid::TRASH,
            fd_in: Fd(1),
            fd_out: Fd(2),
            offset_in: 0,
            offset_out: 0,
            size: 1,
            flags: 0,
            xdata: None,
        };
        let copy = Request::from(copy);
        assert_eq!((copy.gfid(), copy.fd()), (Some(Gfid::TRASH), Some(Fd(2))));
    }

    #[test]
    fn all_inodes_and_attributes_are_found() {
        let name = Bytes::new();
        let (old_parent, new_parent) = (Gfid::ROOT, Gfid::TRASH);
        let rename = Rename { old_parent, new_parent, old_name: name.clone(), new_name: name, xdata: None };
        let mut found = Vec::new();
        Request::from(rename).for_each_gfid(|gfid| found.push(*gfid));
        assert_eq!(found, [Gfid::ROOT, Gfid::TRASH]);
        let (mut count, stat) = (0, Iatt::default());
        let reply =
            CreateReply { fd: Fd(1), stat, preparent: stat, postparent: stat, done: DoneAlong::NOTHING, xdata: None };
        Reply::from(reply).for_each_iatt(|_| count += 1);
        assert_eq!(count, 3);
    }

    #[test]
    fn an_open_changes_contents_only_when_it_truncates() {
        let open = |flags| Request::from(Open { gfid: Gfid::ROOT, flags, xdata: None }).effect();
        assert_eq!((open(2), open(2 | O_TRUNC)), (Effect::Reads, Effect::Contents));
    }

    #[test]
    fn a_rename_makes_one_name_and_removes_another() {
        let (old_name, new_name) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
        let expected = (Some((Gfid::TRASH, &new_name)), Some((Gfid::ROOT, &old_name)));
        let (old_name, new_name) = (old_name.clone(), new_name.clone());
        let rename = Rename { old_parent: Gfid::ROOT, new_parent: Gfid::TRASH, old_name, new_name, xdata: None };
        assert_eq!(Request::from(rename).made_and_removed(), expected);
    }

    #[test]
    fn the_table_tells_which_fops_change_anything() {
        let reads = [FopKind::Open, FopKind::Fsync, FopKind::Lk, FopKind::Getxattr, FopKind::Lease];
        assert!(reads.iter().all(|kind| !kind.is_change()));
        assert_eq!(FopKind::ALL.iter().filter(|kind| kind.is_change()).count(), 26);
    }
}
