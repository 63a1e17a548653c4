//! Lists of changes, restores and clones.

use mortar_testkit::cyrus;
use mortar_testkit::needs::Need;

use super::*;
use crate::script::Script;

/// As [`PRINT`], but readable, and with xattrs.
const LIST: &str = "find . -printf '%p %y %m %U %n %T@ %l\\n' | sort; find . -type f | sort | xargs -r sha1sum; \
                    find . ! -type l | sort | xargs getfattr -d";

fn are_equal(one: &str, other: &str) -> Result<()> {
    let differing =
        |one: &str, other: &str| one.lines().filter(|line| !other.contains(line)).collect::<Vec<_>>().join("\n");
    ensure!(one == other, "wanted:\n{}\nfound:\n{}", differing(one, other), differing(other, one));
    Ok(())
}

#[test]
fn random_changes_are_listed_restored_and_cloned() {
    if needs::met("random_changes_are_listed_restored_and_cloned", &needs::LAB) {
        must(random_changes());
    }
}

fn random_changes() -> Result<()> {
    let lab = volume(2, "replica 2 gfs{1,2}:/srv/gfs/a gfs{1,2}:/srv/gfs/b")?;
    let (gfs1, kolab, script) = (lab.host("gfs1"), lab.host("kolab"), lab.dir().join("churn.py"));
    std::fs::write(&script, include_str!("churn.py"))?;
    gluster(&lab, "volume set imap0 features.shard on features.shard-block-size 4MB features.uss on")?;
    kolab.ok("umount /mnt/v")?;
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    let python = |words: String| kolab.ok_within(PATIENCE, &format!("python3 {} {words}", script.display()));
    let list = |folder: &str| kolab.ok_within(PATIENCE, &format!("cd {folder} && {LIST}"));
    let mortar = |words: &str| gfs1.ok_within(PATIENCE, &format!("mortar --yes snapshot {words}"));
    let seeds = std::env::var("MORTAR_SEEDS").map_or(Ok(2), |count| count.parse())?;
    let (mut older, mut last) = (String::new(), String::new());
    for seed in 0..seeds {
        python(format!("change /mnt/v {seed} 150"))?;
        take(&lab, &format!("a{seed}"))?;
        older = list("/mnt/v")?;
        python(format!("change /mnt/v {} 80", seed + 1000))?;
        if seed == 1 {
            gluster(&lab, "volume add-brick imap0 gfs{1,2}:/srv/gfs/c force")?;
            gluster(&lab, "volume rebalance imap0 start")?;
            snaps::comes_true(gfs1, "! gluster volume rebalance imap0 status | grep 'in progress'")?;
        }
        take(&lab, &format!("b{seed}"))?;
        python(format!("change /mnt/v {} 20", seed + 2000))?;
        let (newest, listed) = (list("/mnt/v")?, lab.dir().join("listed"));
        std::fs::write(&listed, mortar(&format!("diff a{seed} b{seed}"))?)?;
        python(format!("judge /mnt/v/.snaps/a{seed} /mnt/v/.snaps/b{seed} {}", listed.display()))?;

        let said = mortar(&format!("restore a{seed} path /"))?;
        are_equal(&older, &list("/mnt/v")?).with_context(|| format!("restore of seed {seed}"))?;
        mortar(said.trim_end().rsplit_once("mortar snapshot ").context("how to undo it")?.1)?;
        are_equal(&newest, &list("/mnt/v")?).with_context(|| format!("undo of seed {seed}"))?;
        last = format!("a{seed}");
    }

    // A removed folder comes back while its snapshot is being deleted, and goes again with the undo.
    kolab.ok("mkdir /mnt/v/gone && touch /mnt/v/gone/{1..300}")?;
    take(&lab, "brief")?;
    kolab.ok("rm -r /mnt/v/gone")?;
    let said = gfs1.ok_within(
        PATIENCE,
        "n() { gluster snapshot list | wc -l; }; had=$(n); mortar --yes snapshot restore brief path /gone & \
         while [ $(n) = $had ]; do :; done; mortar --yes snapshot delete brief >/dev/null && wait $!",
    )?;
    kolab.ok("test $(ls /mnt/v/gone | wc -l) = 300")?;
    mortar(said.trim_end().rsplit_once("mortar snapshot ").context("how to undo it")?.1)?;
    kolab.ok("! test -e /mnt/v/gone")?;

    kolab.ok("mkdir -p /mnt/v/was/dir")?;
    take(&lab, "way")?;
    kolab.ok("rm -r /mnt/v/was && touch /mnt/v/was")?;
    refuses(&lab, "snapshot restore way path /was/dir", "Nothing is restored from way: /was is a directory")?;

    refuses(&lab, &format!("snapshot restore {last}"), "needs to be stopped")?;
    refuses(&lab, &format!("snapshot restore {last} path /none"), "has no /none")?;
    gluster(&lab, "volume stop imap0")?;
    says(gfs1, &format!("gluster --mode=script snapshot restore {last}"), "Snap restored successfully")?;
    // This is answered from memory, and must not be believed afterwards.
    kolab.ok("stat /mnt/v")?;
    gluster(&lab, "volume start imap0")?;
    snaps::comes_true(kolab, "find /mnt/v -type f -exec cat {} + >/dev/null")?;
    are_equal(&older, &list("/mnt/v")?).context("restore of the stopped volume")?;

    refuses(&lab, &format!("snapshot clone half {last} gfs1:/srv/gfs/half"), "Name whole sets")?;
    gfs1.ok("mkdir /srv/gfs/used-a && touch /srv/gfs/used-a/own")?;
    refuses(&lab, &format!("snapshot clone used {last}"), "is not empty")?;
    says(gfs1, &format!("gluster snapshot clone copy {last}"), "Clone copy created successfully")?;
    gfs1.ok("gluster volume start copy && mkdir -p /mnt/copy && mount -t glusterfs gfs1:/copy /mnt/copy")?;
    are_equal(&older, &gfs1.ok_within(PATIENCE, &format!("cd /mnt/copy && {LIST}"))?).context("the clone")?;

    gfs1.ok("glusterfind create backup imap0")?;
    kolab.ok("mkdir '/mnt/v/a b' && touch '/mnt/v/a b/c'")?;
    let find = "glusterfind pre backup imap0 /run/found >/dev/null && glusterfind post backup imap0 && cat /run/found";
    ensure!(gfs1.ok(find)? == "Session backup with volume imap0 updated\nNEW a+b\nNEW a+b%2Fc\n");
    ensure!(gfs1.ok(find)?.lines().count() == 1);

    gluster(&lab, "snapshot config snap-max-soft-limit 1 auto-delete enable")?;
    says(gfs1, "gluster snapshot create z imap0", "Snapshot a0 is deleted")?;
    says(gfs1, "gluster snapshot config imap0", "Effective snap-max-soft-limit : 2 (1%)")?;
    gluster(&lab, "snapshot config imap0 snap-max-hard-limit 3")?;
    refuses(&lab, "snapshot create beyond imap0", "effective maximum limit of 3")?;
    gluster(&lab, "snapshot config imap0 snap-max-hard-limit $(gluster snapshot list imap0 | wc -l)")?;
    says(gfs1, "gluster snapshot create full imap0", "Snapshot b0 is deleted")
}

