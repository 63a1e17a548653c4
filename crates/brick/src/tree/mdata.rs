//! `trusted.glusterfs.mdata`: the times of an inode as clients set them, the same on every brick.
//!
//! How it is written: [`mortar_sys::brick_file`].

use mortar_types::{Mdata, TimeFlags, Timespec};

pub(crate) use mortar_sys::brick_file::{MDATA_BYTES as BYTES, decode_mdata as decode, encode_mdata as encode};

/// All three times of a new inode.
pub(crate) const fn born(time: Timespec) -> Mdata {
    Mdata { atime: time, mtime: time, ctime: time }
}

/// A client's clock that is behind by more seconds than this is wrong. Below that, changes made at the same time reach
/// the bricks in any order, and all bricks must store the same times. Clients that cached the file within this time are
/// told of changes.
const CLOCK_BEHIND_SECONDS: i64 = 10;

/// Moves the times that `flags` name (the inode's own bits) forward to `time`, never back. A change by a client whose clock is
/// behind moves ctime and mtime on by a nanosecond: kernels and backups tell by them whether a file changed.
pub(crate) fn advance(mdata: &mut Mdata, time: Timespec, flags: TimeFlags) {
    for (flag, slot) in [(TimeFlags::CTIME, &mut mdata.ctime), (TimeFlags::MTIME, &mut mdata.mtime)] {
        if flags.contains(flag) {
            let is_behind = time.sec.saturating_add(CLOCK_BEHIND_SECONDS) < slot.sec;
            *slot = if is_behind { slot.next() } else { time.max(*slot) };
        }
    }
    if flags.contains(TimeFlags::ATIME) {
        mdata.atime = time.max(mdata.atime);
    }
}

/// The later of each time.
pub(crate) fn merge(one: &Mdata, two: &Mdata) -> Mdata {
    Mdata { atime: one.atime.max(two.atime), mtime: one.mtime.max(two.mtime), ctime: one.ctime.max(two.ctime) }
}

/// Shifts the flags for the parent's times to the position of an inode's own flags.
pub(crate) const fn parent_flags(flags: TimeFlags) -> TimeFlags {
    TimeFlags((flags.0 >> 3) & 7)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The root of fixture a-replica2-clean, brick 0.
    const REAL: &str = "010000000000000000000000006b03b13200000000075dccbe000000006b03b13200000000075dccbe\
                        000000006b03b1140000000027f5615f";

    fn unhex(text: &str) -> Vec<u8> {
        (0..text.len() / 2).map(|at| u8::from_str_radix(&text[at * 2..at * 2 + 2], 16).expect("hex")).collect()
    }

    #[test]
    fn a_real_value_round_trips() {
        let bytes = unhex(REAL);
        let mdata = decode(&bytes).expect("a real one decodes");
        assert_eq!(mdata.ctime, Timespec::new(0x6b03_b132, 0x075d_ccbe));
        assert_eq!(mdata.atime, Timespec::new(0x6b03_b114, 0x27f5_615f));
        assert_eq!(encode(&mdata)[..], bytes[..]);
    }

    #[test]
    fn damage_is_not_read_as_times() {
        let mut bytes = unhex(REAL);
        assert_eq!(decode(&bytes[1..]), None);
        bytes[0] = 2;
        assert_eq!(decode(&bytes), None);
    }

    #[test]
    fn times_move_forward_only_and_only_those_named() {
        let mut mdata = born(Timespec::new(10, 5));
        advance(&mut mdata, Timespec::new(11, 0), TimeFlags::CTIME);
        assert_eq!((mdata.ctime.sec, mdata.mtime.sec), (11, 10));
    }

    #[test]
    fn a_clock_that_is_behind_still_moves_the_times_of_a_change() {
        let time = Timespec::new(100, 999_999_999);
        let mut mdata = born(time);
        advance(&mut mdata, Timespec::new(99, 0), TimeFlags(7));
        assert_eq!(mdata, born(time), "changes at the same time come to the same on every brick");
        advance(&mut mdata, Timespec::new(9, 0), TimeFlags(7));
        let next = Timespec::new(101, 0);
        assert_eq!(mdata, Mdata { ctime: next, mtime: next, atime: time });
    }

    #[test]
    fn the_parents_bits_are_the_higher_ones() {
        let create = TimeFlags(0x1f);
        assert_eq!(parent_flags(create), TimeFlags::CTIME.or(TimeFlags::MTIME));
    }
}
