//! The classical split-brain recipe: a write while one brick is away, another while the other one is, then both are back.
//!
//! Two replicas without a quorum get a split-brain, and every way to resolve it works. Three replicas, two and an
//! arbiter, or two with the pool as witness never get one. The expected output is GlusterFS's, on which the ignored
//! tests run the same recipe.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, SPOOL, System, Systems};

const PATIENCE: Duration = Duration::from_secs(60);

/// One volume of some replicas, with a client that can be cut off from each.
struct Recipe {
    lab: Lab,
    systems: Systems,
    servers: Vec<String>,
}

impl Recipe {
    fn new(systems: Systems, servers: usize, kind: &str) -> Result<Self> {
        let options = Options::howto(servers, Some(cluster::binary()));
        let is_server = |host: &str| host.starts_with("gfs");
        let of = |host: &str| if is_server(host) { systems.servers } else { systems.client };
        let lab = cluster::lab_of(options, of)?;
        let servers: Vec<String> = (1..=servers).map(|number| format!("gfs{number}")).collect();
        let gfs1 = lab.host("gfs1");
        for host in &servers[1..] {
            gfs1.ok(&format!("gluster peer probe {host}"))?;
        }
        if systems.servers == System::Glusterfs {
            // Real glusterd answers before its handshakes have finished.
            std::thread::sleep(Duration::from_secs(3));
        }
        // With `replica 2`, a third host is a member of the pool without a brick.
        let replicas = if kind == "replica 2" { 2 } else { servers.len() };
        let bricks: Vec<String> = servers[..replicas].iter().map(|host| format!("{host}:/srv/gfs/brick")).collect();
        gfs1.ok(&format!("gluster --mode=script volume create imap0 {kind} {}", bricks.join(" ")))?;
        // Turn heal off and shorten the timeout, so that no heal or blocked write gets in the way of the split-brain.
        for option in ["cluster.self-heal-daemon off", "network.ping-timeout 5"] {
            gfs1.ok(&format!("gluster volume set imap0 {option}"))?;
        }
        gfs1.ok("gluster volume start imap0")?;
        let servers = servers[..replicas].to_vec();
        let recipe = Self { lab, systems, servers };
        recipe.mount()?;
        Ok(recipe)
    }

    fn gfs1(&self) -> &Host {
        self.lab.host("gfs1")
    }

    fn kolab(&self) -> &Host {
        self.lab.host("kolab")
    }

    /// Mounts, and waits until the client has all bricks that are up.
    fn mount(&self) -> Result<()> {
        let kolab = self.kolab();
        // The process of an earlier mount may still be ending, and would be counted among the clients.
        ensure!(wait::until(PATIENCE, || kolab.processes().is_empty()), "kolab still runs {:?}", kolab.processes());
        let mounted = wait::until(PATIENCE, || {
            self.servers.iter().any(|host| kolab.ok(&format!("mount -t glusterfs {host}:/imap0 {SPOOL}")).is_ok())
        });
        ensure!(mounted, "cannot mount\n{}", cluster::logs(kolab));
        self.all_bricks_have_the_client()
    }

    fn all_bricks_have_the_client(&self) -> Result<()> {
        if self.systems != Systems::OURS {
            std::thread::sleep(Duration::from_secs(4));
            return Ok(());
        }
        let hosts = self.servers.iter().map(|name| self.lab.host(name));
        let up: Vec<&Host> = hosts.filter(|host| !host.processes().is_empty()).collect();
        let (asked, wanted, mut last) = (up.first().context("no server is up")?, up.len().to_string(), String::new());
        let connected = wait::until(PATIENCE, || {
            last = asked.ok("gluster volume status imap0 client-list").unwrap_or_else(|error| error.to_string());
            last.lines().any(|line| line.split_whitespace().eq(["fuse", &wanted]))
        });
        ensure!(connected, "{wanted} bricks are up, and the client has\n{last}");
        // The bricks list the client a moment before the client considers them connected.
        std::thread::sleep(Duration::from_millis(300));
        Ok(())
    }

    /// Takes one brick away.
    fn down(&self, host: &str) -> Result<()> {
        let host = self.lab.host(host);
        match self.systems.servers {
            // Kill the daemon too, or it would restart the brick.
            System::Mortar => host.kill_all(),
            System::Glusterfs => {
                host.kill("glusterfsd");
            }
        }
        Ok(())
    }

