//! The [`FirstContents`] of a CREATE travel as a sequence.

use mortar_types::fop::{Fsync, Write};
use mortar_types::{Along, Dict, Fd, FirstContents, Reply, Request, Timespec, Value, keys};

use super::Sequence;

/// Bytes of the blocks that `st_blocks` counts.
const BLOCK_BYTES: u64 = 512;

/// What is sent along with a CREATE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SentAlong {
    pub bytes: u64,
    /// Whether the bricks sync the file to their disks before they reply.
    pub is_synced: bool,
}

/// Turns the first contents of a CREATE into a sequence, and returns what is sent along. `None` if there are none, or
/// if the bricks do not accept sequences; the contents are then removed from the request.
pub fn send_first_contents(request: &mut Request, takes_sequences: bool) -> Option<SentAlong> {
    let Request::Create(create) = request else { return None };
    let Along { contents, closes } = &mut create.along;
    let FirstContents { data, written_at, syncs: is_synced } = contents.take()?;
    if !takes_sequences {
        // The contents will be written separately, so the file must stay open.
        *closes = false;
        return None;
    }
    let xdata = create.xdata.as_mut()?;
    let (gfid, time) = (xdata.get_gfid(keys::GFID_REQ)?, written_at.map(encode_time));
    let mut of_write = Dict::new();
    for (key, value) in [(keys::WRITTEN_AT, time), (keys::ANSWERED, xdata.get(keys::ANSWERED).cloned())] {
        if let Some(value) = value {
            of_write.set(key, value);
        }
    }
    let bytes = data.len() as u64;
    let mut after = Vec::new();
    if bytes > 0 {
        after.push(
            Write { gfid, fd: Fd::ANONYMOUS, offset: 0, flags: 0, data, then_sync: None, xdata: Some(of_write) }.into(),
        );
    }
    if is_synced {
        after.push(Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }.into());
    }
    if !after.is_empty() {
        xdata.set(keys::SEQUENCE, Sequence::after(after).encode());
    }
    Some(SentAlong { bytes, is_synced })
}

/// Updates the reply with what was sent along: the brick's reply describes the file before the write.
pub fn tell_first_contents(reply: &mut Reply, sent: SentAlong) {
    if let Reply::CreateReply(reply) = reply {
        (reply.stat.size, reply.stat.blocks) = (sent.bytes, sent.bytes.div_ceil(BLOCK_BYTES));
        (reply.done.has_contents, reply.done.is_synced) = (true, sent.is_synced);
    }
}

/// The value of [`keys::WRITTEN_AT`]: seconds and nanoseconds, big-endian.
fn encode_time(time: Timespec) -> Value {
    let mut bytes = time.sec.to_be_bytes().to_vec();
    bytes.extend(time.nsec.to_be_bytes());
    Value::ptr(bytes)
}

pub fn decode_time(value: &Value) -> Option<Timespec> {
    let (sec, nsec) = value.as_bytes()?.split_first_chunk::<8>()?;
    Some(Timespec::new(i64::from_be_bytes(*sec), u32::from_be_bytes(nsec.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use mortar_types::DoneAlong;

    use mortar_types::fop::{Create, CreateReply};
    use mortar_types::{Gfid, Iatt};

    use super::*;

    const TIME: Timespec = Timespec::new(-5, 999_999_999);

    fn create(data: &'static str, syncs: bool) -> Request {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::TRASH)));
        let contents = Some(FirstContents { data: data.into(), written_at: Some(TIME), syncs });
        let along = Along { contents, closes: true };
        Create { parent: Gfid::ROOT, flags: 0, mode: 0, umask: 0, name: "f".into(), along, xdata }.into()
    }

    #[test]
    fn contents_are_written_right_after_the_file_was_made() {
        let mut request = create("hello", false);
        assert_eq!(send_first_contents(&mut request, true), Some(SentAlong { bytes: 5, is_synced: false }));
        let sequence = Sequence::take(&mut request).unwrap().unwrap();
        let [Request::Write(write)] = &sequence.after[..] else { panic!("{sequence:?}") };
        assert_eq!((write.gfid, write.fd, &write.data[..]), (Gfid::TRASH, Fd::ANONYMOUS, &b"hello"[..]));
        let time = write.xdata.as_ref().and_then(|xdata| xdata.get(keys::WRITTEN_AT));
        assert_eq!(time.and_then(decode_time), Some(TIME));
        assert_eq!(request.xdata_mut().as_ref().unwrap().iter().count(), 1, "the gfid");
    }

    #[test]
    fn they_are_brought_to_the_disk_when_somebody_asks_for_it() {
        let mut request = create("hello", true);
        assert_eq!(send_first_contents(&mut request, true), Some(SentAlong { bytes: 5, is_synced: true }));
        let sequence = Sequence::take(&mut request).unwrap().unwrap();
        let [Request::Write(_), Request::Fsync(fsync)] = &sequence.after[..] else { panic!("{sequence:?}") };
        assert_eq!((fsync.gfid, fsync.fd), (Gfid::TRASH, Fd::ANONYMOUS));
    }

    #[test]
    fn an_empty_file_needs_no_sequence() {
        let mut request = create("", false);
        assert_eq!(send_first_contents(&mut request, true), Some(SentAlong { bytes: 0, is_synced: false }));
        assert_eq!(request.xdata_mut().as_ref().unwrap().iter().count(), 1, "the gfid");
    }

    #[test]
    fn bricks_without_sequences_hear_nothing_of_them() {
        let mut request = create("hello", false);
        assert_eq!(send_first_contents(&mut request, false), None);
        assert!(matches!(&request, Request::Create(create) if create.along == Along::NOTHING));
        assert_eq!(request.xdata_mut().as_ref().unwrap().iter().count(), 1, "the gfid");
    }

    #[test]
    fn a_reply_says_that_they_were_sent() {
        let (fd, stat, xdata) = (Fd(1), Iatt::default(), None);
        let mut reply =
            CreateReply { fd, stat, preparent: stat, postparent: stat, done: DoneAlong::NOTHING, xdata }.into();
        tell_first_contents(&mut reply, SentAlong { bytes: 700, is_synced: true });
        let Reply::CreateReply(reply) = reply else { panic!("{reply:?}") };
        assert_eq!((reply.stat.size, reply.stat.blocks), (700, 2));
        assert!(reply.done.has_contents && reply.done.is_synced);
    }
}
