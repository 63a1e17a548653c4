//! Which volfile a GETSPEC key means.

use std::path::Path;

use mortar_logic::pool::snapshot::Snapshot;
use mortar_logic::pool::{PoolConfig, Volume};
use mortar_logic::snapshot::catalog;
use mortar_types::Errno;

use crate::volgen::{self, Surroundings, Trust, brick_volfile_id};

/// GlusterFS's limit of a volume name (`GD_VOLUME_NAME_MAX`).
const KEY_BYTES_MAX: usize = 4096;

/// The volfile text of a key such as `imap0`, `/imap0`, `shd/imap0`, `imap0.gfs1.srv-gfs-brick`. Volfiles of bricks,
/// healers and rebalances hold the volume's login, so only trusted callers get them.
///
/// # Errors
/// `ENOENT` for an unknown key, `EINVAL` for an empty or overlong key, `EPERM` if the caller is not trusted.
pub(crate) fn volfile(state: &PoolConfig, key: &str, trust: Trust, data_dir: &Path) -> Result<String, Errno> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(Errno::EINVAL);
    }
    let named = |name: &str| state.volumes.get(name).ok_or(Errno::ENOENT);
    let for_trusted = |text: Option<String>| match trust {
        Trust::Trusted => text.ok_or(Errno::ENOENT),
        Trust::Untrusted => Err(Errno::EPERM),
    };
    let path = key.strip_prefix('/').unwrap_or(key);
    if let Some((service, name)) = path.split_once('/') {
        return match service {
            "snaps" => {
                let (volume, snapshot) = active_snapshot(state, name).ok_or(Errno::ENOENT)?;
                Ok(volgen::snapshot(volume, snapshot, trust))
            }
            catalog::SERVICE => Ok(volgen::snaps::catalog(named(name)?).ok_or(Errno::ENOENT)?.to_string()),
            "view" | "brick" => {
                let (name, id, snapshot) = match name.split('/').collect::<Vec<_>>()[..] {
                    [name, id] if service == "brick" => (name, id, None),
                    [name, id, number] if service == "view" => (name, id, Some(number.parse().or(Err(Errno::ENOENT))?)),
                    _ => return Err(Errno::ENOENT),
                };
                let volume = named(name)?;
                let index = volume.bricks.iter().position(|brick| brick.brick_id == id);
                for_trusted(index.map(|index| volgen::one_brick(volume, index, snapshot)))
            }
            "shd" => for_trusted(volgen::self_heal_daemon(named(name)?)),
            "rebalance" => for_trusted(volgen::rebalance(named(name)?)),
            _ => Err(Errno::ENOENT),
        };
    }
    if let Some(volume) = mounted(state, path) {
        return Ok(volgen::client(volume, trust));
    }
    let (volume, index) = brick_of(state, path).ok_or(Errno::ENOENT)?;
    let around = Surroundings { data_dir, shared_brick_count: shared_brick_count(volume, index) };
    for_trusted(volgen::brick(volume, index, around))
}

/// The volume whose client volfile has this key; `None` for other keys.
pub(crate) fn mounted<'a>(state: &'a PoolConfig, key: &str) -> Option<&'a Volume> {
    let name = key.strip_prefix('/').unwrap_or(key);
    // `VOL.tcp` means `VOL`, unless a volume has that very name. `VOL.rdma` is not supported.
    state.volumes.get(name).or_else(|| state.volumes.get(name.strip_suffix(".tcp")?))
}

/// The volume that a client's key is about: a mount's, a snapshot's, a healer's, a rebalance's or a request to the witness.
pub(crate) fn concerned<'a>(state: &'a PoolConfig, key: &str) -> Option<&'a Volume> {
    let path = key.strip_prefix('/').unwrap_or(key);
    match path.strip_prefix("snaps/") {
        Some(names) => active_snapshot(state, names).map(|(volume, _)| volume),
        None => path.split('/').nth(1).map_or_else(|| mounted(state, key), |name| state.volumes.get(name)),
    }
}

/// `names`: `SNAPSHOT/VOLUME`.
fn active_snapshot<'a>(state: &'a PoolConfig, names: &str) -> Option<(&'a Volume, &'a Snapshot)> {
    let (name, of) = names.split_once('/')?;
    state.snapshot(name).ok().filter(|(volume, snapshot)| volume.name == of && snapshot.is_active)
}

