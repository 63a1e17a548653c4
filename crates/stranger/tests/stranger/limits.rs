//! The limits of `docs/security.md` that a stranger meets, each at its edge and past it.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use mortar_stranger::line::{Line, Showing, post, record};
use mortar_stranger::messages;
use mortar_types::Errno;
use mortar_wire::header::Procedure;
use mortar_wire::programs::{DUMP, dump};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const PING: Procedure = Procedure::new(DUMP.number, DUMP.version, dump::PING);

#[test]
fn messages_have_their_largest_size() {
    let Some(site) = crate::site() else { return };
    let room = (64 << 10) - (record(PING, &[]).len() - 4);
    for address in [site.volfiles, site.brick] {
        assert_eq!([room, room + 1].map(|size| Line::plain(address).call(PING, &vec![0; size]).is_ok()), [true, false]);
    }
    // A text is sent with a NUL at its end.
    for (size, errno) in [(4095, Errno::EACCES), (4096, Errno::EINVAL)] {
        let row = messages::setvolume(&[("username", &"u".repeat(size))], errno);
        assert_eq!(Line::plain(site.brick).call(row.procedure, &row.body).unwrap().1[4..8], errno.0.to_be_bytes());
    }
    let hello = |size| Line::tls(site.pool, Showing::Nothing).status(&post("claim/hello", &format!("{:size$}", "{}")));
    assert_eq!([4096, 4097].map(hello), [Some(200), Some(403)]);
}

/// How many connections are held together until one is refused; at most `most` and one.
fn held(most: usize, serve: impl FnMut() -> Option<Line>) -> usize {
    let lines: Vec<Line> = std::iter::from_fn(serve).take(most + 1).collect();
    lines.len()
}

#[test]
fn one_address_has_its_share_of_connections() {
    let Some(site) = crate::site() else { return };
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    // Only a call of the daemon's own programs lets a connection stay.
    let ping = &messages::of_volfile_port("")[2];
    let serve = || {
        let mut line = Line::plain(site.volfiles);
        line.call(ping.procedure, &ping.body).is_ok().then_some(line)
    };
    assert_eq!(held(4096, serve), 4096);
}

#[test]
fn the_pools_port_holds_32_strangers() {
    let Some(site) = crate::site() else { return };
    // The server says "100 Continue" once it serves the connection.
    let serve = || {
        let mut line = Line::tls(site.pool, Showing::Nothing);
        line.write_all(b"POST /v1/claim/hello HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n").ok()?;
        line.read_exact(&mut [0]).is_ok().then_some(line)
    };
    assert_eq!(held(32, serve), 32);
}

#[test]
fn a_connection_that_says_too_little_ends_after_its_time() {
    let Some(site) = crate::site() else { return };
    // With the byte, a handshake begins.
    let cases: [(_, &[u8], _); 5] = [
        (site.pool, b"", 5),
        (site.volfiles, b"", 10),
        (site.brick, b"", 10),
        (site.volfiles, b"\x16", 10),
        (site.brick, b"\x16", 10),
    ];
    std::thread::scope(|scope| {
        for (address, bytes, seconds) in cases {
            scope.spawn(move || {
                let (began, mut line) = (Instant::now(), Line::plain(address));
                line.write_all(bytes).unwrap();
                line.rest();
                assert!(began.elapsed() >= Duration::from_secs(seconds), "{address} {bytes:?}");
            });
        }
    });
}
