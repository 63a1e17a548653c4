//! Builds a graph in two steps, and reuses what it can of the previous graph.
//!
//! The first step checks every section and makes the brick connections. A connection to the same brick is taken over
//! from the previous graph, so its open files and locks stay. The second step, at a moment that the caller chooses,
//! builds the layers above. A layer is reused if its section is equal and its children are the same objects. Any other
//! layer is created anew, and receives its children's upcalls from then on.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_client::{BrickClient, Identity, Options as ClientOptions, OptionsError};
use mortar_distribute::{self as distribute, Distribute};
use mortar_logic::values::{byte_size, is_on};
use mortar_replicate::witness;
use mortar_replicate::{self as replicate, Replicate, WithinReach};
use mortar_shard::{self as shard, Shard};
use mortar_types::Fops;
use mortar_wire::volfile::{Volfile, VolfileVolume};

use super::kind::Kind;
use super::{BrickSet, Graph, GraphError, GraphOptions, GraphUser, Redundancy, Wiring, overrides, wait};
use crate::quick_read::{self, QuickRead};
use crate::read_only::ReadOnly;
use crate::utime::Utime;

/// A graph after the first step: its bricks are connecting, and its layers are not built yet.
pub struct Plan {
    volfile: Volfile,
    options: GraphOptions,
    wiring: Option<Arc<dyn Wiring>>,
    identity: Identity,
    /// The brick connections, by section name.
    bricks: HashMap<String, Arc<BrickClient>>,
    /// The connections in `bricks` that were not taken over from the previous graph.
    fresh: Vec<Arc<BrickClient>>,
}

impl Plan {
    /// Checks the whole volfile before the first brick is contacted. Must be called within a tokio runtime.
    pub(super) fn new(
        volfile: &Volfile,
        options: GraphOptions,
        wiring: Option<Arc<dyn Wiring>>,
        before: Option<&Graph>,
    ) -> Result<Self, GraphError> {
        let volfile = &overrides::applied(&options.layer_options, volfile);
        let identity = Identity::of_process(hostname());
        check_all(volfile, &options, &identity)?;
        let mut known = before.map(Graph::bricks).unwrap_or_default().to_vec();
        // A volume that is deleted and created again keeps its name, but has other files.
        let volume_id = known.iter().find_map(|brick| brick.volume_id());
        let mut plan =
            Self { volfile: volfile.clone(), options, wiring, identity, bricks: HashMap::new(), fresh: Vec::new() };
        if plan.wiring.is_some() {
            return Ok(plan);
        }
        for section in volfile.volumes.iter().filter(|section| Kind::of(section) == Kind::Client) {
            let mut options = client_options(section, &plan.options, &plan.identity)?;
            options.keeps_times = volfile.volumes.iter().any(|section| section.kind == "features/utime");
            let mut sets = volfile.volumes.iter().filter(|section| Kind::of(section).is_set());
            options.is_in_set = sets.any(|set| set.subvolumes.contains(&section.name));
            if volfile.volumes.iter().any(|section| Kind::of(section) == Kind::Shard) {
                options.discount_ping_timeout_of_virt();
            }
            let brick = match known.iter().position(|brick| brick.leads_to(&options)) {
                Some(at) => {
                    let brick = known.swap_remove(at);
                    brick.reconfigure(options);
                    brick
                }
                None => {
                    let brick = BrickClient::of_volume(options, volume_id);
                    plan.fresh.push(Arc::clone(&brick));
                    brick
                }
            };
            plan.bricks.insert(section.name.clone(), brick);
        }
        if plan.bricks.is_empty() { Err(GraphError::Empty) } else { Ok(plan) }
    }

    pub(crate) fn bricks_count(&self) -> usize {
        self.bricks.len()
    }

