//! The text of `pool spare` and `pool maintenance`.

use mortar_api::spares::{ChangeSpares, Loss, SpareList, SpareSummary};

use super::table::{row, table};
use super::units::{bytes, seconds};

pub(super) fn rows(list: &SpareList) -> String {
    let line = |SpareSummary { at, room, trouble }: &SpareSummary| {
        let free = room.map(|room| format!("{} of {}", bytes(room.bytes_free as f64), bytes(room.bytes_total as f64)));
        row(&[&at.to_string(), free.as_deref().unwrap_or("?"), trouble.as_deref().unwrap_or("ready")])
    };
    table(&[row(&["SPARE", "FREE", "STATE"])].into_iter().chain(list.spares.iter().map(line)).collect::<Vec<_>>())
}

pub(super) fn list(list: &SpareList) -> String {
    let spares = match list.spares.is_empty() {
        true => "No spares, so no brick is replaced. Add one: mortar pool spare add HOST:/DIR\n".to_owned(),
        false => rows(list),
    };
    let (disk, host) = (seconds(list.waits.disk_s.into()), seconds(list.waits.host_s.into()));
    let held = if list.is_in_maintenance { "The pool is in maintenance, and replaces nothing.\n" } else { "" };
    format!("{spares}The pool waits {disk} after the failure of a disk, and {host} after the loss of a host.\n{held}")
}

pub(super) fn changed(change: &ChangeSpares) -> String {
    match change {
        ChangeSpares::Add { at, .. } => {
            format!("{at} is a spare. Lost bricks are made anew in it: mortar pool spare list\n")
        }
        ChangeSpares::Remove { at } => format!("{at} is no longer a spare. Bricks that are in it stay.\n"),
        ChangeSpares::Wait { after, seconds: time } => {
            let loss = if *after == Loss::Disk { "the failure of a disk" } else { "the loss of a host" };
            format!("The pool waits {} after {loss}.\n", seconds((*time).into()))
        }
        ChangeSpares::Maintenance { is_on: true } => {
            "The pool replaces and moves no brick by itself until: mortar pool maintenance off\n".to_owned()
        }
        ChangeSpares::Maintenance { is_on: false } => {
            "The maintenance is over. The wait for a brick that is still lost begins now.\n".to_owned()
        }
    }
}
