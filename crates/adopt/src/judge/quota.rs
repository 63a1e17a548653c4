//! What becomes of a volume's limits, on the way to Mortar and back.

use mortar_api::quota::{Subject, Unit};
use mortar_logic::pool::Volume;
use mortar_logic::pool::quota::{Limit, check_fit};
use mortar_logic::terminal_text::shell_word;

use super::of_volume;
use crate::report::{Finding, Topic, Verdict};
use crate::store::Site;

pub(super) fn adopted(volume: &Volume) -> Option<Finding> {
    let about = |verdict, text: &str| Finding::new(verdict, Topic::Option, of_volume(volume), text);
    volume.has_quota().then(|| match check_fit(volume, &volume.options) {
        Ok(()) => about(Verdict::Note, "Its limits are kept. Mortar counts the lengths of files, so holes count too.")
            .advise("They can be exceeded until all its hosts are adopted. Then 'mortar status' names the folders that are full."),
        Err(refusal) => about(Verdict::Stop, &refusal.to_string())
            .advise(format!("If you can do without it: gluster volume quota {} disable", volume.name)),
    })
}

/// For the host that begins the pool, which must read the limits from its bricks.
pub(crate) fn unreadable(site: &Site) -> impl Iterator<Item = Finding> {
    let volumes = site.volumes.iter().map(|it| &it.volume).filter(|volume| volume.has_quota());
    volumes.filter(|volume| volume.bricks.iter().all(|brick| brick.node != site.node)).map(|volume| {
        let text = "It has quota, and this host has no brick from which to read the limits.";
        let advice = format!(
            "Begin with a host that has one. Or note the limits, and run: gluster volume quota {} disable",
            volume.name
        );
        Finding::new(Verdict::Stop, Topic::Option, of_volume(volume), text).advise(advice)
    })
}

/// `is_stored`: GlusterFS's files still describe the volume, with their own list of limits.
pub(super) fn given_back(volume: &Volume, is_stored: bool) -> Option<Finding> {
    let quota = format!("volume quota {}", volume.name);
    let (verdict, text, first) = if is_stored {
        let text = "GlusterFS's counts of quota are out of date.";
        (Verdict::Note, text, format!("When all hosts are given back:\n    gluster {quota} disable"))
    } else {
        let text = "GlusterFS cannot take over Mortar's quota.";
        (Verdict::Stop, text, format!("Run: mortar {quota} disable\nWhen all hosts are given back:"))
    };
    let command = |limit: &Limit| {
        let verb = if limit.id.unit == Unit::Bytes { "limit-usage" } else { "limit-objects" };
        format!(
            "\n    gluster {quota} {verb} {} {} {}",
            shell_word(&limit.path),
            limit.hard,
            volume.soft_percent(limit)
        )
    };
    let of_folders = volume.limits.iter().filter(|limit| matches!(limit.id.subject, Subject::Folder(_)));
    let advice = || format!("{first}\n    gluster {quota} enable{}", of_folders.map(command).collect::<String>());
    volume.has_quota().then(|| Finding::new(verdict, Topic::Option, of_volume(volume), text).advise(advice()))
}
