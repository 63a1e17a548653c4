//! The two mode bits that tell clients of a move. They share the mode with the file's permissions, and no lock keeps
//! clients from changing those meanwhile.

use mortar_logic::distribute::linkto::{self, COPYING_MARKS, Phase};
use mortar_types::fop::{ChangeReply, Setattr, setattr_valid};
use mortar_types::{Dict, Iatt, Value, keys};

use super::Move;
use crate::Error;
use crate::look::FileState;

impl Move<'_> {
    /// Phase 1: from here on clients repeat at the target what they change at the source, which points there.
    pub(super) async fn mark(&self, look: &FileState) -> Result<(), Error> {
        self.set_marks(look, look.mode(), COPYING_MARKS, marks_only()).await
    }

    /// Takes the marks and the xattrs of a move from its source, which is in the state `look`.
    pub(super) async fn unmark(&self, look: &FileState) -> Result<(), Error> {
        let source = self.source();
        // Otherwise a client's chmod has removed the marks, or they were never set.
        if look.phase() == Phase::Copying {
            self.set_marks(look, look.mode(), 0, marks_only()).await?;
        }
        self.remove_xattr(source, keys::XATTR_DHT_LINKTO).await?;
        // A client may have set or saved a mode for the move before it could see that the move is undone.
        if let Some(last) = self.mover.look(self.file(), source, false).await?
            && (linkto::phase(&last.stat) == Phase::Copying || last.saved_mode != look.saved_mode)
        {
            self.set_marks(&last, last.unmarked_mode(), 0, Dict::new()).await?;
        }
        self.remove_xattr(source, keys::XATTR_MIGRATE_MODE).await
    }

    /// Sets the source's mode to `own` with `marks`. If a client has changed the mode since `look`, repeats that with the
    /// client's: only Mortar's bricks know [`keys::MARKS_ONLY`].
    async fn set_marks(&self, look: &FileState, mut own: u32, marks: u32, xdata: Dict) -> Result<(), Error> {
        let mut expected = linkto::own_mode(look.stat.mode, own);
        loop {
            let reply = self.swap_mode(own | marks, xdata.clone()).await?;
            let saved = reply.xdata.as_ref().and_then(linkto::saved_mode).unwrap_or(own);
            let found = linkto::own_mode(reply.pre.mode, saved);
            if found == expected {
                return Ok(());
            }
            cov_mark::hit!(mover_has_replaced_a_newer_mode);
            (expected, own) = (linkto::own_mode(own | marks, found), found);
            if marks != 0 {
                self.point(own).await?;
            }
        }
    }

    /// Sets the source's mode. The reply has the one before, and the saved mode.
    pub(super) async fn swap_mode(&self, mode: u32, xdata: Dict) -> Result<ChangeReply, Error> {
        let stat = Iatt { mode, ..Iatt::default() };
        let xdata = Some(xdata.with(keys::XATTR_MIGRATE_MODE, Value::Uint(4)));
        self.mover
            .must(self.source(), Setattr { gfid: self.file().gfid, stat, valid: setattr_valid::MODE, xdata })
            .await
    }
}

fn marks_only() -> Dict {
    Dict::new().with(keys::MARKS_ONLY, Value::Int(1))
}
