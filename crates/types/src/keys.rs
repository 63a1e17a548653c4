//! Dict keys and xattr names with a meaning of their own. Sources: `libglusterfs/src/glusterfs/glusterfs.h` and the
//! translators named in `docs/compat.md`.
//!
//! What passes only between the layers of a process is no key, but a typed field of the request, its `Context` or its
//! `Remarks`.

/// The gfid a new object must get; in LOOKUP, the gfid for an object that has none.
pub const GFID_REQ: &str = "gfid-req";
pub const INTERNAL_FOP: &str = "glusterfs-internal-fop";
pub const LIST_XATTR: &str = "list-xattr";
pub const LINK_COUNT: &str = "link-count";
pub const XATTROP_INDEX_COUNT: &str = "glusterfs.xattrop_index_count";
pub const CONTENT: &str = "glusterfs.content";
pub const OPEN_FD_COUNT: &str = "glusterfs.open-fd-count";
pub const OPEN_ACTIVE_FD_COUNT: &str = "glusterfs.open-active-fd-count";
pub const WRITE_IS_APPEND: &str = "glusterfs.write-is-append";
pub const INODELK_COUNT: &str = "glusterfs.inodelk-count";
pub const INODELK_DOM_COUNT: &str = "glusterfs.inodelk-dom-count";
pub const INODELK_DOM_PREFIX: &str = "glusterfs.inodelk-dom-prefix";
pub const MULTI_DOM_LK_CNT_REQ: &str = "glusterfs.multi-dom-lk-cnt-req";
pub const ENTRYLK_COUNT: &str = "glusterfs.entrylk-count";
pub const POSIXLK_COUNT: &str = "glusterfs.posixlk-count";
pub const PARENT_ENTRYLK: &str = "glusterfs.parent-entrylk";
pub const XATTROP_ENTRY_CREATE: &str = "glusterfs.xattrop-entry-create";
pub const XATTROP_ENTRY_DELETE: &str = "glusterfs.xattrop-entry-delete";
/// The virtual xattr by which GlusterFS's clients take the POSIX locks of an fd to their next graph.
pub const LOCKINFO: &str = "trusted.glusterfs.lockinfo";
/// In the GETLK by which GlusterFS's clients ask whether they may open a file on a brick that was away.
pub const FD_REOPEN_STATUS: &str = "fd-reopen-status";
pub const XATTROP_PURGE_INDEX: &str = "glusterfs.xattrop-purge-index";
pub const XATTROP_INDEX_GFID: &str = "glusterfs.xattrop_index_gfid";
pub const XATTROP_DIRTY_GFID: &str = "glusterfs.xattrop_dirty_gfid";
pub const XATTROP_ENTRY_CHANGES_GFID: &str = "glusterfs.xattrop_entry_changes_gfid";
pub const INDEX_TYPE_REQUEST: &str = "glusterfs.index-ia-type-get-req";
pub const INDEX_TYPE_RESPONSE: &str = "glusterfs.index-ia-type-get-rsp";
pub const PREOP_PARENT_KEY: &str = "glusterfs.preop.parent.key";
pub const PREOP_CHECK_FAILED: &str = "glusterfs.preop.check.failed";
pub const GFIDLESS_LOOKUP: &str = "gfidless-lookup";
pub const UNLINKED_LOOKUP: &str = "unlinked-lookup";
pub const GET_GFID_TYPE: &str = "get-gfid-type";
pub const SET_CTIME_MDATA: &str = "set-ctime-mdata";
pub const PATHINFO: &str = "trusted.glusterfs.pathinfo";
pub const NODE_UUID: &str = "trusted.glusterfs.node-uuid";
pub const BATCH_FSYNC: &str = "batch-fsync";
pub const LAST_FSYNC: &str = "last-fsync";
pub const GET_LINK_COUNT: &str = "get-link-count";
/// On a SETXATTR that carries all user xattrs and ACLs of a directory: the brick removes any others.
pub const SYNC_BACKEND_XATTRS: &str = "sync_backend_xattrs";
/// Asks for the attributes of what was changed or removed, in replies that have none of their own (DHT_IATT_IN_XDATA_KEY).
pub const IATT_IN_XATTR: &str = "dht-get-iatt-in-xattr";
/// Asks for the mode of a regular file, in replies that have no attributes (DHT_MODE_IN_XDATA_KEY).
pub const MODE_IN_XATTR: &str = "dht-get-mode-in-xattr";
/// On WRITE: no other write may come between the attributes before and after it. Mortar's bricks always work so.
pub const WRITE_UPDATE_ATOMIC: &str = "glusterfs.write-update-atomic";
pub const REQUEST_LINK_COUNT: &str = "gf_request_link_count";
pub const RESPONSE_LINK_COUNT: &str = "gf_response_link_count";
pub const GET_FILE_BLOCK_COUNT: &str = "gf_get_file_block_count";
pub const GET_SIZE: &str = "get-size";
pub const FORCE_REPLACE: &str = "force-replace";
pub const FIPS_RCHECKSUM: &str = "fips-mode-rchecksum";

