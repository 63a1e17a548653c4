//! Flags of OPEN and CREATE as GlusterFS's wire carries them: Linux's numbers on x86-64 (open(2), `asm-generic/fcntl.h`).

/// The two bits that hold how a file may be used: 0 for reading, [`O_WRONLY`], [`O_RDWR`].
pub const O_ACCMODE: u32 = 0o3;
pub const O_WRONLY: u32 = 0o1;
pub const O_RDWR: u32 = 0o2;
/// The kernel opens a program to run it (`FMODE_EXEC`), for which the user needs no right to read it.
pub const O_EXEC: u32 = 0o40;
pub const O_CREAT: u32 = 0o100;
pub const O_EXCL: u32 = 0o200;
pub const O_TRUNC: u32 = 0o1000;
pub const O_APPEND: u32 = 0o2000;
pub const O_DSYNC: u32 = 0o10000;
/// The only one of these that has another number on arm64, where this bit is `O_DIRECTORY`.
pub const O_DIRECT: u32 = 0o40_000;
/// Contains [`O_DSYNC`].
pub const O_SYNC: u32 = 0o4_010_000;

/// Converts the flags of a kernel whose number for `O_DIRECT` is `direct`.
pub const fn from_kernel(flags: u32, direct: u32) -> u32 {
    let others = flags & !(direct | O_DIRECT);
    if flags & direct == 0 { others } else { others | O_DIRECT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_access_is_recognised_on_both_architectures() {
        let (arm64_direct, arm64_directory) = (0o200_000, 0o40_000);
        assert_eq!(from_kernel(O_RDWR | arm64_direct, arm64_direct), O_RDWR | O_DIRECT);
        assert_eq!(from_kernel(O_SYNC | arm64_directory, arm64_direct), O_SYNC);
        assert_eq!(from_kernel(O_RDWR | O_DIRECT, O_DIRECT), O_RDWR | O_DIRECT);
        assert_eq!(from_kernel(O_RDWR, O_DIRECT), O_RDWR);
    }
}
