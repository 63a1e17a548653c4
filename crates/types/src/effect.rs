//! What a fop changes. Layers decide by its [`Effect`], so that none keeps its own list of fops.

/// A column of the table in [`crate::fop`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Changes nothing that a brick stores. Opens, locks and syncs belong here too.
    Reads,
    /// Changes the bytes or the size of a file.
    Contents,
    /// Changes mode, owner or times.
    Attributes,
    /// Sets or removes extended attributes.
    Xattrs,
    /// Changes the counters of replication.
    Marks,
    /// Makes a new inode under `parent` and `name`.
    Creates,
    /// Gives an existing inode one more name.
    Links,
    /// Removes `name` from `parent`.
    Removes,
    /// Moves a name, and may replace another.
    Renames,
    /// Would change something, but no layer sends the fop and bricks answer it with ENOSYS.
    Unserved,
}

impl Effect {
    pub const fn is_change(self) -> bool {
        !matches!(self, Self::Reads)
    }

    /// Whether a directory gains or loses a name.
    pub const fn changes_names(self) -> bool {
        matches!(self, Self::Creates | Self::Links | Self::Removes | Self::Renames)
    }
}