    fn up(&self, host: &str) -> Result<()> {
        let at = self.lab.host(host);
        match self.systems.servers {
            System::Mortar => cluster::start_daemon(at)?,
            System::Glusterfs => {
                at.ok("gluster volume start imap0 force")?;
            }
        }
        let online = wait::until(PATIENCE, || {
            at.ok("gluster volume status imap0").is_ok_and(|text| {
                let mut lines = text.lines().filter(|line| line.starts_with("Brick") && line.contains(host));
                lines.next().is_some_and(|line| line.contains(" Y "))
            })
        });
        ensure!(online, "{host}'s brick does not come up\n{}", cluster::logs(at));
        Ok(())
    }

    /// Makes both writes of the recipe, and returns whether the second was accepted. `common`, `first` and `second` are
    /// commands run in the mount.
    fn cook(&self, common: &str, first: &str, second: &str) -> Result<bool> {
        let kolab = self.kolab();
        let within = |line: &str| format!("cd {SPOOL} && {line}");
        kolab.ok(&within(common))?;
        kolab.ok(&format!("umount {SPOOL}"))?;
        self.down("gfs1")?;
        self.mount()?;
        kolab.ok(&within(first)).context("with gfs1 down")?;
        kolab.ok(&format!("umount {SPOOL}"))?;
        self.down("gfs2")?;
        self.up("gfs1")?;
        self.mount()?;
        let accepted = kolab.run(&within(second))?.status.success();
        kolab.ok(&format!("umount {SPOOL}"))?;
        self.up("gfs2")?;
        self.mount()?;
        Ok(accepted)
    }

    fn heal_line(&self, words: &str) -> Result<(String, Option<i32>)> {
        let output = self.gfs1().run(&format!("gluster --mode=script volume heal imap0 {words}"))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        Ok((without_gfids(&text), output.status.code()))
    }

    /// Runs a heal command that must print exactly `expected` and end with `code`.
    fn heal_says(&self, words: &str, expected: &str, code: i32) -> Result<()> {
        let (text, ended) = self.heal_line(words)?;
        ensure!(
            text == expected && ended == Some(code),
            "heal imap0 {words} ends with {ended:?} and says\n{text}instead of {code} and\n{expected}"
        );
        Ok(())
    }

    /// Checks that exactly these files are reported in split-brain, on both bricks. GlusterFS shows the path of an
    /// entry only if an earlier query has resolved it, and the gfid otherwise.
    fn tells_of(&self, paths: &[&str]) -> Result<()> {
        let entry = |line: &str| match self.systems.servers {
            System::Glusterfs if line.starts_with('/') || line.starts_with("<gfid:") => "an entry".to_owned(),
            _ => line.to_owned(),
        };
        // The order of an index is unspecified.
        let sorted = |text: &str| {
            let mut lines: Vec<String> = text.lines().map(entry).collect();
            lines.sort_unstable();
            lines
        };
        let ((text, code), expected) = (self.heal_line("info split-brain")?, told(paths));
        ensure!(
            sorted(&text) == sorted(&expected) && code == Some(0),
            "heal info split-brain ends with {code:?} and says\n{text}instead of\n{expected}"
        );
        Ok(())
    }

    /// Waits until `heal info` reports every brick as connected.
    fn all_connected(&self) -> Result<()> {
        let mut last = String::new();
        let all = wait::until(PATIENCE, || {
            last = self.heal_line("info").map(|(text, _)| text).unwrap_or_default();
            last.matches("Status: Connected").count() == self.servers.len()
        });
        ensure!(all, "not all bricks are connected:\n{last}");
        Ok(())
    }

    fn content(&self, host: &str, name: &str) -> String {
        let path = cluster::seen_from_outside(&self.lab, host, "/srv/gfs/brick").join(name);
        std::fs::read_to_string(path).unwrap_or_else(|error| error.to_string())
    }

