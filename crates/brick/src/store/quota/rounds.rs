//! Answers the node's daemon, which runs rounds and reads sizes, and stores the shares.

use std::io::Write as _;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::quota::{FillingFolder, LimitId, QuotaAnswer, QuotaQuestion, SeenFolder, Share, Subject, Unit};
use mortar_logic::quota::round::{PULSE, SILENCE};
use mortar_logic::quota::{self, Asker, folder_gfid, folder_id};
use mortar_sys::at::OpenFlags;
use mortar_sys::{Loc, Result, at, file};
use mortar_types::{Errno, Gfid};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Meter, Quota};
use crate::tree::Tree;
use crate::tree::resolve::{self, gfid_of};

const FOLDER: &[u8] = b".glusterfs/mortar/quota";
const SHARES: &[u8] = b".glusterfs/mortar/quota/shares";
const NEW_SHARES: &[u8] = b".glusterfs/mortar/quota/shares.new";

/// How often the brick looks for limits that lack a share, or fill up.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the sets learn each other's use, for soft limits and for `df` on GlusterFS's mounts.
const TELL_USE_EVERY: Duration = Duration::from_secs(5);
/// How long a change waits for a round. A single set can do without one. Otherwise a round may itself wait for a brick, or
/// for a daemon that restarts.
const ONE_SET_WAITS: Duration = Duration::from_secs(2);
const SETS_WAIT: Duration = Duration::from_secs(15);

/// The most folders beyond their soft limits that a brick reports.
const FILLING_MAX: usize = 100;

/// What waiting changes and the daemon's questions share.
pub(super) struct Rounds {
    pub(super) wanted: Notify,
    pub(super) ended: Notify,
    /// When the daemon has last asked anything.
    asked: Mutex<Instant>,
    /// When the brick has last looked for limits without a share, and for limits whose use has changed.
    looked: Mutex<[Instant; 2]>,
    /// The text on the disk. Locked while it is written.
    stored: Mutex<String>,
    /// Found ahead, because a report must not wait for the disk.
    pub(super) filling: Mutex<Vec<FillingFolder>>,
    finding_filling: Mutex<Option<JoinHandle<()>>>,
}

impl Rounds {
    pub(super) fn new() -> Self {
        let (now, (wanted, ended, stored, filling, finding_filling)) = (Instant::now(), Default::default());
        Self { wanted, ended, asked: Mutex::new(now), looked: Mutex::new([now; 2]), stored, filling, finding_filling }
    }

    pub(super) fn silent_at(&self) -> Instant {
        *self.asked.lock() + SILENCE
    }

    /// When a change that waits since `began` goes on without a round. If the daemon is gone, only the first ones wait, and
    /// only those that this brick alone must judge.
    pub(super) fn deadline(&self, began: Instant, sets: usize, asker: Asker) -> Instant {
        let (patience, silent_at) = (if sets == 1 { ONE_SET_WAITS } else { SETS_WAIT }, self.silent_at());
        if sets > 1 && asker == Asker::Client {
            began.min(silent_at) + patience
        } else {
            silent_at.min(began + patience)
        }
    }
}

impl Quota {
    /// # Errors
    /// A sentence for the daemon.
    pub(crate) async fn answer(&self, question: QuotaQuestion) -> std::result::Result<QuotaAnswer, String> {
        let meter = self.meter.load_full().ok_or("quota is off on this brick")?;
        meter.hear();
        match question {
            QuotaQuestion::Wanted => return Ok(meter.wanted().await),
            QuotaQuestion::Pulse => return Ok(QuotaAnswer::Done),
            _ => {}
        }
        let answered = tokio::task::spawn_blocking(move || meter.answer(question)).await;
        answered.unwrap_or(Err(Errno::EIO)).map_err(|errno| format!("cannot store the shares of limits: {errno}"))
    }
}

impl Meter {
    fn hear(&self) {
        let (mut accounts, now) = (self.accounts.lock(), Instant::now());
        // No change may have noticed the silence that ends here.
        accounts.note_silence(now >= self.rounds.silent_at());
        *self.rounds.asked.lock() = now;
        accounts.note_silence(false);
    }

