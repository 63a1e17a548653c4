//! The replica set in a brick's process, which makes changes on all copies for clients (`mortar_lead`).

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_fakes::rng::Rng;
use mortar_replicate::{Options, Replicate, Witness};
use mortar_set::SetLayer as _;
use mortar_types::{Context, Errno, Fops, Outcome, Reply, Request, SubvolId};

use crate::brick::Brick;
use crate::link::{Link, LinkHandle, LinkOptions};
use crate::net::Net;
use crate::replicas::{Replicas, handles};
use crate::trace::Trace;

/// The lead's number among the clients.
pub(crate) const LEADING: usize = 7;
/// How long a lock of the lead counts as contended. It is short because clients rarely bypass the lead.
const CONTENDED_FOR: Duration = Duration::from_millis(50);

/// A lead. It lives as long as its brick's process.
pub struct Lead {
    links: Vec<Arc<Link>>,
    set: Arc<Replicate>,
}

impl Lead {
    /// Makes the first of a replica set's `bricks` the lead, whenever it runs. `clients`: the link options of the
    /// clients, from which the lead's are derived.
    pub(crate) fn install(
        replicas: Replicas,
        bricks: &[Arc<Brick>],
        (net, trace): (&Net, &Trace),
        mut rng: Rng,
        clients: LinkOptions,
        witness: Option<Arc<dyn Witness>>,
    ) {
        let (all, net, trace) = (bricks.to_vec(), net.clone(), trace.clone());
        let options = LinkOptions { compounds: true, promises: true, leads: false, plant: None, ..clients };
        bricks[0].leads(move || {
            let links: Vec<_> =
                all.iter().map(|brick| Link::new(LEADING, brick, &net, rng.fork(), &trace, options)).collect();
            let options = Options { contended_for_max: CONTENDED_FOR, ..replicas.options(&mut rng) };
            let pool =
                witness.clone().map(|pool| Arc::new(WhileAlive(pool, Arc::clone(&links[0]))) as Arc<dyn Witness>);
            let witness = mortar_volume::graph::lead::lead_witness(&options, pool);
            let set = Replicate::new(options, handles(&links));
            if let Some(witness) = witness.filter(|_| clients.plant != Some(crate::plant::Plant::LoneLead)) {
                set.set_witness(witness);
            }
            Arc::new(Self { links, set })
        });
    }

    /// The lead's connections between the server of `copy` and the other servers.
    pub(crate) fn links_across(&self, copy: usize) -> &[Arc<Link>] {
        if copy == 0 { &self.links[1..] } else { &self.links[copy..=copy] }
    }

    /// The lead's connections, by copy.
    pub(crate) fn links(&self) -> &[Arc<Link>] {
        &self.links
    }

    /// Gives back the lead's kept locks.
    pub async fn quiesce(&self) {
        self.set.quiesce().await;
    }

    /// Ends the lead's connections, because the brick's process ends.
    pub fn end(&self) {
        self.links.iter().for_each(Link::end);
    }
}

/// The pool, for a lead with this link to its own brick. A simulated lead's tasks outlive its process, and must fence no
/// brick then.
struct WhileAlive(Arc<dyn Witness>, Arc<Link>);

#[async_trait]
impl Witness for WhileAlive {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        if self.1.has_ended() { Err(Errno::ENOTCONN) } else { self.0.fence(child).await }
    }
}

#[async_trait]
impl Fops for Lead {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if !self.links.iter().all(|link| LinkHandle(Arc::clone(link)).is_up()) {
            if !matches!(request, Request::Release(_)) {
                return Err(Errno::ENOTCONN.into());
            }
            cov_mark::hit!(lead_closes_a_file_without_a_brick);
        }
        self.set.call(ctx, request).await
    }
}
