//! Which open files must still report an error that came after its change was acknowledged.
//!
//! As on Linux (`errseq_t`), each fd that was open at the time reports the error once. A later fd does so only if no
//! other has reported it yet.

use std::collections::HashSet;

use mortar_types::Fd;

/// The reports of one error of one inode. By default there has been none.
#[derive(Default, Debug)]
pub struct LateError {
    is_reported: bool,
    /// The fds that have reported it, or were opened after its first report.
    done: HashSet<Fd>,
}

impl LateError {
    pub const fn is_reported(&self) -> bool {
        self.is_reported
    }

    /// Whether `fd` must report the error. An anonymous fd counts as a new one each time.
    pub fn is_due(&self, fd: Fd) -> bool {
        !self.is_reported || !fd.is_anonymous() && !self.done.contains(&fd)
    }

    /// Returns whether `fd` must report the error, and notes that it does.
    pub fn report(&mut self, fd: Fd) -> bool {
        let is_due = self.is_due(fd);
        self.is_reported = true;
        self.done.insert(fd);
        is_due
    }

    pub fn opened(&mut self, fd: Fd) {
        if self.is_reported {
            self.done.insert(fd);
        }
    }

    pub fn closed(&mut self, fd: Fd) {
        self.done.remove(&fd);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fd_that_was_open_before_the_first_report_reports_once() {
        let mut error = LateError::default();
        error.opened(Fd(2));
        assert!(error.report(Fd(1)));
        error.opened(Fd(3));
        assert_eq!([1, 2, 2, 3].map(|fd| error.report(Fd(fd))), [false, true, false, false]);
    }

    #[test]
    fn closing_every_fd_brings_no_report_back() {
        let mut error = LateError::default();
        assert!(error.report(Fd(1)));
        error.closed(Fd(1));
        assert!(error.done.is_empty() && !error.is_due(Fd::ANONYMOUS));
    }
}
