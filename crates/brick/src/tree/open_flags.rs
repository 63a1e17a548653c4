//! Open flags from a client, cut to those that may reach the brick's kernel.

use mortar_sys::at::OpenFlags;

pub(crate) use mortar_types::open_flags::{O_ACCMODE, O_APPEND, O_DSYNC, O_EXEC, O_RDWR, O_TRUNC, O_WRONLY};

/// O_DIRECT is dropped: buffers from the network are not aligned. O_SYNC too: the write fop syncs, where a failure can be
/// told from one of the write. O_CREAT, O_TRUNC and what concerns paths are the fop's own business.
pub(crate) fn of_client(flags: u32) -> OpenFlags {
    let mut kept = match flags & O_ACCMODE {
        O_WRONLY => OpenFlags::WRONLY,
        O_RDWR => OpenFlags::RDWR,
        // Access mode 3 asks for neither reading nor writing; read-only is the closest.
        _ => OpenFlags::RDONLY,
    };
    if flags & O_APPEND != 0 {
        kept |= OpenFlags::APPEND;
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_would_hurt_a_brick_reaches_the_kernel() {
        assert_eq!(of_client(0xffff_fffc), OpenFlags::APPEND);
        assert_eq!(of_client(O_RDWR | O_DSYNC), OpenFlags::RDWR);
    }
}
