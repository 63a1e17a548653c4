use super::*;
use crate::pool::{Command, NewBrick, NewVolume, VolumeLayout};

const GFS1: Uuid = Uuid::from_u128(1);
const GFS2: Uuid = Uuid::from_u128(2);

fn key(number: usize) -> PublicKey {
    let mut key = PublicKey([0; 32]);
    key.0[..8].copy_from_slice(&(number as u64).to_le_bytes());
    key
}

fn change(state: &mut PoolConfig, change: AccessChange) -> Result<bool, AccessRefusal> {
    match crate::pool::apply(state, Command::ChangeAccess(change)) {
        Ok(applied) => Ok(applied.changed),
        Err(Refusal::Access(refusal)) => Err(refusal),
        Err(other) => panic!("{other}"),
    }
}

/// Two members without keys, and the volume `v` on the first.
fn pool() -> PoolConfig {
    let mut state = PoolConfig::default();
    for (uuid, hostname) in [(GFS1, "gfs1"), (GFS2, "gfs2")] {
        let member = Member { uuid, hostname: hostname.to_owned(), other_names: Vec::new(), peer_port: 1, port: 2 };
        crate::pool::apply(&mut state, Command::AddMember { member }).unwrap();
    }
    let bricks = vec![NewBrick { host: "gfs1".to_owned(), node: Some(GFS1), path: "/b".to_owned() }];
    crate::pool::apply(&mut state, Command::CreateVolume(NewVolume::for_test(VolumeLayout::Distribute, bricks)))
        .unwrap();
    state
}

fn open_door() -> AccessChange {
    AccessChange::SetDoor { volume: "v".to_owned(), opening: Some(Opening { until_ms: 9, to: None }) }
}

fn secured_pool() -> PoolConfig {
    let mut state = pool();
    for (uuid, number) in [(GFS1, 9001), (GFS2, 9002)] {
        change(&mut state, AccessChange::KeyMember { uuid, key: key(number) }).unwrap();
    }
    change(&mut state, open_door()).unwrap();
    state
}

fn guard(state: &PoolConfig) -> Guard {
    state.guard(&state.volumes["v"]).unwrap()
}

fn welcome(wish: &str, number: usize) -> AccessChange {
    AccessChange::Welcome { wish: wish.to_owned(), credential: Credential::Key(key(number)), volume: "v".to_owned() }
}

fn grant(name: &str, number: usize, rights: &str) -> AccessChange {
    let (name, volume) = (name.to_owned(), "v".to_owned());
    AccessChange::Grant { name, credential: Credential::Key(key(number)), volume, rights: rights.parse().unwrap() }
}

/// Adds clients up to `count`, without the cost of a change for each.
fn fill(state: &mut PoolConfig, count: usize) {
    for number in state.access.clients.len()..count {
        state.access.rights_mut(format!("filler-{number}"), Credential::Key(key(10_000 + number)));
    }
}

#[test]
fn a_volume_is_secured_only_when_all_members_have_keys() {
    let mut state = pool();
    assert_eq!(change(&mut state, grant("a", 1, "rw /")), Err(AccessRefusal::NotSecured("v".to_owned())));
    change(&mut state, AccessChange::KeyMember { uuid: GFS1, key: key(1) }).unwrap();
    assert_eq!(change(&mut state, open_door()), Err(AccessRefusal::KeylessMember("gfs2".to_owned())));
    assert_eq!(state.guard(&state.volumes["v"]), None);
}

#[test]
fn a_newcomer_takes_neither_the_name_nor_the_place_of_another() {
    let mut state = secured_pool();
    change(&mut state, grant("kolab", 1, "ro /")).unwrap();
    assert_eq!(change(&mut state, welcome("other", 1)), Ok(false), "limited rights stay");
    change(&mut state, welcome("kolab", 2)).unwrap();
    change(&mut state, welcome("--$(rm x)\x1b", 3)).unwrap();
    change(&mut state, welcome("", 4)).unwrap();
    assert_eq!(state.access.clients.keys().collect::<Vec<_>>(), ["client", "kolab", "kolab-2", "rmx"]);
    assert_eq!(change(&mut state, grant("kolab", 5, "rw /")), Err(AccessRefusal::NameTaken("kolab".to_owned())));
    assert_eq!(change(&mut state, grant("new", 1, "rw /")), Err(AccessRefusal::OtherName("kolab".to_owned())));
}

#[test]
fn clients_and_their_names_are_limited() {
    let mut state = secured_pool();
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    assert_eq!(change(&mut state, grant(&long, 1, "rw /")), Err(AccessRefusal::BadName(long.clone())));
    assert_eq!(change(&mut state, grant(&long[1..], 1, "rw /")), Ok(true));
    fill(&mut state, NEWCOMERS_MAX - 1);
    assert_eq!(change(&mut state, welcome("a", 2)), Ok(true));
    assert_eq!(change(&mut state, welcome("b", 3)), Err(AccessRefusal::TooMany(NEWCOMERS_MAX)));
    fill(&mut state, CLIENTS_MAX - 1);
    assert_eq!(change(&mut state, grant("b", 3, "rw /")), Ok(true));
    assert_eq!(change(&mut state, grant("c", 4, "rw /")), Err(AccessRefusal::TooMany(CLIENTS_MAX)));
}

