//! Pairs of replicas that have neither a quorum nor a witness, and so can end in split-brain.

use mortar_api::status::Finding;

use super::{Observation, faults, finding, remedy};
use crate::pool::{Volume, fence};

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    observed.started().filter_map(|volume| of_volume(observed, volume)).collect()
}

fn of_volume(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    if !fence::may_split(volume) {
        return None;
    }
    let name = &*volume.name;
    let decide = remedy(&["mortar", "volume", "set", name, fence::OPTION, fence::WITNESS], "has the pool decide");
    let mut remedies = vec![decide];
    if observed.state.members.len() < fence::MEMBERS_MIN {
        let third = "first: a third member, which needs no brick; the host that mounts the volume can be it";
        remedies.insert(0, remedy(&["mortar", "peer", "probe", "HOST"], third));
    }
    Some(Finding {
        volume: Some(name.to_owned()),
        effect: Some(
            "If both servers fail within moments, or lose each other, files may end in split-brain".to_owned(),
        ),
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
    fn who_has_a_quorum_needs_no_witness() {
        for quorum in ["witness", "auto", "fixed"] {
            let pool = Pool::replica_2().option("auth.allow", "10.0.0.*").option("cluster.quorum-type", quorum);
            assert_eq!(pool.found(), Vec::<String>::new(), "{quorum}");
        }
        assert_eq!(Pool::replica_3().guarded().found(), Vec::<String>::new());
    }
}
