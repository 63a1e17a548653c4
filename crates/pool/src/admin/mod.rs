//! The HTTP service: the admin API on the Unix socket and, over mutual TLS, on 24008, and there also what members say
//! to each other.
//!
//! | module | job |
//! |---|---|
//! | `listener`, `routing` | the sockets; from an operation to a route, and who may call it |
//! | `strangers`, `forward` | limits for callers without a certificate; requests that another member is to answer |
//! | `messages`, `internal` | what members ask each other, and the answers |
//! | `peer`, `join`, `replace_node` | probe, detach, recover; how a fresh node is taken in; a new machine for a lost one |
//! | `clients`, `doors`, `trail` | hosts and their rights; the doors of volumes; the audit logs of all members |
//! | `rotation` | new keys for members and clients |
//! | `switch` | a host of GlusterFS asks to come in; this node is given back |
//! | `volume`, `options`, `takeover` | a volume's life cycle; its options; bricks of an earlier volume |
//! | `bricks`, `brick_placement` | add, remove, replace, reset; the directories of new bricks on their members |
//! | `spares`, `replacements` | the commands for spares; how the leader replaces a lost brick |
//! | `growth`, `growth_steps` | the commands of `volume grow`; how the leader takes its steps |
//! | `folders` | folders in which the pool makes and removes bricks by itself |
//! | `volume_locks` | one such command at a time for each volume |
//! | `departure`, `inspection` | whether bricks may leave; what their disks hold |
//! | `brick_maintenance` | clearing locks, rotating logs |
//! | `heal`, `rebalance` | commands for heald and for rebalances, and their progress |
//! | `status`, `profile`, `observe` | what runs where; what bricks have counted; the pool's status and history |
//! | `bitrot` | checksums and the scrub |
//! | `quota`, `snapshot`, `snapshot_copy` | limits on folders, and their sizes; snapshots; their restores and clones |
//! | `mirror` | the commands for a second site |
//! | `version` | the nodes' programs, the pool's version, saving the configuration |
//! | `hooks` | the admin's scripts on all members around a change |

mod bitrot;
mod brick_maintenance;
mod brick_placement;
mod bricks;
mod clients;
mod departure;
mod doors;
mod folders;
mod forward;
mod growth;
mod growth_steps;
mod heal;
mod hooks;
mod inspection;
mod internal;
mod join;
mod listener;
mod messages;
mod mirror;
mod observe;
mod options;
mod peer;
mod profile;
mod quota;
mod rebalance;
mod replace_node;
mod replacements;
mod rotation;
mod routing;
mod snapshot;
mod snapshot_copy;
mod spares;
mod status;
mod strangers;
mod switch;
mod takeover;
mod trail;
mod version;
mod volume;
mod volume_locks;

use std::sync::Arc;

use axum::Router;

pub(crate) use doors::keep_doors;
pub(crate) use growth_steps::keep_growing;
pub(crate) use listener::{PeerListener, serve_peers, serve_unix};
pub(crate) use quota::change as change_quota;
pub(crate) use replacements::keep_replacing;
pub(crate) use rotation::keep_keys;
use routing::REQUEST_BYTES_MAX;
pub(crate) use snapshot::create as create_snapshot;
pub(crate) use volume_locks::{VolumeLocks, under_lock};

use crate::mortard::Mortard;

/// What the Unix socket serves.
pub(crate) fn local_router(mortard: Arc<Mortard>) -> Router {
    let forward = axum::middleware::from_fn_with_state(Arc::clone(&mortard.node), forward::forward);
    let limit = axum::extract::DefaultBodyLimit::max(REQUEST_BYTES_MAX);
    switch::local_routes(api_routes(Router::new())).layer(limit).layer(forward).with_state(mortard)
}

/// What 24008 serves.
pub(crate) fn peer_router(mortard: Arc<Mortard>) -> Router {
    let router = internal::routes(join::routes(api_routes(Router::new())));
    let router = volume_locks::internal_routes(switch::internal_routes(profile::internal_routes(router)));
    let router = observe::internal_routes(version::internal_routes(takeover::routes(inspection::routes(router))));
    let router =
        trail::internal_routes(doors::internal_routes(clients::internal_routes(quota::internal_routes(router))));
    let router = folders::internal_routes(bitrot::internal_routes(snapshot::internal_routes(router)));
    let door = axum::middleware::from_fn_with_state(Arc::clone(&mortard.node), strangers::door);
    router.layer(axum::extract::DefaultBodyLimit::max(REQUEST_BYTES_MAX)).layer(door).with_state(mortard)
}

fn api_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router =
        trail::routes(doors::routes(clients::routes(rotation::routes(bricks::routes(rebalance::routes(router))))));
    let router = heal::routes(options::routes(volume::routes(status::routes(peer::routes(quota::routes(router))))));
    let router = growth::routes(spares::routes(bitrot::routes(snapshot::routes(snapshot_copy::routes(router)))));
    let router = mirror::routes(router);
    profile::routes(observe::routes(brick_maintenance::routes(replace_node::routes(version::routes(router)))))
}