/// On RCHECKSUM: the client would like BLAKE3. In the reply: `strong` is that, and `weak` is 0.
pub const BLAKE3: &str = "mortar.blake3";
/// In SETVOLUME by our own clients: 1 when they understand the purpose of the empty callback (`GF_CBK_NULL`).
pub const PULSE: &str = "mortar.pulse";
/// In SETVOLUME by our own mounts: for how many milliseconds at most their caches believe a reply. In the reply of our
/// own bricks: 1, they recall what clients have cached before they answer another client's change
/// ([`crate::Upcall::Recall`]).
pub const PROMISES: &str = "mortar.promises";
/// In SETVOLUME by our own mounts: 1 when the recall of a name also makes them drop all negative entries of its
/// directory. They need no further recalls of names there until their next lookup.
pub const DROPS_MISSING: &str = "mortar.drops-missing";
/// On LOOKUP: the client will cache neither that the name is missing nor anything of its directory, so the brick need
/// not recall those. An existing name is recalled with its inode.
pub const UNCACHED_NAME: &str = "mortar.uncached-name";
/// On IPC with [`IPC_RECALLED`]: the id of a recall after which nothing stale is left in the client's caches.
pub const RECALLED: &str = "mortar.recalled";
/// On IPC: the client waits for no reply, and our own bricks send none.
pub const NO_REPLY: &str = "mortar.no-reply";
/// IPC's `op` for [`RECALLED`]; GlusterFS's own are small numbers.
pub const IPC_RECALLED: i32 = 0x6d6f_0001;
/// IPC's `op` by which a client asks where it is the sole client ([`crate::Exclusivity`]), and the key of the reply: 1 for
/// everywhere, 2 for the inodes that it has claimed, 0 for nowhere. The brick recalls this before it serves another
/// client.
pub const IPC_SOLE: i32 = 0x6d6f_0002;
pub const SOLE: &str = "mortar.sole";
/// IPC's `op` by which a client claims inodes ([`crate::Fops::claim`]), and the key of their gfids, 16 bytes each. The reply has a byte for
/// each under the same key: 1 for yes.
pub const IPC_CLAIM: i32 = 0x6d6f_0003;
pub const CLAIM: &str = "mortar.claim";
/// In SETVOLUME by our own mounts: 1 when they understand [`crate::Recalled::EVICTED`]. In the reply of our own bricks:
/// how many changes the brick had done at its last contact with this client, which [`crate::Belief::since`] repeats.
pub const EVICTIONS: &str = "mortar.fences";
/// On any request of a client that a brick has lost touch with: [`crate::Belief`].
pub const BELIEF: &str = "mortar.belief";
/// In the reply to an IPC that asks all bricks: their answers, one behind the other.
pub const ANSWERS: &str = "mortar.answers";
/// IPC's `op` that asks which owners of POSIX locks wait for which. [`ANSWERS`] holds `mortar_logic`'s `LockWait`s.
pub const IPC_LOCK_WAITS: i32 = 0x6d6f_0009;
/// On a change that another mount could make in the same way: `mortar_logic`'s `Receipt`.
pub const RECEIPT: &str = "mortar.receipt";
/// IPC's `op` that asks about the [`RECEIPT`] of a change that was first sent [`AGE_MS`] ago. [`ANSWERS`] holds a byte.
pub const IPC_RECEIPT: i32 = 0x6d6f_000a;
pub const AGE_MS: &str = "mortar.age-ms";
/// IPC's `op` that asks for the highest number among the volume's bricks. [`ANSWERS`] holds four bytes, big-endian.
pub const IPC_NEWEST_BRICK: i32 = 0x6d6f_000b;
/// IPC's `op` that asks for a digest of the places of the bricks in a brick's set. [`ANSWERS`] holds four bytes.
pub const IPC_BRICKS_DIGEST: i32 = 0x6d6f_000c;
/// An option of a brick and of a connection to it: `mortar_logic`'s `Roster`. Clients repeat it in SETVOLUME; GlusterFS's
/// do so with every option.
pub const ROSTER: &str = "mortar.roster";
/// IPC's `op` by which a client tells the [`ROSTER`] of a new graph that keeps the connection.
pub const IPC_ROSTER: i32 = 0x6d6f_000d;
/// IPC's `op` by which a mount that ends says that each of its changes is synced on all copies, or marked.
pub const IPC_HANDED_OVER: i32 = 0x6d6f_000e;
/// IPC's `op` by which a mount says that it has accounted for these [`SESSIONS`] of its bricks' disks. A healer says it
/// for the [`MOUNT`] in whose place it has done so, and without sessions while it is at work for that mount.
pub const IPC_ACCOUNTED: i32 = 0x6d6f_000f;
pub const SESSIONS: &str = "mortar.sessions";
pub const MOUNT: &str = "mortar.mount";
/// IPC's `op` that asks which mounts have accounted for which of these [`SESSIONS`]. [`ANSWERS`] holds `mortar_logic`'s
/// `Account`s.
pub const IPC_ACCOUNTS: i32 = 0x6d6f_0010;
/// IPC's `op` by which a healer asks for the last changes of a [`MOUNT`]. [`ANSWERS`] holds `mortar_logic`'s `ChangedInode`s.
pub const IPC_LAST_CHANGES: i32 = 0x6d6f_0011;
/// A process of the pool asks the view of a snapshot what has changed since. Question and answer are in [`PAST`].
pub const IPC_PAST: i32 = 0x6d6f_0012;
pub const PAST: &str = "mortar.past";
/// On READ by another brick of the set: it wants the bytes as they are, to repair its own. In the reply: 1 if they fit
/// their checksums.
pub const UNCHECKED: &str = "mortar.unchecked";
/// In a failure with EIO: the contents do not fit their checksums, and could not be repaired. On READ of a snapshot by
/// another brick: its own copy is damaged, so it is not to be asked in return.
pub const DAMAGED: &str = "mortar.damaged";
/// IPC's `op` by which a client passes [`crate::Upcall::Silent`] on to all bricks, and the key of the process's id.
pub const IPC_SILENT: i32 = 0x6d6f_0007;
pub const SILENT: &str = "mortar.silent";
/// In GETSPEC and SETVOLUME by our own clients: 1, they have a key and can speak TLS.
pub const HAS_KEY: &str = "mortar.has-key";
/// In SETVOLUME by our own clients: 1, the client's earlier connection is still open, and this one takes its POSIX locks
/// over.
pub const TAKES_LOCKS_OVER: &str = "mortar.takes-locks-over";
/// In SETVOLUME: the client knows [`crate::Recalled::PAUSE`].
pub const PAUSES: &str = "mortar.pauses";
/// In GETSPEC by our own clients: the name of their host, to be shown to the admin.
pub const HOST_NAME: &str = "mortar.host-name";
/// In GETSPEC over TLS: the secret of an invitation.
pub const INVITATION: &str = "mortar.invitation";
/// In the reply to GETSPEC for a secured volume: the keys of the pool's members, separated by commas.
pub const MEMBER_KEYS: &str = "mortar.member-keys";
/// Beside [`MEMBER_KEYS`]: the pool's id and the index of its log at which it had these members.
pub const MEMBERS_AS_OF: &str = "mortar.members-as-of";
/// In GETSPEC's reply: the other members may be changing the volume without this server.
pub const CUT_OFF: &str = "mortar.cut-off";
/// In a GETSPEC without a key: asks for the signatures by which earlier members vouch for the server. The reply has them.
pub const VOUCHERS: &str = "mortar.vouchers";
/// In the reply to GETSPEC over TLS: the client's key, if that is due to be replaced.
pub const DUE_KEY: &str = "mortar.due-key";
/// In GETSPEC over TLS: 1, the client has replaced its key just now.
pub const KEY_IS_NEW: &str = "mortar.key-is-new";
/// In a refusal of GETSPEC: 1, the volume is secured and the client must ask again over TLS.
pub const NEEDS_TLS: &str = "mortar.needs-tls";
/// In a refusal of GETSPEC over TLS: the client waits for an admin's yes, under this name.
pub const WAITS_AS: &str = "mortar.waits-as";
/// Our own brick's SETVOLUME reply: [`COMPOUNDS_VERSION`] when it takes the keys below. They are sent to no brick that has not
/// said so.
pub const COMPOUNDS: &str = "mortar.compounds";
/// Our own brick's SETVOLUME reply: 1 when it takes credentials with any number of groups.
pub const MANY_GROUPS: &str = "mortar.many-groups";
/// Our own brick's SETVOLUME reply: 1 when it heeds [`WRITTEN_AT`] on a SETATTR, which can then follow a CREATE in a
/// [`SEQUENCE`].
pub const FIRST_ATTRIBUTES: &str = "mortar.first-attributes";
/// Our own brick's SETVOLUME reply: 1 when it takes [`TRACE`].
pub const TRACES: &str = "mortar.traces";
/// Asks a brick how long it worked on the call. The reply has the microseconds under the same key, with those spent in
/// the file system in the upper half.
pub const TRACE: &str = "mortar.trace";
/// Our own brick's SETVOLUME reply: 1 when it takes [`LEAD`].
pub const LEADS: &str = "mortar.leads";
/// Beside [`LEADS`]: the lead asks the witness before it accuses a copy. That of 557c114 does not, and can split two replicas.
pub const LEAD_ASKS_FIRST: &str = "mortar.lead-asks-first";
/// On changes of names and contents: the brick is to make them on all copies of its replica set, for a client that
/// would otherwise take turns with others.
pub const LEAD: &str = "mortar.lead";
/// With [`LEAD`]: when the change was sent, in ms by the client's estimate of the lead's clock. The lead refuses a change
/// that is late or early with ETIMEDOUT, and tells its time under this key.
pub const LEAD_CLOCK: &str = "mortar.lead-clock";
/// In a lead's reply: the lead has lately changed the same file or directory for another client.
pub const SHARED: &str = "mortar.shared";
/// On changes that a lead makes: the process of the mount that asked for them. That mount already knows of the changes
/// and gets no recall.
pub const AUTHOR: &str = "mortar.author";
/// On CREATE with [`LEAD`]: contents will probably follow, so the lead takes the new file's lock at once.
pub const WILL_WRITE: &str = "mortar.will-write";
/// On any change: a unique id of 16 bytes. A brick that has already made the change repeats its reply.
pub const ONCE: &str = "mortar.once";
/// Beside [`ONCE`]: the client makes the change itself, because it has lost its lead. A brick that refuses it also
/// refuses the lead's request, should that still come.
pub const REPEAT: &str = "mortar.repeat";
/// Our own brick's SETVOLUME reply: identifies the current mount of its file system. While the value stays the same,
/// the brick has every change that it has answered, even if its process was restarted.
pub const DISK_SESSION: &str = "mortar.disk-session";
/// Our own brick's SETVOLUME reply to a client that mounts a subdirectory: the gfid that this directory has in the volume.
pub const ROOT_GFID: &str = "mortar.root-gfid";
/// In that reply, also if the directory is not found: the bricks that have missed names on its path, separated by spaces.
pub const PATH_ACCUSES: &str = "mortar.path-accuses";
/// Our own brick's SETVOLUME reply: where its directory is, for clients on the same machine (`mortar_sys::brick_place`). Not in the reply of a
/// brick without contents.
pub const PLACE: &str = "mortar.place";
/// From mounts up to e543df14, on (F)XATTROP and CREATE: take the lock on contents along. Bricks no longer do.
pub const FORMER_LOCK_DATA: &str = "mortar.lock-data";
/// On any request: other requests to run right before and after it. The first failure ends the sequence and fails the
/// request, but unlocks always run. The value is `mortar_wire`'s `Sequence`.
pub const SEQUENCE: &str = "mortar.sequence";
/// On FSYNC: the gfids of other files, 16 bytes each, to be brought to the disk with it. On FSYNCDIR, with any value:
/// everything is brought to the disk, by one sync of the file system that serves all callers at the time.
pub const SYNC_ALSO: &str = "mortar.sync-also";
/// The value of [`COMPOUNDS`]: the version of the compound keys.
pub const COMPOUNDS_VERSION: i64 = 3;

