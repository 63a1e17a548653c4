//! `volume profile` and `volume top`: what the bricks have counted, gathered from their nodes. Intervals are this node's: they begin
//! and end with the questions that it is asked.

use mortar_api::status::Observe;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use futures::future::join_all;
use mortar_api::metrics::{Counted, FileCount};
use mortar_api::process::{Reply, Request};
use mortar_api::profile::{Action, BrickProfile, BrickTop, Profile, Stats, Top};
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Brick, Command, Volume, VolumeState};
use mortar_logic::values::is_on;
use mortar_observe::metrics::names;
use mortar_rpc::control::Client;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::brick_placement::as_listed;
use super::internal::internal_operation;
use super::route;
use super::volume::ask;
use crate::members::node::Node;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);
/// What GlusterFS sets while a volume is profiled; `volume info` shows both.
const OPTIONS: [&str; 2] = ["diagnostics.latency-measurement", "diagnostics.count-fop-hits"];

/// To a brick's node.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalCounted {
    volume: String,
    path: String,
    /// With so many files.
    files: usize,
}
internal_operation!(LocalCounted, "internal/counted" -> Option<CountedBrick>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct CountedBrick {
    age_s: u64,
    counted: Counted,
    files: Vec<FileCount>,
}

/// Where the intervals of each brick began, by its volume and name.
#[derive(Default)]
pub(crate) struct Intervals(Mutex<HashMap<(String, BrickRef), Begin>>);

struct Begin {
    /// What `clear` left out.
    zero: Counted,
    zero_at: Option<Instant>,
    number: u64,
    at: Instant,
    counted: Counted,
}

pub(super) fn routes(router: Router<Arc<Node>>) -> Router<Arc<Node>> {
    let router = route(router, |node, request: Profile| async move { profile(&node, request).await });
    route(router, |node, request: Top| async move { top(&node, &request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Node>>) -> Router<Arc<Node>> {
    route(router, |node, request: LocalCounted| async move { Ok(local(&node, &request).await) })
}

async fn profile(node: &Node, request: Profile) -> Result<Vec<BrickProfile>, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let conflict = |words: &str| Err(Error::new(ErrorKind::Conflict, words.to_owned()));
    let (name, is_profiled) = (&volume.name, OPTIONS.iter().all(|option| volume.option(option).is_some_and(is_on)));
    match request.action {
        Action::Start if is_profiled => conflict(&format!("Profile on Volume {name} is already started")),
        Action::Start => {
            let options = OPTIONS.iter().map(|option| ((*option).to_owned(), "on".to_owned())).collect();
            node.write(Command::SetOptions { volume: name.clone(), options }).await?;
            Ok(Vec::new())
        }
        _ if !is_profiled => conflict(&format!("Profile on Volume {name} is not started")),
        Action::Stop => {
            for option in OPTIONS {
                let key = Some(option.to_owned());
                node.write(Command::ResetOptions { volume: name.clone(), key, force: false }).await?;
            }
            Ok(Vec::new())
        }
        Action::Info { .. } | Action::Clear if volume.state != VolumeState::Started => {
            conflict(&format!("Volume {name} is not started."))
        }
        Action::Info { .. } | Action::Clear => {
            let bricks = volume.bricks.iter().map(|brick| async move {
                let counted = counted(node, volume, brick, 0).await;
                let brick = named(brick);
                let stats = counted.map(|counted| node.intervals.take(&volume.name, &brick, &counted, request.action));
                BrickProfile { brick, stats }
            });
            Ok(join_all(bricks).await)
        }
    }
}

async fn top(node: &Node, request: &Top) -> Result<Vec<BrickTop>, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    if volume.state != VolumeState::Started {
        return Err(Error::new(ErrorKind::Conflict, format!("Volume {} is not started.", volume.name)));
    }
    let only = match &request.brick {
        Some(brick) => Some(as_listed(node, &view.state, volume, brick).await),
        None => None,
    };
    let is_meant = |brick: &&Brick| only.as_ref().is_none_or(|wanted| *wanted == named(brick));
    let meant: Vec<&Brick> = volume.bricks.iter().filter(is_meant).collect();
    if let (true, Some(brick)) = (meant.is_empty(), &request.brick) {
        return Err(Error::new(ErrorKind::NotFound, format!("No brick {brick} in volume {}", volume.name)));
    }
    let asked = meant.into_iter().map(|brick| async move {
        let counted = counted(node, volume, brick, request.limit.max(1)).await;
        let open = counted.as_ref().and_then(|counted| {
            counted.counted.values.iter().find(|value| value.metric == names::BRICK_OPEN_FILES.name)
        });
        let open = open.map_or(0, |open| open.value as u64);
        BrickTop { brick: named(brick), open, files: counted.map(|counted| counted.files) }
    });
    Ok(join_all(asked).await)
}

fn named(brick: &Brick) -> BrickRef {
    BrickRef { host: brick.host.clone(), path: brick.path.clone() }
}

async fn counted(node: &Node, volume: &Volume, brick: &Brick, files: usize) -> Option<CountedBrick> {
    let request = LocalCounted { volume: volume.name.clone(), path: brick.path.clone(), files };
    if brick.node == node.uuid() {
        return local(node, &request).await;
    }
    if !node.peers.is_connected(brick.node) {
        return None;
    }
    ask(node, brick.node, &request, MEMBER_TIMEOUT).await.ok().flatten()
}

async fn local(node: &Node, request: &LocalCounted) -> Option<CountedBrick> {
    let asking = async {
        let client = Client::connect(&node.paths.brick_control(&request.volume, &request.path)).await.ok()?;
        let observed = client.ask(Observe).await.ok()?;
        let files = match request.files {
            0 => Vec::new(),
            limit => match client.request(&Request::Files { limit }).await {
                Ok(Reply::Files { files }) => files,
                _ => Vec::new(),
            },
        };
        Some(CountedBrick { age_s: observed.age_ms / 1000, counted: observed.counted, files })
    };
    tokio::time::timeout(CONTROL_TIMEOUT, asking).await.ok().flatten()
}

impl Intervals {
    fn take(&self, volume: &str, brick: &BrickRef, now: &CountedBrick, action: Action) -> Stats {
        let mut begins = self.0.lock();
        let began = Instant::now().checked_sub(Duration::from_secs(now.age_s)).unwrap_or_else(Instant::now);
        let fresh =
            || Begin { zero: Counted::default(), zero_at: None, number: 0, at: began, counted: Counted::default() };
        let begin = begins.entry((volume.to_owned(), brick.clone())).or_insert_with(fresh);
        if now.counted.calls() < begin.counted.calls() {
            // Another process, which counts anew.
            *begin = Begin { number: begin.number, ..fresh() };
        }
        let stats = Stats {
            cumulative: now.counted.since(&begin.zero),
            cumulative_s: begin.zero_at.unwrap_or(began).elapsed().as_secs(),
            interval_number: begin.number,
            interval: now.counted.since(&begin.counted),
            interval_s: begin.at.elapsed().as_secs(),
        };
        match action {
            Action::Clear => {
                (begin.zero, begin.zero_at) = (now.counted.clone(), Some(Instant::now()));
                (begin.number, begin.at, begin.counted) = (0, Instant::now(), now.counted.clone());
            }
            Action::Info { peek: false } => {
                (begin.number, begin.at, begin.counted) = (begin.number + 1, Instant::now(), now.counted.clone());
            }
            _ => {}
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(reads: u64) -> CountedBrick {
        let counted = Counted { bytes_read: reads, ..Counted::default() };
        CountedBrick { age_s: 60, counted, files: Vec::new() }
    }

    #[test]
    fn bricks_with_the_same_path_are_counted_apart() {
        let intervals = Intervals::default();
        let bricks = ["gfs1", "gfs2"].map(|host| BrickRef { host: host.to_owned(), path: "/srv/gfs/imap0".to_owned() });
        for (brick, reads) in bricks.iter().zip([7, 9]) {
            intervals.take("imap0", brick, &counted(reads), Action::Clear);
        }
        let read =
            |brick| intervals.take("imap0", brick, &counted(10), Action::Info { peek: true }).cumulative.bytes_read;
        assert_eq!(bricks.each_ref().map(read), [3, 1]);
    }
}
