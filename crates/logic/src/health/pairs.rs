//! Pairs of replicas for which nobody decides: without a witness they can end in split-brain, and with a witness that
//! has lost its third member they stop.

use mortar_api::status::Finding;

use super::{Observation, faults, finding, remedy};
use crate::pool::{Volume, fence};

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    observed.started().filter_map(|volume| of_volume(observed, volume)).collect()
}

fn of_volume(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    let lacks_member = observed.state.members.len() < fence::MEMBERS_MIN;
    let name = &*volume.name;
    let third = "first: a third member, which needs no brick; the host that mounts the volume can be it";
    let mut remedies = Vec::from_iter(lacks_member.then(|| remedy(&["mortar", "peer", "probe", "HOST"], third)));
    let effect = if fence::may_split(volume) {
        remedies.push(remedy(&["mortar", "volume", "set", name, fence::OPTION, fence::WITNESS], "has the pool decide"));
        "If both servers fail within moments, or lose each other, files may end in split-brain"
    } else if fence::is_used(volume) && lacks_member {
        "The pool is its witness, but two members have no majority without one of them. If a server fails, the volume stops"
    } else {
        return None;
    };
    Some(Finding {
        volume: Some(name.to_owned()),
        effect: Some(effect.to_owned()),
        remedies,
        ..finding(
            &faults::NO_WITNESS,
            name,
            format!("Nobody decides which of the two copies of volume {name} is right"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Pool;

    #[test]
    fn a_pair_without_a_witness_is_told_how_to_get_one() {
        let pool = Pool::replica_2().option("auth.allow", "10.0.0.*");
        assert_eq!(pool.found(), ["no-witness imap0"]);
        let remedies = &pool.findings()[0].remedies;
        let commands: Vec<&str> = remedies.iter().map(|remedy| &*remedy.command).collect();
        assert_eq!(commands, ["mortar peer probe HOST", "mortar volume set imap0 cluster.quorum-type witness"]);
    }

    #[test]
    fn a_witness_that_has_lost_its_third_member_needs_another() {
        let pool = Pool::replica_2().option("auth.allow", "10.0.0.*").option("cluster.quorum-type", "witness");
        assert_eq!(pool.found(), ["no-witness imap0"]);
        let commands: Vec<String> = pool.findings()[0].remedies.iter().map(|remedy| remedy.command.clone()).collect();
        assert_eq!(commands, ["mortar peer probe HOST"]);
    }

    #[test]
    fn who_has_a_quorum_needs_no_witness() {
        assert_eq!(Pool::replica_2().guarded().found(), Vec::<String>::new());
        for quorum in ["auto", "fixed"] {
            let pool = Pool::replica_2().option("auth.allow", "10.0.0.*").option("cluster.quorum-type", quorum);
            assert_eq!(pool.found(), Vec::<String>::new(), "{quorum}");
        }
        assert_eq!(Pool::replica_3().guarded().found(), Vec::<String>::new());
    }
}