/// On WRITE: [`crate::ThenSync`], as FSYNC's `datasync`. The reply has the key if the file was synced, so a brick need not
/// know it.
pub const THEN_SYNC: &str = "mortar.then-sync";
/// On CREATE: [`crate::Along::closes`]. The reply has the key if the file is closed.
pub const CLOSED: &str = "mortar.closed";
/// On any change: the application already believes it done, so our own brick may use the disk space that it has set
/// aside.
pub const ANSWERED: &str = "mortar.answered";
/// In the reply to a change with [`ANSWERED`]: the brick had to use that space, and the client must stop answering early.
pub const USED_SPARE_ROOM: &str = ANSWERED;
/// On a change that a brick has refused with EDQUOT: another copy has made it, so this one may exceed a limit a little.
pub const FOLLOWS: &str = "mortar.follows";
/// On a change: a brick whose shares of limits may be out of date may leave the judgement to the other copies. With EDQUOT:
/// it does, and this is the ballot of its last round.
pub const DEFERS: &str = "mortar.defers";
/// On an XATTROP of a sharded file's size: fail with EDQUOT unless the file could get this length.
pub const GROWS_TO: &str = "mortar.grows-to";
/// On LINK and MKDIR: it is the first step of a rename, so it adds nothing to the limits above both names. On RENAME: it
/// takes a directory's rename back, which no limit refuses.
pub const RENAMES: &str = "mortar.renames";
/// In the reply to a change: how the limits above it stand (`mortar_logic::quota::Notice`).
pub const LIMITED: &str = "mortar.limited";
/// On STATFS: an inode. In the reply: the limits above it (`mortar_logic::quota::LimitedSpace`).
pub const LIMITED_SPACE: &str = "mortar.limited-space";
/// On STATFS: a directory. In the reply: what this replica set has in and below it (`mortar_logic::quota::Moved`). On RENAME:
/// the client takes the directory's rename back if a set refuses it, and the limits must have room for this much.
pub const MOVES: &str = "mortar.moves";
/// On RENAME, for distribute: the directory that is replaced was only made to keep the name, and may be lost if this fails.
pub const OVER_PLACEHOLDER: &str = "mortar.over-placeholder";
/// In the reply to STATFS: the figures are those of a limit, for the whole volume. The server also puts it on a request
/// of a GlusterFS client, to ask the store for such a reply.
pub const DEEM_STATFS: &str = "quota-deem-statfs";
/// On STATFS of a GlusterFS client: it wants the disk's own figures.
pub const IGNORE_DEEM_STATFS: &str = "ignore-deem-statfs";
/// On WRITE and SETATTR: the time of the change, if it differs from the time in the credential.
pub const WRITTEN_AT: &str = "mortar.written-at";

