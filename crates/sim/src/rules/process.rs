//! A process of a client, and its calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mortar_fakes::rng::Rng;
use mortar_types::fop::{Create, Lookup, Open, Read, Release, Rename, Unlink, Write};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_RDWR};
use mortar_types::{
    Along, Context, Dict, Errno, Fd, FopKind, Gfid, LkOwner, Pid, Reply, Request, Timespec, Value, keys,
};

use super::ledger::{Fate, Moment, Span};
use super::{Host, Together};
use crate::actor::is_refusal;
use crate::scenario::Setup;

/// The size of a read: more than any run writes.
const READ_BYTES: u32 = 1 << 16;
/// How often a name is looked up again because its file went before it was open.
const OPENS_MAX: usize = 10;

pub(super) type OpenFd = (Gfid, Fd);
/// The connection to each brick; `None` where there is none.
pub(super) type Sessions = Vec<Option<u64>>;

pub(super) struct RuleProcess {
    pub(super) all: Arc<Together>,
    pub(super) host: Host,
    pub(super) client: usize,
    pub(super) number: u64,
    pub(super) rng: Rng,
    /// The size of the growing file, as this process was last told.
    pub(super) size: u64,
    /// The numbers of the mails that this process has delivered, each with its folder.
    pub(super) mails: Vec<(u64, Gfid)>,
}

pub(super) fn fate<T>(outcome: &Result<T, Errno>) -> Fate {
    match outcome {
        Ok(_) => Fate::Done,
        Err(errno) if is_refusal(*errno) => Fate::Refused,
        Err(_) => Fate::Undecided,
    }
}

impl RuleProcess {
    pub(super) fn new(all: &Arc<Together>, host: &Host, client: usize, number: u64, rng: Rng) -> Self {
        Self { all: Arc::clone(all), host: host.clone(), client, number, rng, size: 0, mails: Vec::new() }
    }

    pub(super) fn name(&self) -> String {
        format!("c{}.{}", self.client, self.number)
    }

    pub(super) fn now(&self) -> Moment {
        Moment { tick: self.all.stage.history.tick(), ms: self.all.stage.net.now_ms() }
    }

    pub(super) fn since(&self, began: Moment) -> Span {
        Span { client: self.client, process: self.number, began, ended: self.now() }
    }

    pub(super) fn sessions(&self) -> Sessions {
        self.host.links.iter().map(|link| link.live_session()).collect()
    }

    /// The lowest number of connections to one replica set that have lasted since `before`.
    pub(super) fn connections_kept(&self, before: &Sessions) -> usize {
        let kept: Vec<bool> =
            before.iter().zip(self.sessions()).map(|(old, new)| new.is_some() && *old == new).collect();
        let sets = kept.chunks(self.all.setup.scenario.bricks());
        sets.map(|set| set.iter().filter(|kept| **kept).count()).min().unwrap_or(0)
    }

    pub(super) fn owner(&self) -> LkOwner {
        LkOwner::from_u64(self.number + 1)
    }

    pub(super) fn breaks(&self, text: String) {
        self.all.ledger.lock().broken.get_or_insert(text);
    }

    /// Makes a call that may be refused only with one of `but`. It may fail in other ways only in a run with faults.
    pub(super) async fn call(&self, request: impl Into<Request>, but: &[Errno]) -> Result<Reply, Errno> {
        self.call_on(None, request, but).await
    }

