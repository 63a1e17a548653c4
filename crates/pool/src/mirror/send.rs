//! A primary offers a snapshot, and answers the secondary's questions about it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use mortar_api::mirror::{SyncedSnapshot, TransferReport};
use mortar_api::snapshot::CopyProgress;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::snapshot::Snapshot;
use mortar_logic::snapshot::past::{decode, encode};
use mortar_snapshot::restore::source::Source as _;
use mortar_types::Errno;
use mortar_volume::graph::Graph;
use mortar_wire::programs::mirror;
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::MirrorEnd;
use super::link::{AnswerFragment, AskedBatch, Greeted, LinkQuestion, SiteLink, SnapshotOffer};
use crate::connect;

/// With its head, a call stays below the 64 KiB that port 24007 takes.
const CALL_BYTES: usize = 60 << 10;
/// What a fragment takes at most beside its bytes.
const FRAGMENT_HEAD_BYTES: usize = 32;
/// The other end works on 64 calls of a connection. This many give about 60 MB/s over a link of 50 ms.
const CALLS_AT_ONCE: usize = 56;
const QUESTIONS_AT_ONCE: usize = 64;

/// Why a snapshot has not arrived.
pub(super) struct SendFailure {
    pub(super) error: Error,
    /// The secondary may be waiting for the rest. Otherwise a newer snapshot may do better.
    pub(super) can_resume: bool,
}

impl SendFailure {
    pub(super) const fn passing(error: Error) -> Self {
        Self { error, can_resume: true }
    }

    pub(super) const fn lasting(error: Error) -> Self {
        Self { error, can_resume: false }
    }
}

/// One connection's part of a transfer.
struct Outgoing {
    end: MirrorEnd,
    link: SiteLink,
    snapshot: Uuid,
    graph: Graph,
    report: Arc<Mutex<TransferReport>>,
    /// When the bandwidth allows the next call.
    next_call: Mutex<Instant>,
}

/// Cuts answers into the lists of fragments that fit into one call each.
pub(super) fn fragments(answers: Vec<(u64, Vec<u8>)>) -> Vec<Vec<AnswerFragment>> {
    let (mut calls, mut room): (Vec<Vec<AnswerFragment>>, usize) = (Vec::new(), 0);
    for (question, answer) in answers {
        let mut rest = &answer[..];
        while !rest.is_empty() {
            if room <= FRAGMENT_HEAD_BYTES {
                calls.push(Vec::new());
                room = CALL_BYTES;
            }
            let (offset, bytes) =
                ((answer.len() - rest.len()) as u64, rest[..rest.len().min(room - FRAGMENT_HEAD_BYTES)].to_vec());
            (rest, room) = (&rest[bytes.len()..], room - FRAGMENT_HEAD_BYTES - bytes.len());
            calls.last_mut().expect("one was begun").push(AnswerFragment {
                question,
                offset,
                is_last: rest.is_empty(),
                bytes,
            });
        }
    }
    calls
}

impl MirrorEnd {
    /// Succeeds when the secondary has the whole snapshot. `report` follows the transfer.
    pub(super) async fn send(
        &self,
        Greeted { link, asked, .. }: Greeted,
        snapshot: &Snapshot,
        report: Arc<Mutex<TransferReport>>,
    ) -> Result<SyncedSnapshot, SendFailure> {
        let (volume, mirror) = self.read().map_err(SendFailure::lasting)?;
        let graph = connect::to_snapshot(&self.node, &volume, snapshot).await.map_err(SendFailure::lasting)?;
        let synced = SyncedSnapshot { id: snapshot.id, taken_ms: snapshot.created_ms };
        let older = volume.snapshots.kept.iter().filter(|it| it.number < snapshot.number).map(|it| it.id).collect();
        let (to, term, settings) = (mirror.other.volume, mirror.term, mirror.settings);
        let offer = SnapshotOffer { to, from: volume.id, snapshot: synced, older, term, settings };
        let next_call = Mutex::new(Instant::now());
        let outgoing = Outgoing { end: self.clone(), link, snapshot: snapshot.id, graph, report, next_call };
        let done: CopyProgress = tokio::select! {
            // First, so that the offer is sent before any answer.
            biased;
            reply = outgoing.link.call(mirror::OFFER, &offer) => {
                reply.map_err(SendFailure::passing)?.map_err(SendFailure::lasting)?
            }
            Err(failure) = outgoing.serve(asked) => return Err(failure),
        };
        outgoing.report.lock().done = done;
        Ok(synced)
    }
}

