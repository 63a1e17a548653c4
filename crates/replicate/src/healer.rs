//! The connection to the healer, which is notified when copies disagree.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use bytes::Bytes;
use mortar_types::{Errno, Gfid, Outcome, SubvolId};

use crate::SplitBrain;

/// Receives reports of copies that disagree, in order to heal them.
#[async_trait]
pub trait HealHook: Send + Sync {
    /// Reports copies that disagree. `gfid` is null if only the name is known; `name` is empty if only the inode is
    /// known. Must not block: an application waits for the calling operation.
    fn suspect(&self, gfid: Gfid, parent: Gfid, name: &Bytes);

    /// Heals a name on which the copies differ, and returns when that is done or takes too long. Fails
    /// with EIO if the name has two types and no copy is known to be right.
    async fn heal_name(&self, parent: Gfid, name: &Bytes) -> Result<(), Errno> {
        self.suspect(Gfid::NULL, parent, name);
        Ok(())
    }

    /// Heals the names in a directory, and returns when that is done or takes too long. Returns whether the copies may
    /// have changed.
    async fn heal_directory(&self, _gfid: Gfid) -> bool {
        false
    }

    /// Heals an inode without a good copy if `cluster.favorite-child-policy` chooses one. Returns whether the copies
    /// may have changed.
    async fn apply_policy(&self, _gfid: Gfid) -> bool {
        false
    }

    /// Whether a file is in split-brain.
    async fn split_brain(&self, _gfid: Gfid) -> Result<SplitBrain, Errno> {
        Err(Errno::EOPNOTSUPP)
    }

    /// Ends a split-brain: the copy of `child` replaces the others.
    async fn settle_split_brain(&self, _gfid: Gfid, _child: SubvolId) -> Result<(), Errno> {
        Err(Errno::EOPNOTSUPP)
    }
}

struct Hook(Arc<dyn HealHook>);

#[derive(Default)]
pub(crate) struct Healer {
    hook: ArcSwapOption<Hook>,
}

impl Healer {
    pub(crate) fn connect(&self, hook: Arc<dyn HealHook>) {
        self.hook.store(Some(Arc::new(Hook(hook))));
    }

    pub(crate) fn suspect(&self, gfid: Gfid, parent: Gfid, name: &Bytes) {
        if let Some(hook) = &*self.hook.load() {
            hook.0.suspect(gfid, parent, name);
        }
    }

    pub(crate) async fn heal_name(&self, parent: Gfid, name: &Bytes) -> Result<(), Errno> {
        let Ok(hook) = self.get() else { return Ok(()) };
        hook.heal_name(parent, name).await
    }

    pub(crate) async fn heal_directory(&self, gfid: Gfid) -> bool {
        let Ok(hook) = self.get() else { return false };
        hook.heal_directory(gfid).await
    }

    pub(crate) async fn apply_policy(&self, gfid: Gfid) -> bool {
        let Ok(hook) = self.get() else { return false };
        hook.apply_policy(gfid).await
    }

    pub(crate) fn get(&self) -> Outcome<Arc<dyn HealHook>> {
        let hook = self.hook.load();
        Ok(Arc::clone(&hook.as_ref().ok_or(Errno::EOPNOTSUPP)?.0))
    }
}
