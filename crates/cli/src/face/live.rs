//! The screen of `mortar top`.

use mortar_api::status::VolumeSummary;
use mortar_logic::terminal_text::visible;

use super::table::{row, table};
use super::units::{bytes, micros, short};

/// The most lines of each table; more do not fit a screen.
const LINES: usize = 12;

/// What keeps the volumes busy.
#[derive(Debug, serde::Serialize)]
pub struct Live {
    pub volumes: Vec<VolumeSummary>,
    pub clients: Vec<ClientRate>,
    pub files: Vec<FileRate>,
}

#[derive(Debug, serde::Serialize)]
pub struct ClientRate {
    pub volume: String,
    pub process: String,
    pub address: String,
    pub calls_per_s: f64,
    pub received_per_s: f64,
    pub sent_per_s: f64,
}

#[derive(Debug, serde::Serialize)]
pub struct FileRate {
    pub volume: String,
    pub path: String,
    pub uses_per_s: f64,
    pub read_per_s: f64,
    pub written_per_s: f64,
}

/// The tables of bricks, clients and files. Clients and files come busiest first.
pub fn render(live: &Live) -> String {
    let speed = |per_s: f64| format!("{}/s", bytes(per_s));
    let count = |per_s: f64| short(per_s.round());
    let mut bricks = vec![row(&["VOLUME", "BRICK", "OPS/S", "READ", "WRITTEN", "99 % IN"])];
    for volume in &live.volumes {
        for brick in volume.bricks.iter().take(LINES) {
            let rates = &brick.rates;
            bricks.push(vec![
                volume.name.clone(),
                visible(&brick.at.to_string()).into_owned(),
                match (brick.online, brick.unknown) {
                    (true, _) => count(rates.operations_per_s),
                    (false, true) => "unknown".to_owned(),
                    (false, false) => "away".to_owned(),
                },
                speed(rates.read_bytes_per_s),
                speed(rates.written_bytes_per_s),
                rates.p99_us.map_or_else(|| "-".to_owned(), micros),
            ]);
        }
    }
    let mut clients = vec![row(&["VOLUME", "CLIENT", "ADDRESS", "CALLS/S", "GETS", "SENDS"])];
    clients.extend(live.clients.iter().take(LINES).map(|client| {
        vec![
            client.volume.clone(),
            visible(&client.process).into_owned(),
            client.address.clone(),
            count(client.calls_per_s),
            speed(client.received_per_s),
            speed(client.sent_per_s),
        ]
    }));
    let mut files = vec![row(&["VOLUME", "USES/S", "READ", "WRITTEN", "FILE"])];
    files.extend(live.files.iter().take(LINES).map(|file| {
        vec![
            file.volume.clone(),
            count(file.uses_per_s),
            speed(file.read_per_s),
            speed(file.written_per_s),
            visible(&file.path).into_owned(),
        ]
    }));
    [table(&bricks), table(&clients), table(&files)].join("\n")
}
