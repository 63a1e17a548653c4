//! A connection's fd numbers. Clients see the lowest free number, from 0, as real bricks give them.

use std::collections::BTreeSet;

use mortar_types::{Errno, Fd, Gfid};
use rustix::process::{Resource, getrlimit};

/// Counts as the process's limit of open files where that is higher, so that no connection fills the memory.
const FILES_MAX: u64 = 1 << 21;

/// An open file of the layer below.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoreFd {
    pub(super) fd: Fd,
    pub(super) gfid: Gfid,
    /// Opened by OPENDIR.
    pub(super) is_dir: bool,
}

pub(super) struct ClientFds {
    /// The most files that the connection may have open.
    limit: usize,
    slots: Vec<Option<StoreFd>>,
    /// Free numbers below `slots.len()`.
    free: BTreeSet<usize>,
}

impl Default for ClientFds {
    /// A connection may have half of the files that the process may open, so that it leaves some to the other clients.
    fn default() -> Self {
        let of_process = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(FILES_MAX);
        Self::with_limit(usize::try_from(of_process / 2).unwrap_or(usize::MAX))
    }
}

impl ClientFds {
    const fn with_limit(limit: usize) -> Self {
        Self { limit, slots: Vec::new(), free: BTreeSet::new() }
    }

    /// The number for a newly opened file; EMFILE when there are too many.
    pub(super) fn insert(&mut self, open: StoreFd) -> Result<Fd, Errno> {
        if let Some(number) = self.free.pop_first() {
            debug_assert!(self.slots[number].is_none(), "a free fd number stands for no open file");
            self.slots[number] = Some(open);
            return Ok(wire_fd(number));
        }
        if self.slots.len() >= self.limit {
            return Err(Errno::EMFILE);
        }
        self.slots.push(Some(open));
        Ok(wire_fd(self.slots.len() - 1))
    }

    /// The number of open files and directories.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// What a client's number stands for.
    pub(super) fn get(&self, number: Fd) -> Option<StoreFd> {
        *self.slots.get(usize::try_from(number.0).ok()?)?
    }

    pub(super) fn remove(&mut self, number: Fd) -> Option<StoreFd> {
        let at = usize::try_from(number.0).ok()?;
        let open = self.slots.get_mut(at)?.take()?;
        let was_in_use = self.free.insert(at);
        debug_assert!(was_in_use, "the number of an open file is not among the free ones");
        Some(open)
    }

    /// Empties the table.
    pub(super) fn drain(&mut self) -> Vec<StoreFd> {
        self.free.clear();
        std::mem::take(&mut self.slots).into_iter().flatten().collect()
    }
}

fn wire_fd(number: usize) -> Fd {
    Fd(number as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(number: i64) -> StoreFd {
        StoreFd { fd: Fd(number), gfid: Gfid::ROOT, is_dir: false }
    }

    #[test]
    fn the_lowest_free_number_is_given() {
        let mut table = ClientFds::default();
        assert_eq!([10, 11, 12].map(|fd| table.insert(open(fd)).unwrap()), [Fd(0), Fd(1), Fd(2)]);
        assert_eq!(table.remove(Fd(1)), Some(open(11)));
        assert_eq!(table.remove(Fd(0)), Some(open(10)));
        assert_eq!(table.insert(open(13)), Ok(Fd(0)));
        assert_eq!(table.get(Fd(0)), Some(open(13)));
    }

    #[test]
    fn one_connection_leaves_files_to_the_others() {
        let of_process = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert!(ClientFds::default().limit as u64 <= of_process / 2);
        let mut table = ClientFds::with_limit(1);
        assert_eq!([1, 2].map(|fd| table.insert(open(fd))), [Ok(Fd(0)), Err(Errno::EMFILE)]);
        table.remove(Fd(0));
        assert_eq!(table.insert(open(3)), Ok(Fd(0)));
    }

    #[test]
    fn numbers_that_were_not_given_mean_nothing() {
        let mut table = ClientFds::default();
        table.insert(open(1)).unwrap();
        for number in [-1, -2, 1, i64::MAX, i64::MIN] {
            assert_eq!((table.get(Fd(number)), table.remove(Fd(number))), (None, None));
        }
        assert_eq!(table.drain(), [open(1)]);
        assert_eq!(table.remove(Fd(0)), None);
    }
}