/// On UNLINK: EBUSY instead of removing the last name of an inode, which may hold the only good copy of
/// its content. A brick that does not know the key removes it.
pub const KEEP_LAST_NAME: &str = "mortar.keep-last-name";
/// On UNLINK, RMDIR and RENAME: remember the inode that loses its name. On a LOOKUP by gfid: the failure has the key too
/// if the inode is remembered.
pub const TOMBSTONE: &str = "mortar.tombstone";
/// In the failure of such a LOOKUP: a client that cannot ask for [`TOMBSTONE`] has removed the inode here. Other copies may
/// have gone on using it.
pub const UNASKED_TOMBSTONE: &str = "mortar.unasked-tombstone";
/// On UNLINK and RENAME: EBUSY unless the name that is to go leads to this gfid. A brick that does not know the key goes on.
pub const ONLY_INODE: &str = "mortar.only-inode";

/// In SETVOLUME: the client answers an empty recall even without promises, and work that has lost its locks with a
/// connection does not go on over the next one.
pub const ANSWERS_GREETINGS: &str = "mortar.answers-greetings";

/// Begins a line of the witness's consent to a fence: the other brick's fence was lifted so many milliseconds ago.
pub const OTHER_LIFTED: &str = "other-lifted";

/// On LK: asks whether the brick grants delegations. Our own repeats the key in its reply if it does. Also the domain of
/// the notice of contention by which it recalls one.
pub const DELEGATIONS: &str = "mortar.delegations";
/// Beside [`LOCK_RECLAIM`]: the mount itself has granted the lock, under its delegation with this number.
pub const LOCK_DELEGATED: &str = "mortar.lock-delegated";

