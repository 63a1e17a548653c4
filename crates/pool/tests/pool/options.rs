//! Every option of the table with values that people give it: what is taken can be run by our own bricks and mounts.

use mortar_logic::pool::options::ValueKind;
use mortar_logic::pool::{Command, Member, NewBrick, NewVolume, PoolConfig, VolumeLayout, apply, options, served};
use mortar_pool::volgen;
use uuid::Uuid;

const VALUES: &[&str] = &[
    "on",
    "Off",
    "YES",
    "enable",
    "0",
    "1",
    "2",
    "20",
    "100",
    "0x10",
    "5%",
    "7.5%",
    "90s",
    "2m",
    "1hr",
    "512KB",
    "64MB",
    "1GB",
    "none",
    "auto",
    "fixed",
    "size",
    "diff",
    "full",
    "normal",
    "INFO",
    "10.0.0.*",
    "/var/run/x",
    "yes-please",
    "0777",
];

fn replicated() -> PoolConfig {
    let mut state = PoolConfig::default();
    let mut bricks = Vec::new();
    for number in 1..=4 {
        let (uuid, hostname) = (Uuid::from_u128(number), format!("node{number}"));
        bricks.push(NewBrick { host: hostname.clone(), node: Some(uuid), path: "/b".to_owned() });
        let member = Member { uuid, hostname, other_names: Vec::new(), peer_port: 1, port: 2 };
        apply(&mut state, Command::AddMember { member }).expect("adds");
    }
    let new = NewVolume {
        name: "v".to_owned(),
        id: Uuid::from_u128(7),
        layout: VolumeLayout::Replicate { replica: 2, arbiter: 0 },
        bricks,
        force: false,
        username: Uuid::from_u128(8),
        password: Uuid::from_u128(9),
        created_ms: 0,
    };
    apply(&mut state, Command::CreateVolume(new)).expect("creates");
    state
}

#[test]
fn what_is_taken_can_be_run() {
    let fresh = replicated();
    let mut taken = 0;
    let mut unreadable = Vec::new();
    // Skip options whose values GlusterFS does not check. The daemon checks those with `runs_here` before it sets them.
    for known in options::all().iter().filter(|known| known.kind != ValueKind::Any) {
        for value in VALUES {
            let wanted = vec![options::spelled(known.key, value)];
            let mut state = fresh.clone();
            let command = Command::SetOptions { volume: "v".to_owned(), options: wanted.clone() };
            if apply(&mut state, command).is_err() || !served::judge(&wanted).refused.is_empty() {
                continue;
            }
            taken += 1;
            if let Err(why) = volgen::runs_here(&state.volumes["v"]) {
                unreadable.push(format!("{} {value}: {why}", known.key));
            }
        }
    }
    assert!(taken > 1000, "{taken}");
    assert!(unreadable.is_empty(), "{}", unreadable.join("\n"));
}