    /// Checks that both bricks hold `content` in `name`, and that a client reads it.
    fn settled_to(&self, name: &str, content: &str) -> Result<()> {
        for host in ["gfs1", "gfs2"] {
            let found = self.content(host, name);
            ensure!(found == content, "{host}: {name} holds {found:?} instead of {content:?}");
        }
        let read = self.kolab().ok(&format!("cat {SPOOL}/{name}"))?;
        ensure!(read == content, "a client reads {read:?} of {name} instead of {content:?}");
        Ok(())
    }

    fn heals_to_nothing(&self) -> Result<()> {
        self.gfs1().ok("gluster --mode=script volume set imap0 cluster.self-heal-daemon on")?;
        let mut last = String::new();
        let healed = wait::until(Duration::from_secs(120), || {
            // Start the heal in every round: the command has no effect until the heal daemon is up.
            let _launched = self.gfs1().run("gluster volume heal imap0");
            last = self.heal_line("info").map(|(text, _)| text).unwrap_or_default();
            last.matches("Number of entries: 0").count() == self.servers.len()
        });
        ensure!(healed, "not healed:\n{last}\n{}", cluster::logs(self.gfs1()));
        Ok(())
    }
}

/// Replaces gfids, which differ from run to run, by `G`.
fn without_gfids(text: &str) -> String {
    let mut told = String::new();
    let mut rest = text;
    while let Some(at) = rest.find("gfid:") {
        let (before, gfid) = rest.split_at(at);
        told.push_str(before);
        told.push_str("gfid:G");
        rest = gfid.get("gfid:".len() + 36..).unwrap_or_default();
    }
    told + rest
}

/// The files of the recipe, one for each way to resolve a split-brain.
const FILES: [&str; 6] = ["bigger", "latest", "source", "policy", "all-a", "all-b"];

fn write_all(text: &str) -> String {
    FILES.map(|name| format!("printf '{text}' > {name}")).join(" && ")
}

/// The output of `heal info split-brain` for `paths`.
fn told(paths: &[&str]) -> String {
    let listed: String = paths.iter().map(|path| format!("{path}\n")).collect();
    let of = |host: &str| {
        let count = paths.len();
        format!("Brick {host}:/srv/gfs/brick\n{listed}Status: Connected\nNumber of entries in split-brain: {count}\n\n")
    };
    of("gfs1") + &of("gfs2")
}

fn two_replicas_split_and_every_way_out_leads_out(systems: Systems) -> Result<()> {
    let recipe = Recipe::new(systems, 2, "replica 2")?;
    recipe.gfs1().ok("gluster volume set imap0 cluster.quorum-type none")?;
    // Only the copies of "bigger" differ in length, so only that file can be resolved by size.
    let first = write_all("second brick") + " && printf longer >> bigger";
    let second = write_all("primal brick");
    let accepted = recipe.cook(&write_all("common text."), &first, &second)?;
    ensure!(accepted, "without a quorum the write to the brick that came back is accepted");
    recipe.all_connected()?;

    // The split-brain is detected.
    recipe.tells_of(&FILES.map(|name| format!("/{name}")).each_ref().map(String::as_str))?;
    let refused = recipe.kolab().run(&format!("cat {SPOOL}/latest"))?;
    let words = String::from_utf8_lossy(&refused.stderr);
    ensure!(words.contains("Input/output error"), "a reader of a split-brain is told {words:?}");
    if systems.servers == System::Mortar {
        explained(&recipe)?;
    }

    // Each command resolves one file.
    recipe.heal_says("split-brain bigger-file /bigger", "Healed /bigger.\n", 0)?;
    recipe.heal_says(
        "split-brain bigger-file /latest",
        "Healing /latest failed: No bigger file.\nVolume heal failed.\n",
        1,
    )?;
    match systems.servers {
        System::Mortar => recipe.heal_says("split-brain latest-mtime /latest", "Healed /latest.\n", 0)?,
        // GlusterFS's clients have made the times of the copies equal by then (`features.ctime`).
        System::Glusterfs => {
            let refused = "Healing /latest failed: No difference in mtime.\nVolume heal failed.\n";
            recipe.heal_says("split-brain latest-mtime /latest", refused, 1)?;
            recipe.heal_says("split-brain source-brick gfs1:/srv/gfs/brick /latest", "Healed /latest.\n", 0)?;
        }
    }
    recipe.heal_says("split-brain source-brick gfs2:/srv/gfs/brick /source", "Healed /source.\n", 0)?;
    recipe.heal_says(
        "split-brain source-brick gfs2:/srv/gfs/brick /source",
        "Healing /source failed: File not in split-brain.\nVolume heal failed.\n",
        1,
    )?;
    recipe.heal_says(
        "split-brain latest-mtime /nosuch",
        "Lookup failed on /nosuch:No such file or directory.\nVolume heal failed.\n",
        22,
    )?;
    recipe.settled_to("bigger", "second bricklonger")?;
    recipe.settled_to("latest", "primal brick")?;
    recipe.settled_to("source", "second brick")?;

    // Resolve the rest by naming a source brick: one file by its path, then all that remain.
    recipe.heal_says("split-brain source-brick gfs1:/srv/gfs/brick /all-b", "Healed /all-b.\n", 0)?;
    let (text, code) = recipe.heal_line("split-brain source-brick gfs1:/srv/gfs/brick")?;
    ensure!(code == Some(0) && text.contains("Healed gfid:G.\n"), "source-brick for all says\n{text}");
    ensure!(text.ends_with("Status: Connected\nNumber of healed entries: 2\n\n"), "source-brick for all says\n{text}");
    recipe.settled_to("policy", "primal brick")?;
    recipe.settled_to("all-a", "primal brick")?;
    recipe.heals_to_nothing()?;
    cluster::bricks_are_identical_but_parked(&recipe.lab)
}

