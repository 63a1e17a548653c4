//! What is pending on a volume, settling its split-brains and comparing its replicas: by client connections of this
//! process (GlusterFS runs a program of its own for that, glfsheal).

use std::sync::Arc;
use std::time::Duration;

use mortar_api::heal::{
    BrickPending, Difference, Entry, EntryState, Rule, Settle, SettleFailure, SettleFailureKind, Settled, Verified,
};
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_heal as heal;
use mortar_heal::resolve::{self, Failure, Target};
use mortar_logic::heal::{HealVerdict, Resolve};
use mortar_logic::pool::{Brick, Volume, fence};
use mortar_types::{Fops, Gfid, SubvolId};
use mortar_volume::graph::{BrickSet, Graph, Redundancy};

use crate::heal::advice::HealAdvisor;
use crate::heal::connections::Connections;
use crate::members::node::Node;
use crate::supervisor::heals;

/// A volume with very much to heal answers with an error rather than never.
const INFO_TIMEOUT: Duration = Duration::from_secs(300);

/// Asks all bricks, in the volume's order.
///
/// # Errors
/// When the volume's own volfile cannot be run, or the bricks take too long.
pub(crate) async fn pending(
    node: &Node,
    connections: &Connections,
    volume: &Volume,
) -> Result<Vec<BrickPending>, Error> {
    let graph = connections.graph(node, volume).await?;
    let asked = async {
        let mut answer = Vec::new();
        for (number, (set, bricks)) in sets(&graph, volume)?.into_iter().enumerate() {
            let mut of_set = pending_in_set(volume, number, &set, bricks).await;
            // Read the fences after asking the bricks: a client may have fenced one meanwhile.
            let view = node.view();
            let is_fenced = |brick: &Brick| fence::fenced(&view.state, volume).any(|fenced| fenced == brick.brick_id);
            if let Some(at) = bricks.iter().position(is_fenced) {
                keep_waiting(&mut of_set, at);
            }
            answer.extend(of_set);
        }
        Ok(answer)
    };
    tokio::time::timeout(INFO_TIMEOUT, asked).await.unwrap_or_else(|_| {
        Err(Error::new(ErrorKind::Unreachable, "The bricks take too long to tell what is pending."))
    })
}

/// Asks the bricks of the volume's replica set `number`.
pub(crate) async fn pending_in_set(
    volume: &Volume,
    number: usize,
    set: &heal::ReplicaSet,
    bricks: &[Brick],
) -> Vec<BrickPending> {
    let found = heal::info::info(set).await;
    let connected: Vec<bool> = found.iter().map(|of_brick| of_brick.connected).collect();
    let words = HealAdvisor { volume: &volume.name, bricks, connected: &connected, heals: heals(volume) };
    found.into_iter().zip(bricks).map(|(pending, brick)| told(pending, brick, number, &words)).collect()
}

/// Lists the root as pending while the brick at index `fenced` is still fenced and nothing else is pending. People and
/// scripts take a node down as soon as nothing is pending, but until the fence is lifted the volume would stop without
/// the other brick.
fn keep_waiting(of_set: &mut [BrickPending], fenced: usize) {
    if !of_set.iter().all(|of_brick| of_brick.connected && of_brick.entries.is_empty()) {
        return;
    }
    let why = format!("{} is healed, and is relied upon again within seconds", of_set[fenced].brick);
    if let Some((_, good)) = of_set.iter_mut().enumerate().find(|(at, _)| *at != fenced) {
        let (gfid, path) = (Gfid::ROOT.to_string(), Some("/".to_owned()));
        good.entries.push(Entry { gfid, path, state: EntryState::Pending, why: Some(why) });
    }
}