    /// The bricks of `before` that leave a set which goes on without them.
    pub(crate) fn dismissed(&self, before: &Graph) -> Vec<Arc<BrickClient>> {
        let stays = |brick: &Arc<BrickClient>| self.bricks.values().any(|planned| Arc::ptr_eq(planned, brick));
        let sets = before.sets().iter().filter(|set| set.bricks.iter().any(stays));
        sets.flat_map(|set| &set.bricks).filter(|brick| !stays(brick)).cloned().collect()
    }

    pub(crate) fn new_bricks(&self) -> &[Arc<BrickClient>] {
        &self.fresh
    }

    /// Waits at most `timeout` for the new bricks. Returns true if all are up, or for a snapshot one of each replica set.
    pub async fn wait_new_up(&self, timeout: Duration) -> bool {
        let sets: Vec<_> = self.volfile.volumes.iter().filter(|section| Kind::of(section).is_set()).collect();
        let needed = match super::snapshot_of(&self.volfile) {
            Some(_) if !sets.is_empty() => {
                sets.iter().map(|set| set.subvolumes.iter().filter_map(|it| self.bricks.get(it)).collect()).collect()
            }
            _ => self.fresh.iter().map(|brick| vec![brick]).collect(),
        };
        wait::one_of_each_up(needed, timeout).await
    }

    /// The sets of `before` that this plan does not reuse. Their kept locks must be released before
    /// [`Self::finish`].
    pub fn replaced<'a>(&'a self, before: &'a Graph) -> impl Iterator<Item = &'a BrickSet> {
        before.sets().iter().filter(|set| {
            let section = self.volfile.volume(&set.section.name);
            let same =
                section.is_some_and(|section| {
                    *section == set.section
                        && section.subvolumes.iter().zip(&set.bricks).all(|(name, brick)| {
                            self.bricks.get(name).is_some_and(|planned| Arc::ptr_eq(planned, brick))
                        })
                });
            !same
        })
    }

    /// Builds the layers over the bricks. Layers of `before` that are not reused get no more upcalls.
    pub fn finish(self, before: Option<&Graph>) -> Result<Graph, GraphError> {
        // What layers know of one snapshot does not hold for another.
        let before = before.filter(|before| before.snapshot() == super::snapshot_of(&self.volfile));
        let mut builder = Builder { plan: &self, before, layers: HashMap::new(), sets: Vec::new(), bricks: Vec::new() };
        for section in &self.volfile.volumes {
            builder.add(section)?;
        }
        let Builder { layers, sets, bricks, .. } = builder;
        let top = self.volfile.top().and_then(|section| layers.get(&section.name)).ok_or(GraphError::Empty)?;
        let top = Arc::clone(&top.fops);
        for brick in &bricks {
            brick.adopt_roster();
        }
        let Self { volfile, options, wiring, .. } = self;
        let window_bytes = window_bytes(&volfile);
        let snaps = volfile.volumes.iter().find(|section| section.kind == "features/snapview-client");
        let snapshot_directory = snaps.map(|it| it.option("snapshot-directory").unwrap_or(".snaps").to_owned().into());
        Ok(Graph { top, volfile, window_bytes, snapshot_directory, options, wiring, bricks, sets, layers })
    }
}

/// How long readers of a snapshot wait for more than one brick of a set. All that hold it are equal.
const HOLDERS_SETTLE: Duration = Duration::from_millis(100);

/// How long a lead locks single names after another client has locked a name.
const LEAD_CONTENDED_FOR: Duration = Duration::from_millis(50);

/// The default write-behind window, as in GlusterFS.
const WINDOW_BYTES: usize = 1 << 20;

/// How many bytes of a file may be answered before the bricks have them; 0 turns early answers off. Early answers need
/// `features/utime`: they show the client's times, and only that layer has the bricks store them.
fn window_bytes(volfile: &Volfile) -> usize {
    let section = |kind| volfile.volumes.iter().find(|section| section.kind == kind);
    let (Some(write_behind), Some(_)) = (section("performance/write-behind"), section("features/utime")) else {
        return 0;
    };
    let set = write_behind.option("cache-size").and_then(byte_size);
    // The cast drops fractions of a byte.
    set.map_or(WINDOW_BYTES, |bytes| bytes as usize)
}

