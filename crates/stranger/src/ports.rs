//! Fuzz targets that send their input to a port of the site. So they reach every parser that a stranger reaches.

use std::cell::RefCell;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::LazyLock;

use mortar_types::{Dict, Errno, Value, keys};
use mortar_wire::header::{Procedure, ReplyStatus};
use mortar_wire::programs::{DUMP, HANDSHAKE, dump, handshake};

use crate::line::{self, Line, Showing};
use crate::messages::{self, Gets, Row};
use crate::site::{Site, VOLUME};

static DAEMON_ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let invited = Dict::new().with(keys::INVITATION, Value::str("secret")).with(keys::KEY_IS_NEW, Value::Int(1));
    [messages::of_volfile_port("v.host.brick"), vec![messages::getspec(VOLUME, invited, Errno::EPERM)]].concat()
});
static BRICK_ROWS: LazyLock<Vec<Row>> = LazyLock::new(messages::of_brick);

thread_local! {
    /// A plain and an encrypted connection to the daemon, and to the brick. They are kept from one input to the next.
    static KEPT: RefCell<[[Option<Line>; 2]; 2]> = RefCell::default();
}

/// The first byte chooses a row's procedure and whether the connection is encrypted. The rest is the call's body.
fn call(address: SocketAddr, rows: &[Row], kept: &mut [Option<Line>; 2], input: &[u8]) {
    let Some((choice, body)) = input.split_first() else { return };
    let (row, is_tls) = (&rows[usize::from(choice / 2) % rows.len()], choice % 2 == 1);
    if row.gets == Gets::Silence {
        return;
    }
    let place = &mut kept[usize::from(is_tls)];
    let connect = || if is_tls { Line::tls(address, Showing::Key { lineage: false }) } else { Line::plain(address) };
    match place.get_or_insert_with(connect).call(row.procedure, body) {
        Ok((ReplyStatus::Success, reply)) => {
            let is_guarded = row.procedure.program == HANDSHAKE.number
                && matches!(row.procedure.number, handshake::GETSPEC | handshake::SETVOLUME);
            assert!(!is_guarded || reply.starts_with(&[0xff; 4]), "a stranger is let in");
            assert!(row.gets != Gets::GarbageArguments, "a stranger's operation is performed");
        }
        Ok(_) => {}
        Err(error) => {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the server hangs");
            *place = None;
        }
    }
}

fn call_seeds(rows: &[Row]) -> Vec<Vec<u8>> {
    let choices = (0..=u8::MAX).take(2 * rows.len());
    choices.map(|choice| [&[choice], &rows[usize::from(choice / 2)].body[..]].concat()).collect()
}

pub(crate) fn daemon_call(site: &Site, input: &[u8]) {
    KEPT.with_borrow_mut(|[kept, _]| call(site.volfiles, &DAEMON_ROWS, kept, input));
}

pub(crate) fn daemon_call_seeds() -> Vec<Vec<u8>> {
    call_seeds(&DAEMON_ROWS)
}

pub(crate) fn brick_call(site: &Site, input: &[u8]) {
    KEPT.with_borrow_mut(|[_, kept]| call(site.brick, &BRICK_ROWS, kept, input));
}

pub(crate) fn brick_call_seeds() -> Vec<Vec<u8>> {
    call_seeds(&BRICK_ROWS)
}

/// The first bytes of a connection. The first byte chooses the port, and whether a handshake with a key comes before.
pub(crate) fn first_bytes(site: &Site, input: &[u8]) {
    let Some((choice, bytes)) = input.split_first() else { return };
    let line = match choice % 6 {
        0 => Line::plain(site.volfiles),
        1 => Line::plain(site.brick),
        2 => Line::plain(site.ssl_brick),
        3 => Line::plain(site.pool),
        4 => Line::tls(site.volfiles, Showing::Key { lineage: true }),
        _ => Line::tls(site.brick, Showing::Key { lineage: true }),
    };
    assert!(!String::from_utf8_lossy(&line.send_last(bytes)).contains("protocol/client"), "a stranger has the volfile");
}

