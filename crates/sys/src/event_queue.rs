//! The epoll instance of an asynchronous runtime, to look at from outside.

use std::os::fd::{BorrowedFd, OwnedFd, RawFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// An epoll instance that a runtime waits on.
#[derive(Debug)]
pub struct EventQueue(OwnedFd);

impl EventQueue {
    /// Runs `build` and finds the epoll instance that it opened. `None` when it opened none, or /proc cannot be read. Another
    /// thread that opens one at the same time may be mistaken for it.
    pub fn opened_by<T>(build: impl FnOnce() -> T) -> (T, Option<Self>) {
        let before = instances();
        let built = build();
        let opened = instances().into_iter().find(|fd| !before.contains(fd));
        (built, opened.and_then(Self::duplicate))
    }

    fn duplicate(fd: RawFd) -> Option<Self> {
        // SAFETY: the descriptor was open a moment ago; if it has been closed since, duplicating it fails with EBADF or
        // yields another file, which is then only polled.
        // JUSTIFICATION: runtimes do not hand out their epoll instance.
        let borrowed = unsafe { BorrowedFd::borrow_raw(fd) };
        rustix::io::fcntl_dupfd_cloexec(borrowed, 0).ok().map(Self)
    }

    /// Whether an event is pending that the runtime has not taken yet.
    pub fn has_events(&self) -> bool {
        let mut fds = [PollFd::new(&self.0, PollFlags::IN)];
        // An interrupted or failed poll counts as no event.
        poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
    }
}

fn instances() -> Vec<RawFd> {
    let Ok(entries) = std::fs::read_dir("/proc/self/fd") else { return Vec::new() };
    entries
        .flatten()
        .filter(|entry| std::fs::read_link(entry.path()).is_ok_and(|link| link.as_os_str() == "anon_inode:[eventpoll]"))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use rustix::event::epoll;

    use super::*;

    #[test]
    fn the_queue_that_was_opened_is_found_and_its_events_are_seen_and_left() {
        assert!(EventQueue::opened_by(|| ()).1.is_none());
        let (opened, queue) = EventQueue::opened_by(|| epoll::create(epoll::CreateFlags::CLOEXEC).unwrap());
        let queue = queue.unwrap();
        let event = rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).unwrap();
        epoll::add(&opened, &event, epoll::EventData::new_u64(7), epoll::EventFlags::IN).unwrap();
        assert!(!queue.has_events());
        rustix::io::write(&event, &1u64.to_ne_bytes()).unwrap();
        assert!(queue.has_events() && queue.has_events());
    }
}
