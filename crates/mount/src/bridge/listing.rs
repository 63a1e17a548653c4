//! Prefetches the entries of an open directory: while the kernel and the application work on one portion, the next
//! portions are requested from the volume.
//!
//! ```text
//!   volume --READDIRP--> coming (asked or arrived, two portions) --> here (being given) --READDIRPLUS--> kernel
//! ```
//!
//! A portion is used only for the offset at which it begins; any other offset (a seek, a rewind) drops the held
//! portions. Prefetched attributes go stale: see [`Portion::is_fresh`] and [`mortar_logic::changes`].

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use mortar_types::fop::{DirentPlus, Readdir, Readdirp};
use mortar_types::{Context, Fd, Fops, Gfid, Iatt};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::response::Result;
use super::volume::Volume;
use mortar_logic::changes::{Changes, Watch};

/// Wire bytes requested by the first READDIR(P) of a listing: few, because the application waits for it.
const FIRST_BYTES: u32 = 16 * 1024;
/// Wire bytes requested by every later READDIR(P): enough that a round trip costs little per entry, and few enough that
/// the brick, this client and the application work concurrently on a directory of a thousand files.
const PORTION_BYTES: u32 = 48 * 1024;
/// The most portions in flight or queued, besides the one that the kernel is reading. With only one, the volume would
/// be idle while a portion is decoded and passed to the kernel.
const AHEAD_MAX: usize = 2;
/// Older entries are fetched again even if the attribute timeout is longer: the application paused in the listing.
const AGE_MAX: Duration = Duration::from_secs(1);
/// When the kernel has taken this many entries in a row without attributes, the prefetch asks for names alone. The kernel
/// begins every listing with READDIRPLUS, and goes on with READDIR if the application does not use the attributes.
const NAMES_ALONE_AFTER: u64 = 1024;

/// Entries that the volume gave in one reply.
#[derive(Debug)]
pub struct Portion {
    pub(super) entries: VecDeque<DirentPlus>,
    /// The directory offset at which `entries` begins.
    pub(super) offset: u64,
    /// Nothing follows `entries`.
    pub(super) eof: bool,
    /// The entries may answer a READDIRPLUS. The kernel looks up those that have no attributes.
    plus: bool,
    /// When the entries were requested. No data in them is older.
    pub(super) asked: Instant,
    /// The changes since `asked`; `None` once no entries are left.
    pub(super) watch: Option<Watch>,
}

impl Portion {
    /// Whether the portion may still be given to the kernel. `plus`: the kernel wants attributes, which it caches for
    /// `attribute_timeout`.
    fn is_fresh(&self, plus: bool, attribute_timeout: Duration) -> bool {
        let age_max = if plus && !self.entries.is_empty() { AGE_MAX.min(attribute_timeout) } else { AGE_MAX };
        (self.plus || !plus) && self.asked.elapsed() < age_max
    }

    /// The offset at which the listing continues after the last entry.
    fn end(&self) -> u64 {
        self.entries.back().map_or(self.offset, |entry| entry.entry.offset)
    }
}

/// The parameters of one READDIR(P) to the volume.
#[derive(Clone, Debug)]
pub(super) struct Question {
    pub(super) ctx: Context,
    pub(super) gfid: Gfid,
    pub(super) fd: Fd,
    pub(super) offset: u64,
    pub(super) plus: bool,
}

impl Question {
    /// Asks the volume. The first portion of a listing is a small one.
    pub(super) async fn ask(self, volume: Arc<dyn Fops>, changes: Arc<Changes>) -> Result<Portion> {
        let Self { ctx, gfid, fd, offset, plus } = self;
        let (watch, asked) = (changes.watch(), Instant::now());
        let size = if offset == 0 { FIRST_BYTES } else { PORTION_BYTES };
        let (entries, eof) = if plus {
            let reply = volume
                .fop(&ctx, Readdirp { gfid, fd, offset, size, xdata: None })
                .await
                .map_err(|failure| failure.errno)?;
            (reply.entries.into(), reply.eof)
        } else {
            let reply = volume
                .fop(&ctx, Readdir { gfid, fd, offset, size, xdata: None })
                .await
                .map_err(|failure| failure.errno)?;
            let bare = |entry| DirentPlus { entry, stat: Iatt::default(), xdata: None };
            (reply.entries.into_iter().map(bare).collect(), reply.eof)
        };
        Ok(Portion { entries, offset, eof, plus, asked, watch: Some(watch) })
    }