/// Settles split-brain as `request` says.
///
/// # Errors
/// When the rule's brick is none of the volume's, the target is no path or gfid, or bricks do not answer.
pub(crate) async fn settle(
    node: &Node,
    connections: &Connections,
    volume: &Volume,
    request: &Settle,
) -> Result<Vec<Settled>, Error> {
    let graph = connections.graph(node, volume).await?;
    let sets = sets(&graph, volume)?;
    let ruled: Vec<_> = sets
        .iter()
        .filter_map(|(set, bricks)| {
            let (child, rule) = rule_of(&request.rule, bricks)?;
            Some((set, child, rule))
        })
        .collect();
    if ruled.is_empty() {
        return Err(Error::new(ErrorKind::Invalid, "The brick of source-brick is none of the volume's."));
    }
    let Some(target) = &request.target else {
        let mut settled = Vec::new();
        for (set, child, rule) in ruled {
            let of_set = resolve::settle_all(set, child, rule).await.map_err(unreachable)?;
            settled.extend(of_set.into_iter().map(|one| {
                let name = format!("gfid:{}", one.gfid);
                outcome(name, one.is_directory, one.outcome.err())
            }));
        }
        return Ok(settled);
    };
    let asked = parse_target(target)?;
    let with_rule = |(set, bricks): &(heal::ReplicaSet, &[Brick])| {
        set.with_policy(rule_of(&request.rule, bricks).map_or(Resolve::Leave, |(_, rule)| rule))
    };
    let all: Vec<_> = sets.iter().map(with_rule).collect();
    if let Some(one) = resolve::sharded::settle(&all, &asked).await {
        return Ok(vec![outcome(target.clone(), false, one.outcome.err())]);
    }
    // In a distributed volume, a file is in one replica set and a directory in all. Keep the most informative answer.
    let mut told: Option<Settled> = None;
    for (set, _, rule) in ruled {
        let one = match resolve::settle(set, &asked, rule).await {
            Ok(one) => outcome(target.clone(), one.is_directory, one.outcome.err()),
            Err(failure) => outcome(target.clone(), false, Some(failure)),
        };
        if told.as_ref().is_none_or(|told| weight(&one) > weight(told)) {
            told = Some(one);
        }
    }
    Ok(told.into_iter().collect())
}

/// How much an answer of one replica set says about something that may be in several of them.
fn weight(settled: &Settled) -> u8 {
    match settled.failure.as_ref().map(|failure| failure.kind) {
        Some(SettleFailureKind::Lookup) => 0,
        Some(SettleFailureKind::NotInSplitBrain) => 1,
        None => 2,
        Some(SettleFailureKind::NoChoice | SettleFailureKind::Failed) => 3,
    }
}

/// Compares the replicas of every set.
///
/// # Errors
/// When a brick is down.
pub(crate) async fn verify(node: &Node, connections: &Connections, volume: &Volume) -> Result<Verified, Error> {
    let graph = connections.graph(node, volume).await?;
    let mut total = Verified::default();
    for (set, bricks) in sets(&graph, volume)? {
        let report = heal::verify::verify(&set).await.map_err(unreachable)?;
        total.names += report.names;
        total.bytes += report.bytes;
        total.more |= report.more;
        total.differences.extend(report.differences.into_iter().map(|difference| Difference {
            path: String::from_utf8_lossy(&difference.path).into_owned(),
            gfid: difference.gfid.to_string(),
            what: difference.kind.to_string(),
            on: difference.on.iter().map(|child| brick_ref(&bricks[child.0])).collect(),
            pending: difference.pending,
        }));
    }
    Ok(total)
}

fn unreachable(error: heal::Error) -> Error {
    Error::new(ErrorKind::Unreachable, error.to_string())
}

/// The child that the rule is about, and the rule for its set; `None`: the rule's brick is not in this set.
fn rule_of(rule: &Rule, bricks: &[Brick]) -> Option<(Option<SubvolId>, Resolve)> {
    match rule {
        Rule::BiggerFile => Some((None, Resolve::Size)),
        Rule::LatestMtime => Some((None, Resolve::Mtime)),
        Rule::SourceBrick(source) => {
            let at = bricks.iter().position(|brick| brick.host == source.host && brick.path == source.path)?;
            Some((Some(SubvolId(at)), Resolve::Child(SubvolId(at))))
        }
    }
}

fn parse_target(target: &str) -> Result<Target, Error> {
    match target.strip_prefix("gfid:") {
        Some(gfid) => gfid
            .parse()
            .map(Target::Gfid)
            .map_err(|_| Error::new(ErrorKind::Invalid, format!("{target}: no gfid; as in heal info: gfid:TEXT"))),
        None => Ok(Target::Path(target.to_owned().into())),
    }
}

