//! A volume's checksums and scrub in the pool's configuration: GlusterFS's options, which `volume bitrot` sets.

use mortar_api::bitrot::{BitrotChange, ScrubFrequency, ScrubSettings, ScrubThrottle};
use serde::{Deserialize, Serialize};

use super::v1::Volume;
use crate::values::is_on;

/// The pool version that has checksums. An older brick would change files and leave their sums.
pub const VERSION: u32 = 8;

pub const BITROT: &str = "features.bitrot";
const SCRUB: &str = "features.scrub";
const THROTTLE: &str = "features.scrub-throttle";
const FREQUENCY: &str = "features.scrub-freq";
/// The options that `volume set` refuses.
pub const OPTIONS: [&str; 4] = [BITROT, SCRUB, THROTTLE, FREQUENCY];

/// In GlusterFS's words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BitrotRefusal {
    #[error("Bitrot is already enabled")]
    AlreadyEnabled,
    #[error("Bitrot is not enabled on volume {0}")]
    Disabled(String),
    #[error("Scrub is already {} for volume {volume}", if *is_paused { "paused" } else { "resumed" })]
    Already { volume: String, is_paused: bool },
}

impl Volume {
    /// Whether it has checksums that no admin has asked for.
    pub fn has_unasked_checksums(&self) -> bool {
        self.has_checksums_by_default && self.option(BITROT).is_none()
    }

    /// `None` if the volume has no checksums.
    pub fn scrub_settings(&self) -> Option<ScrubSettings> {
        self.option(BITROT).map_or(self.has_checksums_by_default, is_on).then(|| ScrubSettings {
            throttle: self.option(THROTTLE).and_then(ScrubThrottle::of).unwrap_or_default(),
            frequency: self.option(FREQUENCY).and_then(ScrubFrequency::of).unwrap_or_default(),
            is_paused: self.option(SCRUB) == Some("pause"),
        })
    }
}

pub(super) fn apply(volume: &mut Volume, change: BitrotChange) -> Result<(), BitrotRefusal> {
    use BitrotChange as C;
    match (change, volume.scrub_settings()) {
        // Scripts enable them after creating a volume.
        (C::Enable, Some(_)) if !volume.has_unasked_checksums() => return Err(BitrotRefusal::AlreadyEnabled),
        (C::Enable, _) => [(BITROT, "on"), (SCRUB, "Active")].iter().for_each(|(key, to)| volume.put(key, to)),
        (_, None) => return Err(BitrotRefusal::Disabled(volume.name.clone())),
        (C::Disable, _) => [(BITROT, "off"), (SCRUB, "Inactive")].iter().for_each(|(key, to)| volume.put(key, to)),
        (C::Pause | C::Resume, Some(ScrubSettings { is_paused, .. })) if is_paused == (change == C::Pause) => {
            return Err(BitrotRefusal::Already { volume: volume.name.clone(), is_paused });
        }
        (C::Pause, _) => volume.put(SCRUB, "pause"),
        (C::Resume, _) => volume.put(SCRUB, "Active"),
        (C::Throttle(throttle), _) => volume.put(THROTTLE, throttle.word()),
        (C::Frequency(frequency), _) => volume.put(FREQUENCY, frequency.word()),
        (C::SigningTime(seconds), _) => volume.put("features.expiry-time", &seconds.to_string()),
        (C::SignerThreads(count), _) => volume.put("features.signer-threads", &count.to_string()),
    }
    volume.version += 1;
    Ok(())
}