/// Checks that `mortar volume heal info` explains what is wrong and what to type.
fn explained(recipe: &Recipe) -> Result<()> {
    let text = recipe.gfs1().ok("mortar volume heal imap0 info")?;
    let needed = [
        "every copy of the content misses a write that another copy has",
        "mortar volume heal imap0 split-brain latest-mtime /latest, or bigger-file /latest",
        "gfs1:/srv/gfs/brick, gfs2:/srv/gfs/brick",
    ];
    ensure!(needed.iter().all(|words| text.contains(words)), "mortar volume heal imap0 info says\n{text}");
    Ok(())
}

fn a_policy_settles(systems: Systems) -> Result<()> {
    let recipe = Recipe::new(systems, 2, "replica 2")?;
    let accepted = recipe.cook("printf common > f", "printf second > f", "printf 'primal, longer' > f")?;
    ensure!(accepted, "without a quorum the write to the brick that came back is accepted");
    recipe.all_connected()?;
    recipe.tells_of(&["/f"])?;
    recipe.gfs1().ok("gluster volume set imap0 cluster.favorite-child-policy size")?;
    recipe.heals_to_nothing()?;
    recipe.settled_to("f", "primal, longer")
}

/// When each write needs a majority, the recipe causes no split-brain: the second write is accepted if a brick with the
/// first write's data takes part, and refused otherwise. Everything heals, and what was acknowledged is there.
fn a_majority_never_splits(systems: Systems, kind: &str, second_is_accepted: bool) -> Result<()> {
    let recipe = Recipe::new(systems, 3, kind)?;
    let accepted = recipe.cook("printf common > f", "printf second > f", "printf third > f")?;
    ensure!(accepted == second_is_accepted, "{kind}: the write beside the brick that missed one: accepted {accepted}");
    recipe.all_connected()?;
    let (text, _) = recipe.heal_line("info split-brain")?;
    let replicas = recipe.servers.len();
    ensure!(text.matches("Number of entries in split-brain: 0").count() == replicas, "{kind}: split:\n{text}");
    recipe.heals_to_nothing()?;
    recipe.settled_to("f", if accepted { "third" } else { "second" })
}

macro_rules! recipes {
    ($($ours:ident, $theirs:ident: $run:expr;)*) => {$(
        #[test]
        fn $ours() {
            if needs::met(stringify!($ours), &needs::LAB) {
                let run: fn(Systems) -> Result<()> = $run;
                cluster::must(run(Systems::OURS));
            }
        }

        #[test]
        #[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
        fn $theirs() {
            if needs::met(stringify!($theirs), &cluster::with_glusterfs(&needs::LAB)) {
                let run: fn(Systems) -> Result<()> = $run;
                cluster::must(run(Systems::GLUSTERFS));
            }
        }
    )*};
}

