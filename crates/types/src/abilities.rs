//! What the bricks behind a layer have said of themselves when the client connected.

use xxhash_rust::xxh64::xxh64;

use crate::Gfid;

/// What the bricks behind a layer can do now. GlusterFS's bricks report [`Self::NONE`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Abilities {
    /// They take compounds ([`crate::keys::COMPOUNDS`]).
    pub compounds: bool,
    /// A CREATE may bring its file's attributes along ([`crate::keys::FIRST_ATTRIBUTES`]).
    pub first_attributes: bool,
    /// The brick can act as a lead ([`crate::keys::LEAD`]).
    pub leads: bool,
    /// They recall what a cache may hold before they answer another client's change ([`crate::Upcall::Recall`]).
    /// Otherwise caches must ask whether they are current when a file is opened or locked.
    pub promises: bool,
    /// The brick had yet to be filled when its process began ([`crate::keys::FILLING`]).
    pub was_filling: bool,
    /// Stays known while the brick is away.
    pub disk_session: Option<DiskSession>,
    /// The gfid that the volume has for what this client calls [`Gfid::ROOT`]. It is another one in a mount of a
    /// subdirectory. Locks on several inodes are taken in the order of the volume's gfids: with the client's own, mounts
    /// of different directories would use different orders and deadlock. Stays known while the brick is away.
    pub root_gfid: Gfid,
}

impl Abilities {
    pub const NONE: Self = Self {
        compounds: false,
        first_attributes: false,
        leads: false,
        promises: false,
        was_filling: false,
        disk_session: None,
        root_gfid: Gfid::ROOT,
    };

    /// What still holds when the connection has ended.
    #[must_use]
    pub const fn away(self) -> Self {
        Self { disk_session: self.disk_session, root_gfid: self.root_gfid, ..Self::NONE }
    }
}

/// The session of a brick's disk ([`crate::keys::DISK_SESSION`]). It is another one after a power cut, when the brick may
/// have lost changes that it had answered and that were not synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSession(pub u64);

impl DiskSession {
    /// From the name that the brick gives it. The number is sent to other processes, so all versions must agree on it.
    pub fn named(name: &str) -> Self {
        Self(xxh64(name.as_bytes(), 0))
    }
}
