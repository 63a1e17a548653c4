//! Judges a request before it is performed, and tells clients how the limits stand.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_logic::quota::{Admission, Asker, Demand, Denial, Entry, Moved, Owner, Tally, Wish};
use mortar_logic::shard::{self, Totals};
use mortar_sys::Loc;
use mortar_types::fop::{Link, Rename, Statfs, StatfsReply, Write, XattropOp, setattr_valid};
use mortar_types::open_flags::O_APPEND;
use mortar_types::{Context, Effect, Gfid, Iatt, Outcome, Reply, Request, Value, keys};
use tokio::time::Instant;

use super::counting::{entry, holds_pieces};
use super::{Meter, Quota};
use crate::store::fops::new_entry::new_group;
use crate::tree::resolve;

/// The flag of FALLOCATE.
const PUNCH_HOLE: u32 = 2;

/// A request that may be performed. Its room is reserved until this is dropped.
pub(crate) struct Admitted {
    meter: Arc<Meter>,
    admission: Admission,
}

/// A request that may wait for rounds.
struct Waiting<'a> {
    meter: &'a Meter,
    wish: Wish,
}

/// How a demand treats the name that a request makes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewName {
    /// Asks for too much at worst, which costs no system call and does no harm where it fits.
    TakenAsFree,
    LookedUp,
}

impl Quota {
    /// `None` for a request that no limit concerns. Heals and moves of files are never refused.
    ///
    /// # Errors
    /// EDQUOT. EXDEV for a directory that moves into a limit without [`keys::MOVES`].
    pub(crate) async fn admit(&self, ctx: &Context, request: &Request) -> Outcome<Option<Admitted>> {
        let may_add =
            request.effect().is_change() && (request.effect() != Effect::Marks || sharded_size(request).is_some());
        let meter = (may_add && !ctx.is_internal()).then(|| self.meter.load_full()).flatten();
        let Some(meter) = meter else { return Ok(None) };
        let Some(demand) = meter.demand(ctx, request, NewName::TakenAsFree) else { return Ok(None) };
        let admission = meter.admit(demand, || meter.demand(ctx, request, NewName::LookedUp)).await?;
        Ok(Some(Admitted { meter, admission }))
    }

    /// Whether the request moves a directory under a limit that is not above it now.
    pub(crate) fn enters_limit(&self, request: &Rename) -> bool {
        let Some(meter) = self.meter.load_full().filter(|_| request.old_parent != request.new_parent) else {
            return false;
        };
        let has_new_limit = {
            let accounts = meter.accounts.lock();
            accounts
                .limits_above(request.new_parent)
                .any(|id| accounts.limits_above(request.old_parent).all(|old| old != id))
        };
        has_new_limit && matches!(meter.entry_at(request.old_parent, &request.old_name), Some(Entry::Directory { .. }))
    }

    /// Adds the limits above an inode to the reply, or a directory's size, for a client that asks.
    pub(crate) fn with_limits(&self, request: &Statfs, mut reply: StatfsReply) -> StatfsReply {
        let (Some(meter), Some(xdata)) = (self.meter.load_full(), &request.xdata) else { return reply };
        if let Some(directory) = xdata.get_gfid(keys::MOVES) {
            let ledger = &meter.accounts.lock().ledger;
            let total = ledger.total(directory).filter(|_| ledger.is_within(directory, request.gfid));
            Moved(total.unwrap_or_default().used()).tell(&mut reply.xdata);
        }
        let (subject, deems) = (xdata.get_gfid(keys::LIMITED_SPACE), xdata.contains(keys::DEEM_STATFS));
        if subject.is_none() && !deems {
            return reply;
        }
        let subject = subject.filter(|gfid| !gfid.is_root()).unwrap_or(request.gfid);
        let directory = meter.places(subject).first().copied().unwrap_or(subject);
        let accounts = meter.accounts.lock();
        // A client that is held to a folder has that as its root.
        let is_inside = subject == request.gfid || accounts.ledger.is_within(directory, request.gfid);
        match accounts.space(directory, deems).filter(|_| is_inside) {
            Some(space) if deems => {
                space.deem(&mut reply.statfs);
                reply.xdata.get_or_insert_default().set(keys::DEEM_STATFS, Value::Int(1));
            }
            Some(space) => space.tell(&mut reply.xdata),
            None => {}
        }
        reply
    }
}