#[test]
fn a_revoked_client_cannot_come_back_through_the_door() {
    let mut state = secured_pool();
    change(&mut state, welcome("laptop", 1)).unwrap();
    assert!(guard(&state).opening.is_some());
    change(&mut state, AccessChange::Revoke { name: "laptop".to_owned(), volume: None }).unwrap();
    assert_eq!((guard(&state).opening, guard(&state).grants.len()), (None, 0));
}

#[test]
fn an_invitation_is_good_once_and_for_its_time() {
    let mut state = secured_pool();
    let (hash, name, volume) = ("h".to_owned(), "web".to_owned(), "v".to_owned());
    let rights: Rights = "ro /www".parse().unwrap();
    change(&mut state, AccessChange::Invite { hash, name, volume, rights: rights.clone(), now_ms: 0, until_ms: 10 })
        .unwrap();
    let redeem = |hash: &str, number, now_ms| AccessChange::Redeem { hash: hash.to_owned(), key: key(number), now_ms };
    assert_eq!(change(&mut state, redeem("h", 1, 10)), Err(AccessRefusal::NoInvitation));
    assert_eq!(change(&mut state, redeem("other", 1, 9)), Err(AccessRefusal::NoInvitation));
    assert_eq!(change(&mut state, redeem("h", 1, 9)), Ok(true));
    assert_eq!(change(&mut state, redeem("h", 2, 9)), Err(AccessRefusal::NoInvitation));
    assert_eq!(guard(&state).grants, [(Credential::Key(key(1)), rights)].into());
}

#[test]
fn open_invitations_are_limited() {
    let mut state = secured_pool();
    let (name, volume) = ("web".to_owned(), state.volumes["v"].id);
    let record = InvitationRecord { name, volume, rights: Rights::default(), until_ms: 10 };
    state.access.invitations = (1..CLIENTS_MAX).map(|number| (number.to_string(), record.clone())).collect();
    let invite = |hash: &str, now_ms| {
        let (hash, name, volume) = (hash.to_owned(), "web".to_owned(), "v".to_owned());
        AccessChange::Invite { hash, name, volume, rights: Rights::default(), now_ms, until_ms: 20 }
    };
    assert_eq!(change(&mut state, invite("last", 9)), Ok(true));
    assert_eq!(change(&mut state, invite("past", 9)), Err(AccessRefusal::TooMany(CLIENTS_MAX)));
    assert_eq!(change(&mut state, invite("past", 10)), Ok(true));
}

#[test]
fn a_revoked_or_detached_member_counts_neither_by_key_nor_by_address() {
    let (mut revoked, mut detached) = (secured_pool(), secured_pool());
    change(&mut revoked, AccessChange::RevokeMember { uuid: GFS2 }).unwrap();
    crate::pool::apply(&mut detached, Command::RemoveMember { uuid: GFS2 }).unwrap();
    for state in [revoked, detached] {
        assert_eq!((guard(&state).member_keys, guard(&state).member_hosts), ([key(9001)].into(), vec!["gfs1".into()]));
    }
}

#[test]
fn folders_and_sharding_exclude_each_other() {
    let shard = || Command::SetOptions { volume: "v".into(), options: vec![("features.shard".into(), "on".into())] };
    let refusal = AccessRefusal::FolderOfSharded("v".to_owned());
    let (mut first, mut second) = (secured_pool(), secured_pool());
    change(&mut first, grant("a", 1, "rw /a")).unwrap();
    assert_eq!(crate::pool::apply(&mut first, shard()), Err(refusal.clone().into()));
    crate::pool::apply(&mut second, shard()).unwrap();
    assert_eq!(change(&mut second, grant("a", 1, "rw /a")), Err(refusal));
}

#[test]
fn a_deleted_volume_leaves_no_rights() {
    let mut state = secured_pool();
    change(&mut state, welcome("a", 1)).unwrap();
    crate::pool::apply(&mut state, Command::DeleteVolume { name: "v".to_owned() }).unwrap();
    assert!(state.access.clients.is_empty() && state.access.doors.is_empty());
}

#[test]
fn changes_and_their_result_are_read_as_they_are_stored() {
    let mut state = secured_pool();
    for command in [open_door(), grant("a", 1, "ro squash=all /a")].map(Command::ChangeAccess) {
        assert_eq!(serde_json::from_str::<Command>(&serde_json::to_string(&command).unwrap()).unwrap(), command);
        crate::pool::apply(&mut state, command).unwrap();
    }
    assert_eq!(serde_json::from_str::<PoolConfig>(&serde_json::to_string(&state).unwrap()).unwrap(), state);
    assert!(!serde_json::to_string(&pool()).unwrap().contains("access"), "older programs read a pool without keys");
}
