//! `server.root-squash` and `server.all-squash`: replace the user and groups of callers.

use mortar_types::{Context, Pid};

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
    fn internal_callers_are_spared_when_they_know_the_password() {
        for pid in PIDS_SPARED {
            assert_eq!(squashed(SquashWho::Root, pid, false).0, 0);
            assert_eq!(squashed(SquashWho::Everybody, pid, true).0, 65_534);
        }
    }
}
