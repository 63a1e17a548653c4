//! Bricks that GlusterFS 10.3 wrote as a 2x2 volume, both from a stored fixture and during the test: every file is
//! found with one lookup per name.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_distribute::{Distribute, Options};
use mortar_replicate::{self as replicate, Replicate};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;
use mortar_types::fop::{Lookup, Opendir, Read, Readdirp};
use mortar_types::{Context, Fd, FopKind, Fops, Gfid, LkOwner, Outcome, Reply, Request, UpcallSink};
use parking_lot::Mutex;

use crate::bricks::Brick;

use crate::can_run;

/// Records the requests to a replica set.
struct Counted {
    inner: Arc<dyn Fops>,
    log: Mutex<Vec<FopKind>>,
}

#[async_trait]
impl Fops for Counted {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.log.lock().push(request.kind());
        self.inner.call(ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.inner.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.inner.is_up()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}

fn open(root: &Path, at: usize) -> Brick {
    let mut id = [0; 16];
    rustix::fs::lgetxattr(root, "trusted.glusterfs.volume-id", &mut id[..]).unwrap();
    Brick::open(root, at, Gfid(id))
}

struct Mounted {
    bricks: Vec<Brick>,
    sets: Vec<Arc<Counted>>,
    top: Arc<dyn Fops>,
}

fn mount(dir: &Path) -> Option<Mounted> {
    let programs = [Need::Program("getfattr", "attr"), Need::Program("tar", "tar")];
    if !can_run() || !needs::met("GlusterFS's bricks", &programs) {
        return None;
    }
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let brick_fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../brick/tests/fixtures");
    let mut bricks = Vec::new();
    for at in 0..4 {
        let root = dir.join(format!("brick{at}"));
        let tar = fixtures.join(format!("d-distrep-2x2-brick{at}.tar.gz"));
        let status = Command::new("sh").arg(brick_fixtures.join("extract.sh")).arg(tar).arg(&root).status().unwrap();
        assert!(status.success());
        bricks.push(open(&root, at));
    }
    Some(serve(bricks, "dr"))
}

/// Serves four bricks as the 2x2 volume `name`.
fn serve(bricks: Vec<Brick>, name: &str) -> Mounted {
    let mut sets = Vec::new();
    for set in 0..2 {
        let ids: Vec<String> = (0..2).map(|at| format!("{name}-client-{}", 2 * set + at)).collect();
        let children = (0..2).map(|at| bricks[2 * set + at].connect(&ids[at]) as Arc<dyn Fops>).collect::<Vec<_>>();
        let options = replicate::Options::new(format!("{name}-replicate-{set}"), ids);
        sets.push(Arc::new(Counted { inner: Replicate::new(options, children), log: Mutex::default() }));
    }
    let subvolumes = sets.iter().map(|set| Arc::clone(set) as Arc<dyn Fops>).collect();
    let top = Distribute::new(format!("{name}-dht"), subvolumes, Options::default());
    Mounted { bricks, sets, top }
}

impl Mounted {
    fn take_logs(&self) -> Vec<FopKind> {
        self.sets.iter().flat_map(|set| std::mem::take(&mut *set.log.lock())).collect()
    }

    fn is_link(&self, path: &str) -> bool {
        self.bricks.iter().any(|brick| brick.is_link_file(path))
    }

    async fn lookup(&self, parent: Gfid, name: &str) -> Outcome<mortar_types::fop::LookupReply> {
        let name = Bytes::from(name.to_owned());
        self.top.fop(&Context::default(), Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None }).await
    }

    async fn list(&self, gfid: Gfid) -> Vec<String> {
        let ctx = Context { lk_owner: LkOwner::from_u64(1), ..Context::default() };
        let fd = self.top.fop(&ctx, Opendir { gfid, xdata: None }).await.unwrap().fd;
        let (mut offset, mut names) = (0, Vec::new());
        loop {
            let page = self.top.fop(&ctx, Readdirp { gfid, fd, offset, size: 900, xdata: None }).await.unwrap();
            for entry in &page.entries {
                offset = entry.entry.offset;
                let name = String::from_utf8(entry.entry.name.to_vec()).unwrap();
                if !matches!(&name[..], "." | "..") {
                    names.push(name);
                }
            }
            if page.eof || page.entries.is_empty() {
                names.sort();
                return names;
            }
        }
    }
}

