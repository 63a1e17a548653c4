//! `server.root-squash` and `server.all-squash`: replace the user and groups of callers.

use mortar_logic::shard::{self, MARKERS, MARKERS_NAME, PIECES, PIECES_NAME};
use mortar_types::{Context, FileType, Gfid, Pid, Request, keys};

use crate::store::{Store, Whereabouts};

/// The callers whose ids are replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SquashWho {
    Nobody,
    Root,
    Everybody,
}

/// The rule and the ids that replace others (`server.anonuid`, `server.anongid`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Squash {
    pub who: SquashWho,
    pub uid: u32,
    pub gid: u32,
}

/// Callers that are spared if they know the volume's password: gsyncd, rebalance, mounts with the option `no-root-squash`,
/// the quota mount, the self-heal daemon (`server-helpers.c: get_frame_from_request`).
const PIDS_SPARED: [Pid; 5] = [Pid(-1), Pid::REBALANCE, Pid(-4), Pid(-5), Pid::SELF_HEAL_DAEMON];

impl Squash {
    /// The user and group "nobody".
    pub const NOBODY: u32 = 65_534;

    pub const NONE: Self = Self { who: SquashWho::Nobody, uid: Self::NOBODY, gid: Self::NOBODY };

    /// Replaces the caller's ids where the rule says so.
    pub fn apply(&self, ctx: &mut Context) {
        if !ctx.is_stranger && PIDS_SPARED.contains(&ctx.pid) {
            return;
        }
        match self.who {
            SquashWho::Nobody => {}
            SquashWho::Root => {
                let root_to = |id: u32, other| if id == 0 { other } else { id };
                ctx.uid = root_to(ctx.uid, self.uid);
                ctx.gid = root_to(ctx.gid, self.gid);
                if ctx.groups.contains(&0) {
                    ctx.groups = ctx.groups.iter().map(|group| root_to(*group, self.gid)).collect();
                }
            }
            SquashWho::Everybody => {
                ctx.uid = self.uid;
                ctx.gid = self.gid;
                ctx.groups = Vec::new().into();
            }
        }
    }
}

/// Whether a request is one by which clients keep the pieces of sharded files. They send these as root, for a user whose
/// rights were checked at the file's base, so the volume's options must not squash them.
pub(crate) fn is_upkeep_of_pieces(store: &Store, request: &Request) -> bool {
    let Request::Truncate(truncate) = request else { return is_upkeep_of_names(request) };
    store.locate(PIECES, truncate.gfid) == Whereabouts::Inside
}

/// What such a request makes belongs to root, so it must be unable to give privileges.
fn is_upkeep_of_names(request: &Request) -> bool {
    const SET_ID: u32 = 0o6000;
    let directory = |parent: Gfid, name: &[u8]| match parent {
        Gfid::ROOT if name == PIECES_NAME.as_bytes() => Some(PIECES),
        PIECES if name == MARKERS_NAME.as_bytes() => Some(MARKERS),
        _ => None,
    };
    let is_file = |parent: Gfid, name: &[u8]| match parent {
        PIECES => shard::parse_piece_name(name).is_some(),
        MARKERS => shard::parse_marker_name(name).is_some(),
        _ => false,
    };
    let gives_rights = |key: &str| key.starts_with("security.") || key.starts_with("system.");
    let has_plain_xattrs = || !request.xdata().is_some_and(|xdata| xdata.keys().any(gives_rights));
    match request {
        Request::Access(r) => r.gfid == PIECES,
        Request::Lookup(r) => directory(r.parent, &r.name).is_some(),
        Request::Mkdir(r) => {
            let wanted = r.xdata.as_ref().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ));
            wanted.is_some() && wanted == directory(r.parent, &r.name) && r.mode & 0o7777 == 0o755 && has_plain_xattrs()
        }
        Request::Mknod(r) => {
            let is_regular = FileType::from_mode(r.mode).is_none_or(|kind| kind == FileType::Regular);
            is_file(r.parent, &r.name) && is_regular && r.mode & SET_ID == 0 && has_plain_xattrs()
        }
        Request::Unlink(r) => is_file(r.parent, &r.name),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn squashed(who: SquashWho, pid: Pid, is_stranger: bool) -> (u32, u32, Vec<u32>) {
        let mut ctx = Context { pid, is_stranger, groups: vec![0, 7].into(), ..Context::default() };
        Squash { who, ..Squash::NONE }.apply(&mut ctx);
        (ctx.uid, ctx.gid, ctx.groups.to_vec())
    }

    #[test]
    fn root_becomes_nobody_and_others_stay() {
        assert_eq!(squashed(SquashWho::Nobody, Pid(1), false), (0, 0, vec![0, 7]));
        assert_eq!(squashed(SquashWho::Root, Pid(1), false), (65_534, 65_534, vec![65_534, 7]));
        assert_eq!(squashed(SquashWho::Everybody, Pid(1), false), (65_534, 65_534, vec![]));
    }

    #[test]
    fn only_a_plain_piece_is_made_as_root() {
        use mortar_types::fop::Mknod;
        use mortar_types::{Dict, Value};
        let name = shard::piece_name(Gfid([7; 16]), 1);
        let piece = Mknod { parent: PIECES, dev: 0, mode: 0o100_644, umask: 0, name, xdata: None };
        let others = [
            Mknod { parent: Gfid::ROOT, ..piece.clone() },
            Mknod { name: "file".into(), ..piece.clone() },
            Mknod { mode: 0o104_755, ..piece.clone() },
            Mknod { mode: 0o060_644, ..piece.clone() },
            Mknod { xdata: Some(Dict::new().with("security.capability", Value::ptr("x"))), ..piece.clone() },
        ];
        assert!(is_upkeep_of_names(&piece.into()));
        assert_eq!(others.map(|other| is_upkeep_of_names(&other.into())), [false; 5]);
    }

    #[test]
    fn internal_callers_are_spared_when_they_know_the_password() {
        for pid in PIDS_SPARED {
            assert_eq!(squashed(SquashWho::Root, pid, false).0, 0);
            assert_eq!(squashed(SquashWho::Everybody, pid, true).0, 65_534);
        }
    }
}
