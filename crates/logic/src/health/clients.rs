//! Clients that are refused, share a key or reach only some bricks, and volumes that any host may use.

use std::collections::{BTreeMap, BTreeSet};

use mortar_api::access::{Credential, PublicKey};
use mortar_api::status::{BrickProcess, Client, Finding, Severity};

use super::{Observation, at, faults, finding, listed, remedy, remedy_on};
use crate::pool::{Brick, Volume};

/// Only refusals within this time are reported: a client that still wants to connect retries within seconds.
const ASKS_MS: u64 = 20_000;
/// How long a client and a brick must be up before a missing connection is reported. Clients retry at least every 3 s.
const SETTLED_MS: u64 = 8000;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let of_volume = |volume| {
        let mut findings = refused(observed, volume);
        findings.extend(cut_off(observed, volume));
        findings.extend(open(observed, volume));
        findings
    };
    observed.started().flat_map(of_volume).chain(cloned(observed)).collect()
}

/// Findings for keys that one server sees at several addresses. Different servers may see one host at different ones.
fn cloned(observed: &Observation<'_>) -> Vec<Finding> {
    let mut clones: BTreeMap<PublicKey, BTreeSet<&str>> = BTreeMap::new();
    let mut first_seen = BTreeMap::new();
    for volume in observed.started() {
        for brick in &volume.bricks {
            for client in observed.brick_report(volume, brick).into_iter().flat_map(|report| &report.clients) {
                let Some(key) = client.key else { continue };
                let first = *first_seen.entry((&brick.host, key)).or_insert(&*client.address);
                if first != client.address {
                    clones.entry(key).or_default().extend([first, &client.address]);
                }
            }
        }
    }
    let told = clones.into_iter().filter_map(|(key, addresses)| {
        let name = observed.state.access.name_of(Credential::Key(key))?;
        let hosts = listed(&addresses.into_iter().map(str::to_owned).collect::<Vec<_>>());
        Some(Finding {
            effect: Some("When keys are next replaced, all but one of these hosts are shut out".to_owned()),
            remedies: vec![remedy(&["mortar", "explain", "key-cloned"], "tells how a clone gets a key of its own")],
            ..finding(&faults::KEY_CLONED, name, format!("{hosts} use the same key, that of client {name}"))
        })
    });
    told.collect()
}

fn refused(observed: &Observation<'_>, volume: &Volume) -> Vec<Finding> {
    let reports = volume.bricks.iter().filter_map(|brick| observed.brick_report(volume, brick));
    let mut attempts: BTreeMap<&str, u64> = BTreeMap::new();
    for refused in reports.flat_map(|report| &report.refused).filter(|refused| refused.ago_ms < ASKS_MS) {
        *attempts.entry(&refused.address).or_default() += refused.attempts;
    }
    let allowed = volume.option("auth.allow").filter(|allowed| *allowed != "*");
    let is_rejected = volume.option("auth.reject").is_some();
    let is_secured = observed.state.access.is_secured(volume);
    let told = attempts.into_iter().map(|(address, attempts)| {
        let (name, times) =
            (&*volume.name, if attempts == 1 { "once".to_owned() } else { format!("{attempts} times") });
        let remedies = match allowed {
            Some(allowed) => {
                let wider = format!("{allowed},{address}");
                vec![remedy(&["mortar", "volume", "set", name, "auth.allow", &wider], "if it may use the volume")]
            }
            None if is_rejected => {
                vec![remedy(
                    &["mortar", "volume", "get", name, "auth.reject"],
                    "shows who is rejected; set it without this host",
                )]
            }
            None if is_secured => vec![remedy(&["mortar", "client", "list"], "shows who is let in, and to what")],
            None => Vec::new(),
        };
        let by = if is_secured && allowed.is_none() && !is_rejected { "its door" } else { "auth.allow or auth.reject" };
        Finding {
            volume: Some(name.to_owned()),
            effect: Some(format!("{address} cannot use the volume: its mount fails or hangs")),
            remedies,
            ..finding(
                &faults::CLIENT_REFUSED,
                address,
                format!("{address} has asked for volume {name} {times} and is refused by {by}"),
            )
        }
    });
    told.collect()
}

