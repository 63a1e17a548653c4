//! The xattrs with which a user inspects and resolves a split-brain, as in GlusterFS (`afr-common.c`):
//!
//! * `replica.split-brain-status` tells what is in split-brain and which copies there are;
//! * `replica.split-brain-choice`, set to a copy's name, lets this mount read that copy for five minutes; `none` ends it;
//! * `replica.split-brain-choice-timeout` sets another time, in minutes;
//! * `replica.split-brain-heal-finalize`, set to a copy's name, replaces the other copies by that one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mortar_set::children::Children;
use mortar_types::fop::{AckReply, DictReply, Setxattr};
use mortar_types::{Context, Dict, Errno, Gfid, Iatt, Outcome, Reply, SubvolId, Upcall, Value};
use tokio::time::Instant;

use crate::events::Upwards;
use crate::healer::Healer;
use crate::inode::Inodes;

const STATUS: &str = "replica.split-brain-status";

const CHOICE: &str = "replica.split-brain-choice";

const CHOICE_TIMEOUT: &str = "replica.split-brain-choice-timeout";

const FINALIZE: &str = "replica.split-brain-heal-finalize";

/// How long a choice lasts, in minutes.
pub(crate) const TIMEOUT_DEFAULT: u64 = 5;

/// Which parts of a file differ between the copies so that no copy can be chosen automatically.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SplitBrain {
    pub data: bool,
    pub metadata: bool,
}

pub(crate) struct SplitBrains {
    children: Arc<Children>,
    inodes: Arc<Inodes>,
    healer: Arc<Healer>,
    upwards: Arc<Upwards>,
    /// How long a copy that the user has chosen is read.
    choice_minutes: AtomicU64,
}

impl SplitBrains {
    pub(crate) fn new(
        children: Arc<Children>,
        inodes: Arc<Inodes>,
        healer: Arc<Healer>,
        upwards: Arc<Upwards>,
    ) -> Self {
        Self { children, inodes, healer, upwards, choice_minutes: AtomicU64::new(TIMEOUT_DEFAULT) }
    }

    /// Answers GETXATTR of the status. `None` for any other name.
    pub(crate) async fn status(&self, gfid: Gfid, name: &[u8]) -> Outcome<Option<Reply>> {
        if name != STATUS.as_bytes() {
            return Ok(None);
        }
        let found = self.healer.get()?.split_brain(gfid).await?;
        let yes = |is| if is { "yes" } else { "no" };
        let text = if found == SplitBrain::default() {
            "The file is not under data or metadata split-brain".to_owned()
        } else {
            let choices: Vec<&str> = self.choices().map(|id| self.children.get(id).name()).collect();
            format!(
                "data-split-brain:{}    metadata-split-brain:{}    Choices:{}",
                yes(found.data),
                yes(found.metadata),
                choices.join(",")
            )
        };
        let len = u32::try_from(text.len()).map_err(|_| Errno::ERANGE)?;
        Ok(Some(DictReply { len, dict: Some(Dict::new().with(STATUS, Value::str(text))), xdata: None }.into()))
    }

    /// The children with contents.
    fn choices(&self) -> impl Iterator<Item = SubvolId> {
        self.children.ids().filter(|id| self.children.arbiters.is_none_or(|arbiters| !arbiters[*id]))
    }

    fn choice_of(&self, value: &Value) -> Outcome<SubvolId> {
        let name = value.as_str().ok_or(Errno::EINVAL)?;
        Ok(self.choices().find(|id| self.children.get(*id).name() == name).ok_or(Errno::EINVAL)?)
    }

    /// Performs a SETXATTR about a split-brain. `None` for any other.
    pub(crate) async fn command(&self, ctx: &Context, request: &Setxattr) -> Outcome<Option<Reply>> {
        let Some(dict) = &request.dict else { return Ok(None) };
        let gfid = request.gfid;
        if let Some(value) = dict.get(CHOICE_TIMEOUT) {
            let minutes = value.as_str().and_then(|text| text.trim().parse().ok()).ok_or(Errno::EINVAL)?;
            self.choice_minutes.store(minutes, Ordering::Relaxed);
        } else if let Some(value) = dict.get(CHOICE) {
            let choice = if value.as_str() == Some("none") { None } else { Some(self.choice_of(value)?) };
            if choice.is_some() && self.healer.get()?.split_brain(gfid).await? == SplitBrain::default() {
                return Err(Errno::EINVAL.into());
            }
            self.choose_copy(gfid, choice);
        } else if let Some(value) = dict.get(FINALIZE) {
            // Only root may do this: it discards the contents of the other copies.
            if ctx.uid != 0 {
                return Err(Errno::EPERM.into());
            }
            self.healer.get()?.settle_split_brain(gfid, self.choice_of(value)?).await?;
            self.choose_copy(gfid, None);
        } else {
            return Ok(None);
        }
        Ok(Some(AckReply { xdata: None }.into()))
    }

    fn choose_copy(&self, gfid: Gfid, choice: Option<SubvolId>) {
        let lasts = Duration::from_secs(self.choice_minutes.load(Ordering::Relaxed).saturating_mul(60));
        // If the deadline overflows, the choice never expires.
        let until = Instant::now().checked_add(lasts);
        let inode = self.inodes.get(gfid);
        *inode.choice.lock() = choice.map(|child| (child, until));
        inode.forget();
        // The layers above may have cached data from another copy.
        let (stat, none) = (Iatt { gfid, ..Iatt::default() }, Iatt::default());
        self.upwards.tell(Upcall::CacheInvalidation {
            gfid,
            flags: 0,
            stat,
            parent: none,
            old_parent: none,
            xdata: None,
        });
    }
}
