//! The services `Identity` and `Controller`, against the tables of the specification.

use anyhow::{Result, ensure};
use mortar_csi::grpc::Code;
use mortar_csi::spec::*;
use mortar_testkit::lab::{Host, Lab};

use super::requests::*;
use super::site::{self, Container, Socket, comes_true, together};
use crate::cluster;

const VALIDATE: &str = "Controller/ValidateVolumeCapabilities";
const LIST: &str = "Controller/ListVolumes";

/// The driver's directory on the brick of the volume `one`.
const SHELF: &str = "/srv/gfs/one/csi";

pub(super) fn conforms() -> Result<()> {
    let lab = cluster::lab(1)?;
    site::with_logs(&lab, all_parts(&lab))
}

fn all_parts(lab: &Lab) -> Result<()> {
    site::plain_volume(lab, "one")?;
    site::plain_volume(lab, "two")?;
    let mut first = Container::controller(lab, "kolab", "one,two")?;
    let second = Container::controller(lab, "gfs1", "one,two")?;
    let (socket, server) = (&first.socket.clone(), lab.host("gfs1"));
    says_what_it_is(socket)?;
    refuses_wrong_requests(socket)?;
    creates_expands_and_deletes(socket, server)?;
    validates(socket)?;
    keeps_names_as_text_and_lists_in_pages(socket, server)?;
    places_by_copies(socket)?;
    shares_the_room([socket, &second.socket])?;
    finishes_what_a_crash_has_left(&mut first, server)?;
    first.terminate();
    first.ends_well()
}

fn says_what_it_is(socket: &Socket) -> Result<()> {
    let info: GetPluginInfoResponse = socket.call("Identity/GetPluginInfo", &Empty {})?;
    assert_eq!((&info.name[..], &info.vendor_version[..]), ("mortar.csi", env!("CARGO_PKG_VERSION")));
    let plugin: GetPluginCapabilitiesResponse = socket.call("Identity/GetPluginCapabilities", &Empty {})?;
    let number = |kind: Option<CapabilityType>| kind.map_or(0, |kind| kind.number);
    let numbers: Vec<_> =
        plugin.capabilities.into_iter().map(|one| (number(one.service), number(one.volume_expansion))).collect();
    assert_eq!(numbers, [(1, 0), (2, 0), (0, 1)]);
    assert_eq!(socket.call::<ProbeResponse>("Identity/Probe", &Empty {})?.ready, Some(true));
    assert_eq!(capabilities(socket, "Controller")?, [1, 3, 4, 5, 6, 7, 9, 13]);
    let unserved = [
        "Controller/ControllerPublishVolume",
        "Controller/ControllerUnpublishVolume",
        "Controller/ControllerGetVolume",
        "Controller/ControllerModifyVolume",
        "Controller/GetSnapshot",
        "GroupController/GroupControllerGetCapabilities",
        "SnapshotMetadata/GetMetadataDelta",
        "Node/NodeGetInfo",
    ];
    unserved.iter().try_for_each(|method| socket.refuses(method, &Empty {}, Code::Unimplemented))
}

fn refuses_wrong_requests(socket: &Socket) -> Result<()> {
    let good = || create("wrong", MIB, &[]);
    let with = |capability| CreateVolumeRequest { volume_capabilities: vec![many_writers(), capability], ..good() };
    let wrong = [
        create("", MIB, &[]),
        create("bell\x07", MIB, &[]),
        create("wrong", -1, &[]),
        create("wrong", MIB, &[("volume", "../one")]),
        create("wrong", MIB, &[("colour", "red")]),
        CreateVolumeRequest { volume_capabilities: Vec::new(), ..good() },
        CreateVolumeRequest { capacity_range: range(2, 1), ..good() },
        CreateVolumeRequest { volume_content_source: Some(ContentSource::default()), ..good() },
        CreateVolumeRequest { mutable_parameters: pairs(&[("iops", "1")]), ..good() },
        with(block()),
        with(VolumeCapability { access_mode: None, ..many_writers() }),
        with(VolumeCapability { mount: None, ..many_writers() }),
        with(VolumeCapability {
            mount: Some(MountVolume { fs_type: "xfs".into(), mount_flags: Vec::new() }),
            ..many_writers()
        }),
        with(capability(5, &["subdir-mount=/"])),
    ];
    wrong.iter().try_for_each(|request| socket.refuses(CREATE, request, Code::InvalidArgument))?;
    // A number where the name belongs.
    socket.refuses(CREATE, &AccessMode { mode: 1 }, Code::InvalidArgument)?;
    socket.refuses(CREATE, &create("wrong", i64::MAX, &[]), Code::OutOfRange)?;
    socket.refuses(DELETE, &delete(""), Code::InvalidArgument)?;
    socket.refuses(DELETE, &delete("one:/csi"), Code::InvalidArgument)?;
    socket.refuses(DELETE, &delete("three/a"), Code::FailedPrecondition)?;
    socket.refuses(EXPAND, &expand("", MIB), Code::InvalidArgument)?;
    socket.refuses(
        EXPAND,
        &ControllerExpandVolumeRequest { capacity_range: None, ..expand("one/a", 0) },
        Code::InvalidArgument,
    )?;
    socket.refuses(LIST, &page(-1, ""), Code::InvalidArgument)?;
    socket.refuses(LIST, &page(0, "nonsense"), Code::Aborted)?;
    assert_eq!(listed(socket)?, []);
    Ok(())
}