    /// May wait for the disk.
    fn answer(&self, question: QuotaQuestion) -> Result<QuotaAnswer> {
        Ok(match question {
            // The callers see to these.
            QuotaQuestion::Wanted | QuotaQuestion::Pulse | QuotaQuestion::Flush => QuotaAnswer::Done,
            QuotaQuestion::Find { path } => self.find(&path),
            QuotaQuestion::Look { subjects } => {
                QuotaAnswer::Seen { folders: subjects.into_iter().map(|subject| self.see(subject)).collect() }
            }
            QuotaQuestion::Largest { folder, count } => {
                let largest = self.accounts.lock().ledger.largest(folder_gfid(folder), count);
                let shown = largest.into_iter().filter(|gfid| *gfid != self.parking());
                QuotaAnswer::Largest { folders: shown.map(folder_id).collect() }
            }
            QuotaQuestion::Collect { ballot, limits } => self.collect(ballot, &limits)?,
            QuotaQuestion::Grant { ballot, shares } => self.grant(ballot, &shares)?,
            QuotaQuestion::Count { limits } => {
                let accounts = self.with(|accounts| limits.iter().map(|id| accounts.count(*id)).collect());
                QuotaAnswer::Collected { accounts, highest: 0 }
            }
            QuotaQuestion::Tell { use_of_others } => {
                self.with(|accounts| use_of_others.iter().for_each(|(id, used)| accounts.hear_of_others(*id, *used)));
                // Files that have moved away have changed the use at which a share ends.
                self.store().map(|()| QuotaAnswer::Done)?
            }
        })
    }

    async fn wanted(self: &Arc<Self>) -> QuotaAnswer {
        let now = Instant::now();
        let is_due = |at: usize, every| {
            let looked = &mut self.rounds.looked.lock()[at];
            (now >= *looked + every).then(|| *looked = now).is_some()
        };
        if is_due(0, LOOK_EVERY) {
            self.accounts.lock().want_rounds();
            self.find_filling();
        }
        let changed = if is_due(1, TELL_USE_EVERY) { self.accounts.lock().changed() } else { Vec::new() };
        let wanted = self.rounds.wanted.notified();
        if changed.is_empty() && self.accounts.lock().wanted().is_empty() {
            let _timed_out = tokio::time::timeout(PULSE, wanted).await;
        }
        QuotaAnswer::Wanted { limits: self.accounts.lock().wanted(), changed }
    }

    /// Updates [`Rounds::filling`] in the background, unless the last update still waits for the disk.
    fn find_filling(self: &Arc<Self>) {
        let (mut finding, meter) = (self.rounds.finding_filling.lock(), Arc::clone(self));
        if finding.as_ref().is_none_or(JoinHandle::is_finished) {
            *finding = Some(tokio::task::spawn_blocking(move || {
                let filling = meter.accounts.lock().filling(FILLING_MAX);
                let with_path = |(limit, used): (LimitId, _)| {
                    Some(FillingFolder { limit, path: meter.see(limit.subject)?.path, used })
                };
                let filling = filling.into_iter().filter_map(with_path).collect();
                *meter.rounds.filling.lock() = filling;
            }));
        }
    }

    fn collect(&self, ballot: u64, limits: &[LimitId]) -> Result<QuotaAnswer> {
        let (accounts, seen): (Vec<_>, Vec<u64>) =
            self.with(|accounts| limits.iter().map(|id| accounts.collect(ballot, *id)).unzip());
        // Other sets get this room, so a restart must not bring it back.
        self.store()?;
        Ok(QuotaAnswer::Collected { accounts, highest: seen.into_iter().max().unwrap_or(0) })
    }

    fn grant(&self, ballot: u64, shares: &[(LimitId, Option<Share>)]) -> Result<QuotaAnswer> {
        self.with(|accounts| shares.iter().for_each(|(id, share)| accounts.grant(ballot, *id, *share)));
        self.rounds.ended.notify_waiters();
        self.store().map(|()| QuotaAnswer::Done)
    }

