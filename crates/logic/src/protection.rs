//! What a volume that is protected against changes refuses: `features.read-only` and `features.worm`.
//!
//! Source: GlusterFS `xlators/features/read-only/src/read-only-common.c` and `worm.c`.

use mortar_types::fop::XattropOp;
use mortar_types::open_flags::{O_ACCMODE, O_APPEND, O_CREAT, O_EXCL, O_TRUNC};
use mortar_types::{Dict, Request};

/// How a volume is protected. Internal callers (heal, rebalance) are exempt.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Protection {
    #[default]
    None,
    ReadOnly,
    /// Write once, read many: new files can be made and written; what is there cannot be changed, renamed or removed.
    Worm,
}

impl Protection {
    /// Whether the request must be answered EROFS.
    pub fn refuses(self, request: &Request) -> bool {
        match self {
            Self::None => false,
            Self::ReadOnly => changes(request),
            Self::Worm => changes_what_is_there(request),
        }
    }

    /// Makes a CREATE that would open an existing file for writing fail with EEXIST instead. Returns true if it changed
    /// the request; the caller then reports EEXIST as EROFS.
    pub fn must_be_new(self, request: &mut Request) -> bool {
        match request {
            Request::Create(create) if self == Self::Worm && create.flags & O_EXCL == 0 && writes(create.flags) => {
                create.flags |= O_CREAT | O_EXCL;
                true
            }
            _ => false,
        }
    }
}

fn changes(request: &Request) -> bool {
    match request {
        Request::Open(open) => writes(open.flags),
        // Replication reads its changelog by adding zeros to it.
        Request::Xattrop(request) => !adds_nothing(request.op, request.dict.as_ref()),
        Request::Fxattrop(request) => !adds_nothing(request.op, request.dict.as_ref()),
        other => other.kind().is_change(),
    }
}

fn changes_what_is_there(request: &Request) -> bool {
    match request {
        Request::Open(open) => writes(open.flags),
        Request::Link(_)
        | Request::Unlink(_)
        | Request::Rmdir(_)
        | Request::Rename(_)
        | Request::Truncate(_)
        | Request::Ftruncate(_)
        | Request::Removexattr(_)
        | Request::Fremovexattr(_) => true,
        _ => false,
    }
}

/// Whether these open flags allow changes of the file, or change it.
const fn writes(flags: u32) -> bool {
    flags & (O_ACCMODE | O_APPEND | O_TRUNC) != 0
}

fn adds_nothing(op: XattropOp, dict: Option<&Dict>) -> bool {
    let mut values = dict.into_iter().flat_map(Dict::iter).filter_map(|(_, value)| value.as_bytes());
    op != XattropOp::GetAndSet && values.all(|value| value.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use mortar_types::Along;

    use mortar_types::fop::{Create, Open, Stat, Truncate, Unlink, Write, Xattrop};
    use mortar_types::{Fd, Gfid, Value};

    use super::*;

    const GFID: Gfid = Gfid::ROOT;

    fn open(flags: u32) -> Request {
        Open { gfid: GFID, flags, xdata: None }.into()
    }

    fn create(flags: u32) -> Request {
        Create { parent: GFID, flags, mode: 0o644, umask: 0, name: "f".into(), along: Along::NOTHING, xdata: None }
            .into()
    }

    fn write() -> Request {
        Write::new(GFID, Fd(0), 0, "x").into()
    }

    fn add(bytes: [u8; 4]) -> Request {
        let dict = Some(Dict::new().with("trusted.afr.dirty", Value::ptr(bytes.to_vec())));
        Xattrop { gfid: GFID, op: XattropOp::AddArray, dict, xdata: None }.into()
    }

    #[test]
    fn a_read_only_volume_refuses_every_change() {
        let refuses = |request: &Request| Protection::ReadOnly.refuses(request);
        assert!(refuses(&Truncate { gfid: GFID, offset: 0, xdata: None }.into()));
        assert!(refuses(&write()) && refuses(&create(0o102)) && refuses(&add([0, 0, 0, 1])));
        assert!(refuses(&open(2)) && refuses(&open(O_TRUNC)), "opening for reading with O_TRUNC empties the file");
        assert!(!refuses(&open(0o100_000)) && !refuses(&add([0; 4])));
        assert!(!refuses(&Stat { gfid: GFID, xdata: None }.into()));
    }

    #[test]
    fn a_worm_volume_takes_new_files_and_keeps_old_ones() {
        let refuses = |request: &Request| Protection::Worm.refuses(request);
        assert!(!refuses(&create(0o102)) && !refuses(&write()) && !refuses(&open(0)));
        assert!(refuses(&open(1)) && refuses(&open(O_TRUNC)));
        assert!(refuses(&Unlink { parent: GFID, name: "f".into(), flags: 0, xdata: None }.into()));
        let mut request = create(0o102);
        assert!(Protection::Worm.must_be_new(&mut request));
        assert_eq!(request, create(0o302));
        assert!(!Protection::Worm.must_be_new(&mut request) && !Protection::None.must_be_new(&mut create(0o102)));
    }
}
