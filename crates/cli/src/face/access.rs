//! Mortar's text for the commands about who gets in.

use std::collections::{BTreeMap, BTreeSet};

use mortar_api::access::{AuditTrail, ClientList, Credential, DoorState, DueKeys, Invited, ServedHost};
use mortar_logic::calendar::CivilTime;
use mortar_logic::pool::rotation::URGENT_GRACE_MS;
use mortar_logic::terminal_text::shell_word;

use super::table::{row, table};
use super::{Output, units};
use crate::access::AccessCommand;
use crate::execute::Answer;

pub(super) fn render(command: &AccessCommand, answer: &Answer) -> Output {
    use AccessCommand as C;
    let done = |text: String| {
        let notes = if let Answer::Names(notes) = answer { &notes[..] } else { &[] };
        Output::out(notes.iter().fold(text + "\n", |text, note| format!("{text}Note: {note}\n")))
    };
    match (command, answer) {
        (_, Answer::Clients(list)) => Output::out(clients(list)),
        (_, Answer::Invited(invited)) => invitation(invited),
        (_, Answer::DueKeys(due)) => rotated(due),
        (_, Answer::Audit(trail)) => audit(trail),
        (C::Secure { check, .. }, Answer::Hosts(hosts)) => Output::out(secured(hosts, *check)),
        (C::Admit(admit), _) => done(format!("{} is let in.", admit.name)),
        (C::Allow(allow), _) => done(format!("{} has these rights in {}: {}", allow.name, allow.volume, allow.rights)),
        (C::Revoke(revoke), _) => {
            done(format!("{} is shut out of {}.", revoke.name, revoke.volume.as_deref().unwrap_or("all volumes")))
        }
        (C::Open(open), _) => done(format!("Every host may use {} now, as far as auth.allow lets it.", open.volume)),
        (C::AcceptProbe(accept), _) => done(format!("For an hour, {} may take this node into its pool.", accept.host)),
        (C::RevokeMember(revoke), _) => done(format!(
            "{0} is shut out, and its bricks count as down. To give them to a new machine: mortar pool replace-node {0}",
            revoke.host
        )),
        (C::List | C::Invite(_) | C::Secure { .. } | C::Rotate | C::Audit(_), _) => Output::default(),
    }
}

fn known_by(credential: Credential) -> String {
    match credential {
        Credential::Key(key) => format!("key {}", &key.to_string()[..16]),
        Credential::Address(address) => format!("address {address}"),
    }
}

fn clients(list: &ClientList) -> String {
    let door = |door: &DoorState| match door {
        DoorState::None => "none: every host may use it (mortar pool secure)".to_owned(),
        DoorState::Open { left_s } => format!("open for {}", units::seconds(*left_s)),
        DoorState::Shut => "shut".to_owned(),
    };
    let volumes = list.volumes.iter().map(|(name, state)| vec![name.clone(), door(state)]);
    let admitted = list.clients.iter().flat_map(|client| {
        let rights = client.rights.iter().map(|(volume, rights)| [volume.clone(), rights.to_string()]);
        let none = client.rights.is_empty().then(|| ["-".to_owned(), "-".to_owned()]);
        rights
            .chain(none)
            .map(|[volume, rights]| vec![client.name.clone(), known_by(client.credential), volume, rights])
    });
    let invited = list.invitations.iter().map(|it| {
        vec![
            it.name.clone(),
            format!("invited, {} left", units::seconds(it.left_s)),
            it.volume.clone(),
            it.rights.to_string(),
        ]
    });
    // The code is not shown here: it proves something only when it is read at the host.
    let waiting = list.waiting.iter().map(|host| {
        let code =
            if matches!(host.credential, Credential::Key(_)) { "CODE".to_owned() } else { host.address.to_string() };
        let command = format!("mortar client admit {} {code}", shell_word(&host.name));
        vec![host.name.clone(), host.address.to_string(), host.volume.clone(), command]
    });
    let parts = [
        (row(&["VOLUME", "DOOR"]), volumes.collect::<Vec<_>>()),
        (row(&["CLIENT", "KNOWN BY", "VOLUME", "RIGHTS"]), admitted.chain(invited).collect()),
        (row(&["WAITING", "FROM", "VOLUME", "TO LET IT IN (ITS MOUNT SHOWS THE CODE)"]), waiting.collect()),
    ];
    let tables =
        parts.into_iter().filter(|(_, rows)| !rows.is_empty()).map(|(head, rows)| table(&[vec![head], rows].concat()));
    let text = tables.collect::<Vec<_>>().join("\n");
    if text.is_empty() { "The pool has no volume.\n".to_owned() } else { text + &due_keys(&list.due_keys) }
}