/// On LK: the owner was granted this lock earlier. Our own brick grants it only if no conflicting lock was granted since. It
/// answers EAGAIN if one was, and ENOLCK if it cannot know.
pub const LOCK_RECLAIM: &str = "mortar.lock-reclaim";
/// Beside [`LOCK_RECLAIM`]: the client was in touch with the brick's previous process until that ended.
pub const LOCK_SAW_RESTART: &str = "mortar.lock-saw-restart";
/// On an LK that undoes the owner's last grant, which had the same range: the request has failed on another brick, so
/// nobody has used the lock, and it is in no reclaim's way. The value is 1 for a write lock and 0 for a read lock.
pub const LOCK_UNUSED: &str = "mortar.lock-unused";
/// On an LK that waits: as fcntl(2) on Linux, the owner keeps its locks meanwhile, and a deadlock fails with EDEADLK.
/// The value is the time at which the wait began, in nanoseconds.
pub const LOCK_KEEPS: &str = "mortar.lock-keeps";
/// On LK: reply when no mover holds [`HANDOVER_DOMAIN`]. The reply has the key if the file is neither moving nor moved.
pub const LOCK_AT_REST: &str = "mortar.lock-at-rest";
/// The domain of the inodelk under which a mover makes the copy the file. Our own brick refuses it with EAGAIN while the
/// file has POSIX locks. Clients take it for reading, to wait for the end of that step.
pub const HANDOVER_DOMAIN: &str = "mortar.file.handover";
/// The prefix of a virtual xattr. Reading it ends the caller's waits for the POSIX lock `WHENCE,START-LEN` that follows.
pub const INTERRUPT_LOCK: &str = "glusterfs.intrlk.tposix.kblocked.";