    /// Requests one portion after another while the channel has room. A failure is not passed on: the reader that needs
    /// the portion requests it again and reports that result.
    async fn ask_on(
        mut self,
        volume: Arc<dyn Fops>,
        changes: Arc<Changes>,
        portions: mpsc::Sender<Portion>,
        names_alone: Arc<AtomicBool>,
    ) {
        while let Ok(room) = portions.reserve().await {
            let question = Self { plus: self.plus && !names_alone.load(Ordering::Relaxed), ..self.clone() };
            let Ok(mut portion) = question.ask(Arc::clone(&volume), Arc::clone(&changes)).await else { return };
            // If the kernel wants attributes again, it gets these names without: no portion is read twice for that.
            portion.plus = self.plus;
            let is_last = portion.eof || portion.entries.is_empty();
            self.offset = portion.end();
            room.send(portion);
            if is_last {
                return;
            }
        }
    }
}

/// The prefetched portions that follow the current one. Dropping this cancels the prefetch.
#[derive(Debug)]
struct Coming {
    /// The offset at which the next portion begins.
    offset: u64,
    plus: bool,
    /// Closed after the last portion, and after a failure.
    portions: mpsc::Receiver<Portion>,
    /// Tells the prefetch to leave out attributes.
    names_alone: Arc<AtomicBool>,
    /// The prefetching task; `None` if the prefetch finished without one.
    asking: Option<AbortHandle>,
}

impl Drop for Coming {
    fn drop(&mut self) {
        if let Some(asking) = &self.asking {
            asking.abort();
        }
    }
}

/// The fetched and prefetched entries of one open directory.
#[derive(Debug, Default)]
pub struct Listing {
    here: Option<Portion>,
    coming: Option<Coming>,
    /// Set when a prefetched portion went stale before it was read. Nothing more is prefetched then.
    is_slow: bool,
    /// How many entries in a row the kernel has taken without attributes.
    bare: u64,
}

impl Listing {
    /// Takes the current portion if it continues at `offset` and is still fresh.
    pub(super) fn take_here(&mut self, offset: u64, plus: bool, attribute_timeout: Duration) -> Option<Portion> {
        let here = self.here.take().filter(|here| here.offset == offset && here.is_fresh(plus, attribute_timeout))?;
        // An empty portion is of use only at the end of the directory, and not for a reader that starts over.
        (!here.entries.is_empty() || here.eof && offset != 0).then_some(here)
    }

    /// Waits for the portion that was prefetched for `offset`. `None` if there is none, it failed, or it is stale.
    pub(super) async fn take_coming(
        &mut self,
        offset: u64,
        plus: bool,
        attribute_timeout: Duration,
    ) -> Option<Portion> {
        let mut coming = self.coming.take().filter(|coming| coming.offset == offset && (coming.plus || !plus))?;
        let portion = coming.portions.recv().await?;
        if !portion.is_fresh(plus, attribute_timeout) {
            self.is_slow = true;
            return None;
        }
        coming.offset = portion.end();
        self.coming = Some(coming);
        Some(portion)
    }

    /// Whether the portion at `offset` can be taken without waiting.
    pub(super) fn has_arrived(&self, offset: u64) -> bool {
        self.coming.as_ref().is_some_and(|coming| coming.offset == offset && !coming.portions.is_empty())
    }

