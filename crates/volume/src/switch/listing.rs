//! Continues a directory listing in a new graph, where the old offsets are not valid and files may move.

use std::sync::Arc;

use mortar_logic::listed::Listed;
use mortar_types::fop::Dirent;
use mortar_types::{Context, Errno, Fops, Outcome, Reply, Request};
use parking_lot::Mutex;

/// Answers READDIR or READDIRP of a directory that is open at `top`; the request has its fd there.
pub(super) async fn list(
    listed: &Mutex<Listed>,
    top: &Arc<dyn Fops>,
    ctx: &Context,
    mut request: Request,
) -> Outcome<Reply> {
    let offset = offset_of(&mut request)?;
    *offset = listed.lock().resume(*offset);
    loop {
        let mut reply = top.call(ctx, request.clone()).await?;
        let (skipped_to, eof) = match &mut reply {
            Reply::ReaddirReply(reply) => (keep_new(listed, &mut reply.entries, |entry| entry), reply.eof),
            Reply::ReaddirpReply(reply) => (keep_new(listed, &mut reply.entries, |entry| &entry.entry), reply.eof),
            _ => (None, true),
        };
        // An empty page would be taken for the end.
        let Some(next) = skipped_to.filter(|_| !eof) else { return Ok(reply) };
        *offset_of(&mut request)? = next;
    }
}

/// Drops the entries that the caller has already. Returns the offset behind them if no other is left.
fn keep_new<E>(listed: &Mutex<Listed>, entries: &mut Vec<E>, dirent: fn(&E) -> &Dirent) -> Option<u64> {
    let (end, mut listed) = (dirent(entries.last()?).offset, listed.lock());
    entries.retain(|entry| !listed.skips(&dirent(entry).name));
    entries.iter().for_each(|entry| listed.note(dirent(entry)));
    entries.is_empty().then_some(end)
}

const fn offset_of(request: &mut Request) -> Result<&mut u64, Errno> {
    match request {
        Request::Readdir(request) => Ok(&mut request.offset),
        Request::Readdirp(request) => Ok(&mut request.offset),
        _ => Err(Errno::EINVAL),
    }
}