fn due_keys(due: &DueKeys) -> String {
    let line = |hosts: &[String], when: &str, revoke: &str| match hosts {
        [] => String::new(),
        _ => format!("The old key of {} counts until {when}. To end it now: mortar {revoke} NAME\n", hosts.join(", ")),
    };
    line(&due.members, "the member's daemon replaces it", "peer revoke")
        + &line(&due.clients, "a mount of the host replaces it", "client revoke")
}

fn rotated(due: &DueKeys) -> Output {
    let stdout = format!(
        "{} Connections with replaced keys end within {} s, and invitations are cancelled.\n\
         Check who is let in (mortar client list), and save the pool anew (mortar pool save).\n",
        if *due == DueKeys::default() { "All hosts have new keys." } else { "Not all hosts have new keys yet." },
        URGENT_GRACE_MS / 1000,
    );
    Output { stdout, stderr: due_keys(due), code: u8::from(*due != DueKeys::default()) }
}

/// Only the command is on standard output, for scripts.
fn invitation(Invited { server, port, volume, token }: &Invited) -> Output {
    let server = if server.contains(':') { format!("[{server}]:{port}") } else { format!("{server}:{port}") };
    let stdout = format!("mortar client join {} {} {token}\n", shell_word(&server), shell_word(volume));
    Output { stdout, stderr: "Run this on the host, as root. It is good once, for an hour.\n".to_owned(), code: 0 }
}

/// The hosts of volumes that are secured now, or that would be after a `check`.
pub(crate) fn secured(volumes: &BTreeMap<String, Vec<ServedHost>>, check: bool) -> String {
    if volumes.is_empty() {
        return "There is nothing to secure: the door of every volume is shut.\n".to_owned();
    }
    let how = |host: &ServedHost| match (host.is_member, host.key.is_some() || check && host.has_key) {
        (true, _) if host.has_key => "as a member",
        (true, _) => "as a member, not encrypted",
        (false, true) => "by its key, encrypted",
        (false, false) => "by its address, not encrypted",
    };
    let of_volume = |(volume, hosts): (&String, &Vec<ServedHost>)| {
        let rows: BTreeSet<_> =
            hosts.iter().map(|host| row(&[&host.name, &host.address.to_string(), how(host)])).collect();
        let rows: Vec<_> = std::iter::once(row(&["HOST", "ADDRESS", "STAYS IN"])).chain(rows).collect();
        let hosts = if hosts.is_empty() { "No host is connected.\n".to_owned() } else { table(&rows) };
        let (state, verb) = if check { ("would be secured", "would need") } else { ("is secured", "needs") };
        format!(
            "Volume {volume} {state}.\n{hosts}Any other host {verb} approval (mortar client admit), unless it was let \
             in before or auth.allow names it.\n"
        )
    };
    volumes.iter().map(of_volume).collect::<Vec<_>>().join("\n")
}

fn audit(trail: &AuditTrail) -> Output {
    let entries = trail.entries.iter().map(|entry| {
        row(&[&CivilTime::from_seconds(entry.at_ms / 1000).to_string(), &entry.node, &entry.by, &entry.what])
    });
    let rows: Vec<_> = std::iter::once(row(&["TIME (UTC)", "NODE", "BY", "WHAT"])).chain(entries).collect();
    let stderr = trail.missing.iter().map(|host| format!("The entries of {host} are missing: it does not answer.\n"));
    Output { stdout: table(&rows), stderr: stderr.collect(), code: u8::from(!trail.missing.is_empty()) }
}
