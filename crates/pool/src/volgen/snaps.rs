//! What `features.uss` adds to the volfile of a mount, and the catalog of the snapshots that it shows.

use mortar_logic::pool::{Brick, Volume};
use mortar_logic::snapshot::SNAPD_SUFFIX;
use mortar_logic::snapshot::catalog::Catalog;
use mortar_logic::values::is_on;
use mortar_wire::volfile::{Volfile, VolfileVolume};

/// The name that stands for `.snaps`; `None` unless the volume shows its snapshots.
fn directory(volume: &Volume) -> Option<&str> {
    let name = volume.option("features.snapshot-directory").filter(|name| name.starts_with('.'));
    volume.option("features.uss").is_some_and(is_on).then(|| name.unwrap_or(".snaps"))
}

/// `None` unless the volume shows its snapshots.
pub(crate) fn catalog(volume: &Volume) -> Option<Catalog> {
    let active = volume.snapshots.kept.iter().filter(|snapshot| snapshot.is_active);
    let snapshots = active.map(|snapshot| (snapshot.number, snapshot.name.clone())).collect();
    Some(Catalog { bricks: volume.roster_version, directory: directory(volume)?.to_owned(), snapshots })
}

/// Puts `features/snapview-client` below the top of a mount's volfile. `snapd`: the brick that serves `.snaps` to a client of
/// GlusterFS. Mortar's mounts connect to the snapshots themselves. `None` if the volfile cannot hold that.
pub(crate) fn add(text: String, volume: &Volume, snapd: Option<&Brick>) -> Option<String> {
    let Some(directory) = directory(volume) else { return Some(text) };
    let mut volfile = Volfile::parse(&text).ok()?;
    let mut top = volfile.volumes.pop()?;
    let shows = volume.option("features.show-snapshot-directory").unwrap_or("off");
    let options = [("snapshot-directory", directory), ("show-snapshot-directory", shows)];
    let mut snaps = VolfileVolume {
        name: format!("{}-snapview-client", volume.name),
        kind: "features/snapview-client".to_owned(),
        options: options.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        subvolumes: top.subvolumes,
    };
    if let Some(brick) = snapd {
        let mut client = volfile.volume(&brick.brick_id)?.clone();
        client.name = format!("{}-snapd-client", volume.name);
        let path = client.options.iter_mut().filter(|(key, _)| key == "remote-subvolume");
        path.for_each(|(_, path)| path.push_str(SNAPD_SUFFIX));
        snaps.subvolumes.push(client.name.clone());
        volfile.volumes.push(client);
    }
    top.subvolumes = vec![snaps.name.clone()];
    volfile.volumes.extend([snaps, top]);
    volfile.print().ok()
}
