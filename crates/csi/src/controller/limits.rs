//! Gives each folder a limit of its claim's size, on volumes that have quota (`docs/protocol.md`).

use std::collections::HashMap;

use mortar_client::getspec::GetspecError;
use mortar_types::Errno;

use super::shelf::Shelf;
use super::volumes::Volumes;
use crate::error::{Error, Result};
use crate::rules::ids::FolderId;

impl Volumes {
    /// Sets a folder's limit, or removes it if `bytes` is 0. The caller has locked the shelf.
    pub(super) fn limit(&self, id: &FolderId, bytes: u64) -> Result<()> {
        self.ask_for_claims(&format!("{}/{}/{bytes}", id.volume(), id.folder())).map(drop)
    }

    /// Makes the limits equal to the records. They differ after `quota enable`, and after a call that was cut short.
    pub(super) fn follow_records(&self, shelf: &Shelf) -> Result<()> {
        let Some(listed) = self.ask_for_claims(&shelf.volume)? else { return Ok(()) };
        let entry = |line| str::split_once(line, ' ').and_then(|(folder, bytes)| Some((folder, bytes.parse().ok()?)));
        let mut limits: HashMap<&str, u64> = listed.lines().filter_map(entry).collect();
        let mut differing = shelf.all()?;
        differing.retain(|(id, record)| limits.remove(id.folder()) != Some(record.bytes));
        let unclaimed = limits.keys().filter_map(|folder| FolderId::new(&shelf.volume, folder));
        for id in differing.into_iter().map(|(id, _)| id).chain(unclaimed) {
            let _locked = shelf.lock()?;
            match shelf.find(&id) {
                Err(Error::Record { .. }) => {}
                record => self.limit(&id, record?.map_or(0, |record| record.bytes))?,
            }
        }
        Ok(())
    }

    /// `None` if the volume has no quota, or if the pool does not let this host set limits.
    fn ask_for_claims(&self, words: &str) -> Result<Option<String>> {
        match self.fetch(&format!("claims/{words}")) {
            Err(GetspecError::UnknownVolume { .. }) => Ok(None),
            Err(error @ GetspecError::Refused { errno: Errno::EPERM, .. }) => {
                tracing::warn!(%error, "claims are not enforced, because this host may not set limits");
                Ok(None)
            }
            answer => answer.map(Some).map_err(Error::Limit),
        }
    }
}
