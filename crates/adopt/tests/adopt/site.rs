//! What is read from GlusterFS's files, and the verdicts on it.

use mortar_adopt::judge::peers::{self, Entrance};
use mortar_adopt::store::{Edit, Site, disk};
use mortar_adopt::{Verdict, adoption, judge};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{VolumeLayout, VolumeState};
use mortar_pool::switch::PeerReply;

use crate::{SITE, assert_say, configuration, files, lines, site};

const UNSERVED: &str = include_str!("../fixtures/site-unserved.txt");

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
        "gluster volume remove-brick leaving gfs2:/srv/gfs/leaving status",
        "gluster volume quota limited disable",
        "gluster volume bitrot limited disable",
        "gluster volume reset shards config.gfproxyd",
        "Do not turn it off",
    ] {
        assert!(said.contains(words), "no {words:?} in\n{said}");
    }
}

#[test]
fn sessions_snapshots_running_jobs_and_tls_stop_it() {
    for key in ["slave1", "secondary1"] {
        let said = stops(&with_lines(&format!("{key}=uuid:ssh://far::copy:uuid")));
        assert_say(&said, &["cannot be adopted", "geo-replication"]);
    }
    assert_say(&stops(&with_lines("features.encryption=on")), &["cannot be adopted", "decrypt"]);
    assert_say(&stops(&format!("{SITE}==> snaps/monday/info\n")), &["gluster snapshot delete monday"]);
    assert_say(&stops(&format!("{SITE}==> secure-access\n")), &["TLS"]);
    assert_say(&stops(&SITE.replace("\nstatus=3\n", "\nstatus=1\n")), &["cannot be adopted", "rebalance wide stop"]);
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