/// The [`INTERRUPT_LOCK`] for one range.
pub fn interrupt_lock(start: u64, len: u64) -> bytes::Bytes {
    format!("{INTERRUPT_LOCK}0,{start}-{len}").into()
}

/// An xattr of our own bricks' root that tells work in the background whether applications are at work: the milliseconds
/// since the last request that an application's process has made, as text; [`u64::MAX`] when no connected client has made
/// any.
pub const APPLICATION_IDLE: &str = "trusted.mortar.application-idle";

/// How the name of the directory in a brick's root begins where a heal parks inodes. Clients do not see it.
pub const PARKING_PREFIX: &str = ".glusterfs-anonymous-inode-";

/// An xattr of our own bricks' root: "1" from when the brick joins its replica set until it has been healed completely.
/// The ids of the bricks that it doubts follow, each after a space (`mortar_logic::replicate::doubts`).
/// The healer removes the xattr. A brick whose process began with it has this key in its replies to SETVOLUME.
pub const FILLING: &str = "trusted.mortar.filling";

/// The prefix of a virtual xattr of our own bricks, on any inode. A [`crate::Gfid::number`] follows as 16 hexadecimal
/// digits, and the value is the gfid with that number.
pub const INODE_OF_NUMBER: &str = "glusterfs.mortar.inode:";

/// An xattr of a directory on our own bricks: the gfid of the directory that it is in.
pub const PARENT: &str = "glusterfs.mortar.parent";

