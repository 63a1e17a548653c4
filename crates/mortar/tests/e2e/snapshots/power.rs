//! Snapshots of a chain that two mounts write, with a power cut right after every fourth. `MORTAR_SEEDS` counts the power cuts.

use mortar_testkit::lab::DiskFormat;

use super::*;

#[test]
fn no_power_cut_changes_a_snapshot() {
    if needs::met("no_power_cut_changes_a_snapshot", &needs::LAB) {
        must(cuts());
    }
}

fn cuts() -> Result<()> {
    let lab = Lab::start(&Options::howto(2, Some(cluster::binary())))?;
    let (kolab, servers, script) =
        (lab.host("kolab"), [lab.host("gfs1"), lab.host("gfs2")], lab.dir().join("chain.py"));
    std::fs::write(&script, include_str!("chain.py"))?;
    servers[1].format(DiskFormat::Xfs)?;
    servers.into_iter().try_for_each(cluster::start_daemon)?;
    gluster(&lab, "peer probe gfs2")?;
    gluster(&lab, "volume create imap0 replica 2 gfs{1,2}:/srv/gfs/a gfs{1,2}:/srv/gfs/b gfs{1,2}:/srv/gfs/c force")?;
    gluster(&lab, "volume start imap0")?;
    gluster(&lab, "snapshot config activate-on-create enable")?;
    ["/mnt/0", "/mnt/1"].into_iter().try_for_each(|place| cluster::mount_at(&lab, "kolab", place))?;
    let read = |round: usize, name: &str| {
        inside(&lab, "gfs1", name, &format!("cd {round} && python3 {} check . && {PRINT}", script.display()))
    };

    let mut seen = Vec::new();
    for round in 0..std::env::var("MORTAR_SEEDS").map_or(Ok(2), |count| count.parse())? {
        snaps::comes_true(kolab, &format!("mkdir -p /mnt/0/{round} && touch /mnt/1/{round}/page"))?;
        let write = |turn| {
            kolab.spawn(&format!("exec python3 {} write /mnt/{turn}/{round} {turn} 2>/dev/null", script.display()))
        };
        let writers = [write(0)?, write(1)?];
        snaps::comes_true(kolab, &format!("test -e /mnt/0/{round}/5."))?;
        for cut in 0..4 {
            let name = format!("s{round}-{cut}");
            let is_taken = || gluster(&lab, &format!("snapshot create {name} imap0 no-timestamp")).is_ok();
            ensure!(wait::until(PATIENCE, is_taken), "{name} is not taken");
            seen.push((round, (cut == 0).then(|| read(round, &name)).transpose()?, name));
        }
        let struck = [&servers[..], &servers[..1], &servers[1..]][round % 3];
        struck.iter().try_for_each(|server| server.cut_power())?;
        struck.iter().try_for_each(|server| server.restore_power().and_then(|()| cluster::start_daemon(server)))?;
        snaps::comes_true(kolab, &format!("touch /mnt/0/{round}/stop"))?;
        writers.into_iter().try_for_each(|mut writer| writer.wait().map(drop))?;
        cluster::healed(&lab, PATIENCE)?;
        for (round, print, name) in seen.iter_mut().rev().take(4) {
            let now = read(*round, name)?;
            ensure!(*print.get_or_insert_with(|| now.clone()) == now, "{name} has changed");
        }
    }
    seen.iter().try_for_each(|(round, print, name)| {
        ensure!(Some(read(*round, name)?) == *print, "{name} has changed later");
        Ok(())
    })
}