/// Real GlusterFS with a 2x2 volume `live` and files, then stopped; every name as `kind links size path`, parents first.
fn laid_out(lab: &Lab) -> String {
    const FILL: &str = "cd /mnt && for d in $(seq 6); do mkdir -p user/$d; for f in $(seq 20); do echo $d $f > user/$d/$f; done; done
        for f in $(seq 20); do mv user/1/$f user/2/moved-$f; done; for f in 1 2 3; do ln user/3/$f user/4/linked-$f; done
        mv user/5 user/five; find user -printf '%y %n %s %p\\n'";
    let gfs1 = lab.host("gfs1");
    let hosts = ["gfs1", "gfs2", "gfs3", "gfs4"];
    for name in hosts {
        lab.host(name).ok("glusterd").unwrap();
        let is_ready = || lab.host(name).ok("gluster pool list").is_ok();
        assert!(wait::until(Duration::from_secs(20), is_ready), "glusterd does not come up");
    }
    for name in &hosts[1..] {
        gfs1.ok(&format!("gluster peer probe {name}")).unwrap();
    }
    let joined = || {
        hosts.iter().all(|name| {
            let text = lab.host(name).ok("gluster peer status").unwrap_or_default();
            text.matches("Peer in Cluster (Connected)").count() == 3
        })
    };
    assert!(wait::until(Duration::from_secs(30), joined), "the hosts do not join");
    // glusterd answers before its handshakes are finished.
    std::thread::sleep(Duration::from_secs(2));
    let bricks = hosts.map(|name| format!("{name}:/srv/gfs/live")).join(" ");
    gfs1.ok(&format!("gluster --mode=script volume create live replica 2 {bricks}")).unwrap();
    gfs1.ok("gluster volume start live").unwrap();
    let kolab = lab.host("kolab");
    let mounted = || kolab.ok("mount -t glusterfs gfs1:/live /mnt").is_ok();
    assert!(wait::until(Duration::from_secs(20), mounted), "the volume cannot be mounted");
    // The mount succeeds as soon as one brick is connected. Wait for the others.
    std::thread::sleep(Duration::from_secs(4));
    let names = kolab.ok(FILL).unwrap();
    kolab.ok("umount /mnt").unwrap();
    gfs1.ok("gluster --mode=script volume stop live").unwrap();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_that_glusterfs_has_just_laid_out_takes_one_lookup_per_name() {
    let needed = [&needs::LAB[..], &[Need::Program("/usr/sbin/glusterd", "glusterfs-server")]].concat();
    if !needs::met("a_volume_that_glusterfs_has_just_laid_out", &needed) {
        return;
    }
    let lab = Lab::start(&mortar_testkit::lab::Options::howto(4, None)).unwrap();
    let names = laid_out(&lab);
    let root = |at: usize| {
        let pid = lab.host(&format!("gfs{}", at + 1)).holder_pid();
        PathBuf::from(format!("/proc/{pid}/root/srv/gfs/live"))
    };
    let volume = serve((0..4).map(|at| open(&root(at), at)).collect(), "live");
    let mut gfids = std::collections::HashMap::from([(String::new(), Gfid::ROOT)]);
    let (mut plain, mut linked) = (0, 0);
    // The second time is the steady state.
    for round in 0..2 {
        for line in names.lines() {
            let [kind, links, size, path] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            let parent = gfids[parent];
            volume.take_logs();
            let stat = volume.lookup(parent, name).await.unwrap_or_else(|error| panic!("{path}: {error}")).stat;
            let sent = volume.take_logs();
            gfids.insert(path.to_owned(), stat.gfid);
            if kind == "d" {
                assert!(round == 0 || sent == [FopKind::Lookup; 2], "{path}: {sent:?}");
                continue;
            }
            assert_eq!((stat.nlink.to_string(), stat.size.to_string()), (links.to_owned(), size.to_owned()), "{path}");
            let is_link = volume.is_link(path);
            // A link file costs one more lookup, on the subvolume that it points to.
            assert_eq!(sent, vec![FopKind::Lookup; 1 + usize::from(is_link)], "{path}");
            if is_link { linked += 1 } else { plain += 1 }
        }
    }
    println!("{plain} lookups of files in place, {linked} by way of a link file");
    assert!(plain > 150 && linked > 10, "{plain} {linked}");
}

#[tokio::test]
async fn everything_is_found_with_one_lookup_per_name() {
    let dir = tempfile::tempdir().unwrap();
    let Some(volume) = mount(dir.path()) else { return };
    let text = include_str!("../fixtures/d-distrep-2x2.manifest.tsv");
    let mut gfids = std::collections::HashMap::from([(".".to_owned(), Gfid::ROOT)]);
    let mut listings: std::collections::BTreeMap<String, Vec<String>> = std::collections::BTreeMap::new();
    let (mut plain, mut linked) = (0, 0);
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<&str> = line.split('\t').collect();
        let [kind, mode, uid, gid, nlink, size, _mtime, content, _xattrs, path] = fields[..] else { panic!("{line}") };
        if path == "." {
            continue;
        }
        let (parent_path, name) = path.rsplit_once('/').unwrap_or((".", path));
        listings.entry(parent_path.to_owned()).or_default().push(name.to_owned());
        let parent = gfids[parent_path];
        volume.take_logs();
        let stat = volume.lookup(parent, name).await.unwrap_or_else(|error| panic!("{path}: {error}")).stat;
        let sent = volume.take_logs();
        let found = format!("{:o} {} {}", stat.mode & 0o7777, stat.uid, stat.gid);
        assert_eq!(found, format!("{mode} {uid} {gid}"), "{path}");
        gfids.insert(path.to_owned(), stat.gfid);
        if kind == "d" {
            continue;
        }
        assert_eq!((stat.nlink.to_string(), stat.size.to_string()), (nlink.to_owned(), size.to_owned()), "{path}");
        if volume.is_link(path) {
            linked += 1;
            assert_eq!(sent, [FopKind::Lookup, FopKind::Lookup], "{path}: the link file, then the file");
        } else {
            plain += 1;
            assert_eq!(sent, [FopKind::Lookup], "{path}");
        }
        if kind == "f" {
            let read = Read { gfid: stat.gfid, fd: Fd::ANONYMOUS, offset: 0, size: 1 << 16, flags: 0, xdata: None };
            let data = volume.top.fop(&Context::default(), read).await.unwrap().data;
            assert_eq!(sha256(&data), content, "{path}");
        }
    }
    assert!(plain > 30 && linked > 3, "{plain} {linked}");
    for (path, mut names) in listings {
        names.sort();
        let mut listed = volume.list(gfids[&path]).await;
        listed.retain(|name| !name.starts_with(".glusterfs"));
        assert_eq!(listed, names, "{path}");
    }
}

fn sha256(data: &[u8]) -> String {
    use std::io::Write;
    let mut child = Command::new("sha256sum")
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(data).unwrap();
    let output = child.wait_with_output().unwrap();
    String::from_utf8_lossy(&output.stdout).split_whitespace().next().unwrap_or_default().to_owned()
}
