//! What is read from GlusterFS's files, and the verdicts on it.

use mortar_adopt::judge::peers::{self, Entrance};
use mortar_adopt::store::{Edit, Site, disk, give_back};
use mortar_adopt::{Verdict, adoption, judge};
use mortar_api::rebalance::Mode;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{TaskMode, VolumeLayout, VolumeState};
use mortar_pool::switch::PeerReply;

use crate::{SITE, UNSERVED, assert_say, configuration, files, lines, site};

fn stops(fixture: &str) -> Vec<String> {
    lines(&judge::site::findings(&site(fixture)), Verdict::Stop)
}

/// The site with `more` among the lines of each volume that has an arbiter, which is `arb` alone.
fn with_lines(more: &str) -> String {
    SITE.replace("arbiter_count=1\n", &format!("arbiter_count=1\n{more}\n"))
}

#[test]
fn ids_brick_numbers_passwords_and_options_are_taken_as_they_are() {
    let state = configuration(SITE);
    let ids = |name: &str| state.volumes[name].bricks.iter().map(|it| it.brick_id.as_str()).collect::<Vec<_>>();
    assert_eq!(ids("pair"), ["pair-client-1", "pair-client-2"]);
    assert_eq!(ids("wide"), ["wide-client-0", "wide-client-2", "wide-client-1", "wide-client-3"]);
    assert_eq!(state.volumes["pair"].next_brick, 3);
    let arb = &state.volumes["arb"];
    assert_eq!((arb.layout, arb.state), (VolumeLayout::Replicate { replica: 3, arbiter: 1 }, VolumeState::Created));
    assert_eq!(arb.bricks.iter().map(|brick| brick.arbiter).collect::<Vec<_>>(), [false, false, true]);
    assert!(SITE.contains(&format!("volume-id={}\nusername={}\npassword={}\n", arb.id, arb.username, arb.password)));
    let wide = &state.volumes["wide"];
    assert_eq!((wide.option("user.note"), wide.option("storage.create-mask")), (Some("a=b c"), Some("0750")));
    assert_eq!(wide.options.last().map(|(key, _)| key.as_str()), Some("server.event-threads"), "the newest is last");
    assert!(state.global_options.contains(&("cluster.server-quorum-ratio".to_owned(), "51%".to_owned())));
}

#[test]
fn peers_keep_their_names_and_are_left_to_glusterfs() {
    let state = configuration(SITE);
    let told = |member: &mortar_logic::pool::Member| {
        (member.names().collect::<Vec<_>>().join(" "), member.is_left_to_glusterfs())
    };
    let mut members: Vec<_> = state.members.values().map(told).collect();
    members.sort();
    assert_eq!(members, [("gfs1".into(), false), ("gfs2 10.180.0.12".into(), true), ("gfs3".into(), true)]);
}

#[test]
fn the_ports_of_this_hosts_running_bricks_are_read() {
    let site = site(SITE);
    let ports: Vec<_> = site.volumes.iter().flat_map(|volume| &volume.ports).collect();
    assert_eq!(ports.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(), ["/srv/gfs/pair", "/srv/gfs/wide-a"]);
    assert!(ports.iter().all(|(path, port)| SITE.contains(&format!("real_path={path}\nlisten-port={port}\n"))));
}

#[test]
fn a_site_that_is_served_gets_notes_only() {
    let found = judge::site::findings(&site(SITE));
    assert_say(&lines(&found, Verdict::Stop), &[]);
    assert_say(
        &lines(&found, Verdict::Note),
        &["server.event-threads 4: Changes nothing", "volume wide: It has no copy or no quorum without this host"],
    );
    let options = found.iter().filter(|finding| finding.subject.starts_with("volume wide, ")).count();
    assert_eq!(options, configuration(SITE).volumes["wide"].options.len());
}

#[test]
fn what_a_site_cannot_keep_stops_it_with_what_to_do() {
    let said = stops(UNSERVED).join("\n");
    for words in [
        "volume disp: Mortar does not serve dispersed volumes",
        "volume thin: Mortar has no thin arbiters",
        "gluster volume bitrot limited disable",
        "gluster volume reset shards config.gfproxyd",
    ] {
        assert!(said.contains(words), "no {words:?} in\n{said}");
    }
    assert!(!said.contains("features.shard") && !said.contains("quota"), "{said}");
}

#[test]
fn sessions_snapshots_and_tls_stop_it() {
    for key in ["slave1", "secondary1"] {
        let said = stops(&with_lines(&format!("{key}=uuid:ssh://far::copy:uuid")));
        assert_say(&said, &["cannot be adopted", "geo-replication"]);
    }
    assert_say(&stops(&with_lines("features.encryption=on")), &["cannot be adopted", "decrypt"]);
    assert_say(&stops(&format!("{SITE}==> snaps/monday/info\n")), &["gluster snapshot delete monday"]);
    assert_say(&stops(&format!("{SITE}==> secure-access\n")), &["TLS"]);
    assert_say(&stops(&SITE.replacen("\nstate=3\n", "\nstate=6\n", 1)), &["rejected"]);
    assert_say(&stops(&SITE.replace("\noperating-version=100000", "\noperating-version=120000")), &["later than 11"]);
}