fn brick_of<'a>(state: &'a PoolConfig, id: &str) -> Option<(&'a Volume, usize)> {
    state.volumes.values().find_map(|volume| {
        let is_it = |brick: &mortar_logic::pool::Brick| brick_volfile_id(&volume.name, &brick.host, &brick.path) == id;
        volume.bricks.iter().position(is_it).map(|index| (volume, index))
    })
}

/// How many bricks of the volume that this node owns are on the file system of this one.
pub(crate) fn shared_brick_count(volume: &Volume, index: usize) -> u32 {
    use std::os::unix::fs::MetadataExt as _;
    let device = |path: &str| std::fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let Some(brick) = volume.bricks.get(index) else { return 0 };
    let Some(own) = device(&brick.path) else { return 1 };
    let sharing = volume.bricks.iter().filter(|other| other.node == brick.node && device(&other.path) == Some(own));
    u32::try_from(sharing.count()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use mortar_logic::pool::{Command, Member, NewBrick, NewVolume, PoolConfig, VolumeLayout, apply};
    use mortar_types::Errno;
    use uuid::Uuid;

    use super::volfile;
    use crate::volgen::Trust;

    fn state() -> PoolConfig {
        let mut state = PoolConfig::default();
        let mut bricks = Vec::new();
        for number in 1..=2 {
            let uuid = Uuid::from_u128(number);
            let hostname = format!("gfs{number}");
            bricks.push(NewBrick { host: hostname.clone(), node: Some(uuid), path: "/srv/gfs/brick".to_owned() });
            let member = Member { uuid, hostname, other_names: Vec::new(), peer_port: 1, port: 2 };
            apply(&mut state, Command::AddMember { member }).expect("adds");
        }
        let new = NewVolume {
            name: "imap0".to_owned(),
            id: Uuid::from_u128(3),
            layout: VolumeLayout::Replicate { replica: 2, arbiter: 0 },
            bricks,
            force: false,
            username: Uuid::from_u128(4),
            password: Uuid::from_u128(5),
            created_ms: 0,
        };
        apply(&mut state, Command::CreateVolume(new)).expect("creates");
        state
    }

    #[test]
    fn keys_name_volfiles() {
        let get = |key: &str, trust| volfile(&state(), key, trust, Path::new("/d"));
        let client = get("imap0", Trust::Untrusted).expect("is there");
        assert!(!client.contains("option password"));
        assert_eq!(get("/imap0", Trust::Untrusted), Ok(client.clone()));
        assert_eq!(get("imap0.tcp", Trust::Untrusted), Ok(client));
        assert!(get("/imap0", Trust::Trusted).expect("is there").contains("option password"));
        assert!(get("shd/imap0", Trust::Trusted).expect("is there").contains("iam-self-heal-daemon"));
        let brick = get("imap0.gfs1.srv-gfs-brick", Trust::Trusted).expect("is there");
        assert!(brick.contains("type protocol/server"));
    }

    #[test]
    fn strangers_get_no_volfile_that_holds_the_login() {
        let mut state = state();
        let volume = state.volumes.get_mut("imap0").expect("is there");
        // A second set, so that there is something to rebalance.
        volume.bricks.extend(volume.bricks.clone());
        for key in
            ["shd/imap0", "/shd/imap0", "rebalance/imap0", "imap0.gfs1.srv-gfs-brick", "/imap0.gfs2.srv-gfs-brick"]
        {
            let get = |trust| volfile(&state, key, trust, Path::new("/d"));
            assert!(get(Trust::Trusted).expect("is there").contains("password"), "{key}");
            assert_eq!(get(Trust::Untrusted), Err(Errno::EPERM), "{key}");
        }
    }

    #[test]
    fn unknown_keys_are_errors() {
        let get = |key: &str| volfile(&state(), key, Trust::Trusted, Path::new("/d"));
        for key in ["nosuch", "shd/nosuch", "x/imap0", "imap0.gfs3.srv-gfs-brick", "rebalance/imap0"] {
            assert_eq!(get(key), Err(Errno::ENOENT), "{key}");
        }
        assert_eq!(get(""), Err(Errno::EINVAL));
    }
}
