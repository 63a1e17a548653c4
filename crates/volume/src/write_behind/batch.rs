//! Makes one request of several changes of a file.
//!
//! Writes that touch each other become one write, and changes of attributes one change ([`join`]). A CREATE makes its file
//! as the next changes would leave it: with contents, attributes and its last name, closed and synced ([`gather`]). These
//! changes stay in the queue, and are sent by themselves if the bricks have only made the file.

use bytes::{Bytes, BytesMut};
use mortar_types::fop::setattr_valid::{ATIME, ATIME_NOW, MTIME, MTIME_NOW};
use mortar_types::fop::{Fsetattr, Rename, Setattr, Write};
use mortar_types::{
    Along, Context, Dict, Fd, FirstAttributes, FirstContents, Gfid, Iatt, Request, Timespec, Value, keys,
};

use super::job::{Fate, Job, JobKind};
use super::numbers::ChangeNumber;

/// Writes are joined up to this length.
pub(super) const WRITE_BYTES_MAX: usize = 128 << 10;

/// What a CREATE may take along besides contents.
#[derive(Clone, Copy)]
pub(super) struct Means {
    pub(super) sets_attributes: bool,
    pub(super) changes_names: bool,
    /// A later change of the directory will be sent and set its times, so a file that is removed again need not be made.
    pub(super) is_followed: bool,
}

/// The changes that travel with a CREATE.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) followers: Vec<ChangeNumber>,
    /// Gives the file the name that it was created with, if the CREATE has another.
    pub(super) name_back: Option<Rename>,
}

/// The bricks check rights by the user, and the mount checks locks by the process.
fn is_same_caller(one: &Context, other: &Context) -> bool {
    (one.uid, one.gid, one.pid, &one.groups) == (other.uid, other.gid, other.pid, &other.groups)
}

/// Merges `next` into `first`, the change of the same inode right before it. Returns false if they do not fit together.
pub(super) fn join(first: &mut Job, next: &Job) -> bool {
    if !is_same_caller(&first.ctx, &next.ctx) || first.request.fd() != next.request.fd() {
        return false;
    }
    match (&mut first.request, &mut first.kind, &next.request) {
        (Request::Write(own), JobKind::Contents { bytes, .. }, Request::Write(next)) => {
            let Some(at) = place_in(own.offset, own.data.len(), next) else { return false };
            let mut data = BytesMut::from(std::mem::take(&mut own.data));
            overwrite(&mut data, at, &next.data);
            (*bytes, own.data) = (data.len(), data.freeze());
        }
        (
            Request::Setattr(Setattr { stat, valid, .. }),
            _,
            Request::Setattr(Setattr { stat: new, valid: more, .. }),
        )
        | (
            Request::Fsetattr(Fsetattr { stat, valid, .. }),
            _,
            Request::Fsetattr(Fsetattr { stat: new, valid: more, .. }),
        ) => join_attributes((stat, valid), (new, *more)),
        _ => return false,
    }
    first.ctx.time = next.ctx.time;
    true
}

/// Where a write begins in the `bytes` from `offset` on. `None` if it would leave a gap, or make them too long.
fn place_in(offset: u64, bytes: usize, write: &Write) -> Option<usize> {
    let at = usize::try_from(write.offset.checked_sub(offset)?).ok()?;
    (at <= bytes && at + write.data.len() <= WRITE_BYTES_MAX).then_some(at)
}

fn overwrite(data: &mut BytesMut, at: usize, new: &[u8]) {
    let (inside, beyond) = new.split_at(new.len().min(data.len() - at));
    data[at..][..inside.len()].copy_from_slice(inside);
    data.extend_from_slice(beyond);
}

/// "Now" becomes the time that it stood for, because the joined change has a later one. Only owners and root are
/// answered early, and they may set any time.
const fn join_attributes((stat, valid): (&mut Iatt, &mut i32), (next, more): (&Iatt, i32)) {
    stat.set_fields(next, more);
    *valid = (*valid | more) & !(ATIME_NOW | MTIME_NOW);
}

/// A new file after some of its changes.
struct NewFile<'a> {
    create: &'a Job,
    means: Means,
    parent: Gfid,
    fd: Fd,
    names: Vec<&'a Bytes>,
    /// When the names were last changed, if they were.
    named_at: Option<Timespec>,
    writes: Vec<(usize, &'a Bytes)>,
    size: usize,
    written_at: Option<Timespec>,
    /// The `ctime` is that of the last change.
    attributes: FirstAttributes,
    is_closed: bool,
}

impl<'a> NewFile<'a> {
    fn of(create: &'a Job, means: Means) -> Option<Self> {
        let ((parent, name), (_, fd)) = (create.request.made_and_removed().0?, create.new_file()?);
        let (names, writes, attributes) = (vec![name], Vec::new(), FirstAttributes::default());
        let (named_at, written_at) = (None, None);
        Some(Self {
            create,
            means,
            parent,
            fd,
            names,
            named_at,
            writes,
            size: 0,
            written_at,
            attributes,
            is_closed: false,
        })
    }