/// In a request: see [`crate::Context::overrides_mode`].
pub const OVERRIDES_MODE: &str = "mortar.overrides-mode";

/// In a failure of a replica set, also from its lead: see [`crate::Failure::lacks_a_copy`].
pub const COPY_AWAY: &str = "mortar.copy-away";

/// Reading this xattr makes a mount load the newest volfile. The reply comes when that volfile is in use.
pub const REFRESH: &str = "trusted.mortar.refresh";

pub const XATTR_GFID: &str = "trusted.gfid";
pub const XATTR_VOLUME_ID: &str = "trusted.glusterfs.volume-id";
pub const XATTR_MDATA: &str = "trusted.glusterfs.mdata";
pub const XATTR_GFID2PATH_PREFIX: &str = "trusted.gfid2path.";
pub const XATTR_AFR_PREFIX: &str = "trusted.afr.";
pub const XATTR_AFR_DIRTY: &str = "trusted.afr.dirty";
pub const XATTR_DHT: &str = "trusted.glusterfs.dht";
pub const XATTR_DHT_MDS: &str = "trusted.glusterfs.dht.mds";
/// On one copy of a directory: `mortar_logic::distribute::crashed`.
pub const XATTR_DHT_CRASHED: &str = "trusted.glusterfs.dht.crashed";
pub const XATTR_DHT_LINKTO: &str = "trusted.glusterfs.dht.linkto";
/// A program's capabilities. The kernel drops them with every write, and with every change of owner, even to the same one.
pub const XATTR_CAPABILITY: &str = "security.capability";
/// Set on the source of a move beside the link xattr: its mode without the marks, big-endian. The marks are two bits that
/// the file may have of its own. Without this xattr, a mover would have to guess them. GlusterFS ignores it.
pub const XATTR_MIGRATE_MODE: &str = "trusted.mortar.migrate-mode";
/// On a mover's SETATTR of the mode: take only the marks of a move from it. A client may have changed the mode since the
/// mover has read it.
pub const MARKS_ONLY: &str = "mortar.marks-only";
/// On the base of a sharded file: the size of its pieces.
pub const XATTR_SHARD_BLOCK_SIZE: &str = "trusted.glusterfs.shard.block-size";
/// On the base of a sharded file: the size and the blocks of the whole file.
pub const XATTR_SHARD_FILE_SIZE: &str = "trusted.glusterfs.shard.file-size";
/// The name of the entrylk on the base of a sharded file whose holder may change the size, or move the base.
pub const SHARD_SIZE_LOCK: &str = "size";
/// The name under which bricks keep a client's [`XATTR_SELINUX`] (`features/selinux`). Under its own name it would be the
/// label by which the brick's host decides who may touch the file.
pub const XATTR_SELINUX_KEPT: &str = "trusted.glusterfs.selinux";
pub const XATTR_SELINUX: &str = "security.selinux";
/// Names of xattrs that belong to bricks and layers, and not to applications.
pub const XATTR_HIDDEN_PREFIXES: [&str; 6] =
    ["glusterfs.", "trusted.glusterfs.", "trusted.gfid", "trusted.afr.", "trusted.mortar.", "trusted.pgfid."];
pub const XATTR_ACL_ACCESS: &str = "system.posix_acl_access";
pub const XATTR_ACL_DEFAULT: &str = "system.posix_acl_default";