recipes! {
    two_replicas_split_and_are_settled, glusterfs_splits_and_is_settled: two_replicas_split_and_every_way_out_leads_out;
    a_favorite_child_policy_settles, glusterfs_policy_settles: a_policy_settles;
    three_replicas_never_split, glusterfs_of_three_never_splits: |systems| a_majority_never_splits(systems, "replica 3", true);
    an_arbiter_prevents_the_split, glusterfs_arbiter_prevents_the_split:
        |systems| a_majority_never_splits(systems, "replica 3 arbiter 1", false);
}

/// A third member of the pool without a brick is the witness for two replicas by default: the replica that missed a
/// write is not served alone until it has been healed.
fn a_witness_decides() -> Result<()> {
    let recipe = Recipe::new(Systems::OURS, 3, "replica 2")?;
    let (kolab, within) = (recipe.kolab(), |line: &str| format!("cd {SPOOL} && {line}"));
    kolab.ok(&within("printf common > f"))?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    recipe.down("gfs1")?;
    recipe.mount()?;
    kolab.ok(&within("printf second > f")).context("with gfs1 down")?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    recipe.down("gfs2")?;
    recipe.up("gfs1")?;
    let refused = kolab.run(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL}"))?;
    ensure!(!refused.status.success(), "the replica that missed a write is served alone");
    recipe.up("gfs2")?;
    recipe.mount()?;
    recipe.heals_to_nothing()?;
    recipe.settled_to("f", "second")?;
    kolab.ok(&format!("umount {SPOOL}"))?;

    // After its heal, gfs1 can be used alone too.
    recipe.down("gfs2")?;
    recipe.mount()?;
    kolab.ok(&within("printf third > f")).context("with gfs2 down")?;
    recipe.up("gfs2")?;
    recipe.heals_to_nothing()?;
    recipe.settled_to("f", "third")
}

#[test]
fn two_replicas_with_a_witness_never_split() {
    if needs::met("two_replicas_with_a_witness_never_split", &needs::LAB) {
        cluster::must(a_witness_decides());
    }
}

/// GlusterFS's clients cannot ask the witness, so the pool decides for them. Their volfile lets them continue while
/// either brick is away, but never with only the brick that missed a write.
fn a_witness_decides_for_glusterfs() -> Result<()> {
    let recipe = Recipe::new(Systems::THEIR_CLIENT, 3, "replica 2")?;
    let (kolab, within) = (recipe.kolab(), |line: &str| format!("cd {SPOOL} && {line}"));
    for (away, text) in [("gfs2", "first"), ("gfs1", "second")] {
        recipe.down(away)?;
        let write = within(&format!("printf {text} > f && cat f"));
        let goes_on = wait::until(PATIENCE, || kolab.ok(&write).is_ok_and(|read| read == text));
        ensure!(goes_on, "the client stops without {away}\n{}", cluster::logs(kolab));
        recipe.up(away)?;
        recipe.heals_to_nothing()?;
        recipe.settled_to("f", text)?;
    }
    recipe.down("gfs1")?;
    ensure!(wait::until(PATIENCE, || kolab.ok(&within("printf third > f")).is_ok()), "stops without gfs1 at last");
    kolab.ok(&format!("umount {SPOOL}"))?;
    recipe.down("gfs2")?;
    recipe.up("gfs1")?;
    let read = kolab.ok(&format!("mount -t glusterfs gfs1:/imap0 {SPOOL} && cat {SPOOL}/f"));
    ensure!(read.is_err(), "the replica that missed a write is served alone: {read:?}");
    Ok(())
}

#[test]
fn glusterfs_clients_go_on_with_one_of_two_replicas() {
    if needs::met("glusterfs_clients_go_on_with_one_of_two_replicas", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(a_witness_decides_for_glusterfs());
    }
}

