//! Continues a directory listing in a new graph, where the old offsets are not valid and files may move.

use std::sync::Arc;

use mortar_logic::listed::{Listed, retain, set_offset};
use mortar_types::fop::{Readdir, Readdirp};
use mortar_types::{Context, Errno, Fops, Outcome, Reply, Request};
use parking_lot::Mutex;

/// Answers READDIR or READDIRP of a directory that is open at `top`; the request has its fd there.
pub(super) async fn list(
    listed: &Mutex<Listed>,
    top: &Arc<dyn Fops>,
    ctx: &Context,
    mut request: Request,
) -> Outcome<Reply> {
    let (Request::Readdir(Readdir { offset, .. }) | Request::Readdirp(Readdirp { offset, .. })) = &mut request else {
        return Err(Errno::EINVAL.into());
    };
    *offset = listed.lock().resume(*offset);
    loop {
        let mut reply = top.call(ctx, request.clone()).await?;
        let mut listed = listed.lock();
        let Some(next) = retain(&mut reply, |entry| listed.is_new(entry)) else { return Ok(reply) };
        set_offset(&mut request, next);
    }
}
