//! The service `Node`, against the tables of the specification. What it has mounted is looked at from the host.

use anyhow::{Result, ensure};
use mortar_csi::grpc::Code;
use mortar_csi::spec::*;
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::wait;

use super::requests::*;
use super::site::{self, Container, KUBELET, PATIENCE, Socket, together};
use crate::cluster;

const A: &str = "one/a";
const B: &str = "one/b";

/// The kubelet's view of a node.
struct Kubelet<'a> {
    host: &'a Host,
    driver: Socket,
}

pub(super) fn conforms() -> Result<()> {
    let lab = cluster::lab(1)?;
    site::with_logs(&lab, all_parts(&lab))
}

fn all_parts(lab: &Lab) -> Result<()> {
    site::plain_volume(lab, "one")?;
    let mut controller = Container::controller(lab, "gfs1", "one")?;
    let mut keeper = Container::keeper(lab, "kolab")?;
    let mut node = Container::node(lab, "kolab")?;
    let kubelet = Kubelet { host: lab.host("kolab"), driver: node.socket.clone() };
    for name in ["a", "b"] {
        created(&controller.socket, &create(name, 10 * MIB, &[]))?;
    }
    kubelet.ok("mkdir sa sb && ln -s sb link")?;
    kubelet.is_told_who_it_is()?;
    kubelet.is_refused_wrong_requests()?;
    kubelet.calls_out_of_order()?;
    kubelet.stages_and_publishes()?;
    node.restart()?;
    kubelet.is_refused_what_does_not_fit()?;
    kubelet.has_one_writer_only()?;
    kubelet.reads_statistics(&controller.socket)?;
    kubelet.loses_the_keeper(&mut keeper)?;
    kubelet.mounts_an_existing_directory()?;
    kubelet.follows_a_new_brick(lab.host("gfs1"), &mut controller)?;
    kubelet.drains_the_node(&mut keeper)
}

