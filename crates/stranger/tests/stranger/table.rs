//! Each procedure of each program that a port lists, against the table of `messages`.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;

use mortar_stranger::line::{Line, Showing, record};
use mortar_stranger::messages::{self, Gets, Row};
use mortar_stranger::site::VOLUME;
use mortar_types::Errno;
use mortar_wire::handshake::DumpReply;
use mortar_wire::header::{Procedure, ReplyStatus};
use mortar_wire::message::Message as _;
use mortar_wire::portmap::PortByBrickReply;
use mortar_wire::programs::{DUMP, dump};

/// Above every number of GlusterFS. Mortar's own calls travel inside IPC.
const PROCEDURES: u32 = 256;

fn gets(line: &mut Line, row: &Row) -> Gets {
    if row.gets == Gets::Silence {
        // A reply to this call would be taken for that of the next row.
        line.write_all(&record(row.procedure, &row.body)).unwrap();
        return Gets::Silence;
    }
    let (status, reply) = line.call(row.procedure, &row.body).unwrap();
    match (status, reply.as_chunks().0) {
        (ReplyStatus::Success, [[0xff, 0xff, 0xff, 0xff], errno, ..]) => {
            Gets::Refusal(Errno(i32::from_be_bytes(*errno)))
        }
        (ReplyStatus::Success, _) => Gets::Reply,
        (ReplyStatus::GarbageArgs, _) => Gets::GarbageArguments,
        (other, _) => panic!("{row:?}: {other:?}"),
    }
}

fn holds(address: SocketAddr, rows: &[Row]) {
    holds_on(Line::plain(address), rows);
    holds_on(Line::tls(address, Showing::Key { lineage: false }), rows);
}

fn holds_on(mut line: Line, rows: &[Row]) {
    for row in rows {
        assert_eq!(gets(&mut line, row), row.gets, "{row:?}");
    }
    let listed = line.call(Procedure::new(DUMP.number, DUMP.version, dump::DUMP), &[0; 8]).unwrap().1;
    let programs = DumpReply::decode(listed).unwrap().programs;
    let in_table: std::collections::BTreeSet<_> = rows.iter().map(|row| row.procedure.program).collect();
    assert_eq!(programs.len(), in_table.len(), "{programs:?}");
    for program in programs {
        let procedure = |number| Procedure::new(program.number as u32, program.version as u32, number);
        for procedure in (0..PROCEDURES).map(procedure).filter(|it| rows.iter().all(|row| row.procedure != *it)) {
            let status = line.call(procedure, &[0; 256]).unwrap().0;
            assert_eq!(status, ReplyStatus::ProcUnavail, "{procedure:?} is served, and has no row");
        }
    }
}

#[test]
fn the_volfile_port_gives_a_stranger_ports_and_ids_only() {
    let Some(site) = crate::site() else { return };
    let path = site.dir.path().join("brick").display().to_string();
    holds(
        site.volfiles,
        &messages::of_volfile_port(&format!("{VOLUME}.{}.{}", site.volfiles.ip(), path[1..].replace('/', "-"))),
    );
}

#[test]
fn a_brick_performs_nothing_for_a_stranger() {
    let Some(site) = crate::site() else { return };
    holds(site.brick, &messages::of_brick());
    let setvolume = messages::setvolume(&[], Errno::EACCES);
    assert_eq!(gets(&mut Line::plain(site.ssl_brick), &setvolume), setvolume.gets);
}

#[test]
fn the_thin_arbiter_decides_nothing_for_a_stranger() {
    let Some(site) = crate::site() else { return };
    let question = messages::thin_arbiter_port();
    let reply = Line::plain(site.volfiles).call(question.procedure, &question.body).unwrap().1;
    let port = PortByBrickReply::decode(reply).unwrap().port.try_into().unwrap();
    holds_on(Line::plain(SocketAddr::new(site.volfiles.ip(), port)), &messages::of_thin_arbiter());
}

#[test]
fn the_console_only_reads_and_the_admin_socket_is_roots() {
    let Some(site) = crate::site() else { return };
    for path in ["/", "/status.json", "/history.json", "/metrics"] {
        let status = |method: &str, host: &str| {
            Line::plain(site.console).status(format!("{method} {path} HTTP/1.0\r\nhost: {host}\r\n\r\n").as_bytes())
        };
        assert_eq!([status("GET", "localhost"), status("POST", "localhost")], [Some(200), Some(405)]);
        assert_ne!(status("GET", "rebound.example"), Some(200));
    }
    let socket = site.dir.path().join("run").join(mortar_api::SOCKET_NAME);
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}
