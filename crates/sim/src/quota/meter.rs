//! Stands in for the quota of a brick's store. The ledger has one entry, for the bytes of all files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_api::quota::{LimitId, Unit};
use mortar_fakes::disk::Disk;
use mortar_logic::quota::round::SILENCE;
use mortar_logic::quota::{
    Admission, Asker, Demand, Denial, Entry, NameKey, Owner, QuotaAccounts, QuotaTerms, Tally, Wish, folder,
};
use mortar_types::{Context, Effect, Fops, Gfid, Outcome, Reply, Request};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) const LIMIT: LimitId = LimitId { subject: folder(Gfid::ROOT), unit: Unit::Bytes };

/// How long a change waits for a silent daemon if this brick alone must judge it.
const PATIENCE: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(2);

pub(crate) struct Meter {
    disk: Arc<Disk>,
    terms: QuotaTerms,
    pub(super) state: Mutex<MeteredProcess>,
}

pub(super) struct MeteredProcess {
    pub(super) accounts: QuotaAccounts,
    /// The shares, as they outlast the process.
    pub(super) stored: String,
    sizes: BTreeMap<Gfid, u64>,
    heard: Instant,
    process: u64,
}

impl MeteredProcess {
    pub(super) fn hear(&mut self) {
        self.accounts.note_silence(self.heard.elapsed() >= SILENCE);
        self.heard = Instant::now();
        self.accounts.note_silence(false);
    }

    fn entry(&self) -> Entry {
        Entry::File(Tally::file(self.sizes.values().sum()), Owner::default())
    }
}

fn place() -> (Gfid, NameKey) {
    (Gfid::ROOT, NameKey::of(b"all"))
}

impl Meter {
    pub(super) fn new(disk: Arc<Disk>, terms: QuotaTerms) -> Arc<Self> {
        let (accounts, (stored, sizes, process)) = (QuotaAccounts::new(terms.clone(), ""), Default::default());
        Arc::new(Self {
            disk,
            terms,
            state: Mutex::new(MeteredProcess { accounts, stored, sizes, heard: Instant::now(), process }),
        })
    }

    /// Counts the disk for a new process.
    pub(crate) fn start(&self) {
        let state = &mut *self.state.lock();
        state.sizes = self.disk.tree().nodes.iter().map(|(gfid, node)| (*gfid, node.data.len() as u64)).collect();
        (state.accounts, state.heard) = (QuotaAccounts::new(self.terms.clone(), &state.stored), Instant::now());
        state.process += 1;
        let entry = state.entry();
        let ledger = &mut state.accounts.ledger;
        assert_eq!(ledger.begin_listing(), Some(Gfid::ROOT));
        ledger.see(place(), entry);
        ledger.end_listing(Gfid::ROOT);
    }

    async fn admit(&self, demand: &Demand, process: u64) -> Outcome<Admission> {
        let mut wish = Wish::default();
        let patience = SILENCE + if demand.asker == Asker::Client { PATIENCE } else { Duration::ZERO };
        loop {
            {
                let state = &mut *self.state.lock();
                if state.process != process {
                    return Err(mortar_types::Errno::ENOTCONN.into());
                }
                let silence = state.heard.elapsed();
                state.accounts.note_silence(silence >= SILENCE);
                let gives_up = wish.is_waiting() && silence >= patience;
                if gives_up {
                    state.accounts.go_on_alone(&mut wish);
                }
                if gives_up || state.accounts.is_answered(&wish) {
                    match state.accounts.admit(demand, &mut wish) {
                        Err(Denial::Wait) => {}
                        judged => return judged.map_err(Denial::failure),
                    }
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

#[async_trait]
impl Fops for Meter {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let Some(gfid) = request.gfid().filter(|_| request.effect() == Effect::Contents) else {
            return self.disk.call(ctx, request).await;
        };
        let (process, size) = {
            let state = self.state.lock();
            (state.process, state.sizes.get(&gfid).copied().unwrap_or(0))
        };
        let admission = match &request {
            Request::Write(write) if !ctx.is_internal() => {
                let gain = Tally::file(write.offset + write.data.len() as u64) - Tally::file(size);
                let demand =
                    Demand { asker: Asker::of(request.xdata()), places: vec![Gfid::ROOT], gain, ..Demand::default() };
                Some(self.admit(&demand, process).await?)
            }
            _ => None,
        };
        let mut outcome = self.disk.call(ctx, request).await;
        let state = &mut *self.state.lock();
        if state.process == process {
            let was = state.entry();
            state.sizes.extend(self.disk.tree().nodes.get(&gfid).map(|node| (gfid, node.data.len() as u64)));
            state.accounts.record(place(), [was, state.entry()], false, !ctx.is_internal());
            admission.iter().for_each(|admission| state.accounts.release(admission));
        }
        if let (Ok(reply), Some(admission)) = (&mut outcome, admission) {
            admission.notice.tell(reply.xdata_mut());
        }
        outcome
    }

    fn name(&self) -> &str {
        self.disk.name()
    }
}
