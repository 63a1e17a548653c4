//! What clients and healers ask of the pool as a witness (`cluster.quorum-type witness`), in the form of volfile keys, so that
//! port 24007 needs no further program:
//!
//! * `witness/VOL`: the fenced bricks, a line each;
//! * `witness/VOL/fence/BRICK`: the caller works without the brick from now on. For hosts that may use the volume.
//!   The consent says when the other brick's fence was lifted, for the caller's POSIX locks (ADR 28);
//! * `witness/VOL/lift/BRICK/N` and then `witness/VOL/lifted/BRICK/N`: the brick has been healed. Only processes of this
//!   machine are believed.
//!
//! EPERM: not from this machine. EROFS: the other brick of the pair is fenced. ENOTCONN: the pool has no quorum.

use std::time::{Duration, Instant};

use mortar_api::ErrorKind;
use mortar_logic::pool::{Command, Member, fence};
use mortar_rpc::server::Peer;
use mortar_types::{Errno, keys};

use super::address_rules;
use crate::members::node::Node;
use crate::members::raft::View;
use crate::members::resolve;
use crate::volgen::Trust;

/// The service in a GETSPEC key.
pub(crate) const SERVICE: &str = "witness/";

/// Answers a witness request; `words` is the key after [`SERVICE`]. The reply is never empty, because an empty text is
/// no volfile.
pub(crate) async fn answer(node: &Node, words: &str, trust: Trust, from: &Peer) -> Result<String, Errno> {
    if trust != Trust::Trusted && !may_use(node, words, from).await {
        return Err(Errno::EPERM);
    }
    let Some(command) = command(words, trust)? else {
        let view = node.view();
        let volume = view.state.volumes.get(words).ok_or(Errno::ENOENT)?;
        return Ok(fence::fenced(&view.state, volume).map(|brick| format!("{brick}\n")).collect::<String>() + "\n");
    };
    match node.agree(command.clone()).await {
        Ok(_) => {
            let by = if let Peer::Tcp { remote, .. } = from {
                remote.ip().to_canonical().to_string()
            } else {
                from.to_string()
            };
            tracing::info!(request = words, by, "agreed as a witness");
            let ago = other_lifted_ago(&node.view(), &command);
            let lifted = ago.map(|ago| format!("{} {}\n", keys::OTHER_LIFTED, ago.as_millis()));
            Ok(format!("agreed\n{}", lifted.unwrap_or_default()))
        }
        Err(error) => {
            tracing::info!(%error, "refused as a witness");
            Err(match error.kind {
                ErrorKind::Conflict => Errno::EROFS,
                ErrorKind::NotFound => Errno::ENOENT,
                ErrorKind::Invalid => Errno::EINVAL,
                _ => Errno::ENOTCONN,
            })
        }
    }
}

/// After the pool has agreed to a fence: how long ago the fence of the pair's other brick was lifted.
fn other_lifted_ago(view: &View, agreed: &Command) -> Option<Duration> {
    let Command::Fence { volume, brick } = agreed else { return None };
    let volume = view.state.volumes.get(volume)?;
    let at = volume.bricks.iter().position(|known| known.brick_id == *brick)?;
    let other = &volume.bricks.get(at ^ 1)?.brick_id;
    if fence::fenced(&view.state, volume).any(|fenced| fenced == other) {
        // This node is behind the leader.
        return Some(Duration::ZERO);
    }
    view.lifted_at.get(other).map(Instant::elapsed)
}

/// Whether the bricks would admit the caller. A fence from any other host could only do harm.
pub(super) async fn may_use(node: &Node, words: &str, from: &Peer) -> bool {
    let Peer::Tcp { remote, .. } = from else { return false };
    let view = node.view();
    let Some(volume) = words.split('/').next().and_then(|name| view.state.volumes.get(name)) else { return true };
    // It is not known here which subdirectory the caller has mounted.
    let by_directory = volume.option("auth.allow").is_some_and(|value| value.starts_with('/'));
    if by_directory || address_rules::admit_to_root(volume, remote.ip()).await {
        return true;
    }
    // Mounts on the pool's own nodes are let in by the volume's login.
    is_member(node, from).await
}