fn outcome(name: String, directory: bool, failure: Option<Failure>) -> Settled {
    let failure = failure.map(|failure| SettleFailure {
        kind: match failure {
            Failure::Lookup(_) => SettleFailureKind::Lookup,
            Failure::NotInSplitBrain => SettleFailureKind::NotInSplitBrain,
            Failure::NoBiggerFile | Failure::NoContents | Failure::NoDifferenceInMtime | Failure::NotForDirectories => {
                SettleFailureKind::NoChoice
            }
            Failure::Heal(_) | Failure::PiecesLeft(_) => SettleFailureKind::Failed,
        },
        message: failure.to_string(),
    });
    Settled { name, directory, failure }
}

fn brick_ref(brick: &Brick) -> BrickRef {
    BrickRef { host: brick.host.clone(), path: brick.path.clone() }
}

/// The replica sets as heal knows them, each with its bricks.
pub(crate) fn sets<'a>(graph: &Graph, volume: &'a Volume) -> Result<Vec<(heal::ReplicaSet, &'a [Brick])>, Error> {
    let groups = volume.sets();
    let of_set = |(set, bricks): (&BrickSet, &'a [Brick])| {
        let Redundancy::Replicas { returned, .. } = &set.redundancy;
        let children: Vec<Arc<dyn Fops>> = set.bricks.iter().map(|brick| Arc::clone(brick) as Arc<dyn Fops>).collect();
        heal::volfile::replica_set(&set.section, children.into())
            .map(|healed| (heal::ReplicaSet { returned: Arc::clone(returned), ..healed }, bricks))
            .map_err(Error::internal)
    };
    graph.sets().iter().zip(groups).map(of_set).collect()
}

fn told(pending: heal::info::BrickPending, brick: &Brick, replica_set: usize, words: &HealAdvisor<'_>) -> BrickPending {
    BrickPending {
        brick: brick_ref(brick),
        host_uuid: brick.node,
        connected: pending.connected,
        replica_set,
        entries: pending
            .entries
            .into_iter()
            .filter(|entry| entry.verdict != HealVerdict::NoHeal)
            .map(|entry| entry_told(entry, words))
            .collect(),
    }
}

fn entry_told(entry: heal::info::Pending, words: &HealAdvisor<'_>) -> Entry {
    let path = entry.path.map(|path| String::from_utf8_lossy(&path).into_owned());
    let name = path.clone().unwrap_or_else(|| format!("gfid:{}", entry.gfid));
    Entry {
        gfid: entry.gfid.to_string(),
        state: match entry.verdict {
            HealVerdict::SplitBrain | HealVerdict::SplitBrainPending => EntryState::SplitBrain,
            HealVerdict::PossiblyHealing | HealVerdict::PossiblyHealingPending => EntryState::PossiblyHealing,
            HealVerdict::NoHeal | HealVerdict::Heal | HealVerdict::HealPending => EntryState::Pending,
        },
        why: words.why(&name, entry.why.as_ref()),
        path,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn pair() -> Vec<BrickPending> {
        let of = |host: &str| BrickPending {
            brick: BrickRef { host: host.to_owned(), path: "/b".to_owned() },
            host_uuid: Uuid::nil(),
            connected: true,
            replica_set: 0,
            entries: Vec::new(),
        };
        vec![of("gfs1"), of("gfs2")]
    }

    #[test]
    fn the_root_is_pending_on_the_good_brick_until_the_healed_one_counts_again() {
        let mut healed = pair();
        keep_waiting(&mut healed, 0);
        assert!(healed[0].entries.is_empty());
        assert_eq!(healed[1].entries[0].path.as_deref(), Some("/"));
        keep_waiting(&mut healed, 0);
        assert_eq!(healed[1].entries.len(), 1, "something is pending already");
        let mut away = pair();
        away[0].connected = false;
        keep_waiting(&mut away, 0);
        assert!(away[1].entries.is_empty());
    }
}
