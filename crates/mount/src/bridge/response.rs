//! Answers to the kernel, and the references (lookups, handles) that each answer grants.

use mortar_types::Errno;

use crate::kernel::reply::{Answer, Body, Entry};
use crate::kernel::request::HandleId;
use crate::nodes::NodeId;

/// The result of an operation.
pub(super) type Result<T> = std::result::Result<T, Errno>;

/// The references that an answer gives the kernel. They are revoked if the answer does not reach it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grant {
    Nothing,
    /// A lookup of each of these nodes.
    Lookups(Vec<NodeId>),
    Lookup(NodeId),
    File(HandleId),
    Dir(HandleId),
    Created(NodeId, HandleId),
}

/// An answer and what it grants.
#[derive(Clone, PartialEq, Debug)]
pub struct Response {
    pub answer: Answer,
    pub grant: Grant,
}

impl Response {
    pub(super) const fn empty() -> Self {
        Self::answer(Answer::empty())
    }

    /// An error answer.
    pub const fn failed(errno: Errno) -> Self {
        Self::answer(Answer::Error(for_kernel(errno)))
    }

    pub(super) const fn answer(answer: Answer) -> Self {
        Self { answer, grant: Grant::Nothing }
    }

    pub(super) const fn body(body: Body) -> Self {
        Self::answer(Answer::Body(body))
    }

    /// An answer with an entry. The kernel counts one lookup of its node.
    pub(super) fn entry(entry: &Entry) -> Self {
        Self { answer: Answer::Body(Body::entry(entry)), grant: Grant::Lookup(NodeId(entry.node)) }
    }
}

/// The kernel takes 1 to 511 (`fuse_dev_do_write`); other numbers come from peers that mean something else by them.
const fn for_kernel(errno: Errno) -> Errno {
    if errno.0 >= 1 && errno.0 < 512 { errno } else { Errno::EIO }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_the_kernel_refuses_become_eio() {
        assert_eq!(for_kernel(Errno::ENOENT), Errno::ENOENT);
        assert_eq!(for_kernel(Errno(0)), Errno::EIO);
        assert_eq!(for_kernel(Errno(-2)), Errno::EIO);
        assert_eq!(for_kernel(Errno(512)), Errno::EIO);
    }
}