/// Keys that ride along with ordinary fops: found without allocating by [`known`].
const KNOWN: &[&str] = &[
    GFID_REQ,
    INTERNAL_FOP,
    LIST_XATTR,
    LINK_COUNT,
    XATTROP_INDEX_COUNT,
    CONTENT,
    OPEN_FD_COUNT,
    OPEN_ACTIVE_FD_COUNT,
    WRITE_IS_APPEND,
    INODELK_COUNT,
    INODELK_DOM_COUNT,
    MULTI_DOM_LK_CNT_REQ,
    ENTRYLK_COUNT,
    POSIXLK_COUNT,
    PARENT_ENTRYLK,
    XATTROP_ENTRY_CREATE,
    XATTROP_ENTRY_DELETE,
    XATTROP_PURGE_INDEX,
    XATTROP_INDEX_GFID,
    XATTROP_DIRTY_GFID,
    XATTROP_ENTRY_CHANGES_GFID,
    PREOP_PARENT_KEY,
    PREOP_CHECK_FAILED,
    GFIDLESS_LOOKUP,
    UNLINKED_LOOKUP,
    GET_GFID_TYPE,
    SET_CTIME_MDATA,
    PATHINFO,
    NODE_UUID,
    BATCH_FSYNC,
    LAST_FSYNC,
    GET_LINK_COUNT,
    REQUEST_LINK_COUNT,
    RESPONSE_LINK_COUNT,
    GET_FILE_BLOCK_COUNT,
    GET_SIZE,
    FORCE_REPLACE,
    FIPS_RCHECKSUM,
    BLAKE3,
    COMPOUNDS,
    MANY_GROUPS,
    FIRST_ATTRIBUTES,
    TRACES,
    TRACE,
    PULSE,
    PROMISES,
    UNCACHED_NAME,
    AUTHOR,
    WILL_WRITE,
    LEAD,
    SHARED,
    ONCE,
    RECALLED,
    NO_REPLY,
    EVICTIONS,
    BELIEF,
    DELEGATIONS,
    RECEIPT,
    SEQUENCE,
    SYNC_ALSO,
    THEN_SYNC,
    CLOSED,
    ANSWERED,
    LIMITED,
    WRITTEN_AT,
    KEEP_LAST_NAME,
    ONLY_INODE,
    XATTR_GFID,
    XATTR_VOLUME_ID,
    XATTR_MDATA,
    XATTR_AFR_DIRTY,
    XATTR_DHT,
    XATTR_DHT_MDS,
    XATTR_DHT_CRASHED,
    XATTR_DHT_LINKTO,
    XATTR_SHARD_BLOCK_SIZE,
    XATTR_SHARD_FILE_SIZE,
    XATTR_ACL_ACCESS,
    XATTR_ACL_DEFAULT,
    "changelog.rename-op",
    IATT_IN_XATTR,
    MODE_IN_XATTR,
    WRITE_UPDATE_ATOMIC,
    FD_REOPEN_STATUS,
    "glusterfs.posix.acl",
    "glusterfs.posix.default_acl",
    "readdir-filter-directories",
    "security.capability",
    "security.ima",
    "security.selinux",
    "trusted.ec.config",
    "trusted.ec.dirty",
    "trusted.ec.size",
    "trusted.ec.version",
    "trusted.glusterfs.dht.commithash",
    "virt-gf-poststat",
    "virt-gf-prestat",
];

/// Slots of the lookup table: a power of two, well above the number of keys, so that probes are short.
const SLOTS: usize = 256;

const fn slot_of(key: &[u8]) -> usize {
    let len = key.len();
    let mut hash = len * 31;
    // The middle and the end tell keys of equal length apart; the beginning is mostly "glusterfs." or "trusted.".
    if len > 2 {
        hash += key[len - 1] as usize * 7 + key[len / 2] as usize * 13 + key[len - 3] as usize * 3;
    }
    hash % SLOTS
}

const fn table() -> [&'static str; SLOTS] {
    let mut slots = [""; SLOTS];
    let mut at = 0;
    while at < KNOWN.len() {
        let mut slot = slot_of(KNOWN[at].as_bytes());
        while !slots[slot].is_empty() {
            slot = (slot + 1) % SLOTS;
        }
        slots[slot] = KNOWN[at];
        at += 1;
    }
    slots
}

static TABLE: [&str; SLOTS] = table();

/// The static text of a key that Mortar knows: decoders use it in place of a copy.
pub fn known(key: &[u8]) -> Option<&'static str> {
    let mut slot = slot_of(key);
    loop {
        let candidate = TABLE[slot];
        if candidate.is_empty() {
            return None;
        }
        if candidate.as_bytes() == key {
            return Some(candidate);
        }
        slot = (slot + 1) % SLOTS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_keys_are_found_and_others_are_not() {
        for key in KNOWN {
            assert_eq!(known(key.as_bytes()), Some(*key));
        }
        for other in ["", "x", "user.x", "gfid-reR", "trusted.afr.v-client-0"] {
            assert_eq!(known(other.as_bytes()), None);
        }
    }
}
