//! `mortar top`: which bricks, clients and files are busy now. The rates of clients and files are differences between
//! two samples.

use std::collections::HashMap;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use mortar_api::metrics::FileCount;
use mortar_api::profile::{BrickTop, Top};
use mortar_api::status::{GetPoolStatus, PoolStatus};
use mortar_api::volume::VolumePhase;
use mortar_logic::terminal_text::visible_json;

use crate::client::{CallError, Client};
use crate::face::Output;
use crate::face::live::{ClientRate, FileRate, Live, render};
use crate::face::plain;
use crate::globals::{Format, Globals};
use crate::run::{CLEAR, print};

const EVERY: Duration = Duration::from_secs(2);
/// How many files are requested for each counter: more than are shown, so that a file that becomes busy already has an
/// earlier sample.
const FILES: usize = 50;

/// The daemon's counters at one moment.
struct Sample {
    at: Instant,
    status: PoolStatus,
    tops: Vec<(String, Vec<BrickTop>)>,
}

/// Shows one volume, or all, until the user interrupts it. Prints only once unless text goes to a terminal.
pub(crate) async fn run(globals: &Globals, volume: Option<&str>) -> Output {
    let client = Client::new(&globals.socket, globals.timeout).answered_by(globals.member.clone());
    let is_live = std::io::stdout().is_terminal() && globals.format == Format::Text;
    let mut before = match look(&client, volume).await {
        Ok(look) => look,
        Err(error) => return plain::failed(&error).visible(),
    };
    loop {
        tokio::time::sleep(EVERY).await;
        let now = match look(&client, volume).await {
            Ok(look) => look,
            Err(error) => return plain::failed(&error).visible(),
        };
        let live = between(&before, &now);
        let output = match globals.format {
            Format::Json => Output::out(visible_json(&serde_json::to_string_pretty(&live).unwrap_or_default()) + "\n"),
            _ => Output::out(render(&live)),
        };
        if !is_live {
            return output;
        }
        print(&Output::out(format!("{CLEAR}{}", output.stdout)));
        before = now;
    }
}

async fn look(client: &Client, wanted: Option<&str>) -> Result<Sample, CallError> {
    let mut status = client.call(&GetPoolStatus {}).await?;
    if let Some(wanted) = wanted {
        status.volumes.retain(|volume| volume.name == wanted);
        if status.volumes.is_empty() {
            let message = format!("Volume {wanted} does not exist");
            return Err(mortar_api::Error::new(mortar_api::ErrorKind::NotFound, message).into());
        }
    }
    status.volumes.retain(|volume| volume.state == VolumePhase::Started);
    let mut tops = Vec::new();
    for volume in &status.volumes {
        let request = Top { volume: volume.name.clone(), brick: None, limit: FILES };
        tops.push((volume.name.clone(), client.call(&request).await?));
    }
    Ok(Sample { at: Instant::now(), status, tops })
}

fn between(before: &Sample, now: &Sample) -> Live {
    let seconds = now.at.duration_since(before.at).as_secs_f64().max(0.001);
    let per_s = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
    let mut clients = Vec::new();
    for volume in &now.status.volumes {
        let earlier = before.status.volumes.iter().find(|other| other.name == volume.name);
        for client in &volume.clients {
            let known = earlier.and_then(|volume| volume.clients.iter().find(|other| other.process == client.process));
            // A new client has no rate yet.
            let Some(known) = known else { continue };
            clients.push(ClientRate {
                volume: volume.name.clone(),
                process: client.process.clone(),
                address: client.address.clone(),
                calls_per_s: per_s(client.calls, known.calls),
                received_per_s: per_s(client.received, known.received),
                sent_per_s: per_s(client.sent, known.sent),
            });
        }
    }
    let mut files = Vec::new();
    for (volume, bricks) in &now.tops {
        let earlier = before.tops.iter().find(|(name, _)| name == volume).map_or(&[][..], |(_, bricks)| bricks);
        let (now, before) = (by_path(bricks), by_path(earlier));
        for (path, now) in now {
            let Some(known) = before.get(path) else { continue };
            let uses = |file: &FileCount| file.opens + file.reads + file.writes + file.opendirs + file.readdirs;
            files.push(FileRate {
                volume: volume.clone(),
                path: path.to_owned(),
                uses_per_s: per_s(uses(&now), uses(known)),
                read_per_s: per_s(now.read_bytes, known.read_bytes),
                written_per_s: per_s(now.written_bytes, known.written_bytes),
            });
        }
    }
    clients.sort_by(|one, other| other.calls_per_s.total_cmp(&one.calls_per_s));
    files.retain(|file| file.uses_per_s > 0.0);
    files.sort_by(|one, other| other.uses_per_s.total_cmp(&one.uses_per_s));
    Live { volumes: now.status.volumes.clone(), clients, files }
}

/// Merges the bricks' counters by path: reads are summed; opens and writes, which reach every copy, take the maximum.
fn by_path(bricks: &[BrickTop]) -> HashMap<&str, FileCount> {
    let mut files: HashMap<&str, FileCount> = HashMap::new();
    for file in bricks.iter().filter_map(|brick| brick.files.as_ref()).flatten() {
        let known = files.entry(&file.path).or_default();
        known.opens = known.opens.max(file.opens);
        known.writes = known.writes.max(file.writes);
        known.written_bytes = known.written_bytes.max(file.written_bytes);
        known.reads += file.reads;
        known.read_bytes += file.read_bytes;
        known.opendirs += file.opendirs;
        known.readdirs += file.readdirs;
    }
    files
}
