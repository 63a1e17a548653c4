//! Mounts of a directory of the volume: for the client, that directory is the root.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_types::fop::{Getxattr, Ipc, Lookup};
use mortar_types::{ClientId, Context, Errno, Fops, Gfid, Iatt, Pid, Recalled, Reply, Request, Upcall, Value, keys};

/// Makes a directory on a brick that lacks it, as a new one does. A mount of that directory cannot do so itself.
#[async_trait::async_trait]
pub trait FolderSource: Send + Sync + std::fmt::Debug {
    /// Returns soon, whether or not the volume has the directory.
    async fn fetch(self: Arc<Self>, folder: &WantedFolder);
}

/// The directory that a client asks for.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct WantedFolder {
    pub path: String,
    /// What the path led to when the mount began. The mount stays in that directory if it is moved: with the path
    /// alone, its root would be another directory on each brick that it has connected to since.
    pub gfid: Option<Gfid>,
}

impl WantedFolder {
    /// Finds the directory in `stack`, as `client`, and returns it with its present path. `bricks` are asked for the
    /// path of one that was moved.
    ///
    /// # Errors
    /// As for [`Root::find`]; ENOENT if the path leads to another directory, and the wanted one is not found.
    pub async fn find(
        &self,
        stack: &Arc<dyn Fops>,
        client: ClientId,
        bricks: &[&dyn Fops],
    ) -> Result<(Root, String), Errno> {
        let found = Root::find(stack, client, &self.path).await;
        let Some(wanted) = self.gfid.filter(|wanted| found != Ok(Root(*wanted))) else {
            return found.map(|root| (root, self.path.clone()));
        };
        for brick in bricks {
            let path = super::file_usage::path(*brick, wanted).await;
            if path.starts_with('/') && Root::find(stack, client, &path).await == Ok(Root(wanted)) {
                return Ok((Root(wanted), path));
            }
        }
        Err(found.err().filter(|errno| *errno != Errno::ENOTDIR).unwrap_or(Errno::ENOENT))
    }

    /// The value of [`keys::PATH_ACCUSES`]; `None` if the directories on the path accuse nobody.
    pub(super) async fn accused(&self, store: &dyn Fops) -> Option<String> {
        let (ctx, mut at, mut accused) = (Context::internal(Pid(0)), Gfid::ROOT, BTreeSet::new());
        for name in names(&self.path) {
            let xattrs = store.fop(&ctx, Getxattr { gfid: at, name: None, xdata: None }).await;
            let xattrs = xattrs.ok().and_then(|reply| reply.dict).unwrap_or_default();
            accused.extend(xattrs.iter().filter_map(|(key, value)| {
                let brick = key.strip_prefix(keys::XATTR_AFR_PREFIX).filter(|_| key != keys::XATTR_AFR_DIRTY)?;
                (Changelog::from_bytes(value.as_bytes()?)?.get(Slot::Entry) > 0).then(|| brick.to_owned())
            }));
            let Ok(next) = descend(store, &ctx, at, name).await else { break };
            at = next;
        }
        accused.into_iter().reduce(|all, brick| all + " " + &brick)
    }
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

async fn descend(stack: &dyn Fops, ctx: &Context, parent: Gfid, name: &str) -> Result<Gfid, Errno> {
    let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: Bytes::from(name.to_owned()), xdata: None };
    let found = stack.fop(ctx, lookup).await.map_err(|failure| failure.errno)?;
    if found.stat.is_dir() { Ok(found.stat.gfid) } else { Err(Errno::ENOTDIR) }
}

/// The client's root: [`Gfid::ROOT`], or the gfid of the directory that it mounts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Root(pub(super) Gfid);

impl Root {
    pub(super) const WHOLE: Self = Self(Gfid::ROOT);

    /// Finds the directory at `path` (`/a/b`) below the volume's root, as `client`: other clients may have made it a
    /// moment ago, or have claimed directories on the path.
    ///
    /// # Errors
    /// The path does not exist, or is not a directory.
    pub async fn find(stack: &Arc<dyn Fops>, client: ClientId, path: &str) -> Result<Self, Errno> {
        let ctx = Context { client, ..Context::internal(Pid(0)) };
        let mut at = Gfid::ROOT;
        for name in names(path) {
            at = descend(&**stack, &ctx, at, name).await?;
        }
        Ok(Self(at))
    }

    pub fn is_whole(&self) -> bool {
        self.0.is_root()
    }

    /// The directory's gfid in the volume.
    pub const fn gfid(&self) -> Gfid {
        self.0
    }

    /// Whether a request of the client goes up from its root.
    pub(super) fn is_left_by(&self, request: &Request) -> bool {
        matches!(request, Request::Lookup(lookup) if lookup.name == b".."[..] && (lookup.parent.is_root() || lookup.parent == self.0))
    }

