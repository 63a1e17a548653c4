//! The groups of a user, as this host's user database has them.

use std::ffi::{CStr, CString};

use libc::{c_char, c_int, gid_t, passwd};

/// Size of the buffer for a user's entry: at first, and at most.
const ENTRY_BYTES_FIRST: usize = 4 << 10;
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The most groups that Linux gives a process.
const GROUPS_MAX: usize = 65_536;

/// All groups of the user with this id; `None` when there is none. Asks what nsswitch.conf(5) names, which may be a server:
/// it may take long. The static binary's C library (musl) knows no nsswitch.conf: it asks `/etc/passwd`, `/etc/group` and nscd.
pub fn of_user(uid: u32) -> Option<Vec<u32>> {
    let (name, primary) = entry(uid)?;
    let mut groups: Vec<gid_t> = vec![0; 64];
    loop {
        let mut count = c_int::try_from(groups.len()).ok()?;
        // SAFETY: `name` ends with NUL, and `groups` has room for `count` ids.
        let found = unsafe { libc::getgrouplist(name.as_ptr(), primary, groups.as_mut_ptr(), &raw mut count) };
        let count = usize::try_from(count).ok()?;
        if found >= 0 {
            groups.truncate(count);
            return Some(groups);
        }
        if groups.len() >= GROUPS_MAX {
            return None;
        }
        // Some C libraries do not return the needed count, so at least double the buffer.
        groups.resize(count.max(groups.len() * 2).min(GROUPS_MAX), 0);
    }
}

/// Name and primary group.
fn entry(uid: u32) -> Option<(CString, gid_t)> {
    let mut text: Vec<c_char> = vec![0; ENTRY_BYTES_FIRST];
    loop {
        // SAFETY: a structure of numbers and pointers, for which zero is a value.
        let mut entry: passwd = unsafe { std::mem::zeroed() };
        let mut found = std::ptr::null_mut();
        // SAFETY: all pointers are to memory of this function, and the length is that of `text`.
        let error = unsafe { libc::getpwuid_r(uid, &raw mut entry, text.as_mut_ptr(), text.len(), &raw mut found) };
        match error {
            0 if found.is_null() => return None,
            0 => {
                // SAFETY: on success the name points to a text within `text`, which is still there.
                let name = unsafe { CStr::from_ptr(entry.pw_name) };
                return Some((name.to_owned(), entry.pw_gid));
            }
            libc::ERANGE if text.len() < ENTRY_BYTES_MAX => text.resize(text.len() * 4, 0),
            libc::EINTR => {}
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_has_its_group_and_an_unknown_id_none() {
        assert!(of_user(0).is_some_and(|groups| groups.contains(&0)));
        assert_eq!(of_user(0x7fff_fff0), None);
    }
}
