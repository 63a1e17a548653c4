//! A volume's limits in the pool's configuration, and the commands that change them.

use mortar_api::quota::{LimitId, Subject, Unit};
use serde::{Deserialize, Serialize};

use super::refusal::Refusal;
use super::v1::{Volume, VolumeLayout};
use super::validate;
use crate::quota::Bounds;
use crate::values::is_on;

/// The pool version that has limits.
pub const VERSION: u32 = 5;

/// The most limits of a volume. Each is in the volfile of every brick.
pub const LIMITS_MAX: usize = 20_000;

const QUOTA: &str = "features.quota";
const INODE_QUOTA: &str = "features.inode-quota";
/// The options that `quota enable` sets, and `volume set` cannot.
pub const SWITCHES: [&str; 2] = [QUOTA, INODE_QUOTA];
pub(super) const DEEM_STATFS: &str = "features.quota-deem-statfs";
const DEFAULT_SOFT_LIMIT: &str = "features.default-soft-limit";
const SETTINGS: [&str; 4] =
    [DEFAULT_SOFT_LIMIT, "features.soft-timeout", "features.hard-timeout", "features.alert-time"];
const SOFT_PERCENT: u8 = 80;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    pub id: LimitId,
    /// The folder's path when the limit was set, or the text of another subject.
    pub path: String,
    pub hard: u64,
    /// `None`: the volume's default.
    pub soft_percent: Option<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum QuotaChange {
    Enable {
        unit: Unit,
    },
    Disable,
    /// Takes the place of the folder's limit of that unit, and of `gone`, whose folders no longer exist.
    Limit {
        limit: Limit,
        gone: Vec<LimitId>,
    },
    Remove {
        id: LimitId,
    },
    /// `key`: an option's full name.
    Set {
        key: String,
        value: String,
    },
}

/// In GlusterFS's words where it has some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum QuotaRefusal {
    #[error("Quota is disabled, please enable quota")]
    Disabled,
    #[error("Quota is already disabled")]
    AlreadyDisabled,
    #[error("{}Quota is already enabled", if *.0 == Unit::Objects { "Inode " } else { "" })]
    AlreadyEnabled(Unit),
    #[error("Quota does not work on {0}. Keep the folders that need limits on another volume.")]
    Unfit(String),
    #[error("A volume has at most {LIMITS_MAX} limits. Remove some, or use a second volume.")]
    TooMany,
    #[error("Users and groups have limits on bytes only.")]
    ObjectsOfOwner,
    #[error("{0} is not a limit: it must be above 0, and its soft limit between 0% and 100%.")]
    BadLimit(String),
}

impl Volume {
    pub fn has_quota(&self) -> bool {
        self.option(QUOTA).is_some_and(is_on)
    }

    pub fn soft_percent(&self, limit: &Limit) -> u8 {
        let default = || self.option(DEFAULT_SOFT_LIMIT)?.trim_end_matches('%').parse::<f64>().ok().map(|it| it as u8);
        limit.soft_percent.or_else(default).unwrap_or(SOFT_PERCENT).min(100)
    }

    pub fn bounds(&self, limit: &Limit) -> Bounds {
        let soft = u128::from(limit.hard) * u128::from(self.soft_percent(limit)) / 100;
        Bounds { hard: limit.hard, soft: soft as u64 }
    }
}

pub(super) fn apply(volume: &mut Volume, change: QuotaChange) -> Result<(), Refusal> {
    match (change, volume.has_quota()) {
        (QuotaChange::Enable { unit }, true) => return Err(QuotaRefusal::AlreadyEnabled(unit).into()),
        (QuotaChange::Enable { .. }, false) => {
            check_fit(volume, &volume.options)?;
            [QUOTA, INODE_QUOTA, DEEM_STATFS].iter().for_each(|key| volume.put(key, "on"));
        }
        (QuotaChange::Disable, false) => return Err(QuotaRefusal::AlreadyDisabled.into()),
        (_, false) => return Err(QuotaRefusal::Disabled.into()),
        (QuotaChange::Disable, true) => {
            volume.limits.clear();
            volume.options.retain(|(key, _)| key != DEEM_STATFS && !SETTINGS.contains(&key.as_str()));
            SWITCHES.iter().for_each(|key| volume.put(key, "off"));
        }
        (QuotaChange::Limit { limit, gone }, true) => set_limit(volume, limit, &gone)?,
        (QuotaChange::Remove { id }, true) => volume.limits.retain(|limit| limit.id != id),
        (QuotaChange::Set { key, .. }, true) if !SETTINGS.contains(&key.as_str()) => {
            return Err(Refusal::NoSuchOption { key, hint: None });
        }
        (QuotaChange::Set { key, value }, true) => {
            validate::value_of(volume, &key, &value)?;
            volume.put(&key, &value);
        }
    }
    volume.version += 1;
    Ok(())
}

fn set_limit(volume: &mut Volume, limit: Limit, gone: &[LimitId]) -> Result<(), QuotaRefusal> {
    if !(1..=i64::MAX.unsigned_abs()).contains(&limit.hard) || limit.soft_percent > Some(100) {
        return Err(QuotaRefusal::BadLimit(limit.hard.to_string()));
    }
    if limit.id.unit == Unit::Objects && !matches!(limit.id.subject, Subject::Folder(_)) {
        return Err(QuotaRefusal::ObjectsOfOwner);
    }
    let count = volume.limits.len();
    match volume.limits.iter_mut().find(|known| known.id == limit.id) {
        // As in GlusterFS, a soft limit stays if none is given.
        Some(known) => *known = Limit { soft_percent: limit.soft_percent.or(known.soft_percent), ..limit },
        None if count - gone.len().min(count) >= LIMITS_MAX => return Err(QuotaRefusal::TooMany),
        None => volume.limits.push(limit),
    }
    volume.limits.retain(|known| !gone.contains(&known.id));
    Ok(())
}

/// Refuses a volume, or `options` for it, with which bricks cannot tell the size or the folders of a file.
///
/// # Errors
/// [`QuotaRefusal::Unfit`].
pub fn check_fit(volume: &Volume, options: &[(String, String)]) -> Result<(), QuotaRefusal> {
    let is_off = |wanted: &str| options.iter().any(|(key, value)| key == wanted && !is_on(value));
    let unfit = if matches!(volume.layout, VolumeLayout::Disperse { .. }) {
        "a dispersed volume"
    } else if is_off("storage.gfid2path") {
        "a volume without storage.gfid2path"
    } else {
        return Ok(());
    };
    Err(QuotaRefusal::Unfit(unfit.to_owned()))
}