    /// Starts to prefetch what follows `portion`, if anything does. Returns once the first request is sent.
    pub(super) async fn ask_ahead(
        &mut self,
        portion: &Portion,
        question: Question,
        volume: &Volume,
        changes: &Arc<Changes>,
    ) {
        let offset = portion.end();
        let is_asked = self.coming.as_ref().is_some_and(|coming| coming.offset == offset);
        if portion.eof || portion.entries.is_empty() || self.is_slow || is_asked {
            return;
        }
        let plus = question.plus;
        let question = Question { offset, ..question };
        let (sender, portions) = mpsc::channel(AHEAD_MAX);
        let names_alone = Arc::<AtomicBool>::default();
        let mut asking =
            Box::pin(question.ask_on(Arc::clone(&volume.fops), Arc::clone(changes), sender, Arc::clone(&names_alone)));
        // Poll once here to send the request: a new task would not run until this task has written its answer.
        let asking = match poll_fn(|context| Poll::Ready(asking.as_mut().poll(context))).await {
            Poll::Ready(()) => None,
            Poll::Pending => Some(volume.background.spawn(asking).abort_handle()),
        };
        self.coming = Some(Coming { offset, plus, portions, names_alone, asking });
    }

    /// Records that the kernel has taken so many entries. `plus`: it asked for their attributes.
    pub(super) fn note_taken(&mut self, entries: u64, plus: bool) {
        self.bare = if plus { 0 } else { self.bare + entries };
        if let Some(coming) = &self.coming {
            coming.names_alone.store(self.bare >= NAMES_ALONE_AFTER, Ordering::Relaxed);
        }
    }

    /// Keeps the entries that the kernel has not been given yet.
    pub(super) fn put_back(&mut self, mut portion: Portion) {
        if portion.entries.is_empty() {
            // A directory may stay open for long after its end was read.
            portion.watch = None;
        }
        self.here = Some(portion);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortar_types::fop::Dirent;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn portion(offset: u64, names: usize, eof: bool) -> Portion {
        let entry = Dirent { ino: 1, offset: offset + 1, kind: 8, name: Bytes::from_static(b"x") };
        let entry = DirentPlus { entry, stat: Iatt::default(), xdata: None };
        let entries = std::iter::repeat_n(entry, names).collect();
        let watch = Some(Arc::new(Changes::default()).watch());
        Portion { entries, offset, eof, plus: true, asked: Instant::now(), watch }
    }

    fn listing(portion: Portion) -> Listing {
        Listing { here: Some(portion), ..Listing::default() }
    }

    #[test]
    fn a_listing_continues_only_where_it_stopped() {
        assert!(listing(portion(5, 1, false)).take_here(5, true, SECOND).is_some());
        assert!(listing(portion(5, 1, false)).take_here(0, true, SECOND).is_none());
        assert!(Listing::default().take_here(0, true, SECOND).is_none());
    }

    #[test]
    fn the_end_of_a_portion_is_not_the_end_of_the_directory() {
        assert!(listing(portion(5, 0, false)).take_here(5, true, SECOND).is_none());
        assert!(listing(portion(5, 0, true)).take_here(5, true, SECOND).is_some());
        assert!(listing(portion(0, 0, true)).take_here(0, true, SECOND).is_none());
    }

    #[test]
    fn attributes_older_than_the_kernel_would_believe_them_are_asked_again() {
        let old = || Portion { asked: Instant::now() - Duration::from_millis(500), ..portion(5, 1, false) };
        assert!(listing(old()).take_here(5, true, SECOND).is_some());
        assert!(listing(old()).take_here(5, true, Duration::from_millis(400)).is_none());
        assert!(listing(old()).take_here(5, true, Duration::ZERO).is_none());
        // Names alone have no attributes to age.
        assert!(listing(old()).take_here(5, false, Duration::ZERO).is_some());
    }

    #[test]
    fn names_without_attributes_do_not_answer_who_wants_both() {
        let bare = || Portion { plus: false, ..portion(5, 1, false) };
        assert!(listing(bare()).take_here(5, true, SECOND).is_none());
        assert!(listing(bare()).take_here(5, false, SECOND).is_some());
    }
}