#[test]
fn the_lines_of_other_versions_change_nothing_and_their_options_are_kept() {
    let read = configuration(&with_lines("stripe_count=1\ncaps=15\nsnap_plugin=LVM"));
    assert_eq!(read, configuration(SITE));
    let of_11 = with_lines("cluster.rmdir-optimize=off");
    assert_eq!(configuration(&of_11).volumes["arb"].option("cluster.rmdir-optimize"), Some("off"));
    let notes = lines(&judge::site::findings(&site(&of_11)), Verdict::Note);
    assert!(notes[0].contains("cluster.rmdir-optimize off: Mortar does not know"), "{notes:?}");
}

#[test]
fn damage_is_named_with_its_file() {
    let said = |text: String| Site::parse(&files(&text)).expect_err("is damaged").to_string();
    assert_eq!(said(SITE.replace("\ncount=3\n", "\ncount=4\n")), "'count=4' in vols/arb/info is not understood");
    assert_eq!(said(SITE.replace("==> vols/pair/info", "==> vols/pair/other")), "vols/pair/info is missing");
    assert_eq!(said(SITE.replace("\nUUID=", "\nuuid=")), "glusterd.info has no line 'UUID='");
    assert!(said(SITE.replace("pair-client-2", "pair-client-1")).starts_with("'brick-id=pair-client-1' in vols/pair/"));
}

#[test]
fn a_site_without_any_one_line_is_judged_or_refused() {
    let all: Vec<&str> = SITE.lines().collect();
    let without = |at: usize| [&all[..at], &all[at + 1..]].concat().join("\n");
    let read: Vec<Site> = (0..all.len()).filter_map(|at| Site::parse(&files(&without(at))).ok()).collect();
    assert!(read.len() < all.len() && read.iter().all(|site| !judge::site::findings(site).is_empty()));
}

#[test]
fn a_copy_on_disk_is_judged_with_its_hooks_and_groups() {
    let dir = tempfile::tempdir().expect("a directory");
    let more = "==> hooks/1/start/post/S10own\n==> hooks/1/start/post/off\n==> hooks/1/gsync-create/post/S1\n\
                ==> groups/own\n==> peers/left.tmp\n==> snaps/missed_snaps_list\n";
    let edits: Vec<Edit> =
        files(&format!("{SITE}{more}")).into_iter().map(|(path, it)| Edit::Write(path, it)).collect();
    disk::edit(dir.path(), &edits).expect("writes");
    let report = adoption::check_copy(dir.path()).expect("reads");
    let said = report.to_string();
    assert_eq!(report.exit_code(), 0, "{said}");
    for words in ["fine  hook start/post/S10own", "note  hook gsync-create/post/S1", "fine  group own"] {
        assert!(said.contains(words) && !said.contains("post/off"), "{said}");
    }
    assert!(
        adoption::check_copy(&dir.path().join("none")).expect_err("is empty").to_string().contains("no glusterd.info")
    );
}

#[test]
fn a_pool_is_begun_only_when_no_peer_can_have_one() {
    let (node, own) = (site(SITE).node, configuration(SITE));
    let after = |reply: PeerReply| {
        let (entrance, found) =
            peers::entrance(node, &own, &[("gfs2".into(), PeerReply::NoPool), ("gfs3".into(), reply)]);
        (matches!(entrance, Entrance::Begin), found.iter().map(|finding| finding.verdict).max())
    };
    assert_eq!(after(PeerReply::NoPool), (true, None));
    assert_eq!(after(PeerReply::Silent("no daemon runs there".into())), (true, Some(Verdict::Wait)));
    assert_eq!(after(PeerReply::Refused(Error::new(ErrorKind::NoQuorum, ""))), (false, Some(Verdict::Wait)));
    assert_eq!(after(PeerReply::Refused(Error::new(ErrorKind::Invalid, ""))), (false, Some(Verdict::Stop)));
}

#[test]
fn changes_that_glusterfs_made_after_the_first_host_are_not_undone() {
    let (before, after) = (configuration(SITE), configuration(include_str!("../fixtures/site-changed.txt")));
    assert_say(&lines(&peers::changed_meanwhile(&before, &before), Verdict::Stop), &[]);
    let said = lines(&peers::changed_meanwhile(&after, &before), Verdict::Stop);
    assert_say(&said, &["more: GlusterFS has created", "pair: GlusterFS has changed", "arb: GlusterFS has deleted"]);
    let mut ahead = before.clone();
    ahead.volumes.insert("pair".to_owned(), after.volumes["pair"].clone());
    assert_say(&lines(&peers::changed_meanwhile(&before, &ahead), Verdict::Stop), &[]);
}

