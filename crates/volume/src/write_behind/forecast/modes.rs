//! Which modes the bricks store as they are asked to. A volume may clear or force single permission bits
//! (`storage.create-mask`, `storage.force-create-mode` and the same for directories).

use mortar_types::Iatt;

const PERMISSIONS: u32 = 0o777;

/// The permission bits that the bricks have stored as 1, and as 0; for files, then for directories.
#[derive(Default)]
pub(super) struct StoredModes([(u32, u32); 2]);

impl StoredModes {
    /// Records the attributes with which the bricks have answered a creation or a change of the mode.
    pub(super) fn learn(&mut self, stored: &Iatt) {
        let (ones, zeros) = &mut self.0[usize::from(stored.is_dir())];
        *ones |= stored.mode;
        *zeros |= !stored.mode;
    }

    /// Whether the bricks are certain to give `mode` to an inode of this kind.
    pub(super) fn is_kept(&self, inode: &Iatt, mode: u32) -> bool {
        let (ones, zeros) = self.0[usize::from(inode.is_dir())];
        (mode & !ones | !mode & !zeros) & PERMISSIONS == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S_IFREG: u32 = 0o100_000;
    const S_IFDIR: u32 = 0o040_000;

    #[test]
    fn a_mode_is_certain_when_each_of_its_bits_was_stored() {
        let file = |mode| Iatt { mode: S_IFREG | mode, ..Iatt::default() };
        let mut modes = StoredModes::default();
        modes.learn(&file(0o600));
        modes.learn(&file(0o444));
        let is_kept = |mode| modes.is_kept(&file(0), mode);
        assert!(is_kept(0o644) && is_kept(0o400));
        assert!(!is_kept(0o744), "a mask may clear the bit");
        assert!(!is_kept(0o200), "the volume may force the bit");
        assert!(!modes.is_kept(&Iatt { mode: S_IFDIR, ..Iatt::default() }, 0o644));
    }
}
