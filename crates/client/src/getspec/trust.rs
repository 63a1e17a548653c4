//! Which volfile servers a client believes, and when it insists on TLS.
//!
//! The first contact with a volume is trusted. If the volume is secured, the keys of the pool's members are kept from
//! then on, and only a server that proves one of them, or for which one of them vouches, can change that.

use std::collections::BTreeSet;

use mortar_api::access::PublicKey;
use mortar_logic::snapshot::catalog;
use mortar_rpc::tls::{ClientTls, HostKey, LogPosition, Vouchers};

use super::{GetspecError, GetspecOptions};
use crate::host_key::{self, ServersFile};

pub(super) struct ServerTrust {
    /// The key to show; `None`: the host's own.
    key: Option<HostKey>,
    /// `None`: the volume is not known to be secured.
    members: Option<BTreeSet<PublicKey>>,
    /// When `members` were all members.
    as_of: Option<LogPosition>,
    files: Vec<ServersFile>,
}

impl ServerTrust {
    pub(super) fn of(options: &GetspecOptions) -> Self {
        let of_snapshots = catalog::volume_of_key(&options.key);
        let volume = of_snapshots.unwrap_or(&options.key);
        let mut files: Vec<ServersFile> =
            options.servers.iter().filter_map(|server| ServersFile::of(server, volume)).collect();
        match &options.tls {
            Some(tls) => Self { key: Some(tls.key.clone()), members: tls.servers.clone(), as_of: None, files },
            None => {
                let members = files.iter().filter_map(ServersFile::read).reduce(|all, more| &all | &more);
                let as_of = files.iter().filter_map(ServersFile::as_of).max_by_key(|at| at.index);
                // An older daemon names no members with a snapshot's volfile, which would remove the volume's files.
                files.retain(|_| of_snapshots.is_none());
                Self { key: None, members, as_of, files }
            }
        }
    }

    pub(super) const fn insists_on_tls(&self) -> bool {
        self.members.is_some()
    }

    pub(super) fn tls(&self) -> Result<ClientTls, GetspecError> {
        let key = self.key.clone().map_or_else(host_key::own, Ok);
        let key = key.map_err(|error| GetspecError::OwnKey(error.to_string()))?;
        Ok(ClientTls { key: key.newest(), servers: self.members.clone(), unless_local: false })
    }

    pub(super) const fn takes_vouchers(&self) -> bool {
        self.as_of.is_some()
    }

    /// Counts the server that has proved `keys` as a member, if a known one vouches for it. Returns whether it does.
    pub(super) fn admit(&mut self, keys: &[PublicKey], vouchers: &Vouchers) -> bool {
        let (Some(members), Some(as_of)) = (&mut self.members, self.as_of) else { return false };
        let is_member = vouchers.lead_to(keys, members, as_of);
        members.extend(keys.first().filter(|_| is_member));
        is_member
    }

    /// The file by which this host knows, under any name, that the server with `keys` has left its pool after `as_of`.
    pub(super) fn proof_of_leaving(&self, keys: &[PublicKey], as_of: LogPosition) -> Option<ServersFile> {
        let is_later =
            |file: &ServersFile| file.as_of().is_some_and(|at| at.pool == as_of.pool && at.index > as_of.index);
        let lacks_it =
            |file: &ServersFile| file.read().is_some_and(|members| !keys.iter().any(|key| members.contains(key)));
        let later = self.files.first()?.under_all_names().into_iter().filter(is_later);
        later.max_by_key(|file| file.as_of().map(|at| at.index)).filter(|file| !keys.is_empty() && lacks_it(file))
    }

    /// Replaces this host's key if that is still `due`. A failure is only reported: the key goes on counting.
    pub(super) async fn rotate(&self, due: PublicKey) {
        let Ok(ClientTls { key, .. }) = self.tls() else { return };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || key.rotate(due)).await {
            tracing::warn!(%error, "this host's key is due to be replaced, but stays");
        }
    }

    /// The files to remove if the pool has really been made anew.
    pub(super) fn files(&self) -> String {
        let existing = self.files.iter().map(ServersFile::path).filter(|path| path.exists());
        existing.map(|path| path.display().to_string()).collect::<Vec<_>>().join(" ")
    }

    /// Takes the members' keys from a server that has proved its own. `None`: the volume is not secured. A server on
    /// this machine leaves no file: pools for trials come and go there under the same names.
    pub(super) fn learn(&mut self, members: Option<BTreeSet<PublicKey>>, as_of: Option<LogPosition>, is_local: bool) {
        for file in self.files.iter().filter(|file| !is_local || file.path().exists()) {
            if let Err(error) = file.write(members.as_ref(), as_of) {
                tracing::warn!(file = %file.path().display(), %error, "the keys of the pool's servers are not kept");
            }
        }
        (self.members, self.as_of) = (members, as_of);
    }
}