/// The layer that was built from one section.
#[derive(Clone)]
pub(super) struct Layer {
    pub(super) fops: Arc<dyn Fops>,
    /// Set if the layer is a brick connection.
    brick: Option<Arc<BrickClient>>,
    set: Option<BrickSet>,
    pub(super) distribute: Option<Arc<Distribute>>,
    pub(super) shard: Option<Arc<Shard>>,
    /// The section that the layer was built from.
    section: VolfileVolume,
    below: Vec<Arc<dyn Fops>>,
}

struct Builder<'a> {
    plan: &'a Plan,
    before: Option<&'a Graph>,
    layers: HashMap<String, Layer>,
    sets: Vec<BrickSet>,
    bricks: Vec<Arc<BrickClient>>,
}

impl Builder<'_> {
    /// Builds the layer for a checked section, or reuses that of the previous graph.
    fn add(&mut self, section: &VolfileVolume) -> Result<(), GraphError> {
        // The volfile parser has checked that each subvolume is defined earlier.
        let below: Vec<Layer> = section.subvolumes.iter().filter_map(|child| self.layers.get(child).cloned()).collect();
        let mut layer = match self.same_before(section, &below) {
            Some(layer) => layer,
            None => self.make(section, &below)?,
        };
        self.bricks.extend(layer.brick.clone().filter(|_| Kind::of(section) == Kind::Client));
        self.sets.extend(layer.set.clone().filter(|_| Kind::of(section).is_set()));
        layer.section = section.clone();
        layer.below = below.into_iter().map(|child| child.fops).collect();
        self.layers.insert(section.name.clone(), layer);
        Ok(())
    }

    fn same_before(&self, section: &VolfileVolume, below: &[Layer]) -> Option<Layer> {
        let before = self.before?;
        let layer = before.layers.get(&section.name)?;
        let same_children =
            layer.below.len() == below.len() && layer.below.iter().zip(below).all(|(old, new)| is_same(old, &new.fops));
        // Open-behind has no layer of its own: its options are quick-read's.
        let same_options =
            Kind::of(section) != Kind::QuickRead || open_behind(before.volfile()) == open_behind(&self.plan.volfile);
        let is_taken = Kind::of(section) != Kind::Client && layer.section == *section && same_children && same_options;
        is_taken.then(|| layer.clone())
    }

    fn make(&self, section: &VolfileVolume, below: &[Layer]) -> Result<Layer, GraphError> {
        let name = section.name.as_str();
        let first = || below.first().map(|child| Arc::clone(&child.fops)).ok_or(GraphError::Empty);
        let fops: Arc<dyn Fops> = match Kind::of(section) {
            Kind::Client => return self.brick(section),
            Kind::Replicate => return self.replicate(section, below),
            Kind::PassThrough => return below.first().cloned().ok_or(GraphError::Empty),
            Kind::Distribute => {
                return distribute(section, below, self.before.and_then(|before| before.layers.get(name)));
            }
            Kind::Shard => return self.shard(section, first()?),
            Kind::Utime => {
                let noatime = section.option("noatime").is_none_or(is_on);
                Utime::new(name, !noatime, first()?)
            }
            Kind::QuickRead => {
                QuickRead::new(quick_read::Options::from_volfile(section, open_behind(&self.plan.volfile))?, first()?)
            }
            Kind::ReadOnly => ReadOnly::new(name, first()?),
            Kind::NotServed(_) | Kind::Unknown => {
                return Err(GraphError::UnknownType { name: name.to_owned(), kind: section.kind.clone() });
            }
        };
        Ok(Layer::new(section, fops))
    }

    fn replicate(&self, section: &VolfileVolume, below: &[Layer]) -> Result<Layer, GraphError> {
        let mut options = replicate::Options::from_volfile(section)?;
        let user = self.plan.options.user;
        options.asks_leads = user != GraphUser::Lead;
        if user == GraphUser::Lead {
            // Clients that lock for themselves, without the lead, are rare.
            options.contended_for_max = LEAD_CONTENDED_FOR;
        }
        if super::snapshot_of(&self.plan.volfile).is_some() {
            options.settle = HOLDERS_SETTLE;
        }
        let pool = options.witness.then(|| self.witness(section, &options)).transpose()?;
        let children: Vec<_> = below.iter().map(|child| Arc::clone(&child.fops)).collect();
        let witness = match user {
            GraphUser::Client => pool,
            GraphUser::Lead => super::lead::lead_witness(&options, pool),
            GraphUser::Mover => pool.or_else(|| Some(Arc::new(WithinReach::new(&options, &children)?))),
        };
        let shares_a_brick =
            |set: &&BrickSet| set.children.iter().any(|old| children.iter().any(|new| is_same(old, new)));
        let replaced = self.before.and_then(|before| before.sets().iter().find(shares_a_brick));
        let layer = Replicate::replacing(replaced.map(replicate_of), options, children.clone());
        if let Some(witness) = witness {
            layer.set_witness(witness);
        }
        let bricks: Vec<_> = below.iter().filter_map(|child| child.brick.clone()).collect();
        let set = BrickSet {
            section: section.clone(),
            layer: Arc::clone(&layer) as _,
            children,
            bricks,
            redundancy: Redundancy::Replicas { layer: Arc::clone(&layer), returned: Arc::default() },
        };
        Ok(Layer { set: Some(set), ..Layer::new(section, layer) })
    }

    fn shard(&self, section: &VolfileVolume, child: Arc<dyn Fops>) -> Result<Layer, GraphError> {
        let is_subdir = self.plan.options.subdir.as_deref().is_some_and(|path| !path.trim_matches('/').is_empty());
        let mut options = shard::Options { is_subdir, ..shard::Options::from_volfile(section)? };
        if let Some(wiring) = &self.plan.wiring {
            wiring.adjust_shard(&mut options);
        }
        let before = self.before.and_then(|before| before.layers.get(&section.name)?.shard.as_deref());
        let layer = Shard::new(options, child, before);
        Ok(Layer { shard: Some(Arc::clone(&layer)), ..Layer::new(section, layer) })
    }

    fn witness(
        &self,
        section: &VolfileVolume,
        options: &replicate::Options,
    ) -> Result<Arc<dyn replicate::Witness>, GraphError> {
        if let Some(wiring) = &self.plan.wiring {
            return Ok(wiring.witness(&section.subvolumes));
        }
        let bricks = section.subvolumes.iter().filter_map(|name| self.plan.volfile.volume(name));
        let bricks: Vec<ClientOptions> = bricks
            .map(|brick| client_options(brick, &self.plan.options, &self.plan.identity))
            .collect::<Result<_, _>>()?;
        Ok(Arc::new(witness::Pool::of(options, &bricks)))
    }

    fn brick(&self, section: &VolfileVolume) -> Result<Layer, GraphError> {
        if let Some(wiring) = &self.plan.wiring {
            return Ok(Layer::new(section, wiring.brick(&section.name).ok_or(GraphError::Empty)?));
        }
        let brick = self.plan.bricks.get(&section.name).ok_or(GraphError::Empty)?;
        let fops = Arc::clone(brick) as Arc<dyn Fops>;
        Ok(Layer { brick: Some(Arc::clone(brick)), ..Layer::new(section, fops) })
    }
}

