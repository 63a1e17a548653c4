//! Members that are away, the network between them, their clocks, programs, names and certificates, and the pool's log.

use std::collections::BTreeSet;

use mortar_api::status::{Finding, Severity, Trouble};
use uuid::Uuid;

use super::{Observation, bricks, faults, finding, listed, remedy, remedy_on};
use crate::pool::{Member, fence};

/// The largest tolerated clock difference. Synchronised clocks are much closer, and file times are compared in seconds.
const CLOCKS_APART_MS: i64 = 1000;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let away = away(observed);
    let mut findings = if is_cut_off(observed, &away) {
        vec![cut_off(observed, &away)]
    } else {
        away.iter().map(|member| unreached(observed, member, away.len() == 1)).collect()
    };
    findings.extend(between_others(observed));
    if !observed.has_quorum && (away.len() != 1 || observed.state.members.len() == 1) {
        findings.push(no_quorum(observed, &away));
    }
    findings.extend(logs(observed));
    findings.extend(clocks(observed));
    findings.extend(versions(observed));
    findings
}

/// The members that the local node does not reach.
fn away<'a>(observed: &Observation<'a>) -> Vec<&'a Member> {
    let state = observed.state;
    let is_away = |member: &&Member| {
        let seen = observed.nodes.get(&member.uuid);
        member.uuid != observed.local && !seen.is_some_and(|seen| seen.connected || seen.report.is_some())
    };
    state.members.values().filter(is_away).collect()
}

/// Whether all other members, at least two, are silent. Then the fault is more likely on the local node.
fn is_cut_off(observed: &Observation<'_>, away: &[&Member]) -> bool {
    let silent = |member: &&Member| matches!(observed.trouble_with(member.uuid), Some(Trouble::Silent));
    away.len() > 1 && away.len() + 1 == observed.state.members.len() && away.iter().all(silent)
}

fn cut_off(observed: &Observation<'_>, away: &[&Member]) -> Finding {
    let own = observed.name_of(observed.local);
    let others: Vec<&str> = away.iter().map(|member| &*member.hostname).collect();
    let what = format!("{own} reaches no other member: {} do not answer", listed(&others));
    Finding {
        severity: Severity::Error,
        effect: Some("What is said here of the other members is old; ask one of them, too".to_owned()),
        remedies: vec![remedy_on(&own, &["ip", "-brief", "address"], "is the network up on this host?")],
        ..finding(&faults::NETWORK_CUT, own.clone(), what)
    }
}

/// The finding for a member that the local node does not reach; others may. `only`: no other member is away.
fn unreached(observed: &Observation<'_>, member: &Member, only: bool) -> Finding {
    let (name, own) = (&*member.hostname, observed.name_of(observed.local));
    let reaches =
        |(_, report): &(&Member, &mortar_api::status::NodeReport)| !report.unreached.contains_key(&member.uuid);
    let elsewhere: Vec<&str> = observed
        .reports()
        .filter(|(other, _)| other.uuid != observed.local)
        .filter(reaches)
        .map(|(other, _)| &*other.hostname)
        .collect();
    let trouble = observed.trouble_with(member.uuid).cloned().unwrap_or(Trouble::Silent);
    let found = match &trouble {
        // A refusal comes from the host itself, so the way there is not cut. Other members may not have noticed yet.
        Trouble::Refused => without_daemon(observed, member),
        Trouble::Silent | Trouble::Other { .. } if !elsewhere.is_empty() => {
            return cut_between(&own, name, &elsewhere);
        }
        Trouble::Silent => {
            silent(observed, member, format!("{name} does not answer: it is switched off, hangs, or is cut off"))
        }
        Trouble::Other { why } => silent(observed, member, format!("{name} does not answer as a member should: {why}")),
        Trouble::UnknownName | Trouble::OtherNode | Trouble::Stranger => misled(&own, name, &trouble),
    };
    if only && !observed.has_quorum {
        let lost = "the pool's configuration cannot be changed until it is back (a third member, which needs no brick, would help)";
        let effect = found.effect.map_or_else(|| capital(lost), |effect| format!("{effect}; {lost}"));
        return Finding { effect: Some(effect), ..found };
    }
    found
}

fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// What becomes of volumes without a node's bricks, from [`bricks::volumes_on`]: the rest of a sentence.
fn volumes_without(working: &[&str], stopped: &[&str]) -> Option<String> {
    let told = |names: &[&str], one: &str, several: &str| match names {
        [] => None,
        [name] => Some(format!("volume {name} {one}")),
        names => Some(format!("volumes {} {several}", listed(names))),
    };
    let parts = [
        told(stopped, "has files that cannot be used", "have files that cannot be used"),
        told(working, "goes on with the copies on other hosts", "go on with the copies on other hosts"),
    ];
    parts.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
}

/// The end of that sentence where a single copy may go on although it is behind. Only the absent node knows whether it is.
fn unhealed(observed: &Observation<'_>, node: Uuid) -> &'static str {
    let mut pairs = observed.started().filter(|volume| fence::may_split(volume));
    let is_concerned = pairs.any(|volume| volume.bricks.iter().any(|brick| brick.node == node));
    if is_concerned { ". Changes that were not yet healed from this host are missing until it returns" } else { "" }
}

/// The finding for a member whose daemon is down. Its bricks may still run, but the local node cannot tell.
fn without_daemon(observed: &Observation<'_>, member: &Member) -> Finding {
    let name = &*member.hostname;
    if member.is_left_to_glusterfs() {
        return Finding {
            effect: Some("Mortar does not see its bricks, which GlusterFS serves".to_owned()),
            remedies: vec![remedy_on(name, &["mortar", "adopt"], "on one host after the other")],
            ..finding(&faults::NODE_DOWN, name, format!("{name} is not adopted"))
        };
    }
    let (working, stopped) = bricks::volumes_on(observed, member.uuid);
    let effect = volumes_without(&working, &stopped).map(|volumes| {
        format!(
            "Nobody sees whether its bricks still run, and new mounts do not find them. Without them {volumes}{}",
            unhealed(observed, member.uuid)
        )
    });
    let found = finding(&faults::NODE_DOWN, name, format!("The daemon of {name} does not run; its host answers"));
    Finding {
        severity: if stopped.is_empty() { found.severity } else { Severity::Error },
        effect,
        remedies: vec![remedy_on(name, &["systemctl", "start", "mortard"], "")],
        ..found
    }
}

fn silent(observed: &Observation<'_>, member: &Member, what: String) -> Finding {
    let name = &*member.hostname;
    let (working, stopped) = bricks::volumes_on(observed, member.uuid);
    Finding {
        effect: volumes_without(&working, &stopped).map(|volumes| capital(&volumes) + unhealed(observed, member.uuid)),
        doing: Some("It is asked again every second, and healed when it returns".to_owned()),
        remedies: vec![
            remedy(&["ping", "-c", "3", name], "does the host answer at all? If not, switch it on"),
            remedy(&["mortar", "pool", "replace-node", name, "NEW-HOST"], "only if it is lost for good"),
        ],
        ..finding(&faults::NODE_SILENT, name, what)
    }
}

/// The finding for a member whose name or certificate is not what `observer` expects.
fn misled(observer: &str, name: &str, trouble: &Trouble) -> Finding {
    let address = |what: String| Finding {
        effect: Some(format!("{observer} takes {name} for absent and heals nothing with it")),
        remedies: vec![remedy_on(
            observer,
            &["getent", "hosts", name],
            "shows where the name leads: mend DNS or /etc/hosts",
        )],
        ..finding(&faults::ADDRESS_CHANGED, name, what)
    };
    match trouble {
        Trouble::UnknownName => address(format!("The name {name} leads nowhere on {observer}")),
        Trouble::OtherNode => address(format!("On {observer} the name {name} leads to another member of the pool")),
        _ => Finding {
            effect: Some("It gets no data until you say that it is the same host".to_owned()),
            remedies: vec![remedy(&["mortar", "peer", "probe", name], "if it was installed anew: takes it in again")],
            ..finding(
                &faults::CERTIFICATE_CHANGED,
                name,
                format!("At the address of {name} a host answers that the pool does not know"),
            )
        },
    }
}

fn cut_between(one: &str, other: &str, see_both: &[&str]) -> Finding {
    let verb = if see_both.len() == 1 { "reaches" } else { "reach" };
    Finding {
        effect: Some("Clients in between may miss a brick, and nothing is healed across the cut".to_owned()),
        remedies: vec![remedy_on(one, &["mortar", "doctor", other], "tries the way, port by port")],
        ..finding(
            &faults::NETWORK_CUT,
            format!("{one} {other}"),
            format!("{one} and {other} do not reach each other; {} {verb} both", listed(see_both)),
        )
    }
}

/// Members that are both reached from here, and of which one does not reach the other.
fn between_others(observed: &Observation<'_>) -> Vec<Finding> {
    let (mut findings, mut told) = (Vec::new(), BTreeSet::new());
    for (observer, report) in observed.reports().filter(|(observer, _)| observer.uuid != observed.local) {
        for (target, trouble) in &report.unreached {
            let Some(member) = observed.state.members.get(target) else { continue };
            let is_reached = *target == observed.local || observed.report(*target).is_some();
            let pair: (Uuid, Uuid) = (observer.uuid.min(*target), observer.uuid.max(*target));
            // A daemon that has just started is not tried again at once. A firewall that rejects does so both ways.
            let is_mutual = observed.report(*target).is_some_and(|its| its.unreached.contains_key(&observer.uuid));
            if !is_reached || *trouble == Trouble::Refused && !is_mutual || !told.insert(pair) {
                continue;
            }
            findings.push(match trouble {
                Trouble::Refused | Trouble::Silent | Trouble::Other { .. } => {
                    cut_between(&observer.hostname, &member.hostname, &[&observed.name_of(observed.local)])
                }
                Trouble::UnknownName | Trouble::OtherNode | Trouble::Stranger => {
                    misled(&observer.hostname, &member.hostname, trouble)
                }
            });
        }
    }
    findings
}

fn no_quorum(observed: &Observation<'_>, away: &[&Member]) -> Finding {
    let names: Vec<&str> = away.iter().map(|member| &*member.hostname).collect();
    let missing = if names.is_empty() { String::new() } else { format!(": {} do not answer", listed(&names)) };
    Finding {
        effect: Some("Bricks that run serve on; volumes cannot be created, started or changed".to_owned()),
        remedies: vec![remedy(&["mortar", "pool", "recover"], "only if the missing members are lost for good")],
        ..finding(
            &faults::POOL_QUORUM,
            observed.name_of(observed.local),
            format!("The pool has no majority of its members{missing}"),
        )
    }
}

fn logs(observed: &Observation<'_>) -> Vec<Finding> {
    let of = |(member, report): (&Member, &mortar_api::status::NodeReport)| {
        let (name, why) = (&*member.hostname, report.log_trouble.as_ref()?);
        Some(Finding {
            effect: Some("It has no vote in the pool until it can; its data is served".to_owned()),
            doing: Some("It tries again by itself".to_owned()),
            remedies: vec![remedy_on(name, &["df", "-h", "/var/lib/mortar"], "make room there")],
            ..finding(&faults::LOG_UNWRITABLE, name, format!("{name} cannot write the pool's log: {why}"))
        })
    };
    observed.reports().filter_map(of).collect()
}

fn clocks(observed: &Observation<'_>) -> Vec<Finding> {
    let ahead = |member: &Member| match member.uuid == observed.local {
        true => Some(0),
        false => observed.nodes.get(&member.uuid)?.clock_ahead_ms,
    };
    let clocks: Vec<(&Member, i64)> =
        observed.state.members.values().filter_map(|member| Some((member, ahead(member)?))).collect();
    // The median clock counts as right. With only two clocks, the local one does.
    let mut sorted: Vec<i64> = clocks.iter().map(|(_, ahead)| *ahead).collect();
    sorted.sort_unstable();
    let right = if sorted.len() < 3 { 0 } else { sorted[sorted.len() / 2] };
    let off = clocks.iter().filter(|(_, ahead)| (ahead - right).abs() > CLOCKS_APART_MS);
    off.map(|(member, ahead)| {
        let (name, by) = (&*member.hostname, ahead - right);
        let way = if by > 0 { "ahead" } else { "behind" };
        let compared = if sorted.len() < 3 { observed.name_of(observed.local) } else { "the other members".to_owned() };
        let seconds = by.unsigned_abs() as f64 / 1000.0;
        Finding {
            effect: Some("Times of files written on different hosts do not fit together".to_owned()),
            remedies: vec![remedy_on(name, &["timedatectl", "set-ntp", "true"], "follows a time server")],
            ..finding(&faults::CLOCK_SKEW, name, format!("The clock of {name} is {seconds:.1} s {way} of {compared}"))
        }
    })
    .collect()
}

fn versions(observed: &Observation<'_>) -> Vec<Finding> {
    let programs: Vec<(&str, &str)> =
        observed.reports().map(|(member, report)| (&*member.hostname, &*report.program)).collect();
    let silent =
        observed.state.members.values().filter(|member| {
            observed.nodes.get(&member.uuid).is_some_and(|seen| seen.connected && seen.report.is_none())
        });
    let older: Vec<&str> = silent.map(|member| &*member.hostname).collect();
    let newest = programs.iter().map(|(_, program)| *program).max_by_key(|program| number(program)).unwrap_or_default();
    let behind: Vec<&str> = programs
        .iter()
        .filter(|(_, program)| *program != newest)
        .map(|(name, _)| *name)
        .chain(older.iter().copied())
        .collect();
    if !behind.is_empty() {
        let verb = if behind.len() == 1 { "runs" } else { "run" };
        let remedies = behind.iter().map(|name| {
            let words = ["apt-get", "install", "--only-upgrade", "mortar-server"];
            remedy_on(name, &words, "then: mortar pool upgrade")
        });
        return vec![Finding {
            effect: Some("What is new in the newer version stays off".to_owned()),
            remedies: remedies.collect(),
            ..finding(
                &faults::VERSIONS_DIFFER,
                listed(&behind),
                format!("{} {verb} an older Mortar than {newest}, which others have", listed(&behind)),
            )
        }];
    }
    outdated(observed).into_iter().collect()
}

/// Whether the report is of a node whose upgrade has begun, and that of its pool has not ended.
pub fn is_upgrading(report: &mortar_api::status::NodeReport, own_program: &str) -> bool {
    !report.outdated.is_empty() || number(&report.program) > number(own_program)
}

/// Versions compare by their numbers.
fn number(version: &str) -> Vec<u64> {
    version.split(|letter: char| !letter.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
}

/// Processes that still run the program that was installed before.
fn outdated(observed: &Observation<'_>) -> Option<Finding> {
    let processes: Vec<String> = observed
        .reports()
        .flat_map(|(member, report)| {
            report.outdated.iter().map(move |one| format!("{} on {}", one.process, member.hostname))
        })
        .collect();
    let first = processes.first()?;
    let more = if processes.len() > 1 { format!(" and {} more", processes.len() - 1) } else { String::new() };
    let hosts: BTreeSet<&str> = observed
        .reports()
        .filter(|(_, report)| !report.outdated.is_empty())
        .map(|(member, _)| &*member.hostname)
        .collect();
    Some(Finding {
        effect: Some("They go on as they are; what was mended since is not mended in them".to_owned()),
        remedies: vec![remedy(&["mortar", "pool", "upgrade"], "starts them anew, one after the other")],
        ..finding(
            &faults::VERSIONS_DIFFER,
            listed(&hosts.into_iter().collect::<Vec<_>>()),
            format!("A newer Mortar was installed, and {first}{more} still run the old one"),
        )
    })
}

#[cfg(test)]
mod tests {
    use mortar_api::pool::Outdated;
    use mortar_api::status::{Severity, Trouble};

    use super::super::fixture::Pool;

    #[test]
    fn a_daemon_that_is_gone_and_a_host_that_is_gone_are_told_apart() {
        let pool = Pool::replica_3().guarded();
        assert_eq!(pool.clone().without(2, Trouble::Refused).found(), ["node-down gfs2"]);
        assert_eq!(pool.clone().without(2, Trouble::Silent).found(), ["node-silent gfs2"]);
        let unnoticed = pool.without(2, Trouble::Refused).reported(3);
        assert_eq!(unnoticed.found(), ["node-down gfs2"], "another member has not noticed yet");
    }

    #[test]
    fn a_node_that_is_away_names_the_volumes_that_suffer() {
        let told = |pool: Pool, trouble| {
            let found = pool.without(2, trouble).findings().pop().expect("is found");
            (found.severity, found.effect.unwrap_or_default())
        };
        let (copies, none) = (Pool::replica_3().guarded(), Pool::replica_3().guarded().distributed());
        let goes_on = "Volume imap0 goes on with the copies on other hosts";
        assert_eq!(told(copies.clone(), Trouble::Silent), (Severity::Warning, goes_on.to_owned()));
        assert_eq!(told(none.clone(), Trouble::Silent).1, "Volume imap0 has files that cannot be used");
        let (severity, effect) = told(copies, Trouble::Refused);
        assert!(
            severity == Severity::Warning && effect.starts_with("Nobody sees whether its bricks still run"),
            "{effect}"
        );
        let (severity, effect) = told(none, Trouble::Refused);
        assert!(severity == Severity::Error && effect.ends_with("has files that cannot be used"), "{effect}");
    }

    #[test]
    fn one_of_two_that_is_away_takes_the_quorum_with_it_in_one_finding() {
        let pool = Pool::replica_2().option("auth.allow", "10.0.0.*").option("cluster.quorum-type", "auto");
        let pool = pool.without(2, Trouble::Silent).without_quorum();
        assert_eq!(pool.found(), ["node-silent gfs2"]);
        assert!(pool.findings()[0].effect.as_ref().is_some_and(|effect| effect.contains("configuration")));
    }

    #[test]
    fn a_lost_majority_is_an_error_of_its_own() {
        let pool = Pool::replica_3().guarded().without(2, Trouble::Refused).without(3, Trouble::Refused);
        assert_eq!(pool.without_quorum().found(), ["node-down gfs2", "node-down gfs3", "pool-quorum gfs1"]);
    }

    #[test]
    fn a_cut_between_members_is_not_taken_for_a_dead_host() {
        let pool = Pool::replica_3().guarded();
        let here = pool.clone().without(2, Trouble::Silent).reported(3);
        assert_eq!(here.found(), ["network-cut gfs1 gfs2"]);
        let elsewhere = pool.clone().not_reaching(2, 3, Trouble::Silent).not_reaching(3, 2, Trouble::Silent);
        assert_eq!(elsewhere.found(), ["network-cut gfs2 gfs3"]);
        let restarted = pool.clone().not_reaching(2, 3, Trouble::Refused);
        assert_eq!(restarted.found(), [""; 0]);
        assert_eq!(restarted.not_reaching(3, 2, Trouble::Refused).found(), ["network-cut gfs2 gfs3"]);
        let own = pool.without(2, Trouble::Silent).without(3, Trouble::Silent);
        assert_eq!(own.found()[0], "network-cut gfs1");
    }

    #[test]
    fn names_and_certificates_that_changed_are_named() {
        let pool = Pool::replica_3().guarded();
        for (trouble, found) in [
            (Trouble::UnknownName, "address-changed gfs2"),
            (Trouble::OtherNode, "address-changed gfs2"),
            (Trouble::Stranger, "certificate-changed gfs2"),
        ] {
            assert_eq!(pool.clone().without(2, trouble).found(), [found]);
        }
        assert_eq!(pool.not_reaching(3, 2, Trouble::UnknownName).found(), ["address-changed gfs2"]);
    }

    #[test]
    fn the_clock_that_differs_from_most_is_the_wrong_one() {
        let pool = Pool::replica_3().guarded();
        assert_eq!(pool.clone().clock_ahead(2, 900).found(), Vec::<String>::new());
        assert_eq!(pool.clone().clock_ahead(2, -5000).found(), ["clock-skew gfs2"]);
        let own = pool.clock_ahead(2, 5000).clock_ahead(3, 5001);
        assert_eq!(own.found(), ["clock-skew gfs1"]);
        assert!(own.findings()[0].what.contains("5.0 s behind"), "{:?}", own.findings());
    }

    #[test]
    fn older_programs_are_named_by_their_hosts() {
        let program = |program: &'static str| {
            move |report: &mut mortar_api::status::NodeReport| program.clone_into(&mut report.program)
        };
        let pool = Pool::replica_3().guarded();
        assert_eq!(pool.clone().told(2, program("0.0.9")).found(), ["versions-differ gfs2"]);
        assert_eq!(pool.clone().told(2, program("0.10.0")).found(), ["versions-differ gfs1 and gfs3"]);
        let outdated = |report: &mut mortar_api::status::NodeReport| {
            report.outdated.push(Outdated { process: "heald".to_owned(), volume: None });
        };
        assert_eq!(pool.told(3, outdated).found(), ["versions-differ gfs3"]);
    }

    #[test]
    fn a_member_that_cannot_write_the_log_is_named() {
        let full = |report: &mut mortar_api::status::NodeReport| report.log_trouble = Some("no space left".to_owned());
        assert_eq!(Pool::replica_3().guarded().told(3, full).found(), ["log-unwritable gfs3"]);
    }

    #[test]
    fn a_pair_without_a_witness_may_lack_what_the_absent_host_has() {
        let says_so = |pool: Pool| {
            let findings = pool.without(2, Trouble::Silent).findings();
            findings
                .iter()
                .any(|finding| finding.effect.as_ref().is_some_and(|effect| effect.contains("not yet healed")))
        };
        assert!(says_so(Pool::replica_2()) && !says_so(Pool::replica_2().guarded()));
    }
}