/// A server that loses its power or its link closes no connection, so the client's daemon must notice the silence.
fn a_silent_brick_is_noticed_for_glusterfs() -> Result<()> {
    let recipe = Recipe::new(Systems::THEIR_CLIENT, 3, "replica 2")?;
    let (kolab, gfs2) = (recipe.kolab(), recipe.lab.host("gfs2"));
    kolab.ok(&format!("umount {SPOOL} && mount -t glusterfs gfs3:/imap0 {SPOOL}"))?;
    recipe.all_bricks_have_the_client()?;
    let write = |text: &str| kolab.ok(&format!("printf {text} | dd of={SPOOL}/f conv=notrunc,fsync"));
    write("old")?;
    recipe.gfs1().link(false)?;
    ensure!(wait::until(PATIENCE, || write("new").is_ok()), "the client stops without gfs1\n{}", cluster::logs(kolab));

    // No heal runs, so gfs1 stays behind.
    recipe.gfs1().link(true)?;
    let is_written = |text: &str| recipe.gfs1().ok(&format!("test -e /srv/gfs/brick/{text}")).is_ok();
    let mut names = (0..).map(|number| format!("probe{number}"));
    let mut reaches_gfs1 =
        || names.next().is_some_and(|name| kolab.ok(&format!("touch {SPOOL}/{name}")).is_ok() && is_written(&name));
    ensure!(wait::until(PATIENCE, &mut reaches_gfs1), "the client does not use gfs1 again");
    gfs2.link(false)?;
    ensure!(write("bad").is_err(), "the replica that missed a write is written alone");
    gfs2.link(true)?;
    ensure!(wait::until(PATIENCE, || write("end").is_ok()), "the client does not go on\n{}", cluster::logs(kolab));
    recipe.heals_to_nothing()?;
    recipe.settled_to("f", "end")
}

#[test]
fn glusterfs_clients_follow_the_witness_when_a_replica_falls_silent() {
    let needs = cluster::with_glusterfs(&needs::LAB);
    if needs::met("glusterfs_clients_follow_the_witness_when_a_replica_falls_silent", &needs) {
        cluster::must(a_silent_brick_is_noticed_for_glusterfs());
    }
}

/// On a sharded volume the pool is the thin arbiter of GlusterFS's clients. No write is tried twice here, as a guest
/// would not.
fn a_thin_arbiter_decides_for_glusterfs() -> Result<()> {
    let recipe = Recipe::new(Systems::THEIR_CLIENT, 3, "replica 2")?;
    let kolab = recipe.kolab();
    recipe.gfs1().ok("gluster volume set imap0 features.shard on")?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    recipe.mount()?;
    let write = |text: &str| kolab.ok(&format!("printf {text} | dd of={SPOOL}/f conv=notrunc,fsync"));
    let read = |name: &str| kolab.ok(&format!("dd if={SPOOL}/{name} bs=4k iflag=direct status=none"));
    kolab.ok(&format!("printf quiet > {SPOOL}/g"))?;

    // gfs1 leads the pool and has given the client its volfile. The second round needs the first fence to be recalled.
    for (away, text) in [("gfs1", "one"), ("gfs2", "two")] {
        recipe.down(away)?;
        write(text).with_context(|| format!("without {away}\n{}", cluster::logs(kolab)))?;
        ensure!([read("f")?, read("g")?] == [text, "quiet"], "without {away}, the client reads something else");
        recipe.up(away)?;
        recipe.heals_to_nothing()?;
        recipe.settled_to("f", text)?;
    }

    recipe.down("gfs1")?;
    write("new")?;
    recipe.down("gfs2")?;
    recipe.up("gfs1")?;
    ensure!(wait::until(PATIENCE, || kolab.ok(&format!("stat {SPOOL}/f")).is_ok()), "the client does not reach gfs1");
    ensure!(read("f").is_err(), "the replica that missed a write is read alone");
    ensure!(write("bad").is_err(), "the replica that missed a write is written alone");
    // The client's kernel keeps the page of a write whose fsync has failed.
    kolab.ok(&format!("dd if={SPOOL}/f iflag=nocache count=0"))?;
    recipe.up("gfs2")?;
    recipe.heals_to_nothing()?;
    recipe.settled_to("f", "new")
}

#[test]
fn glusterfs_clients_of_a_sharded_volume_see_no_error_when_a_replica_ends() {
    let needs = cluster::with_glusterfs(&needs::LAB);
    if needs::met("glusterfs_clients_of_a_sharded_volume_see_no_error_when_a_replica_ends", &needs) {
        cluster::must(a_thin_arbiter_decides_for_glusterfs());
    }
}
