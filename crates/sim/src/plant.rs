//! Bugs planted on purpose, to show that the checkers find them. They live in the simulated connections and daemons only.

use bytes::Bytes;
use mortar_types::fop::{AckReply, DictReply, EntryReply, LkReply, LockType, ReadReply, RenameReply, WriteReply};
use mortar_types::{Dict, Errno, FopKind, Iatt, Reply, Request, keys};

/// The xdata key with which distribute marks a change that it repeats on the target of a migration.
const PROTECT_WRITES: &str = "trusted.glusterfs.protect.writes";

/// A bug that every client of a simulation has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plant {
    /// Marks are not set before a change of contents: XATTROPs that raise counters are answered without being sent.
    DroppedPreOp,
    /// A write is answered before the brick has it.
    EarlyAcknowledgement,
    /// Inode locks are taken as granted without asking.
    SkippedLock,
    /// A mover takes the copy of a file for complete before it has read anything, and removes the source.
    UnprovenCopy,
    /// What clients write to a file that is being copied is not repeated at the target.
    UnrepeatedWrite,
    /// Link files are never made: nothing leads from the subvolume that a name hashes to, to the one with the file.
    LostLinkto,
    /// A client acknowledges a recall but keeps using its cache.
    UnheardRecall,
    /// A client does not say that it had lost touch with the brick when it answered a change.
    UnsaidLoss,
    /// A RENAME of a name that is gone, and a LINK to a name that exists, count as done.
    HiddenRefusal,
    /// The locks of applications are taken as granted without asking.
    UnaskedLock,
    /// A change that the client makes again, because the lead has not answered, has lost its id.
    ForgottenId,
    /// A lead goes on without a brick that it has lost, and asks no witness.
    LoneLead,
    /// A brick that cannot be reached is taken for stopped, so that movers go on without it.
    PresumedStopped,
    /// A snapshot is cut on one replica set after the other.
    StaggeredCut,
    /// Every brick that answers holds a snapshot.
    TrustedCopies,
}

impl Plant {
    /// Whether the bug is planted in movers instead of clients.
    pub const fn is_of_movers(self) -> bool {
        matches!(self, Self::UnprovenCopy)
    }

    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "dropped-pre-op" => Self::DroppedPreOp,
            "early-acknowledgement" => Self::EarlyAcknowledgement,
            "skipped-lock" => Self::SkippedLock,
            "unproven-copy" => Self::UnprovenCopy,
            "unrepeated-write" => Self::UnrepeatedWrite,
            "lost-linkto" => Self::LostLinkto,
            "unheard-recall" => Self::UnheardRecall,
            "unsaid-loss" => Self::UnsaidLoss,
            "hidden-refusal" => Self::HiddenRefusal,
            "unasked-lock" => Self::UnaskedLock,
            "forgotten-id" => Self::ForgottenId,
            "lone-lead" => Self::LoneLead,
            "presumed-stopped" => Self::PresumedStopped,
            "staggered-cut" => Self::StaggeredCut,
            "trusted-copies" => Self::TrustedCopies,
            _ => return None,
        })
    }

    /// The false reply to `request`, and whether the request is still sent. `None` if the bug does not affect it.
    pub fn answer(self, request: &Request) -> Option<(Reply, bool)> {
        match (self, request) {
            (Self::DroppedPreOp, Request::Xattrop(r)) => {
                raises(r.dict.as_ref()).then(|| (counted(r.dict.clone()), false))
            }
            (Self::DroppedPreOp, Request::Fxattrop(r)) => {
                raises(r.dict.as_ref()).then(|| (counted(r.dict.clone()), false))
            }
            (Self::EarlyAcknowledgement, Request::Write(r)) => {
                let (pre, post) = (Iatt::default(), Iatt::default());
                Some((
                    WriteReply { written: r.data.len() as u32, pre, post, is_synced: false, xdata: None }.into(),
                    true,
                ))
            }
            (Self::UnprovenCopy, Request::Read(_)) => {
                let (stat, data) = (Iatt::default(), Bytes::new());
                Some((ReadReply { stat, data, eof: true, xdata: None }.into(), false))
            }
            (Self::UnrepeatedWrite, Request::Write(r)) if has(r.xdata.as_ref(), PROTECT_WRITES) => {
                let (pre, post) = (Iatt::default(), Iatt::default());
                Some((
                    WriteReply { written: r.data.len() as u32, pre, post, is_synced: false, xdata: None }.into(),
                    false,
                ))
            }
            (Self::LostLinkto, Request::Mknod(r)) if has(r.xdata.as_ref(), keys::XATTR_DHT_LINKTO) => {
                let [stat, preparent, postparent] = [Iatt::default(); 3];
                Some((EntryReply { stat, preparent, postparent, xdata: None }.into(), false))
            }
            (Self::SkippedLock, Request::Inodelk(r)) if r.kind != LockType::Unlock => {
                Some((AckReply { xdata: None }.into(), false))
            }
            (Self::SkippedLock, Request::Finodelk(r)) if r.kind != LockType::Unlock => {
                Some((AckReply { xdata: None }.into(), false))
            }
            (Self::UnaskedLock, Request::Lk(r)) => {
                Some((LkReply { flock: r.flock.clone(), xdata: None }.into(), false))
            }
            _ => None,
        }
    }

    /// Changes a request before it is sent.
    pub fn alter(self, request: &mut Request) {
        if self == Self::ForgottenId
            && let Some(xdata) = request.xdata_mut().as_mut().filter(|xdata| !xdata.contains(keys::LEAD))
        {
            xdata.remove(keys::ONCE);
        }
    }

    /// The false reply that takes the place of a brick's refusal. `None` if the bug does not affect it.
    pub fn hide(self, kind: FopKind, errno: Errno) -> Option<Reply> {
        let [stat, pre, post] = [Iatt::default(); 3];
        match (self, kind, errno) {
            (Self::HiddenRefusal, FopKind::Rename, Errno::ENOENT) => {
                let (preoldparent, postoldparent, prenewparent, postnewparent) = (pre, post, pre, post);
                Some(RenameReply { stat, preoldparent, postoldparent, prenewparent, postnewparent, xdata: None }.into())
            }
            (Self::HiddenRefusal, FopKind::Link, Errno::EEXIST) => {
                Some(EntryReply { stat, preparent: pre, postparent: post, xdata: None }.into())
            }
            _ => None,
        }
    }
}

fn has(xdata: Option<&Dict>, key: &str) -> bool {
    xdata.is_some_and(|xdata| xdata.contains(key))
}

/// Whether a counter grows: small positive numbers, not the two's complement of a lowering.
fn raises(dict: Option<&Dict>) -> bool {
    let grows =
        |bytes: &[u8]| bytes.chunks(4).any(|word| word.first() == Some(&0) && word.iter().any(|byte| *byte != 0));
    dict.is_some_and(|dict| dict.iter().any(|(_, value)| value.as_bytes().is_some_and(|bytes| grows(bytes))))
}

fn counted(dict: Option<Dict>) -> Reply {
    DictReply { len: 0, dict, xdata: None }.into()
}