/// Whether the caller has the address of a member.
pub(super) async fn is_member(node: &Node, from: &Peer) -> bool {
    let Peer::Tcp { remote, .. } = from else { return false };
    let view = node.view();
    for name in view.state.members.values().flat_map(Member::names) {
        if resolve::addresses(name).await.contains(&remote.ip().to_canonical()) {
            return true;
        }
    }
    false
}

/// What the pool is to agree on; `None`: `words` are a volume's name, whose fences are asked for.
fn command(words: &str, trust: Trust) -> Result<Option<Command>, Errno> {
    let words: Vec<&str> = words.split('/').collect();
    Ok(Some(match words[..] {
        [_] => return Ok(None),
        [volume, "fence", brick] => Command::Fence { volume: volume.to_owned(), brick: brick.to_owned() },
        [_, "lift" | "lifted", _, _] if trust != Trust::Trusted => return Err(Errno::EPERM),
        [volume, step @ ("lift" | "lifted"), brick, number] => Command::LiftFence {
            volume: volume.to_owned(),
            brick: brick.to_owned(),
            number: number.parse().map_err(|_| Errno::EINVAL)?,
            done: step == "lifted",
        },
        _ => return Err(Errno::EINVAL),
    }))
}

#[cfg(test)]
mod tests {
    use mortar_logic::pool::{NewBrick, NewVolume, VolumeLayout};
    use uuid::Uuid;

    use super::*;
    use crate::fixture;

    #[test]
    fn only_processes_of_this_machine_lift_a_fence() {
        for step in ["lift", "lifted"] {
            let words = format!("v/{step}/v-client-0/7");
            assert_eq!(command(&words, Trust::Untrusted).err(), Some(Errno::EPERM));
            assert!(matches!(command(&words, Trust::Trusted), Ok(Some(Command::LiftFence { number: 7, .. }))));
        }
        assert!(matches!(command("v/fence/v-client-0", Trust::Untrusted), Ok(Some(Command::Fence { .. }))));
        assert!(matches!(command("v", Trust::Untrusted), Ok(None)));
        assert_eq!(command("v/lift/v-client-0/x", Trust::Trusted).err(), Some(Errno::EINVAL));
    }

    #[tokio::test]
    async fn a_fence_is_written_to_the_log_once_and_its_lifting_is_remembered() {
        let (_dir, mortard) = fixture::mortard().await;
        let node = &mortard.node;
        let brick = |number| NewBrick {
            host: format!("gfs{number}"),
            node: Some(Uuid::from_u128(number)),
            path: "/b".to_owned(),
        };
        let volume = NewVolume {
            name: "v".to_owned(),
            id: Uuid::from_u128(7),
            layout: VolumeLayout::Replicate { replica: 2, arbiter: 0 },
            bricks: vec![brick(1), brick(2)],
            force: false,
            username: Uuid::nil(),
            password: Uuid::nil(),
            created_ms: 0,
        };
        let options = vec![(fence::OPTION.to_owned(), fence::WITNESS.to_owned())];
        for command in [
            Command::AddMember { member: fixture::member(1) },
            Command::AddMember { member: fixture::member(2) },
            Command::CreateVolume(volume),
            Command::SetOptions { volume: "v".to_owned(), options },
        ] {
            node.agree(command).await.expect("is agreed");
        }
        let from = Peer::Unix { uid: 0, pid: None };
        let ask = async |words| answer(node, words, Trust::Trusted, &from).await.map(drop);
        let first = node.view().applied_index;
        for _ in 0..100 {
            assert_eq!(ask("v/fence/v-client-0").await, Ok(()));
            assert_eq!(ask("v/fence/v-client-1").await, Err(Errno::EROFS));
            assert_eq!(ask("none/fence/v-client-0").await, Err(Errno::ENOENT));
        }
        assert_eq!(node.view().applied_index, first + 1);

        ask("v/lift/v-client-0/7").await.expect("begins");
        ask("v/fence/v-client-0").await.expect("is a change again");
        assert!(ask("v/lifted/v-client-0/7").await.is_err());

        let consent = async |words| answer(node, words, Trust::Trusted, &from).await.expect("is agreed");
        assert_eq!(consent("v/fence/v-client-0").await, "agreed\n");
        ask("v/lift/v-client-0/8").await.expect("begins");
        ask("v/lifted/v-client-0/8").await.expect("ends");
        assert!(consent("v/fence/v-client-1").await.starts_with("agreed\nother-lifted "));
    }
}