fn ping() -> Vec<u8> {
    line::record(Procedure::new(DUMP.number, DUMP.version, dump::PING), &[])
}

pub(crate) fn first_bytes_seeds() -> Vec<Vec<u8>> {
    let [by_key, usual] = [Showing::Key { lineage: true }, Showing::Nothing].map(line::client_hello);
    let (no_links, one_link) = ([&[0], &ping()[..]].concat(), [&[1], line::KEY.successor().lineage()].concat());
    let seeds = [
        (0, ping()),
        (1, ping()),
        (0, by_key.clone()),
        (1, by_key),
        (2, usual.clone()),
        (3, usual),
        (4, no_links),
        (5, one_link),
    ];
    seeds.into_iter().map(|(choice, bytes)| [vec![choice], bytes].concat()).collect()
}

/// A client's certificate, shown to a brick with `server.ssl` or to the pool's port. The first byte chooses which, and
/// whether it is also sent as its own issuer.
pub(crate) fn certificate(site: &Site, input: &[u8]) {
    let Some((choice, der)) = input.split_first() else { return };
    let chain = vec![der; 1 + usize::from(choice / 2 % 2)];
    let (address, request) =
        if choice % 2 == 0 { (site.ssl_brick, ping()) } else { (site.pool, line::post("claim/hello", "{}")) };
    let mut line = Line::tls(address, Showing::Certificates(&chain));
    let answered = line.write_all(&request).and_then(|()| line.read_exact(&mut [0]));
    assert!(answered.is_err(), "a certificate of no authority counts");
}

/// Certificates for the stranger's key, under the name of the brick's authority.
pub(crate) fn certificate_seeds() -> Vec<Vec<u8>> {
    let key = rcgen::KeyPair::from_pem(line::KEY.pem()).expect("is a key");
    let mut params =
        rcgen::CertificateParams::new(["00000000-0000-0000-0000-000000000001.mortar".to_owned()]).expect("is a name");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(1));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    params.custom_extensions.extend(line::KEY.successor().lineage_extension());
    let certificate = params.self_signed(&key).expect("is signed");
    (0..4).map(|choice| [&[choice], &certificate.der()[..]].concat()).collect()
}

/// The routes that read a stranger's body, and one of the others.
const ROUTES: [&str; 5] = ["claim/hello", "claim/claim", "claim/knock", "internal/heartbeat", "volume/list"];

/// HTTP to the pool's port or the console. The first byte chooses which, or that the rest is the body of a route.
pub(crate) fn http(site: &Site, input: &[u8]) {
    let Some((choice, bytes)) = input.split_first() else { return };
    let to_pool = || Line::tls(site.pool, Showing::Nothing);
    match ROUTES.get(usize::from(choice % 7)) {
        Some(route) => {
            let status = to_pool().status(&line::post(route, &String::from_utf8_lossy(bytes)));
            assert!(status != Some(200) || *route == ROUTES[0], "a stranger is served {route}");
        }
        None if choice % 7 == 5 => drop(to_pool().send_last(bytes)),
        None => drop(Line::plain(site.console).send_last(bytes)),
    }
}

pub(crate) fn http_seeds() -> Vec<Vec<u8>> {
    const ID: &str = "\"00000000-0000-0000-0000-000000000001\"";
    let seeds = [
        "{}".to_owned(),
        format!(r#"{{"pool_id":{ID},"authority":{{"certificate":"c","key":"k"}},"uuid":{ID}}}"#),
        format!(r#"{{"node":{ID},"nonce":{ID},"proofs":{{{ID}:{:?}}},"enters":true}}"#, [7; 32]),
        format!(r#"{{"from":{ID},"pool_id":{ID},"applied":1}}"#),
        "{}".to_owned(),
        "POST /v1/claim/hello HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n".to_owned(),
        "GET /status.json HTTP/1.1\r\nhost: [::1]:24010\r\n\r\nGET /console.css HTTP/1.1\r\nhost: a.b\r\n\r\n"
            .to_owned(),
    ];
    (0..).zip(seeds).map(|(choice, text)| [&[choice], text.as_bytes()].concat()).collect()
}