    /// Applies the file's next change. `None` if that cannot travel with the CREATE.
    fn apply(&mut self, job: &'a Job) -> Option<()> {
        let FirstAttributes { stat, valid } = &mut self.attributes;
        match (&job.request, job.fate) {
            (_, Fate::Needless) => return Some(()),
            (Request::Release(release), _) if release.fd == self.fd => {
                self.is_closed = true;
                return Some(());
            }
            _ if job.fate != Fate::Sent || !is_same_caller(&self.create.ctx, &job.ctx) => return None,
            // The attributes are set last, so the write could not move a time among them.
            (Request::Write(write), _) if *valid & MTIME == 0 && write.fd == self.fd => {
                let at = place_in(0, self.size, write)?;
                self.writes.push((at, &write.data));
                (self.size, self.written_at) = (self.size.max(at + write.data.len()), job.ctx.time);
            }
            (Request::Setattr(Setattr { stat: new, valid: more, .. }), _)
            | (Request::Fsetattr(Fsetattr { stat: new, valid: more, .. }), _)
                if self.means.sets_attributes =>
            {
                join_attributes((stat, valid), (new, *more));
            }
            (Request::Rename(_) | Request::Link(_) | Request::Unlink(_), _) if self.means.changes_names => {
                let (made, removed) = job.request.made_and_removed();
                let is_here = made.iter().chain(&removed).all(|(parent, _)| *parent == self.parent);
                if !is_here || matches!(job.kind, JobKind::Replacement) {
                    return None;
                }
                self.names.retain(|name| removed.is_none_or(|(_, removed)| *name != removed));
                self.names.extend(made.map(|(_, name)| name));
                self.named_at = job.ctx.time;
            }
            _ => return None,
        }
        self.attributes.stat.ctime = job.ctx.time?;
        Some(())
    }

    /// Whether one CREATE, or no request at all, leaves the bricks in this state.
    const fn fits_a_create(&self) -> bool {
        self.names.len() == 1 || self.names.is_empty() && self.is_closed && self.means.is_followed
    }

    /// `None` for an open file that has had no changes.
    fn contents(mut self, syncs: bool) -> Option<FirstContents> {
        if let (Some(_), Some(made)) = (self.named_at, self.create.ctx.time) {
            // The CREATE has the time of the last name, for the directory's sake.
            let times = Iatt { atime: made, mtime: self.written_at.unwrap_or(made), ..Iatt::default() };
            let FirstAttributes { stat, valid } = &mut self.attributes;
            let unset = (ATIME | MTIME) & !*valid;
            join_attributes((stat, valid), (&times, unset));
        }
        let data = if let [(_, data)] = self.writes[..] {
            data.clone()
        } else {
            let mut data = BytesMut::with_capacity(self.size);
            self.writes.iter().for_each(|(at, new)| overwrite(&mut data, *at, new));
            data.freeze()
        };
        let attributes = (self.attributes.valid != 0).then(|| Box::new(self.attributes));
        let is_needed = !data.is_empty() || attributes.is_some() || self.is_closed;
        is_needed.then_some(FirstContents { data, written_at: self.written_at, attributes, syncs })
    }
}

/// Rewrites the CREATE `first` so that it has the effect of as many of its file's `followers` as possible.
pub(super) fn gather(first: ChangeNumber, create: &mut Job, followers: &[(ChangeNumber, &Job)], means: Means) -> Batch {
    let Some(mut file) = NewFile::of(create, means) else { return Batch::default() };
    let states = followers.iter().map_while(|(_, job)| file.apply(job).map(|()| file.fits_a_create()));
    let taken = &followers[..states.zip(1..).filter(|(fits, _)| *fits).last().map_or(0, |(_, count)| count)];
    let Some(mut file) = NewFile::of(create, means) else { return Batch::default() };
    taken.iter().for_each(|(_, job)| _ = file.apply(job));

    let Some(name) = file.names.first().map(|name| Bytes::clone(name)) else {
        cov_mark::hit!(removed_file_is_never_made);
        create.fate = Fate::Needless;
        return Batch { followers: taken.iter().map(|(number, _)| *number).collect(), name_back: None };
    };
    let last = taken.last().map_or(first, |(number, _)| *number);
    let (parent, closes, named_at) = (file.parent, file.is_closed, file.named_at);
    let contents = file.contents(create.fsyncs.iter().any(|(covers, _)| *covers <= last));
    create.fsyncs.retain(|(covers, _)| *covers <= last);
    if named_at.is_some() {
        cov_mark::hit!(file_is_made_with_its_last_name);
    }
    create.ctx.time = named_at.or(create.ctx.time);
    let Request::Create(request) = &mut create.request else { return Batch::default() };
    request.along = Along { contents, closes };
    let made_as = std::mem::replace(&mut request.name, name.clone());
    let xdata = Some(Dict::new().with(keys::ANSWERED, Value::Int(1)));
    let rename = Rename { old_parent: parent, new_parent: parent, old_name: name, new_name: made_as, xdata };
    // The layers below have an fd even for a file that the bricks have closed.
    let carried = taken.iter().filter(|(_, job)| !matches!(job.request, Request::Release(_)));
    Batch {
        followers: carried.map(|(number, _)| *number).collect(),
        name_back: Some(rename).filter(|rename| rename.old_name != rename.new_name),
    }
}