/// Findings for clients that are connected to some bricks and not to others, although both have been up long enough.
fn cut_off(observed: &Observation<'_>, volume: &Volume) -> Vec<Finding> {
    let mut by_client: BTreeMap<&str, (&Client, Vec<&Brick>)> = BTreeMap::new();
    let mut settled = Vec::new();
    for brick in volume.bricks.iter().filter(|brick| !brick.reset) {
        let Some(report) = observed.brick_report(volume, brick) else { continue };
        if !matches!(report.process, BrickProcess::Running { for_ms } if for_ms >= SETTLED_MS) {
            continue;
        }
        settled.push(brick);
        for client in report.clients.iter().filter(|client| !client.process.is_empty()) {
            let (longest, bricks) = by_client.entry(&client.process).or_insert((client, Vec::new()));
            if client.connected_ms > longest.connected_ms {
                *longest = client;
            }
            bricks.push(brick);
        }
    }
    let told = by_client.into_values().filter_map(|(client, reached)| {
        let missing: Vec<&&Brick> = settled.iter().filter(|brick| !reached.contains(brick)).collect();
        let first = *missing.first()?;
        if client.connected_ms < SETTLED_MS {
            return None;
        }
        let bricks = listed(&missing.iter().map(|brick| at(brick).to_string()).collect::<Vec<_>>());
        let (process, address) = (&client.process, &client.address);
        Some(Finding {
            volume: Some(volume.name.clone()),
            effect: Some("What it writes misses these copies until they are healed, again and again".to_owned()),
            doing: Some("The client tries again every 3 s".to_owned()),
            remedies: vec![remedy_on(address, &["mortar", "doctor", &first.host], "tries the way, port by port")],
            ..finding(
                &faults::CLIENT_CUT_OFF,
                address,
                format!("Client {process} ({address}) does not reach {bricks} of volume {}, which serve", volume.name),
            )
        })
    });
    told.collect()
}

fn open(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    if volume.option("auth.allow").is_some_and(|allowed| allowed != "*")
        || observed.state.access.is_secured(volume)
        || volume.wants_certificates()
    {
        return None;
    }
    let name = &*volume.name;
    let is_public =
        volume.bricks.iter().any(|brick| observed.nodes.get(&brick.node).is_some_and(|seen| seen.is_public));
    let (severity, reach) = if is_public {
        (Severity::Warning, "the internet reaches its servers, unless a firewall is in the way")
    } else {
        (Severity::Note, "every host that reaches its servers may use it as root")
    };
    let clients = volume.bricks.iter().filter_map(|brick| observed.brick_report(volume, brick));
    let mut addresses: Vec<&str> = clients.flat_map(|report| &report.clients).map(|client| &*client.address).collect();
    addresses.sort_unstable();
    addresses.dedup();
    let (hosts, note) = if addresses.is_empty() {
        ("ADDRESS,ADDRESS".to_owned(), "lets only these hosts in")
    } else {
        (addresses.join(","), "lets only today's clients in")
    };
    Some(Finding {
        severity,
        volume: Some(name.to_owned()),
        remedies: vec![
            remedy(&["mortar", "volume", "set", name, "auth.allow", &hosts], note),
            remedy(&["mortar", "pool", "secure", name], "also encrypts, and knows hosts by their keys"),
        ],
        ..finding(&faults::VOLUME_OPEN, name, format!("Volume {name} is open to everybody: {reach}"))
    })
}

#[cfg(test)]
mod tests {
    use mortar_api::status::{Client, NodeReport, RefusedClient, Severity};

    use super::super::fixture::Pool;

    #[test]
    fn who_is_refused_is_named_with_the_option_that_lets_it_in() {
        let refuse = |ago_ms| {
            move |report: &mut NodeReport| {
                let address = "10.0.0.9".to_owned();
                report.bricks[0].refused = vec![RefusedClient { address, attempts: 2, ago_ms }];
            }
        };
        let pool = Pool::replica_2().guarded().told(1, refuse(100)).told(2, refuse(100));
        assert_eq!(pool.found(), ["client-refused 10.0.0.9"]);
        let command = &pool.findings()[0].remedies[0].command;
        assert_eq!(command, "mortar volume set imap0 auth.allow '10.0.0.*,10.0.0.9'");
        assert_eq!(Pool::replica_2().guarded().told(1, refuse(60_000)).found(), Vec::<String>::new());
    }

    fn client(connected_ms: u64) -> impl Fn(&mut NodeReport) {
        move |report| {
            let (address, process) = ("10.0.0.9".to_owned(), "kolab:77".to_owned());
            let (kind, calls) = ("fuse".to_owned(), 7);
            report.bricks[0].clients.push(Client {
                address,
                process,
                kind,
                key: None,
                connected_ms,
                calls,
                received: 0,
                sent: 0,
            });
        }
    }

    #[test]
    fn a_client_that_reaches_one_of_two_bricks_is_cut_off() {
        let pool = Pool::replica_2().guarded();
        assert_eq!(pool.clone().told(1, client(60_000)).found(), ["client-cut-off 10.0.0.9"]);
        assert_eq!(pool.clone().told(1, client(60_000)).told(2, client(60_000)).found(), Vec::<String>::new());
        assert_eq!(pool.told(1, client(500)).found(), Vec::<String>::new(), "it has only just begun");
    }

    #[test]
    fn an_open_volume_is_a_warning_where_the_internet_is() {
        let pool = Pool::replica_2().told(1, client(9000)).told(2, client(9000));
        let open = &pool.findings()[0];
        assert_eq!(
            (open.severity, &*open.remedies[0].command),
            (Severity::Note, "mortar volume set imap0 auth.allow 10.0.0.9")
        );
        assert_eq!(pool.public(1).findings()[0].severity, Severity::Warning);
    }
}
