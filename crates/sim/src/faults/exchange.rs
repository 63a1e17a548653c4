//! An admin exchanges a brick's disk, or the pool replaces a lost brick. The decisions are the pool's own, and the steps follow those of its daemon.

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::pool::contents::{SetMember, Testimony, behind, shortfalls};
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_types::fop::{Fsyncdir, Xattrop, XattropOp};
use mortar_types::{Dict, Fd, Gfid, Value, keys};
use tokio::time::sleep;

use crate::actor::Stage;
use crate::brick::Brick;
use crate::witness::{Pool, VOLUME};

const POLL: Duration = Duration::from_millis(250);
/// How often the admin repeats a command that is refused.
const ATTEMPTS: usize = 24;

pub(super) struct Exchange {
    pub(super) set: Vec<Arc<Brick>>,
    pub(super) brick: Arc<Brick>,
    pub(super) arbiter: Option<usize>,
    pub(super) witness: Option<Arc<Pool>>,
    pub(super) stage: Stage,
}

impl Exchange {
    /// `reset-brick start`, and `commit` after `takes`. Ends when the new brick runs, or the command stays refused.
    pub(super) async fn run(self, takes: Duration) {
        for _ in 0..ATTEMPTS {
            if self.may_leave() {
                return self.exchange(takes).await;
            }
            sleep(POLL).await;
        }
    }

    /// The brick is lost, and cannot be asked what it has. It returns as it is if the pool keeps refusing after its `wait`.
    pub(super) async fn run_for_lost(self, wait: Duration) {
        self.note("is lost");
        self.brick.set_in_service(false);
        sleep(wait).await;
        for _ in 0..ATTEMPTS / 3 {
            let said: Vec<_> = self.others().map(|other| (name(other), self.testimony(other))).collect();
            let is_complete = |other: &Brick| Some(other.id) != self.arbiter && !behind(&said).contains(&name(other));
            if self.others().all(Brick::answers) && self.others().any(is_complete) && self.may_leave() {
                return self.exchange(Duration::ZERO).await;
            }
            sleep(POLL).await;
        }
        self.note("returns");
        self.brick.set_in_service(true);
    }

    async fn exchange(self, takes: Duration) {
        self.note("is out of service");
        self.brick.set_in_service(false);
        sleep(takes).await;
        let accusers = loop {
            let accusers = self.accuse().await;
            if accusers.iter().any(|id| Some(*id) != self.arbiter) {
                break accusers;
            }
            sleep(POLL).await;
        };
        if self.witness.as_ref().is_some_and(|pool| pool.fence(name(&self.brick)).is_err()) {
            self.note("is put back as it is");
            return self.brick.set_in_service(true);
        }
        let said: Vec<_> = self.others().map(|other| (name(other), self.testimony(other))).collect();
        let behind = if said.len() > 1 { behind(&said) } else { Vec::new() };
        let doubted = self.others().filter(|other| !accusers.contains(&other.id) || behind.contains(&name(other)));
        let doubts: Vec<String> = doubted.map(name).collect();
        self.note(&format!("starts empty, and doubts {doubts:?}"));
        self.brick.disk.exchange(&doubts);
        self.brick.set_in_service(true);
        if accusers.len() == said.len() {
            mark_root(&self.brick, "dirty", Changelog::in_slot(Slot::Entry, 1)).await;
        }
        tokio::spawn(self.end_filling(doubts));
    }

    fn others(&self) -> impl Iterator<Item = &Brick> {
        self.set.iter().map(Arc::as_ref).filter(|other| other.id != self.brick.id)
    }

    fn may_leave(&self) -> bool {
        let fenced = self.witness.as_ref().map(|pool| pool.fenced()).unwrap_or_default();
        let member = |brick: &Arc<Brick>| SetMember {
            id: name(brick),
            leaves: brick.id == self.brick.id,
            is_arbiter: Some(brick.id) == self.arbiter,
            is_out_of_service: false,
            is_fenced: fenced.contains(&name(brick)),
            testimony: self.testimony(brick),
        };
        shortfalls(&self.set.iter().map(member).collect::<Vec<_>>()).is_empty()
    }

    fn testimony(&self, brick: &Brick) -> Option<Testimony> {
        let tree = brick.answers().then(|| brick.disk.tree())?;
        let is_accused = |id: &String| {
            let key = format!("{}{id}", keys::XATTR_AFR_PREFIX);
            let marks = tree.pending.iter().filter_map(|gfid| tree.nodes.get(gfid)?.xattrs.get(&key));
            marks.flatten().any(|byte| *byte != 0)
        };
        let accused = self.set.iter().map(|other| name(other)).filter(is_accused).map(|id| (id, None)).collect();
        Some(Testimony { accused, ..Testimony::default() })
    }

    /// Returns the bricks that have taken the mark.
    async fn accuse(&self) -> Vec<usize> {
        let mut accusers = Vec::new();
        for other in &self.set {
            if other.id != self.brick.id && mark_root(other, &name(&self.brick), Changelog([1; 3])).await {
                accusers.push(other.id);
            }
        }
        accusers
    }

    /// As the healers do: an undoubted brick answers, and none that answers accuses the new one.
    async fn end_filling(self, doubts: Vec<String>) {
        let is_filled = || {
            let informed: Vec<_> = self.others().filter(|other| !doubts.contains(&name(other))).collect();
            let mut said = self.others().filter_map(|other| self.testimony(other));
            self.brick.answers()
                && (informed.into_iter().any(Brick::answers) || self.others().all(Brick::answers))
                && said.all(|said| !said.accused.contains_key(&name(&self.brick)))
        };
        while !is_filled() {
            sleep(POLL).await;
        }
        self.note("is filled");
        self.brick.disk.end_filling();
    }

    fn note(&self, what: &str) {
        let Stage { net, trace, .. } = &self.stage;
        trace.step(&[43], || format!("{:>7} fault: brick {} {what}", net.now_ms(), self.brick.id));
    }
}

fn name(brick: &Brick) -> String {
    format!("{VOLUME}-client-{}", brick.id)
}

/// Returns whether the mark is on the brick's disk.
async fn mark_root(brick: &Brick, against: &str, mark: Changelog) -> bool {
    let key = format!("{}{against}", keys::XATTR_AFR_PREFIX);
    let dict = Some(Dict::new().with(key, Value::ptr(mark.to_bytes().to_vec())));
    let mark = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata: None };
    let sync = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
    brick.call_as_daemon(mark.into()).await.is_ok() && brick.call_as_daemon(sync.into()).await.is_ok()
}