#[test]
fn a_running_rebalance_is_taken_over_with_its_id_and_its_kind() {
    let job = |text: &str| site(text).volumes.iter().find_map(mortar_adopt::store::SiteVolume::rebalance);
    assert_eq!(job(SITE), None);
    for (command, mode) in [(1, Mode::Rebalance), (4, Mode::FixLayout), (5, Mode::Force)] {
        let running =
            SITE.replace("rebalance_status=1\nstatus=3\n", &format!("rebalance_status={command}\nstatus=1\n"));
        let (id, found) = job(&running).expect("runs");
        assert!(found == mode && SITE.contains(&format!("rebalance-id={id}\n")), "{id} {found:?}");
        assert_say(&stops(&running), &[]);
        let notes = lines(&judge::site::findings(&site(&running)), Verdict::Note).join("\n");
        assert!(notes.contains("mortar volume rebalance wide status"), "{notes}");
    }
}

#[test]
fn a_removal_of_bricks_is_a_job_of_their_hosts() {
    let state = configuration(UNSERVED);
    let task = state.volumes["leaving"].task_in_progress().expect("has a job");
    assert_eq!(
        (task.mode, task.id.to_string().as_str()),
        (TaskMode::Decommission, "66c39bb2-7a16-4ee7-ad78-31a4b711437e")
    );
    assert_eq!(task.nodes.keys().map(|node| state.members[node].hostname.as_str()).collect::<Vec<_>>(), ["gfs2"]);
    assert!(state.shares_with_glusterfs(&state.volumes["leaving"]), "it waits for gfs2");
    assert!(!stops(UNSERVED).join("\n").contains("volume leaving"));
    let notes = lines(&judge::site::findings(&site(UNSERVED)), Verdict::Note).join("\n");
    assert!(notes.contains("gluster volume remove-brick leaving gfs2:/srv/gfs/leaving status"), "{notes}");
}

#[test]
fn the_daemons_settings_are_taken_over_or_named() {
    let with = |options: &str| {
        let options: String = options.split(',').map(|option| format!("    option {option}\n")).collect();
        site(&format!("{SITE}==> glusterd.vol\nvolume management\n#   option base-port 1\n{options}end-volume\n"))
    };
    let said = |options: &str| {
        let found = judge::site::findings(&with(options));
        found.iter().map(ToString::to_string).filter(|line| line.contains("  glusterd.vol")).collect::<Vec<_>>()
    };
    let usual = "working-directory /var/lib/glusterd,transport.socket.listen-port 24007,ping-timeout 0,max-port  60999";
    assert_say(&said(usual), &[]);
    assert_eq!(with("base-port 50000 # the firewall's,max-port 50009").settings.brick_ports(), Some(50_000..=50_009));
    assert_eq!(with("working-directory \"/srv/glusterd\"").settings.dir().to_str(), Some("/srv/glusterd"));
    for (options, words) in [
        ("max-port 49160", "fine  glusterd.vol, max-port 49160: Bricks get the ports 49152 to 49160."),
        ("max-port 80", "STOP"),
        ("base-port many", "STOP"),
        ("transport.socket.listen-port 24017", "STOP"),
        ("transport.socket.bind-address 10.0.0.1", "STOP"),
        ("working-directory /srv/glusterd", "note"),
        ("rpc-auth-allow-insecure off", "note"),
        ("mountbroker.geoaccount v", "note"),
    ] {
        assert_say(&said(options), &[words]);
    }
}

#[test]
fn the_files_of_glusterfs_9_and_11_are_taken_and_left_as_they_are() {
    let (of_9, of_11) = (include_str!("../fixtures/site-9.txt"), include_str!("../fixtures/site-11.txt"));
    for (fixture, op_version) in [(of_9, 90_000), (of_11, 110_000)] {
        let (read, state) = (site(fixture), configuration(fixture));
        assert_eq!(read.op_version, op_version);
        assert_say(&stops(fixture), &[]);
        assert_eq!(state.volumes["arb"].layout, VolumeLayout::Replicate { replica: 3, arbiter: 1 });
        assert_eq!(state.volumes["leaving"].task_in_progress().map(|task| task.mode), Some(TaskMode::Decommission));
        let modes: Vec<_> = read.volumes.iter().map(|volume| volume.rebalance().map(|(_, mode)| mode)).collect();
        assert_eq!(modes, [None, None, Some(Mode::FixLayout)]);
        assert_eq!(give_back(&files(fixture), &state, read.node), []);
    }
}