impl Kubelet<'_> {
    fn ok(&self, line: &str) -> Result<String> {
        self.host.ok(&format!("cd {KUBELET} && {line}"))
    }

    /// The names in the kubelet's folder, once for each mount on them.
    fn mounts(&self) -> Result<String> {
        let names = self.ok(&format!("sed -n 's,^[^ ]* {KUBELET}/\\([^ ]*\\) .*,\\1,p' /proc/self/mounts | sort"))?;
        Ok(names.trim_end().replace('\n', " "))
    }

    fn four_at_once(&self, method: &str, request: &impl prost::Message) -> Result<()> {
        together(4, |_| self.driver.insist::<Empty>(method, request))
            .into_iter()
            .try_for_each(|answer| answer.map(drop))
    }

    fn is_ready(&self) -> Result<Option<bool>> {
        Ok(self.driver.call::<ProbeResponse>("Identity/Probe", &Empty {})?.ready)
    }

    fn is_abnormal(&self, name: &str) -> Result<Option<bool>> {
        let stats: NodeGetVolumeStatsResponse = self.driver.call(STATS, &at(A, name))?;
        Ok(stats.volume_condition.map(|condition| condition.abnormal))
    }

    fn is_told_who_it_is(&self) -> Result<()> {
        let info: NodeGetInfoResponse = self.driver.call("Node/NodeGetInfo", &Empty {})?;
        assert_eq!(info, NodeGetInfoResponse { node_id: "kolab".into(), accessible_topology: Some(on_host("kolab")) });
        assert_eq!((capabilities(&self.driver, "Node")?, self.is_ready()?), (vec![1, 2, 4, 5], Some(true)));
        self.driver.refuses("Node/NodeExpandVolume", &at(A, "sa"), Code::Unimplemented)?;
        self.driver.refuses(CREATE, &create("c", MIB, &[]), Code::Unimplemented)
    }

    fn is_refused_wrong_requests(&self) -> Result<()> {
        let staged_at = |path: &str| NodeStageVolumeRequest { staging_target_path: path.into(), ..stage(A, "sa") };
        let staged_as = |volume_capability| NodeStageVolumeRequest { volume_capability, ..stage(A, "sa") };
        let stages = [
            (stage("", "sa"), Code::InvalidArgument),
            (staged_at(""), Code::InvalidArgument),
            (staged_at("sa"), Code::InvalidArgument),
            (stage(A, "sb/../sa"), Code::InvalidArgument),
            (staged_as(None), Code::InvalidArgument),
            (staged_as(Some(block())), Code::FailedPrecondition),
            (staged_as(Some(capability(5, &["subdir-mount=/"]))), Code::FailedPrecondition),
            (stage(A, "none"), Code::FailedPrecondition),
            (stage(A, "link"), Code::FailedPrecondition),
            (stage("one/..", "sa"), Code::NotFound),
            (stage("one/none", "sa"), Code::NotFound),
            (stage("none/a", "sa"), Code::NotFound),
        ];
        stages.iter().try_for_each(|(request, code)| self.driver.refuses(STAGE, request, *code))?;
        let good = || publish(A, "sa", "p1");
        let publications = [
            (publish("", "sa", "p1"), Code::InvalidArgument),
            (publish(A, "sa", "sa/in"), Code::InvalidArgument),
            (NodePublishVolumeRequest { target_path: String::new(), ..good() }, Code::InvalidArgument),
            (NodePublishVolumeRequest { volume_capability: None, ..good() }, Code::InvalidArgument),
            (NodePublishVolumeRequest { staging_target_path: String::new(), ..good() }, Code::FailedPrecondition),
            (publish("nonsense", "sa", "p1"), Code::NotFound),
        ];
        publications.iter().try_for_each(|(request, code)| self.driver.refuses(PUBLISH, request, *code))?;
        for method in [UNSTAGE, UNPUBLISH, STATS] {
            self.driver.refuses(method, &at("", "sa"), Code::InvalidArgument)?;
            self.driver.refuses(method, &VolumeAtPath { path: String::new(), ..at(A, "sa") }, Code::InvalidArgument)?;
        }
        Ok(())
    }

    fn calls_out_of_order(&self) -> Result<()> {
        self.driver.refuses(PUBLISH, &publish(A, "sa", "p1"), Code::FailedPrecondition)?;
        self.driver.refuses(STATS, &at(A, "sa"), Code::NotFound)?;
        self.driver.ok(UNPUBLISH, &at(A, "none/p1"))?;
        self.driver.ok(UNSTAGE, &at(A, "sa"))?;
        assert_eq!((self.mounts()?, self.ok("ls; ls /run/csi/node/notes")?), (String::new(), "link\nsa\nsb\n".into()));
        Ok(())
    }

    fn stages_and_publishes(&self) -> Result<()> {
        self.four_at_once(STAGE, &stage(A, "sa"))?;
        self.four_at_once(PUBLISH, &publish(A, "sa", "p1"))?;
        self.four_at_once(PUBLISH, &NodePublishVolumeRequest { readonly: true, ..publish(A, "sa", "p2") })?;
        assert_eq!(self.mounts()?, "p1 p2 sa");
        self.ok("setpriv --reuid 1000 --regid 1000 --clear-groups sh -c 'mkdir p1/d && echo hello >p1/d/file'")?;
        assert_eq!(self.ok("cat p2/d/file")?, "hello\n");
        self.ok("LC_ALL=C touch p2/new 2>&1 | grep 'Read-only file system'").map(drop)
    }

    fn is_refused_what_does_not_fit(&self) -> Result<()> {
        let other_options = Some(capability(5, &["noexec"]));
        let restage = NodeStageVolumeRequest { volume_capability: other_options, ..stage(A, "sa") };
        self.driver.refuses(STAGE, &restage, Code::AlreadyExists)?;
        self.driver.refuses(STAGE, &stage(B, "sa"), Code::AlreadyExists)?;
        self.driver.refuses(PUBLISH, &publish(A, "sa", "p2"), Code::AlreadyExists)?;
        self.driver.refuses(PUBLISH, &publish(B, "sa", "p3"), Code::FailedPrecondition)?;
        self.driver.refuses(PUBLISH, &publish(A, "sa", "link"), Code::FailedPrecondition)?;
        self.driver.refuses(UNSTAGE, &at(A, "sa"), Code::FailedPrecondition)?;
        self.driver.refuses(STATS, &at(B, "p1"), Code::NotFound)?;
        for (method, id, name) in [(UNSTAGE, B, "sa"), (UNPUBLISH, B, "p1"), (UNSTAGE, A, "p1"), (UNPUBLISH, A, "sa")] {
            self.driver.ok(method, &at(id, name))?;
        }
        assert_eq!(self.mounts()?, "p1 p2 sa");
        Ok(())
    }

    fn has_one_writer_only(&self) -> Result<()> {
        let alone = || Some(capability(AccessMode::SINGLE_NODE_SINGLE_WRITER, &["noexec"]));
        self.driver.ok(STAGE, &NodeStageVolumeRequest { volume_capability: alone(), ..stage(B, "sb") })?;
        let to =
            |number| NodePublishVolumeRequest { volume_capability: alone(), ..publish(B, "sb", &format!("w{number}")) };
        let codes = together(2, |number| site::code(&self.driver.insist::<Empty>(PUBLISH, &to(number))));
        let winner = usize::from(codes[0].is_some());
        assert_eq!((codes[winner], codes[1 - winner]), (None, Some(Code::FailedPrecondition)));
        self.driver.ok(UNPUBLISH, &at(B, &format!("w{winner}")))?;
        self.driver.ok(PUBLISH, &to(2))?;
        self.ok(&format!("grep '{KUBELET}/w2 .*noexec' /proc/self/mounts && test -z \"$(ls -A w2)\""))?;
        self.driver.ok(UNPUBLISH, &at(B, "w2"))?;
        self.driver.ok(UNSTAGE, &at(B, "sb"))
    }

    fn reads_statistics(&self, controller: &Socket) -> Result<()> {
        self.ok("head -c 3M /dev/urandom >p1/d/large")?;
        controller.ok(EXPAND, &expand(A, 20 * MIB))?;
        let mut last = Ok(NodeGetVolumeStatsResponse::default());
        let counted = wait::until(PATIENCE, || {
            last = self.driver.call(STATS, &at(A, "p1"));
            matches!(last.as_ref().map(|stats| &stats.usage[..]), Ok([bytes, inodes])
                if (bytes.unit, bytes.total, bytes.used / MIB, bytes.used + bytes.available) == (1, 20 * MIB, 3, 20 * MIB)
                    && (inodes.unit, inodes.used) == (2, 3))
        });
        ensure!(counted, "{last:?}");
        assert_eq!(self.is_abnormal("sa")?, Some(false));
        Ok(())
    }

    fn loses_the_keeper(&self, keeper: &mut Container<'_>) -> Result<()> {
        keeper.kill()?;
        site::comes_true(self.host, &format!("! stat -f {KUBELET}/p1"))?;
        assert_eq!((self.is_ready()?, self.is_abnormal("p1")?), (Some(false), Some(true)));
        self.driver.refuses(PUBLISH, &publish(A, "sa", "p3"), Code::Unavailable)?;
        self.driver.ok(UNPUBLISH, &at(A, "p2"))?;
        keeper.start_again()?;
        // The first thing to answer at the pod's path is the new mount, and not the bare directory.
        let first = self
            .ok("timeout 120 perl -e '1 until @s = stat q(p1); print $s[0] == (stat q(.))[0] ? q(bare) : q(mount)'")?;
        let mounts_beneath = self.ok("(uname -r; echo 6.5) | sort -V | head -1")? == "6.5\n";
        ensure!(first == "mount" || !mounts_beneath, "a container could have got the bare directory");
        site::comes_true(self.host, &format!("grep hello {KUBELET}/p1/d/file"))?;
        self.driver.ok(PUBLISH, &publish(A, "sa", "p3"))?;
        assert_eq!((self.is_abnormal("p1")?, self.is_abnormal("p3")?), (Some(false), Some(false)));
        self.driver.ok(PUBLISH, &publish(A, "sa", "p1"))?;
        assert_eq!((self.ok("cat p1/d/file p3/d/file")?, self.mounts()?), ("hello\nhello\n".into(), "p1 p3 sa".into()));
        Ok(())
    }

    fn mounts_an_existing_directory(&self) -> Result<()> {
        let id = "one:/csi/volumes/a/d";
        self.driver.ok(STAGE, &stage(id, "sb"))?;
        assert_eq!(self.ok("cat sb/file")?, "hello\n");
        self.driver.ok(UNSTAGE, &at(id, "sb"))
    }

    /// The controller looks after new bricks once a minute, and at its start.
    fn follows_a_new_brick(&self, server: &Host, controller: &mut Container<'_>) -> Result<()> {
        server.ok("gluster volume add-brick one gfs1:/srv/gfs/more")?;
        controller.restart()?;
        site::comes_true(server, "cd /srv/gfs/more/csi/volumes && test -d a -a -d b")?;
        self.driver.ok(STAGE, &stage(B, "sb"))?;
        self.driver.ok(UNSTAGE, &at(B, "sb"))?;
        let spreads = "(cd $(mktemp -d -p p1) && touch $(seq 40))";
        let is_used = || server.ok("find /srv/gfs/more/csi/volumes/a -type f | grep .").is_ok();
        ensure!(wait::until(PATIENCE, || self.ok(spreads).is_ok() && is_used()), "the pod does not use the new brick");
        Ok(())
    }

    fn drains_the_node(&self, keeper: &mut Container<'_>) -> Result<()> {
        keeper.terminate();
        site::comes_true(self.host, "grep 'the keeper ends with its last mount' /var/log/mortar/csi.log")?;
        self.driver.refuses(STAGE, &stage(B, "sb"), Code::Unavailable)?;
        self.ok("echo still >p1/d/file && sync p1/d/file")?;
        for name in ["p1", "p3"] {
            self.four_at_once(UNPUBLISH, &at(A, name))?;
        }
        self.four_at_once(UNSTAGE, &at(A, "sa"))?;
        assert_eq!((self.mounts()?, self.ok("ls; ls /run/csi/node/notes")?), (String::new(), "link\nsa\nsb\n".into()));
        keeper.ends_well()
    }
}