fn creates_expands_and_deletes(socket: &Socket, server: &Host) -> Result<()> {
    socket.ok(DELETE, &delete("one/a"))?;
    for id in ["one/a", "three/a", "nonsense"] {
        socket.refuses(EXPAND, &expand(id, MIB), Code::NotFound)?;
    }
    let owned = [("mode", "2750"), ("uid", "33"), ("gid", "34")];
    let request = create("a", 10 * MIB, &owned);
    let expected = Volume { capacity_bytes: 10 * MIB, volume_id: "one/a".into(), ..Volume::default() };
    for volume in together(4, |_| created(socket, &request)) {
        assert_eq!(volume?, expected);
    }
    assert_eq!(server.ok(&format!("stat -c '%a %u %g' {SHELF}/volumes/a"))?, "2750 33 34\n");
    assert_eq!(created(socket, &create("a", MIB, &owned))?, expected);
    for other in
        [create("a", 11 * MIB, &owned), create("a", 10 * MIB, &[]), create("a", 10 * MIB, &[("volume", "two")])]
    {
        socket.refuses(CREATE, &other, Code::AlreadyExists)?;
    }

    for bytes in [20, 20, 15] {
        let grown: ControllerExpandVolumeResponse = socket.call(EXPAND, &expand("one/a", bytes * MIB))?;
        assert_eq!((grown.capacity_bytes, grown.node_expansion_required), (20 * MIB, false));
    }
    let shrink = ControllerExpandVolumeRequest { capacity_range: range(MIB, MIB), ..expand("one/a", 0) };
    socket.refuses(EXPAND, &shrink, Code::OutOfRange)?;
    socket.refuses(EXPAND, &expand("one/a", i64::MAX), Code::OutOfRange)?;
    let as_block = ControllerExpandVolumeRequest { volume_capability: Some(block()), ..expand("one/a", 30 * MIB) };
    socket.refuses(EXPAND, &as_block, Code::InvalidArgument)?;
    assert_eq!(listed(socket)?, [Volume { capacity_bytes: 20 * MIB, ..expected }]);

    together(4, |_| socket.insist::<Empty>(DELETE, &delete("one/a")))
        .into_iter()
        .try_for_each(|answer| answer.map(drop))?;
    assert_eq!(listed(socket)?, []);
    comes_true(server, &format!("test -z \"$(find {SHELF} -mindepth 2)\""))
}

fn validates(socket: &Socket) -> Result<()> {
    let request = |id: &str, volume_capabilities, parameters| ValidateVolumeCapabilitiesRequest {
        volume_id: id.into(),
        volume_capabilities,
        parameters: pairs(parameters),
    };
    created(socket, &create("a", MIB, &[("uid", "7")]))?;
    let all: Vec<_> = (1..=7).map(|mode| capability(mode, &["noatime"])).collect();
    for good in [request("one/a", all.clone(), &[("uid", "7")]), request("one:/csi", all.clone(), &[])] {
        let answer: ValidateVolumeCapabilitiesResponse = socket.call(VALIDATE, &good)?;
        assert_eq!(answer.confirmed, Some(Confirmed { volume_capabilities: all.clone(), parameters: good.parameters }));
    }
    for unfit in [request("one/a", vec![block()], &[]), request("one/a", all.clone(), &[("uid", "8")])] {
        let answer: ValidateVolumeCapabilitiesResponse = socket.call(VALIDATE, &unfit)?;
        ensure!(answer.confirmed.is_none() && !answer.message.is_empty(), "{answer:?}");
    }
    socket.refuses(VALIDATE, &request("", all.clone(), &[]), Code::InvalidArgument)?;
    socket.refuses(VALIDATE, &request("one/a", Vec::new(), &[]), Code::InvalidArgument)?;
    for id in ["one/b", "two/a", "one:/none", "nonsense"] {
        socket.refuses(VALIDATE, &request(id, all.clone(), &[]), Code::NotFound)?;
    }
    socket.ok(DELETE, &delete("one/a"))
}

