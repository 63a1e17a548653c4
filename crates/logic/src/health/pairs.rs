//! Pairs of replicas that do not survive a failure. Without a witness they can end in split-brain. They stop if the
//! witness has lost its third member, or if the brick that is left is fenced.

use mortar_api::status::{Finding, Severity};

use super::{Observation, Standing, at, faults, finding, remedy};
use crate::pool::{Volume, fence};

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    observed.started().filter_map(|volume| no_witness(observed, volume)).collect()
}

/// The fences that are not `explained` by a finding about a disk or a heal.
pub(super) fn fences(observed: &Observation<'_>, explained: &[Finding]) -> Vec<Finding> {
    let is_explained = |volume: &Volume| {
        let mut causes = explained.iter().filter(|finding| finding.severity > Severity::Note);
        causes.any(|finding| finding.volume.as_ref().is_none_or(|name| *name == volume.name))
    };
    observed.started().filter(|volume| !is_explained(volume)).flat_map(|volume| fenced(observed, volume)).collect()
}

/// While a brick of the pair is away, the finding about that brick says more.
fn fenced(observed: &Observation<'_>, volume: &Volume) -> Vec<Finding> {
    let ids: Vec<&str> = fence::fenced(observed.state, volume).collect();
    let serves = |brick| observed.standing(volume, brick) == Standing::Serves;
    let serving = volume.bricks.chunks(2).filter(|pair| pair.iter().all(serves)).flatten();
    let name = &*volume.name;
    let told = |brick: String| Finding {
        volume: Some(name.to_owned()),
        effect: Some("If the other brick of its pair stops, applications wait until that one is back".to_owned()),
        remedies: vec![remedy(&["mortar", "volume", "heal", name, "info"], "shows what is left to heal")],
        ..finding(&faults::BRICK_FENCED, &brick, format!("Brick {brick} of volume {name} is fenced until it is healed"))
    };
    serving.filter(|brick| ids.contains(&&*brick.brick_id)).map(|brick| told(at(brick).to_string())).collect()
}

fn no_witness(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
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
    fn a_brick_that_is_back_is_named_until_its_fence_is_lifted() {
        assert_eq!(Pool::replica_2().guarded().fenced(2).found(), ["brick-fenced gfs2:/srv/gfs/brick"]);
        let split = Pool::replica_2().guarded().fenced(2).told(1, |report| report.heals[0].heal.split_brain = 1);
        assert_eq!(split.found(), ["split-brain imap0"], "the cause alone");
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