    /// The client's root gfid becomes the directory's, also among the inodes that the client claims.
    pub fn enter(&self, request: &mut Request) {
        let inward = |gfid: Gfid| if gfid.is_root() { self.0 } else { gfid };
        request.for_each_gfid(|gfid| *gfid = inward(*gfid));
        if let Request::Ipc(Ipc { op: keys::IPC_CLAIM, xdata: Some(xdata) }) = request
            && let Some(claimed) = xdata.get(keys::CLAIM).and_then(Value::as_bytes)
        {
            let claimed: Vec<u8> = claimed.as_chunks().0.iter().flat_map(|gfid| inward(Gfid(*gfid)).0).collect();
            xdata.set(keys::CLAIM, Value::Ptr(claimed.into()));
        }
    }

    /// The directory's attributes become the root's. `listed` is the directory that a listing is of.
    pub fn leave(&self, listed: Option<Gfid>, reply: &mut Reply) {
        reply.for_each_iatt(|iatt| self.hide(iatt));
        if listed != Some(self.0) {
            return;
        }
        // Nothing lies above the root that the client sees.
        match reply {
            Reply::ReaddirReply(reply) => {
                for entry in reply.entries.iter_mut().filter(|entry| is_dot(&entry.name)) {
                    entry.ino = Gfid::ROOT.ino();
                }
            }
            Reply::ReaddirpReply(reply) => {
                for entry in reply.entries.iter_mut().filter(|entry| is_dot(&entry.entry.name)) {
                    entry.entry.ino = Gfid::ROOT.ino();
                    if entry.stat.gfid != Gfid::ROOT {
                        entry.stat = Iatt::default();
                    }
                }
            }
            _ => {}
        }
    }

    /// A gfid as the client knows it.
    fn outward(&self, gfid: Gfid) -> Gfid {
        if gfid == self.0 { Gfid::ROOT } else { gfid }
    }

    /// Replaces the mounted directory's gfid by the root's in an upcall.
    pub fn hide_in(&self, upcall: &mut Upcall) {
        match upcall {
            Upcall::Up | Upcall::Down | Upcall::BricksChanged | Upcall::Silent { .. } | Upcall::Backlog { .. } => {}
            Upcall::InodelkContention { gfid, .. }
            | Upcall::EntrylkContention { gfid, .. }
            | Upcall::RecallLease { gfid, .. } => *gfid = self.outward(*gfid),
            Upcall::CacheInvalidation { gfid, stat, parent, old_parent, .. } => {
                *gfid = self.outward(*gfid);
                [stat, parent, old_parent].into_iter().for_each(|iatt| self.hide(iatt));
            }
            Upcall::Recall { what, .. } => {
                let outward = |recalled: &Recalled| Recalled { gfid: self.outward(recalled.gfid), ..recalled.clone() };
                *what = what.iter().map(outward).collect();
            }
        }
    }

    fn hide(&self, iatt: &mut Iatt) {
        if iatt.gfid == self.0 && !iatt.gfid.is_null() {
            iatt.gfid = Gfid::ROOT;
            iatt.ino = Gfid::ROOT.ino();
        }
    }
}

fn is_dot(name: &[u8]) -> bool {
    matches!(name, b"." | b"..")
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{Stat, StatReply};

    use super::*;

    const DIRECTORY: Gfid = Gfid([9; 16]);

    #[test]
    fn the_root_gfid_stands_for_the_directory_both_ways() {
        let root = Root(DIRECTORY);
        let mut request = Stat { gfid: Gfid::ROOT, xdata: None }.into();
        root.enter(&mut request);
        assert_eq!(request, Stat { gfid: DIRECTORY, xdata: None }.into());
        let stat = Iatt { gfid: DIRECTORY, ino: DIRECTORY.ino(), ..Iatt::default() };
        let mut reply = StatReply { stat, xdata: None }.into();
        root.leave(None, &mut reply);
        let Reply::StatReply(reply) = reply else { panic!("another shape") };
        assert_eq!((reply.stat.gfid, reply.stat.ino), (Gfid::ROOT, 1));
    }

    #[test]
    fn a_client_that_claims_its_root_claims_the_directory() {
        let file = Gfid([7; 16]);
        let mut request = claim_of(&[file, Gfid::ROOT]);
        Root(DIRECTORY).enter(&mut request);
        assert_eq!(request, claim_of(&[file, DIRECTORY]));
    }

    fn claim_of(gfids: &[Gfid]) -> Request {
        let gfids: Vec<u8> = gfids.iter().flat_map(|gfid| gfid.0).collect();
        let xdata = mortar_types::Dict::new().with(keys::CLAIM, Value::Ptr(gfids.into()));
        Ipc { op: keys::IPC_CLAIM, xdata: Some(xdata) }.into()
    }
}