fn replicate_of(set: &BrickSet) -> &Replicate {
    let Redundancy::Replicas { layer, .. } = &set.redundancy;
    layer
}

impl Layer {
    fn new(section: &VolfileVolume, fops: Arc<dyn Fops>) -> Self {
        Self {
            fops,
            brick: None,
            set: None,
            distribute: None,
            shard: None,
            section: section.clone(),
            below: Vec::new(),
        }
    }
}

fn distribute(section: &VolfileVolume, below: &[Layer], before: Option<&Layer>) -> Result<Layer, GraphError> {
    let options = distribute::Options::from_volfile(section)?;
    let children = below.iter().map(|child| Arc::clone(&child.fops)).collect();
    let sets: Vec<&Replicate> = below.iter().filter_map(|child| child.set.as_ref().map(replicate_of)).collect();
    Replicate::introduce(&sets);
    let layer = Distribute::new(section.name.as_str(), children, options);
    if let Some(before) = before.and_then(|before| before.distribute.as_ref()) {
        layer.inherit(before);
    }
    Ok(Layer { distribute: Some(Arc::clone(&layer)), ..Layer::new(section, layer) })
}

/// Whether both point to the same layer.
pub(crate) fn is_same(left: &Arc<dyn Fops>, right: &Arc<dyn Fops>) -> bool {
    std::ptr::addr_eq(Arc::as_ptr(left), Arc::as_ptr(right))
}