impl Outgoing {
    async fn serve(&self, asked: impl Stream<Item = Bytes> + Send) -> Result<(), SendFailure> {
        let questions = asked.flat_map(|body| stream::iter(self.questions(&body))).boxed();
        let answers = questions.map(|question| self.answer(question)).buffer_unordered(QUESTIONS_AT_ONCE).boxed();
        let calls = answers.ready_chunks(QUESTIONS_AT_ONCE).flat_map(|answers| {
            stream::iter(match answers.into_iter().collect() {
                Ok(answers) => fragments(answers).iter().map(|call| Ok(encode(call))).collect(),
                Err(failure) => vec![Err(failure)],
            })
        });
        let paced = calls.boxed().and_then(|call| self.paced(call)).boxed();
        paced.map_ok(|call| self.deliver(call)).try_buffered(CALLS_AT_ONCE).try_collect().await
    }

    fn questions(&self, body: &[u8]) -> Vec<Result<(u64, LinkQuestion), Errno>> {
        let mut report = self.report.lock();
        report.link_bytes += body.len() as u64;
        match decode(body) {
            Ok(AskedBatch { questions, done }) => {
                report.done = done;
                questions.into_iter().map(Ok).collect()
            }
            Err(errno) => vec![Err(errno)],
        }
    }

    async fn answer(&self, asked: Result<(u64, LinkQuestion), Errno>) -> Result<(u64, Vec<u8>), SendFailure> {
        let not_understood =
            |_| Error::new(ErrorKind::Conflict, "The other site asks what this program does not know.");
        let (number, question) = asked.map_err(not_understood).map_err(SendFailure::lasting)?;
        let answer = match question {
            LinkQuestion::ChangesSince(base) => {
                encode(&Ok::<_, i32>(self.end.changes(base, self.snapshot).await.map_err(SendFailure::lasting)?))
            }
            LinkQuestion::OfFiles(question) => match self.graph.answer(question).await {
                Err(Errno::ENOTCONN) => {
                    let message = format!("A replica set of {} does not serve the snapshot.", self.end.volume);
                    return Err(SendFailure::passing(Error::new(ErrorKind::Unreachable, message)));
                }
                answer => encode(&answer.map_err(|errno| errno.0)),
            },
        };
        // The view of a snapshot that is being deleted may lack files.
        self.end.snapshot(self.snapshot).map_err(SendFailure::lasting)?;
        Ok((number, answer))
    }

    /// Waits for as long as the bandwidth requires.
    async fn paced(&self, call: Vec<u8>) -> Result<Vec<u8>, SendFailure> {
        /// What was not used for this long is lost.
        const SAVED_FOR: Duration = Duration::from_millis(100);
        if let Some(rate) = self.end.bandwidth() {
            let at = (*self.next_call.lock() + SAVED_FOR).max(Instant::now()) - SAVED_FOR;
            *self.next_call.lock() = at + Duration::from_secs_f64(call.len() as f64 / rate as f64);
            tokio::time::sleep_until(at).await;
        }
        self.report.lock().link_bytes += call.len() as u64;
        Ok(call)
    }

    async fn deliver(&self, call: Vec<u8>) -> Result<(), SendFailure> {
        self.link.send(mirror::ANSWER, &call).await.map(drop).map_err(SendFailure::passing)
    }
}
