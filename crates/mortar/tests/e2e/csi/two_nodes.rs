//! A pod on each of two nodes appends numbered lines to one file, which it opens once and keeps open.

use anyhow::{Result, ensure};
use mortar_csi::spec::TopologyRequirement;
use mortar_testkit::lab::{Host, Lab};

use super::requests::*;
use super::site::{self, Container, KUBELET, comes_true};
use crate::cluster;

const NODES: [&str; 2] = ["gfs2", "kolab"];
const ID: &str = "imap0/shared";

/// As a container does, the pod keeps its own copy of the mount, which nothing from outside can repair.
const POD: &str = r#"exec unshare --mount --propagation private bash -ec '
    exec 3>>/run/kubelet/pod/log
    count=0
    until [ -e /run/stop ]; do
        echo "$HOSTNAME $((count + 1))" >&3
        count=$((count + 1))
        sleep 0.02
    done
    exec 3>&-
    echo $count >/run/written'"#;

pub(super) fn write_together() -> Result<()> {
    let lab = cluster::imap0()?;
    site::with_logs(&lab, story(&lab))
}

fn story(lab: &Lab) -> Result<()> {
    let mut controller = Container::controller(lab, "gfs1", "imap0")?;
    let mut near = create("near", MIB, &[("placement", "copies")]);
    near.accessibility_requirements = Some(TopologyRequirement { requisite: NODES.map(on_host).into() });
    assert_eq!(created(&controller.socket, &near)?.accessible_topology, ["gfs1", "gfs2"].map(on_host));
    assert_eq!(created(&controller.socket, &create("shared", 10 * MIB, &[]))?.volume_id, ID);

    let (mut drivers, mut pods) = (Vec::new(), Vec::new());
    for name in NODES {
        Container::keeper(lab, name)?;
        let driver = Container::node(lab, name)?;
        lab.host(name).ok(&format!("mkdir {KUBELET}/stage"))?;
        driver.socket.ok(STAGE, &stage(ID, "stage"))?;
        driver.socket.ok(PUBLISH, &publish(ID, "stage", "pod"))?;
        drivers.push(driver);
        pods.push(lab.host(name).spawn(POD)?);
    }
    each_sees_the_other_write(lab)?;
    drivers.iter_mut().chain([&mut controller]).try_for_each(Container::kill)?;
    each_sees_the_other_write(lab)?;
    drivers.iter_mut().chain([&mut controller]).try_for_each(Container::start_again)?;
    for driver in &drivers {
        driver.socket.ok(STAGE, &stage(ID, "stage"))?;
        driver.socket.ok(PUBLISH, &publish(ID, "stage", "pod"))?;
        driver.socket.ok(PUBLISH, &publish(ID, "stage", "later"))?;
    }
    each_sees_the_other_write(lab)?;

    for (name, pod) in NODES.iter().zip(&mut pods) {
        comes_true(lab.host(name), "touch /run/stop && test -s /run/written")?;
        ensure!(pod.wait()?.success(), "the pod on {name} has failed");
    }
    for reader in NODES {
        no_line_is_lost(lab, &lab.host(reader).ok(&format!("cat {KUBELET}/later/log"))?)?;
    }
    for (name, driver) in NODES.iter().zip(&drivers) {
        driver.socket.ok(UNPUBLISH, &at(ID, "pod"))?;
        driver.socket.ok(UNPUBLISH, &at(ID, "later"))?;
        driver.socket.ok(UNSTAGE, &at(ID, "stage"))?;
        comes_true(lab.host(name), &format!("! grep {KUBELET}/ /proc/self/mounts"))?;
    }
    controller.socket.ok(DELETE, &delete(ID))?;
    let is_gone = "cd /srv/gfs/brick/csi && test -z \"$(ls trash)\" -a \"$(ls volumes)\" = near";
    ["gfs1", "gfs2"].iter().try_for_each(|server| comes_true(lab.host(server), is_gone))
}

fn each_sees_the_other_write(lab: &Lab) -> Result<()> {
    let sees = |reader: &Host, writer: &str| {
        let count = format!("$(grep -sc '^{writer} ' {KUBELET}/pod/log)");
        let goal = reader.ok(&format!("echo $(({count} + 10))"))?;
        comes_true(reader, &format!("test {count} -ge {goal}"))
    };
    sees(lab.host(NODES[0]), NODES[1])?;
    sees(lab.host(NODES[1]), NODES[0])
}

fn no_line_is_lost(lab: &Lab, log: &str) -> Result<()> {
    let mut total = 0;
    for name in NODES {
        let written: usize = lab.host(name).ok("cat /run/written")?.trim().parse()?;
        let expected = (1..=written).map(|number| format!("{name} {number}"));
        ensure!(log.lines().filter(|line| line.starts_with(name)).eq(expected), "{name} wrote {written} lines:\n{log}");
        total += written;
    }
    ensure!(log.lines().count() == total, "the file has lines that nobody wrote:\n{log}");
    Ok(())
}