fn open_behind(volfile: &Volfile) -> Option<&VolfileVolume> {
    volfile.volumes.iter().find(|section| section.kind == "performance/open-behind")
}

/// Checks all sections of a volfile.
pub(super) fn check_all(volfile: &Volfile, options: &GraphOptions, identity: &Identity) -> Result<(), GraphError> {
    let open_behind = open_behind(volfile);
    volfile.volumes.iter().try_for_each(|section| check(section, options, identity, open_behind))
}

/// Checks a section's type, options and number of subvolumes.
fn check(
    section: &VolfileVolume,
    options: &GraphOptions,
    identity: &Identity,
    open_behind: Option<&VolfileVolume>,
) -> Result<(), GraphError> {
    let (name, kind) = (section.name.clone(), section.kind.clone());
    let found = section.subvolumes.len();
    let (fits, expected) = match Kind::of(section) {
        Kind::Unknown => return Err(GraphError::UnknownType { name, kind }),
        Kind::NotServed(what) => return Err(GraphError::NotServed { name, what }),
        Kind::Client => {
            client_options(section, options, identity)?;
            (found == 0, "none")
        }
        Kind::Replicate => {
            replicate::Options::from_volfile(section)?;
            (found > 0, "at least one")
        }
        // heald's volfiles end in a pass-through section that has all replica sets as subvolumes.
        Kind::PassThrough => (found > 0, "at least one"),
        Kind::QuickRead => {
            quick_read::Options::from_volfile(section, open_behind)?;
            (found == 1, "one")
        }
        Kind::Distribute => {
            distribute::Options::from_volfile(section)?;
            (found > 0, "at least one")
        }
        Kind::Shard => {
            shard::Options::from_volfile(section)?;
            (found == 1, "one")
        }
        Kind::Utime | Kind::ReadOnly => (found == 1, "one"),
    };
    if fits { Ok(()) } else { Err(GraphError::Subvolumes { name, kind, expected, found }) }
}

fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn client_options(
    section: &VolfileVolume,
    options: &GraphOptions,
    identity: &Identity,
) -> Result<ClientOptions, OptionsError> {
    let mut client = ClientOptions::from_volfile(section, identity)?;
    client.process_name.clone_from(&options.process_name);
    client.volfile_key.clone_from(&options.volfile_key);
    client.subdir.clone_from(&options.subdir);
    client.mounted_dir = Arc::clone(&options.mounted_dir);
    client.mounted_dir.await_brick(&client.name);
    client.gather = options.gather;
    client.believes = options.believes;
    if let Some(ping_timeout) = options.ping_timeout {
        client.ping_timeout = ping_timeout;
    }
    if let Some(port) = options.glusterd_port {
        client.glusterd_port = port;
    }
    Ok(client)
}