    fn store(&self) -> Result<()> {
        let mut stored = self.rounds.stored.lock();
        let text = self.accounts.lock().to_store();
        let Some(text) = text.filter(|text| *text != *stored) else { return Ok(()) };
        // Without the file the brick has no share after a restart, which is safe. So a full disk stops no round.
        match write_shares(&self.tree, &text) {
            Ok(()) => *stored = text,
            Err(_) => {
                stored.clear();
                remove_shares(&self.tree)?;
            }
        }
        match at::open_dir(self.tree.root_fd(), FOLDER) {
            Err(Errno::ENOENT) => Ok(()),
            folder => file::fsync(folder?.as_fd()),
        }
    }

    fn find(&self, path: &str) -> QuotaAnswer {
        let descend = |parent: Gfid, name: &str| {
            let name = resolve::entry_name(parent, name.as_bytes().to_vec().into())?;
            let fd = at::open_dir(self.tree.open_dir(parent)?.as_fd(), name.as_bytes())?;
            gfid_of(Loc::Fd(fd.as_fd()))?.ok_or(Errno::ENODATA)
        };
        match path.split('/').filter(|name| !name.is_empty()).try_fold(Gfid::ROOT, descend) {
            Ok(gfid) => QuotaAnswer::Found { folder: folder_id(gfid) },
            // A symbolic link is not followed.
            Err(Errno::ELOOP) => QuotaAnswer::NotFound { why: Errno::ENOTDIR.text().to_owned() },
            Err(errno) => QuotaAnswer::NotFound { why: errno.text().to_owned() },
        }
    }

    fn path_of(&self, folder: Gfid) -> Option<String> {
        let fd = self.tree.open_dir(folder).ok()?;
        let path = self.tree.notes().paths_of(folder, Loc::Fd(fd.as_fd())).ok()?.pop()?;
        Some(String::from_utf8_lossy(&path).into_owned())
    }

    /// The directory in which heals park what they cannot place yet. No mount shows it.
    fn parking(&self) -> Gfid {
        mortar_logic::heal::parking_gfid(self.tree.settings.get().volume_id)
    }

    fn see(&self, subject: Subject) -> Option<SeenFolder> {
        let path = if let Subject::Folder(id) = subject { self.path_of(folder_gfid(id))? } else { subject.to_string() };
        let accounts = self.accounts.lock();
        let parked = accounts.ledger.total(self.parking()).filter(|_| subject == quota::folder(Gfid::ROOT));
        let total = accounts.ledger.total_of(subject).map(|total| total - parked.unwrap_or_default());
        let hard = |unit| Some((unit, accounts.terms().limits.get(&LimitId { subject, unit })?.hard));
        Some(SeenFolder {
            path,
            used: total.unwrap_or_default().used(),
            is_counted: total.is_some_and(|total| total.is_counted()),
            limits: [Unit::Bytes, Unit::Objects].into_iter().filter_map(hard).collect(),
        })
    }
}

fn write_shares(tree: &Tree, text: &str) -> Result<()> {
    let (root, flags) = (tree.root_fd(), OpenFlags::WRONLY | OpenFlags::CREATE | OpenFlags::TRUNC);
    match at::mkdir(root, FOLDER, 0o700) {
        Err(Errno::EEXIST) => {}
        made => made?,
    }
    let mut new = std::fs::File::from(at::open(root, NEW_SHARES, flags, 0o600)?);
    new.write_all(text.as_bytes()).map_err(|_| Errno::EIO)?;
    file::fdatasync(new.as_fd())?;
    at::rename(root, NEW_SHARES, root, SHARES)
}

fn remove_shares(tree: &Tree) -> Result<()> {
    match at::unlink(tree.root_fd(), SHARES) {
        Err(Errno::ENOENT) => Ok(()),
        removed => removed,
    }
}

/// The shares from before the brick's start; empty if there are none.
pub(super) fn stored(tree: &Tree) -> String {
    let opened = at::open(tree.root_fd(), SHARES, OpenFlags::RDONLY, 0).ok();
    opened.and_then(|fd| std::io::read_to_string(std::fs::File::from(fd)).ok()).unwrap_or_default()
}

pub(super) fn forget_stored(tree: &Tree) {
    if let Err(errno) = remove_shares(tree) {
        tracing::warn!(%errno, "cannot remove the shares of limits");
    }
}