/// What an XATTROP does to the size of a sharded file.
pub(crate) fn sharded_size(request: &Request) -> Option<(XattropOp, Totals)> {
    let (op, dict) = match request {
        Request::Xattrop(r) => (r.op, r.dict.as_ref()?),
        Request::Fxattrop(r) => (r.op, r.dict.as_ref()?),
        _ => return None,
    };
    Some((op, Totals::decode(dict.get_bytes(keys::XATTR_SHARD_FILE_SIZE)?)?))
}

impl Admitted {
    pub(crate) fn end(self, outcome: &mut Outcome<Reply>) {
        if let Ok(reply) = outcome {
            self.admission.notice.tell(reply.xdata_mut());
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if self.admission.reserves() {
            self.meter.accounts.lock().release(&self.admission);
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.wish.is_waiting() {
            self.meter.accounts.lock().withdraw(&mut self.wish);
        }
    }
}

impl Meter {
    /// `exact`: the demand as it is now. A directory may grow while its move waits for a round.
    async fn admit(&self, mut demand: Demand, exact: impl Fn() -> Option<Demand>) -> Outcome<Admission> {
        let (mut waiting, mut is_exact) = (Waiting { meter: self, wish: Wish::default() }, false);
        loop {
            let judged = self.with(|accounts| {
                accounts.note_silence(Instant::now() >= self.rounds.silent_at());
                accounts.admit(&demand, &mut waiting.wish)
            });
            if judged.is_err()
                && !std::mem::replace(&mut is_exact, true)
                && let Some(other) = exact().filter(|exact| exact.gain != demand.gain)
            {
                demand = other;
                continue;
            }
            match judged {
                Err(Denial::Wait) => self.await_round(demand.asker, &mut waiting.wish).await,
                judged => return judged.map_err(Denial::failure),
            }
            if demand.is_of_directory {
                demand = exact().unwrap_or(demand);
            }
        }
    }

    async fn await_round(&self, asker: Asker, wish: &mut Wish) {
        let (began, sets) = (Instant::now(), self.accounts.lock().terms().sets);
        self.rounds.wanted.notify_waiters();
        loop {
            let (ended, until) = (self.rounds.ended.notified(), self.rounds.deadline(began, sets, asker));
            if self.accounts.lock().is_answered(wish) {
                return;
            }
            if Instant::now() >= until {
                cov_mark::hit!(change_is_judged_without_a_round);
                return self.accounts.lock().go_on_alone(wish);
            }
            let _timed_out = tokio::time::timeout_at(until, ended).await;
        }
    }

    /// What a request would add. `None` if it will fail anyway, or if the mount learns nothing from its reply.
    fn demand(&self, ctx: &Context, request: &Request, look: NewName) -> Option<Demand> {
        let (sets, has_limits, limits_owners) = {
            let accounts = self.accounts.lock();
            (accounts.terms().sets, !accounts.terms().limits.is_empty(), accounts.limits_owners())
        };
        if !has_limits {
            return None;
        }
        let has = |key| request.xdata().is_some_and(|xdata| xdata.contains(key));
        // Distribute renames a file between replica sets by a link and an unlink, too.
        let is_step = has(keys::RENAMES) || has(keys::INTERNAL_FOP);
        let in_directory = |parent| Demand { places: vec![parent], ..Demand::default() };
        // With its owner, because a mount predicts the writes to a file from the reply that has made it.
        let new_file = |parent, name, length| {
            let owner = if limits_owners { Some(self.new_owner(ctx, parent)?) } else { None };
            Some(Demand { owner, ..self.new_name(parent, name, Tally::file(length), look)? })
        };
        let demand = match request {
            Request::Mknod(r) if has(keys::INTERNAL_FOP) && r.mode & 0o7777 == linkto::MODE => return None,
            Request::Mkdir(r) if shard::is_own_name(r.parent, &r.name) => return None,
            // The other sets get a directory after the one that checks the parent's layout.
            Request::Mkdir(r) if is_step || sets > 1 && !has(keys::PREOP_PARENT_KEY) => in_directory(r.parent),
            Request::Mkdir(r) => self.new_name(r.parent, &r.name, Tally::DIRECTORY, look)?,
            Request::Create(r) => new_file(r.parent, &r.name, 0)?,
            Request::Mknod(r) => new_file(r.parent, &r.name, 0)?,
            Request::Symlink(r) => self.new_name(r.parent, &r.name, Tally::file(0), look)?,
            Request::Put(r) => new_file(r.parent, &r.name, r.offset.checked_add(r.data.len() as u64)?)?,
            Request::Setattr(r) => self.hand_over(r.gfid, &r.stat, r.valid)?,
            Request::Fsetattr(r) => self.hand_over(self.file_of(r.gfid, r.fd)?, &r.stat, r.valid)?,
            Request::Link(r) => self.link(r, is_step)?,
            // A directory whose rename is completed or taken back must get one name on all bricks.
            Request::Rename(r) => self.rename(r).filter(|demand| !(is_step && demand.is_of_directory))?,
            Request::Unlink(r) => in_directory(r.parent),
            Request::Write(r) => self.write(r)?,
            Request::Truncate(r) => self.growth(r.gfid, r.offset),
            Request::Ftruncate(r) => self.growth(self.file_of(r.gfid, r.fd)?, r.offset),
            Request::Fallocate(r) if r.flags & PUNCH_HOLE != 0 => return None,
            Request::Fallocate(r) => self.growth(self.file_of(r.gfid, r.fd)?, r.offset.checked_add(r.size)?),
            Request::Zerofill(r) => self.growth(self.file_of(r.gfid, r.fd)?, r.offset.checked_add(r.size)?),
            Request::CopyFileRange(r) => {
                self.growth(self.file_of(r.gfid_out, r.fd_out)?, r.offset_out.checked_add(r.size.into())?)
            }
            Request::Xattrop(r) => self.resize_base(r.gfid, request)?,
            Request::Fxattrop(r) => self.resize_base(self.file_of(r.gfid, r.fd)?, request)?,
            _ => return None,
        };
        if demand.places.iter().copied().any(holds_pieces) {
            // Which limits are above the file is known only at its base.
            return Some(Demand { lacks_places: true, ..Demand::default() });
        }
        Some(Demand { asker: Asker::of(request.xdata()), ..demand })
    }

    /// An fd stands for its file, whichever gfid the request names.
    fn file_of(&self, gfid: Gfid, fd: mortar_types::Fd) -> Option<Gfid> {
        Some(self.tree.files().file(gfid, fd).ok()?.inode.gfid)
    }

    /// What a name leads to; `None` if the request for it will fail.
    fn entry_at(&self, parent: Gfid, name: &Bytes) -> Option<Entry> {
        let (name, parent) = (resolve::entry_name(parent, name.clone()).ok()?, self.tree.parent(parent).ok()?);
        Some(parent.at(&name).stat().map_or(Entry::Nothing, |stat| entry(parent.at(&name), &stat)))
    }

    fn new_name(&self, parent: Gfid, name: &Bytes, gain: Tally, look: NewName) -> Option<Demand> {
        // A link file gives way.
        let is_free = look == NewName::TakenAsFree
            || matches!(self.entry_at(parent, name)?, Entry::Nothing | Entry::File(Tally::NOTHING, _));
        Some(Demand { places: vec![parent], gain: if is_free { gain } else { Tally::NOTHING }, ..Demand::default() })
    }

    fn new_owner(&self, ctx: &Context, parent: Gfid) -> Option<Owner> {
        let directory = self.tree.parent(parent).ok()?.loc().stat().ok()?;
        Some(Owner { uid: ctx.uid, gid: new_group(ctx, &directory) })
    }

    fn link(&self, request: &Link, is_move: bool) -> Option<Demand> {
        let gain = self.file(&self.tree.inodes.get(request.gfid)).worth;
        let (Demand { places: origins, owner, .. }, new) = (
            self.growth(request.gfid, 0),
            self.new_name(request.new_parent, &request.new_name, gain, NewName::LookedUp)?,
        );
        Some(Demand { origins, is_move, owner, ..new })
    }

    /// `None` unless the attributes give a file another owner.
    fn hand_over(&self, gfid: Gfid, wanted: &Iatt, valid: i32) -> Option<Demand> {
        let is_given = |bit| valid & bit != 0;
        let now = is_given(setattr_valid::UID | setattr_valid::GID).then(|| self.growth(gfid, 0))?;
        let former = now.owner?;
        let uid = if is_given(setattr_valid::UID) { wanted.uid } else { former.uid };
        let gid = if is_given(setattr_valid::GID) { wanted.gid } else { former.gid };
        let gain = self.file(&self.tree.inodes.get(gfid)).worth;
        (Owner { uid, gid } != former).then_some(Demand {
            gain,
            owner: Some(Owner { uid, gid }),
            former_owner: Some(former),
            ..now
        })
    }

    fn rename(&self, request: &Rename) -> Option<Demand> {
        let (places, origins) = (vec![request.new_parent], vec![request.old_parent]);
        let moved =
            if places == origins { Entry::Nothing } else { self.entry_at(request.old_parent, &request.old_name)? };
        let asked = Moved::of(request.xdata.as_ref());
        let gain = match moved {
            Entry::Nothing if places != origins => return None,
            Entry::Nothing => Tally::NOTHING,
            Entry::File(worth, _) => match self.entry_at(request.new_parent, &request.new_name)? {
                Entry::File(replaced, _) => worth - replaced,
                _ => worth,
            },
            Entry::Directory { gfid, .. } => {
                let own = self.accounts.lock().ledger.total(gfid).unwrap_or(Tally::DIRECTORY);
                let gain = asked.map_or(own, |asked| own.at_least(asked.0));
                match self.entry_at(request.new_parent, &request.new_name)? {
                    Entry::Directory { .. } => gain - Tally::DIRECTORY,
                    _ => gain,
                }
            }
        };
        let (is_of_directory, is_revocable) = (matches!(moved, Entry::Directory { .. }), asked.is_some());
        Some(Demand { places, gain, origins, is_move: true, is_of_directory, is_revocable, ..Demand::default() })
    }

    fn write(&self, request: &Write) -> Option<Demand> {
        let open = self.tree.files().file(request.gfid, request.fd).ok()?;
        let flags = if request.fd.is_anonymous() { request.flags } else { open.flags };
        let size = || Some(Loc::Fd(open.fd()).stat().ok()?.st_size.unsigned_abs());
        let offset = if flags & O_APPEND != 0 { size()? } else { request.offset };
        let end = if request.data.is_empty() { 0 } else { offset.checked_add(request.data.len() as u64)? };
        Some(self.growth(open.inode.gfid, end))
    }

    fn resize_base(&self, gfid: Gfid, request: &Request) -> Option<Demand> {
        let (op, totals) = sharded_size(request)?;
        let kept =
            if op == XattropOp::GetAndSet { 0 } else { self.file(&self.tree.inodes.get(gfid)).worth.used().bytes };
        let asked = request.xdata().and_then(|xdata| xdata.get_u64(keys::GROWS_TO));
        Some(self.growth(gfid, asked.unwrap_or_else(|| kept.saturating_add_signed(totals.size))))
    }

    /// For a file that gets at least this length.
    fn growth(&self, gfid: Gfid, length: u64) -> Demand {
        let inode = self.tree.inodes.get(gfid);
        let file = self.file(&inode);
        // A link file takes the writes to a file that is moving here.
        let gain = if file.worth == Tally::NOTHING { Tally::NOTHING } else { Tally::file(length) - file.worth };
        Demand {
            places: file.names.iter().map(|(parent, _)| *parent).collect(),
            lacks_places: file.unknown_names > 0,
            gain,
            owner: Some(file.owner),
            ..Demand::default()
        }
    }

    /// The directories in which a file has names.
    fn places(&self, gfid: Gfid) -> Vec<Gfid> {
        self.growth(gfid, 0).places
    }
}