fn keeps_names_as_text_and_lists_in_pages(socket: &Socket, server: &Host) -> Result<()> {
    let mut volumes = vec![created(socket, &create("elsewhere", MIB, &[("volume", "two")]))?];
    for name in ["..", "../../out", "/out", "a b,ro\n$(x)", &"ü".repeat(64)] {
        volumes.push(created(socket, &create(name, MIB, &[]))?);
    }
    for id in ["one/..", "one/../records", "one/.", "one/", "../one"] {
        socket.ok(DELETE, &delete(id))?;
    }
    assert_eq!(
        server.ok(&format!("ls /srv/gfs/one; ls {SHELF}; ls {SHELF}/volumes | wc -l"))?,
        "csi\nlock\nrecords\ntrash\nvolumes\n5\n"
    );

    volumes.sort_by(|one, other| one.volume_id.cmp(&other.volume_id));
    let mut token = String::new();
    for expected in volumes.chunks(4) {
        let answer: ListVolumesResponse = socket.call(LIST, &page(4, &token))?;
        assert_eq!(answer.entries.into_iter().filter_map(|entry| entry.volume).collect::<Vec<_>>(), expected);
        token = answer.next_token;
        expected.iter().try_for_each(|volume| socket.ok(DELETE, &delete(&volume.volume_id)))?;
    }
    assert_eq!((token, listed(socket)?), (String::new(), Vec::new()));
    Ok(())
}

fn places_by_copies(socket: &Socket) -> Result<()> {
    let copies = [("placement", "copies")];
    let on = |hosts: &[&str]| CreateVolumeRequest {
        accessibility_requirements: Some(TopologyRequirement {
            requisite: hosts.iter().map(|host| on_host(host)).collect(),
        }),
        ..create("near", MIB, &copies)
    };
    socket.refuses(CREATE, &on(&["kolab"]), Code::ResourceExhausted)?;
    assert_eq!(created(socket, &on(&["kolab", "gfs1"]))?.accessible_topology, [on_host("gfs1")]);
    socket.refuses(CREATE, &on(&["kolab"]), Code::AlreadyExists)?;
    let has_room = |host, parameters, capability| {
        let (volume_capabilities, accessible_topology) = (vec![capability], Some(on_host(host)));
        let request = GetCapacityRequest { volume_capabilities, parameters: pairs(parameters), accessible_topology };
        available(socket, &request).map(|bytes| bytes > 0)
    };
    ensure!(has_room("gfs1", &copies, many_writers())? && has_room("kolab", &[], capability(0, &[]))?);
    ensure!(!has_room("kolab", &copies, many_writers())? && !has_room("gfs1", &[], block())?);
    socket.ok(DELETE, &delete("one/near"))
}

/// Two controllers are asked at the same moment for six claims, of which the volume has room for two.
fn shares_the_room(sockets: [&Socket; 2]) -> Result<()> {
    let room = || available(sockets[0], &GetCapacityRequest::default());
    let size = room()? / 9 * 4;
    let answers = together(6, |number| created(sockets[number % 2], &create(&format!("c{number}"), size, &[])));
    let refused = answers.iter().filter(|answer| site::code(answer) == Some(Code::ResourceExhausted)).count();
    let made = listed(sockets[1])?;
    ensure!((made.len(), refused) == (2, 4) && room()? < size, "{answers:?}");
    sockets[0].refuses(EXPAND, &expand(&made[0].volume_id, 2 * size), Code::ResourceExhausted)?;
    sockets[1].ok(DELETE, &delete(&made[1].volume_id))?;
    sockets[0].ok(EXPAND, &expand(&made[0].volume_id, 2 * size))?;
    sockets[0].ok(DELETE, &delete(&made[0].volume_id))
}

fn finishes_what_a_crash_has_left(controller: &mut Container<'_>, server: &Host) -> Result<()> {
    for name in ["whole", "half-deleted", "newer"] {
        created(&controller.socket, &create(name, MIB, &[]))?;
    }
    controller.kill()?;
    server.ok(
        "mkdir /run/one && mount -t glusterfs gfs1:/one /run/one && cd /run/one/csi && mkdir -m 700 volumes/half-made &&
         touch volumes/whole/kept && ln -s ../../volumes/whole volumes/half-deleted/link &&
         mv volumes/half-deleted trash/left && sed -i 's/\"format\":1/\"format\":2/' records/newer.json",
    )?;
    controller.start_again()?;
    let socket = &controller.socket;
    assert_eq!(listed(socket)?.iter().map(|volume| &volume.volume_id).collect::<Vec<_>>(), ["one/whole"]);
    socket.refuses(DELETE, &delete("one/newer"), Code::FailedPrecondition)?;
    socket.ok(DELETE, &delete("one/half-deleted"))?;
    created(socket, &create("half-made", MIB, &[]))?;
    comes_true(server, &format!("test ! -e {SHELF}/trash/left"))?;
    let left = server.ok(&format!("cd {SHELF}; ls records; ls volumes/whole; stat -c %a volumes/half-made"))?;
    assert_eq!(left, "half-made.json\nnewer.json\nwhole.json\nkept\n777\n");
    Ok(())
}

fn page(max_entries: i32, token: &str) -> ListVolumesRequest {
    ListVolumesRequest { max_entries, starting_token: token.into() }
}

fn listed(socket: &Socket) -> Result<Vec<Volume>> {
    let answer: ListVolumesResponse = socket.call(LIST, &page(0, ""))?;
    Ok(answer.entries.into_iter().filter_map(|entry| entry.volume).collect())
}

fn available(socket: &Socket, request: &GetCapacityRequest) -> Result<i64> {
    Ok(socket.call::<GetCapacityResponse>("Controller/GetCapacity", request)?.available_capacity)
}
