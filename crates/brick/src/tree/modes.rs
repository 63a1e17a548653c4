//! Permission bits that a volume takes away from what its users ask for, or adds (`storage.create-mask`,
//! `storage.force-create-mode` and the same for directories).

/// The rule for files or for directories. Set-id and sticky bits are left alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ModeRule {
    /// Bits that may be set.
    pub mask: u32,
    /// Bits that are always set.
    pub force: u32,
}

/// Read, write and execute for owner, group and others.
const PERMISSIONS: u32 = 0o777;

impl ModeRule {
    /// What users ask for is what they get.
    pub const NONE: Self = Self { mask: PERMISSIONS, force: 0 };

    pub(crate) const fn apply(self, mode: u32) -> u32 {
        mode & !PERMISSIONS | (mode & self.mask | self.force) & PERMISSIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_taken_away_and_added_and_other_bits_stay() {
        assert_eq!(ModeRule::NONE.apply(0o4755), 0o4755);
        assert_eq!(ModeRule { mask: 0o750, force: 0o040 }.apply(0o2607), 0o2640);
        assert_eq!(ModeRule { mask: 0o7777, force: 0o7000 }.apply(0o644), 0o644);
    }
}
