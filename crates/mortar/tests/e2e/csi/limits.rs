//! The controller keeps a limit on the folder of each claim.

use anyhow::Result;
use mortar_testkit::lab::Lab;

use super::requests::{DELETE, EXPAND, MIB, PUBLISH, STAGE, create, created, delete, expand, publish, stage};
use super::site::{self, Container, KUBELET, comes_true};
use crate::{cluster, quota};

pub(super) fn are_kept() -> Result<()> {
    let lab = cluster::lab(1)?;
    site::with_logs(&lab, all_parts(&lab))
}

fn all_parts(lab: &Lab) -> Result<()> {
    let (server, kubelet) = (lab.host("gfs1"), lab.host("kolab"));
    let lists = |rows| {
        comes_true(
            server,
            &format!("test \"$(gluster volume quota one list | awk '/^\\// {{print $1, $2}}' | xargs)\" = '{rows}'"),
        )
    };
    site::plain_volume(lab, "one")?;
    let mut controller = Container::controller(lab, "kolab", "one")?;
    created(&controller.socket, &create("old", 5 * MIB, &[]))?;
    server.ok("gluster volume quota one enable")?;
    controller.restart()?;
    lists("/csi/volumes/old 5.0MB")?;

    let (_keeper, node) = (Container::keeper(lab, "kolab")?, Container::node(lab, "kolab")?);
    let id = created(&controller.socket, &create("new", 10 * MIB, &[]))?.volume_id;
    kubelet.ok(&format!("mkdir {KUBELET}/s"))?;
    node.socket.ok(STAGE, &stage(&id, "s"))?;
    node.socket.ok(PUBLISH, &publish(&id, "s", "p"))?;
    let (write, df) = ("(head -c 15M /dev/zero > p/file)", "df -m --output=size,used p | tail -n 1 | xargs");
    quota::says(kubelet, &format!("cd {KUBELET} && ! {write}"), "Disk quota exceeded")?;
    quota::says(kubelet, &format!("cd {KUBELET} && {df}"), "10 10")?;
    controller.socket.ok(EXPAND, &expand(&id, 20 * MIB))?;
    quota::says(kubelet, &format!("cd {KUBELET} && {write} && {df}"), "20 15")?;
    controller.socket.ok(DELETE, &delete("one/old"))?;
    lists("/csi/volumes/new 20.0MB")?;

    // A host whose root has no rights on the volume sets no limit.
    server.ok("gluster volume set one server.root-squash on")?;
    quota::says(
        kubelet,
        "! timeout 20 glusterfs -N -l /dev/stdout -s gfs1 --volfile-id claims/one/new/1 /mnt",
        "not permitted",
    )?;
    lists("/csi/volumes/new 20.0MB")
}
