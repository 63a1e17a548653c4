//! The [`FirstContents`] of a CREATE travel as a sequence.

use bytes::Bytes;
use mortar_types::fop::{Fsync, Setattr, Write};
use mortar_types::{Abilities, Along, Dict, Fd, FirstAttributes, FirstContents, Reply, Request, Timespec, Value, keys};

use super::Sequence;

/// Bytes of the blocks that `st_blocks` counts.
const BLOCK_BYTES: u64 = 512;

/// Turns the first contents of a CREATE into a sequence, and returns them. `None` if there are none, or if one of the
/// `bricks` would not take them; they are then removed from the request.
pub fn send_first_contents(
    request: &mut Request,
    bricks: impl IntoIterator<Item = Abilities>,
) -> Option<FirstContents> {
    let Request::Create(create) = request else { return None };
    let Along { contents, closes } = &mut create.along;
    let contents = contents.take()?;
    let FirstContents { data, written_at, attributes, syncs } = &contents;
    if !bricks.into_iter().all(|brick| brick.compounds && (brick.first_attributes || attributes.is_none())) {
        // The contents will be written separately, so the file must stay open.
        *closes = false;
        return None;
    }
    let xdata = create.xdata.as_mut()?;
    let (gfid, fd) = (xdata.get_gfid(keys::GFID_REQ)?, Fd::ANONYMOUS);
    let dated = |time: Option<Timespec>| {
        let values = [(keys::WRITTEN_AT, time.map(encode_time)), (keys::ANSWERED, xdata.get(keys::ANSWERED).cloned())];
        let values = values.into_iter().filter_map(|(key, value)| Some((key, value?)));
        Some(values.fold(Dict::new(), |dict, (key, value)| dict.with(key, value)))
    };
    let mut after: Vec<Request> = Vec::new();
    if !data.is_empty() {
        after.push(Write { xdata: dated(*written_at), ..Write::new(gfid, fd, 0, Bytes::clone(data)) }.into());
    }
    if let Some(&FirstAttributes { stat, valid }) = attributes.as_deref() {
        after.push(Setattr { gfid, stat, valid, xdata: dated(Some(stat.ctime)) }.into());
    }
    if *syncs {
        after.push(Fsync { gfid, fd, datasync: 0, xdata: None }.into());
    }
    if !after.is_empty() {
        xdata.set(keys::SEQUENCE, Sequence::after(after).encode());
    }
    Some(contents)
}

/// Updates the reply with what was sent along: the brick's reply describes the file before that.
pub fn tell_first_contents(reply: &mut Reply, sent: &FirstContents) {
    let Reply::CreateReply(reply) = reply else { return };
    let (FirstContents { data, written_at, attributes, syncs }, stat) = (sent, &mut reply.stat);
    stat.size = data.len() as u64;
    stat.blocks = stat.size.div_ceil(BLOCK_BYTES);
    if let Some(time) = written_at.filter(|_| !data.is_empty()) {
        (stat.mtime, stat.ctime) = (stat.mtime.max(time), stat.ctime.max(time));
    }
    if let Some(set) = attributes {
        stat.set_fields(&set.stat, set.valid);
        stat.ctime = stat.ctime.max(set.stat.ctime);
    }
    (reply.done.has_contents, reply.done.is_synced) = (true, *syncs);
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
    const OLDER: Abilities = Abilities { compounds: true, ..Abilities::NONE };

    fn create(data: &'static str, syncs: bool) -> Request {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::TRASH)));
        let contents = Some(FirstContents { data: data.into(), written_at: Some(TIME), attributes: None, syncs });
        let along = Along { contents, closes: true };
        Create { parent: Gfid::ROOT, flags: 0, mode: 0, umask: 0, name: "f".into(), along, xdata }.into()
    }

    #[test]
    fn contents_are_written_right_after_the_file_was_made() {
        let mut request = create("hello", false);
        assert!(send_first_contents(&mut request, [OLDER]).is_some());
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
        assert!(send_first_contents(&mut request, [OLDER]).is_some());
        let sequence = Sequence::take(&mut request).unwrap().unwrap();
        let [Request::Write(_), Request::Fsync(fsync)] = &sequence.after[..] else { panic!("{sequence:?}") };
        assert_eq!((fsync.gfid, fsync.fd), (Gfid::TRASH, Fd::ANONYMOUS));
    }

    #[test]
    fn attributes_follow_the_write_or_nothing_goes_along() {
        let with_attributes = || {
            let mut request = create("hello", true);
            let Request::Create(Create { along: Along { contents: Some(contents), .. }, .. }) = &mut request else {
                panic!("no contents")
            };
            contents.attributes = Some(Box::default());
            request
        };
        let (today, mut request) = (Abilities { first_attributes: true, ..OLDER }, with_attributes());
        assert!(send_first_contents(&mut request, [today]).is_some());
        let after = Sequence::take(&mut request).unwrap().unwrap().after;
        assert!(matches!(&after[..], [Request::Write(_), Request::Setattr(_), Request::Fsync(_)]), "{after:?}");
        assert_eq!(send_first_contents(&mut with_attributes(), [today, OLDER]), None);
    }

    #[test]
    fn an_empty_file_needs_no_sequence() {
        let mut request = create("", false);
        assert!(send_first_contents(&mut request, [OLDER]).is_some());
        assert_eq!(request.xdata_mut().as_ref().unwrap().iter().count(), 1, "the gfid");
    }

    #[test]
    fn bricks_without_sequences_hear_nothing_of_them() {
        let mut request = create("hello", false);
        assert_eq!(send_first_contents(&mut request, [OLDER, Abilities::NONE]), None);
        assert!(matches!(&request, Request::Create(create) if create.along == Along::NOTHING));
        assert_eq!(request.xdata_mut().as_ref().unwrap().iter().count(), 1, "the gfid");
    }

    #[test]
    fn a_reply_says_that_they_were_sent() {
        let (fd, stat, xdata) = (Fd(1), Iatt::default(), None);
        let mut reply =
            CreateReply { fd, stat, preparent: stat, postparent: stat, done: DoneAlong::NOTHING, xdata }.into();
        tell_first_contents(
            &mut reply,
            &FirstContents { data: vec![0; 700].into(), syncs: true, ..FirstContents::default() },
        );
        let Reply::CreateReply(reply) = reply else { panic!("{reply:?}") };
        assert_eq!((reply.stat.size, reply.stat.blocks), (700, 2));
        assert!(reply.done.has_contents && reply.done.is_synced);
    }
}