    /// The errors of a call on a new file that a power cut may have taken.
    pub(super) fn lost_file(&self) -> &'static [Errno] {
        if self.all.setup.faults.cuts_power() { &[Errno::ENOENT, Errno::ESTALE] } else { &[] }
    }

    /// As [`Self::call`]. `subject`: the inode that the caller has found under the name which it takes away.
    pub(super) async fn call_on(
        &self,
        subject: Option<Gfid>,
        request: impl Into<Request>,
        but: &[Errno],
    ) -> Result<Reply, Errno> {
        let (request, stage, name): (Request, _, _) = (request.into(), &self.all.stage, self.name());
        let (ms, kind) = (stage.net.now_ms(), request.kind());
        let time = Timespec::new(1_000_000 + (ms / 1000) as i64, (ms % 1000 * 1_000_000) as u32);
        let thread = Some(Pid(1000 + self.number as i32));
        let ctx =
            Context { pid: Pid(1000), thread, subject, time: Some(time), lk_owner: self.owner(), ..Context::default() };
        let what = format!("{name} {} at {ms} ms", kind.label());
        stage.trace.step(&[36, kind.number().into()], || format!("{ms:>7} {name}: {request:?}"));
        stage.under_way.lock().insert(name.clone(), what.clone());
        let outcome = self.host.volume.call(&ctx, request).await;
        let is_final = outcome.as_ref().is_err_and(|failure| failure.errno == Errno::EIO && !failure.lacks_a_copy());
        if is_final && self.must_wait(kind) {
            self.breaks(format!("no wait: {what} fails with EIO although no copy is damaged"));
        }
        let outcome = outcome.map_err(|failure| failure.errno);
        stage.under_way.lock().remove(&name);
        let errno = outcome.as_ref().err().copied();
        let fact = errno.map_or(0, |errno| u64::from(errno.0.unsigned_abs()));
        stage.trace.step(&[31, fact], || format!("{:>7} {name}: ends {errno:?}", stage.net.now_ms()));
        if let Some(errno) = errno.filter(|errno| !but.contains(errno))
            && (is_refusal(errno) || !self.all.setup.faults.is_any())
        {
            self.breaks(format!("error: {what} fails with {errno}"));
        }
        outcome
    }

    /// Whether two events may only make this call wait. Only managed clients heal a name that an interrupted rename has
    /// left in doubt.
    fn must_wait(&self, kind: FopKind) -> bool {
        let Setup { faults, patient, managed, .. } = self.all.setup;
        patient && faults.only_delay() && (managed || !matches!(kind, FopKind::Lookup | FopKind::Rename))
    }

    pub(super) async fn look_up(&self, parent: Gfid, name: Bytes, but: &[Errno]) -> Result<Gfid, Errno> {
        match self.call(Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None }, but).await? {
            Reply::LookupReply(reply) => Ok(reply.stat.gfid),
            _ => Err(Errno::EPROTO),
        }
    }

    /// Opens a file of the root that is always there. As a kernel does, looks the name up again if its file has gone.
    pub(super) async fn open(&self, name: &'static str, flags: u32) -> Result<OpenFd, Errno> {
        for _ in 0..OPENS_MAX {
            let gfid = self.look_up(Gfid::ROOT, name.into(), &[]).await?;
            match self.call(Open { gfid, flags, xdata: None }, &[Errno::ENOENT, Errno::ESTALE]).await {
                Ok(Reply::OpenReply(reply)) => return Ok((gfid, reply.fd)),
                Ok(_) => return Err(Errno::EPROTO),
                Err(Errno::ENOENT | Errno::ESTALE) => {}
                Err(errno) => return Err(errno),
            }
        }
        if !self.all.setup.faults.is_any() {
            self.breaks(format!("error: {} cannot open {name} in {OPENS_MAX} attempts", self.name()));
        }
        Err(Errno::ESTALE)
    }

    pub(super) async fn close(&self, (gfid, fd): OpenFd) {
        // Closing cannot fail in a way that an application sees.
        drop(self.host.volume.fop(&Context::default(), Release { gfid, fd, xdata: None }).await);
    }

    /// Makes a file under a new name.
    pub(super) async fn create(&mut self, parent: Gfid, name: Bytes, data: Bytes) -> Result<Gfid, Errno> {
        let file = self.create_open(parent, name, &[]).await?;
        let written = if data.is_empty() { Ok(()) } else { self.write(file, 0, data).await };
        self.close(file).await;
        written.map(|()| file.0)
    }

    pub(super) async fn create_open(&mut self, parent: Gfid, name: Bytes, but: &[Errno]) -> Result<OpenFd, Errno> {
        let gfid = self.rng.gfid();
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
        let create = Create {
            parent,
            flags: O_CREAT | O_EXCL | O_RDWR,
            mode: 0o644,
            umask: 0,
            name,
            along: Along::NOTHING,
            xdata,
        };
        let Reply::CreateReply(reply) = self.call(create, but).await? else { return Err(Errno::EPROTO) };
        Ok((gfid, reply.fd))
    }

    pub(super) async fn write(&self, (gfid, fd): OpenFd, offset: u64, data: Bytes) -> Result<(), Errno> {
        let length = data.len();
        match self.call(Write::new(gfid, fd, offset, data), self.lost_file()).await? {
            // A sharded file had no room for a later piece.
            Reply::WriteReply(reply) if (reply.written as usize) < length && self.all.setup.faults.is_any() => {
                Err(Errno::ENOSPC)
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn read(&self, file: OpenFd) -> Result<Bytes, Errno> {
        self.read_but(file, self.lost_with_bricks()).await
    }

    /// A replaced file is gone with the bricks that had it open, or a minute after they have lost a host that stands
    /// still ("Removed files that are still open").
    fn lost_with_bricks(&self) -> &'static [Errno] {
        let faults = self.all.setup.faults;
        if faults.may_lose_copies() || faults.pause { &[Errno::ENOENT] } else { &[] }
    }

    async fn read_but(&self, (gfid, fd): OpenFd, but: &[Errno]) -> Result<Bytes, Errno> {
        match self.call(Read { gfid, fd, offset: 0, size: READ_BYTES, flags: 0, xdata: None }, but).await? {
            Reply::ReadReply(reply) => Ok(reply.data),
            _ => Err(Errno::EPROTO),
        }
    }

    pub(super) async fn read_file(&mut self, name: &'static str) -> Result<(Gfid, Bytes), Errno> {
        let file = self.open(name, 0).await?;
        let gone = [Errno::ENOENT, Errno::ESTALE];
        let data = self.read_but(file, &gone).await;
        if let Some(errno) = data.as_ref().err().filter(|it| gone.contains(it) && !self.lost_with_bricks().contains(it))
        {
            // A replaced file also goes with a replica set that leaves the volume.
            let has_shrunk = self.all.stage.has_shrunk.load(Ordering::Relaxed);
            if !has_shrunk || self.look_up(Gfid::ROOT, name.into(), &[]).await == Ok(file.0) {
                self.breaks(format!("error: {} READ of {name} fails with {errno}", self.name()));
            }
        }
        self.close(file).await;
        Ok((file.0, data?))
    }

    pub(super) async fn rename(
        &self,
        file: Gfid,
        from: (Gfid, Bytes),
        to: (Gfid, Bytes),
        but: &[Errno],
    ) -> Result<(), Errno> {
        let ((old_parent, old_name), (new_parent, new_name)) = (from, to);
        self.call_on(Some(file), Rename { old_parent, new_parent, old_name, new_name, xdata: None }, but)
            .await
            .map(drop)
    }

    pub(super) async fn unlink(&self, file: Gfid, name: Bytes) -> Result<(), Errno> {
        self.call_on(Some(file), Unlink { parent: Gfid::ROOT, name, flags: 0, xdata: None }, &[]).await.map(drop)
    }
}
