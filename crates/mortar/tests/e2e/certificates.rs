//! GlusterFS's own TLS, with certificates made as its guides make them, between both systems.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, System, must};
use crate::doors::{overheard, refusal, says, write_marked};

const PATIENCE: Duration = Duration::from_secs(60);

/// The servers get self-signed certificates, the clients those of an authority, and `laptop` one that nobody lists.
/// The list also has that of `old`, which is no authority and has issued `forged` all the same.
fn make_certificates(lab: &Lab) -> Result<()> {
    let dir = lab.dir().display();
    lab.host("gfs1").ok(&format!(
        "set -e; cd {dir}
         for n in gfs1 gfs2 laptop root; do
           openssl req -new -x509 -newkey rsa:2048 -nodes -keyout $n.key -subj /CN=$n -out $n.pem
         done
         for n in kolab old; do
           openssl req -new -newkey rsa:2048 -nodes -keyout $n.key -subj /CN=$n |
             openssl x509 -req -CA root.pem -CAkey root.key -CAcreateserial -out $n.pem
         done
         echo basicConstraints=CA:FALSE > version-3
         openssl req -new -newkey rsa:2048 -nodes -keyout forged.key -subj /CN=kolab |
           openssl x509 -req -CA old.pem -CAkey old.key -CAcreateserial -extfile version-3 -out forged.pem
         cat gfs1.pem gfs2.pem root.pem old.pem > list.ca"
    ))?;
    let copy =
        format!("cd {dir} && cp $HOSTNAME.pem /run/own.pem && cp $HOSTNAME.key /run/own.key && cp list.ca /run/");
    lab.hosts().try_for_each(|host| host.ok(&copy).map(drop))
}

fn both_kinds_of_client_use_certificates(servers: System) -> Result<()> {
    let mut options = Options::howto(2, Some(cluster::binary()));
    options.hosts.extend(["laptop", "old"].map(str::to_owned));
    let system_of = |host: &str| match host {
        "old" => System::Glusterfs,
        "gfs1" | "gfs2" => servers,
        _ => System::Mortar,
    };
    let lab = cluster::lab_of(options, system_of)?;
    let [gfs1, gfs2, kolab, laptop, old] = ["gfs1", "gfs2", "kolab", "laptop", "old"].map(|name| lab.host(name));
    make_certificates(&lab)?;
    cluster::create_imap0(&lab, servers)?;
    gfs1.ok("set -e; g='gluster --mode=script volume'; $g stop imap0
         $g set imap0 ssl.own-cert /run/own.pem; $g set imap0 ssl.private-key /run/own.key
         $g set imap0 ssl.ca-list /run/list.ca; $g set imap0 auth.ssl-allow 'gfs*,kolab,old,laptop'
         $g set imap0 client.ssl on; $g set imap0 server.ssl on
         $g set imap0 network.ping-timeout 0; $g start imap0")?;
    if servers == System::Mortar {
        // A certificate counts as a yes.
        gfs1.ok("mortar pool secure --yes")?;
    }
    let mount = format!("mount -t glusterfs gfs1:/imap0 {SPOOL}");
    for client in [kolab, old] {
        ensure!(wait::until(PATIENCE, || client.ok(&mount).is_ok()), "{}", cluster::logs(client));
    }
    cluster::both_bricks_written(&lab)?;
    let write = || write_marked(kolab, SPOOL, 1).and_then(|()| write_marked(old, SPOOL, 2));
    ensure!(overheard(&lab, "mounts", write)? == 0, "the traffic can be read");
    old.ok(&format!("cmp {SPOOL}/*.1 {SPOOL}/*.2"))?;
    for client in [kolab, old] {
        // Messages that leave together, and then silence. No ping makes GlusterFS look for one that it has missed.
        let copy = format!("dd if=$(echo {SPOOL}/*.1) of={SPOOL}/copy-N count=9 conv=fsync status=none");
        client.ok(&format!("for round in {{1..10}}; do seq 16 | xargs -P 16 -I N {copy} || exit; done"))?;
    }
    refusal(laptop, &format!("{mount} -o mount-timeout=3"))?;
    if servers == System::Glusterfs {
        return Ok(());
    }
    let port = gfs1.ok("gluster volume status imap0 | awk '/^Brick gfs1/ { print $3 }'")?;
    let shakes_hands = |name: &str| {
        let (file, port) = (lab.dir().join(name).display().to_string(), port.trim());
        kolab.ok(&format!("openssl s_client -tls1_2 -connect gfs1:{port} -cert {file}.pem -key {file}.key < /dev/null"))
    };
    shakes_hands("kolab")?;
    ensure!(shakes_hands("forged").is_err(), "a listed host issues certificates");
    let plain = "xlator-option=*client*.transport.socket.ssl-enabled=off";
    says(&refusal(laptop, &format!("{mount} -o '{plain}'"))?, "server.ssl")?;
    gfs2.kill_all();
    write_marked(kolab, SPOOL, 3)?;
    cluster::start_daemon(gfs2)?;
    cluster::healed(&lab, PATIENCE)?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    gfs1.ok("gluster volume set imap0 auth.ssl-allow 'gfs*,old'")?;
    let is_refused = || kolab.ok(&format!("{mount} && umount {SPOOL}")).is_err();
    ensure!(wait::until(PATIENCE, is_refused), "a name that auth.ssl-allow lacks is let in");
    write_marked(old, SPOOL, 4)
}

fn run(test: &str, servers: System) {
    let more = [Need::Program("python3", "python3"), Need::Program("openssl", "openssl")];
    if needs::met(test, &cluster::with_glusterfs(&[&needs::LAB[..], &more].concat())) {
        must(both_kinds_of_client_use_certificates(servers));
    }
}

#[test]
fn our_servers_take_certificates() {
    run("our_servers_take_certificates", System::Mortar);
}

#[test]
fn their_servers_take_our_clients_certificate() {
    run("their_servers_take_our_clients_certificate", System::Glusterfs);
}