#[test]
fn a_restored_spool_is_sound_and_has_every_acknowledged_mail() {
    let wanted = [&needs::LAB[..], &[Need::Program("/usr/lib/cyrus/bin/imapd", "cyrus-imapd")]].concat();
    if needs::met("a_restored_spool_is_sound_and_has_every_acknowledged_mail", &wanted) {
        must(mail());
    }
}

fn tool(name: &str) -> String {
    format!("setpriv --reuid cyrus --regid mail --clear-groups /usr/lib/cyrus/bin/{name} -C /run/imap/imapd.conf")
}

fn mail() -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    let (kolab, ledger, before) = (lab.host("kolab"), lab.dir().join("ledger"), lab.dir().join("before"));
    cyrus::start(kolab, cluster::SPOOL, "anna berta")?;
    let args = format!("{} {} 200 1000 anna berta", cyrus::LMTP, ledger.display());
    let deliver = Script::start(&lab, "kolab", "deliver", include_str!("../mail/deliver.py"), &args)?;
    let acknowledged = || std::fs::read_to_string(&ledger).unwrap_or_default();
    ensure!(wait::until(PATIENCE, || acknowledged().lines().count() > 60), "mail does not flow");
    std::fs::write(&before, acknowledged())?;
    take(&lab, "s")?;
    deliver.finish(PATIENCE)?;
    let verify = |ledger: &std::path::Path| {
        Script::run(&lab, "kolab", "verify", include_str!("../mail/verify.py"), &ledger.display().to_string(), PATIENCE)
    };
    cyrus::stop(kolab)?;
    let [anna, berta] = ["anna", "berta"].map(|user| kolab.ok(&format!("{} user.{user}", tool("mbpath"))));
    let (anna, berta) = (anna?.trim().to_owned(), berta?.trim().to_owned());
    kolab.ok(&format!("rm -r {anna}"))?;
    let berta = || kolab.ok(&format!("cd {berta} && {PRINT}"));
    let untouched = berta()?;
    gluster(&lab, &format!("snapshot restore s path {}", anna.trim_start_matches(cluster::SPOOL)))?;
    ensure!(berta()? == untouched, "the restore has left its folder");
    gluster(&lab, "snapshot restore s path /")?;
    // A delivery that the snapshot has cut may have left a file that the index lacks.
    let said = kolab.ok(&format!("{} -n -G -r user.anna user.berta 2>&1", tool("reconstruct")))?;
    let is_harmless = |line: &str| ["user.anna", "user.berta"].contains(&line) || line.ends_with("found - adding");
    ensure!(said.contains("user.berta") && said.lines().all(is_harmless), "{said}");
    cyrus::start_again(kolab)?;
    verify(&before)?;
    cyrus::stop(kolab)
}
