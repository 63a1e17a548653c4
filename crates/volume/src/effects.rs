//! Looks for the effects of a change whose connection broke before the reply.

use std::time::Duration;

use bytes::Bytes;
use mortar_logic::receipts::{Cause, NO_ANSWER};
use mortar_types::fop::{Ipc, Lookup, Read, Stat, Write};
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Iatt, Outcome, Request, Value, keys};
use tokio::time::{Instant, sleep};

/// The most bytes that are searched for an append. Other clients may have appended since the kernel saw the end of the file.
const LOOKED_THROUGH_MAX: u64 = 64 << 20;
const READ_BYTES: u64 = 1 << 20;
/// After an outage the bricks come back one by one, and the last one may be the only one that knows of the change.
const ALL_BACK_WITHIN: Duration = Duration::from_secs(2);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// The inode that a name leads to; `None` if there is no such name. No heal takes the answer back.
pub(crate) async fn named(volume: &dyn Fops, parent: Gfid, name: &Bytes) -> Outcome<Option<Iatt>> {
    let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
    // A lookup that waits for a heal on one subvolume misses a file that moves to another one meanwhile.
    for _ in 0..2 {
        match volume.fop(&Context { confirms: true, ..Context::default() }, lookup.clone()).await {
            Ok(reply) => return Ok(Some(reply.stat)),
            Err(failure) if failure.errno == Errno::ENOENT => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(None)
}

/// What has caused the effect that was found of a request, which was first sent `age` ago.
pub(crate) async fn cause(volume: &dyn Fops, request: &Request, age: Duration) -> Outcome<Cause> {
    let Some(receipt) = request.xdata().and_then(|xdata| xdata.get(keys::RECEIPT)) else {
        return Ok(Cause::ThisChange);
    };
    let began = Instant::now();
    loop {
        let answers = answers(volume, receipt, age + began.elapsed()).await?;
        match Cause::of(&answers) {
            Cause::Unknown if answers.contains(&NO_ANSWER) && began.elapsed() < ALL_BACK_WITHIN => {
                sleep(ASK_EVERY).await;
            }
            cause => return Ok(cause),
        }
    }
}

/// What the bricks know of a receipt.
async fn answers(volume: &dyn Fops, receipt: &Value, age: Duration) -> Outcome<Vec<u8>> {
    let xdata =
        Dict::new().with(keys::RECEIPT, receipt.clone()).with(keys::AGE_MS, Value::Uint(age.as_millis() as u64));
    match volume.fop(&Context::default(), Ipc { op: keys::IPC_RECEIPT, xdata: Some(xdata) }).await {
        Ok(reply) => Ok(reply.answers().to_vec()),
        Err(failure) if failure.errno == Errno::ENOTCONN => Err(failure),
        // These bricks keep no receipts.
        Err(_) => Ok(Vec::new()),
    }
}

/// What became of an append.
pub(crate) enum Appended {
    /// Its data begins at this offset, perhaps on some copies only.
    At(u64),
    /// It is not in the file, which has this size.
    Not(u64),
}

/// Searches the file for the data of an append. The write's own offset may be too low, because the file may have grown
/// since the kernel saw its size. `own_end`: the end of this mount's earlier appends, which may be equal.
pub(crate) async fn appended(volume: &dyn Fops, write: &Write, own_end: Option<u64>) -> Outcome<Appended> {
    let Write { gfid, offset, ref data, .. } = *write;
    let size = volume.fop(&Context::default(), Stat { gfid, xdata: None }).await?.stat.size;
    // An end beyond the size is from before a truncation.
    let offset = own_end.filter(|end| (offset..=size).contains(end)).unwrap_or(offset);
    if size <= offset {
        // If the file is shorter than expected, a power cut has lost earlier appends.
        return Ok(Appended::Not(size));
    }
    if size - offset > LOOKED_THROUGH_MAX {
        // Too much to search, so the write can be neither skipped nor repeated safely.
        return Err(Errno::EIO.into());
    }
    let mut there = Vec::new();
    for from in (offset..size).step_by(READ_BYTES as usize) {
        let size = READ_BYTES.min(size - from) as u32;
        let read = Read { gfid, fd: Fd::ANONYMOUS, offset: from, size, flags: 0, xdata: None };
        let part = volume.fop(&Context::default(), read).await?.data;
        there.extend_from_slice(&part);
        if part.len() < size as usize {
            break;
        }
    }
    if data.starts_with(&there) {
        return Ok(Appended::At(offset));
    }
    let found = memchr::memmem::find(&there, data);
    Ok(found.map_or(Appended::Not(size), |after| Appended::At(offset + after as u64)))
}
