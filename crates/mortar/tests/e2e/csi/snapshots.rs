//! Snapshots and clones of claims.

use anyhow::{Context as _, Result};
use mortar_csi::grpc::Code;
use mortar_csi::spec::*;
use mortar_testkit::lab::Lab;

use super::requests::{CREATE, DELETE, MIB, create, created, delete};
use super::site::{self, Container};
use crate::cluster;

const TAKE: &str = "Controller/CreateSnapshot";

pub(super) fn are_copied() -> Result<()> {
    let lab = cluster::lab(1)?;
    site::with_logs(&lab, all_parts(&lab))
}

fn all_parts(lab: &Lab) -> Result<()> {
    let server = lab.host("gfs1");
    site::plain_volume(lab, "one")?;
    site::plain_volume(lab, "two")?;
    let controller = Container::controller(lab, "kolab", "one,two")?;
    let socket = &controller.socket;
    for name in ["a", "b"] {
        created(socket, &create(name, 5 * MIB, &[]))?;
    }
    server.ok("for v in one two; do mkdir -p /mnt/$v && mount -t glusterfs gfs1:/$v /mnt/$v; done")?;
    server.ok("cd /mnt/one/csi/volumes/a && mkdir d && echo old >d/f && ln d/f g")?;
    let of = |id: &str| CreateSnapshotRequest { source_volume_id: id.into(), name: "s".into(), ..Default::default() };
    socket.refuses(TAKE, &of("one/none"), Code::NotFound)?;
    let taken: SnapshotEntry = socket.call(TAKE, &of("one/a"))?;
    server.ok("echo new >/mnt/one/csi/volumes/a/d/f")?;
    assert_eq!(socket.call::<SnapshotEntry>(TAKE, &of("one/a"))?, taken);
    socket.refuses(TAKE, &of("one/b"), Code::AlreadyExists)?;

    let id = SourceId { id: taken.snapshot.clone().context("a snapshot")?.snapshot_id };
    let from_snapshot = ContentSource { snapshot: Some(id.clone()), volume: None };
    let from_claim = ContentSource { snapshot: None, volume: Some(SourceId { id: "one/a".into() }) };
    let copy = |name, bytes, source: &ContentSource| CreateVolumeRequest {
        volume_content_source: Some(source.clone()),
        ..create(name, bytes, &[("volume", "two")])
    };
    socket.refuses(CREATE, &copy("small", MIB, &from_claim), Code::OutOfRange)?;
    assert_eq!(created(socket, &copy("clone", 5 * MIB, &from_claim))?.content_source, Some(from_claim.clone()));
    socket.ok(DELETE, &delete("one/a"))?;
    created(socket, &copy("restored", 5 * MIB, &from_snapshot))?;
    socket.refuses(CREATE, &copy("restored", 5 * MIB, &from_claim), Code::AlreadyExists)?;
    let read = "cd /mnt/two/csi/volumes && echo $(cat clone/g restored/g; stat -c '%h %a' restored/d/f restored)";
    assert_eq!(server.ok(read)?, "new old 2 644 3 777\n");

    let list = || socket.call::<ListSnapshotsResponse>("Controller/ListSnapshots", &ListSnapshotsRequest::default());
    assert_eq!(list()?.entries, [taken]);
    (0..2).try_for_each(|_| socket.ok("Controller/DeleteSnapshot", &id))?;
    socket.refuses(CREATE, &copy("late", 5 * MIB, &from_snapshot), Code::NotFound)?;
    assert_eq!(server.ok("gluster snapshot list")?, "No snapshots present\n");
    Ok(())
}
