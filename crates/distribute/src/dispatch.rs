//! Which part of the layer serves a request.

use std::sync::Arc;

use mortar_types::{Context, Errno, Outcome, Reply, Request};

use crate::admin::Admin;
use crate::fops::attempts::Attempts;
use crate::fops::attributes::Attributes;
use crate::fops::create::NewFiles;
use crate::fops::directory_changes::DirectoryChanges;
use crate::fops::entry_locks::EntryLocks;
use crate::fops::file::Files;
use crate::fops::list::Listings;
use crate::fops::old_sources::OldSources;
use crate::fops::paths::Paths;
use crate::fops::remove::Removals;
use crate::fops::rename::Renames;
use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::fds::Fds;

/// The parts that serve requests.
pub(crate) struct Dispatch {
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) files: Arc<Files>,
    pub(crate) attributes: Attributes,
    pub(crate) new_files: NewFiles,
    pub(crate) directory_changes: Arc<DirectoryChanges>,
    pub(crate) removals: Removals,
    pub(crate) renames: Renames,
    pub(crate) listings: Listings,
    pub(crate) entry_locks: EntryLocks,
    pub(crate) admin: Admin,
    pub(crate) paths: Paths,
}

impl Dispatch {
    pub(crate) fn new(name: &str, directories: &Arc<Directories>, runtime: &tokio::runtime::Handle) -> Self {
        let (members, memories) = (Arc::clone(&directories.members), Arc::clone(&directories.memories));
        let (directories, locker) = (Arc::clone(directories), Arc::clone(&directories.locker));
        let fds = Arc::new(Fds::new(Arc::clone(&members), runtime.clone()));
        let lookups = Arc::new(Lookups {
            members: Arc::clone(&members),
            memories: Arc::clone(&memories),
            locker: Arc::clone(&locker),
            directories: Arc::clone(&directories),
        });
        let files = Arc::new(Files::new(&lookups, &fds));
        let directory_changes = Arc::new(DirectoryChanges::new(&lookups, runtime));
        let old_sources = OldSources::new(&members, runtime);
        Self {
            attributes: Attributes::new(name, &lookups, &files),
            new_files: NewFiles::new(&lookups, &files),
            removals: Removals::new(&lookups, &old_sources),
            renames: Renames::new(&lookups, &directory_changes, &old_sources, runtime),
            listings: Listings::new(&lookups, &fds),
            entry_locks: EntryLocks::new(&lookups),
            admin: Admin { members, memories, locker, directories },
            paths: Paths::new(&lookups),
            lookups,
            files,
            directory_changes,
        }
    }

    pub(crate) async fn perform(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.removals.old_sources.remove_before(&request).await;
        self.paths.around(ctx, request, |request| self.serve(ctx, request)).await
    }

    /// Makes a name. A dead client or a power cut may have left a link file of that name, which leads nowhere. A search of
    /// all subvolumes removes it.
    async fn make_name(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let (Some((parent, name)), _) = request.made_and_removed() else { return Err(Errno::EINVAL.into()) };
        let name = (parent, name.clone());
        let mut attempts = Attempts::default();
        loop {
            let failure = match self.make_name_once(ctx, request.clone()).await {
                Err(failure) if failure.errno == Errno::EEXIST => failure,
                // CREATE has opened the link file, which stays until it is closed in the background.
                Err(failure) if failure.errno == Errno::ENOENT && matches!(request, Request::Create(_)) => failure,
                outcome => return outcome,
            };
            if attempts.next().await.is_none()
                || !matches!(Box::pin(self.lookups.find_anywhere(ctx, &name)).await, Ok(None))
            {
                return Err(failure);
            }
        }
    }

    async fn make_name_once(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request {
            Request::Create(request) => self.new_files.create(ctx, request).await,
            Request::Link(request) => self.new_files.link(ctx, request).await,
            Request::Mkdir(request) => self.directory_changes.mkdir(ctx, request).await,
            _ => self.new_files.make(ctx, request).await,
        }
    }

    async fn serve(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request {
            Request::Lookup(request) => self.lookups.call(ctx, request).await,
            Request::Create(_) | Request::Mknod(_) | Request::Symlink(_) | Request::Link(_) | Request::Mkdir(_) => {
                self.make_name(ctx, request).await
            }
            Request::Unlink(request) => self.removals.unlink(ctx, request).await,
            Request::Rmdir(request) => self.directory_changes.rmdir(ctx, request).await,
            Request::Rename(request) => self.renames.rename(ctx, request).await,
            Request::Open(request) => self.files.open(ctx, request).await,
            Request::Opendir(request) => self.listings.opendir(ctx, &request).await,
            Request::Readdir(request) => self.listings.readdir(ctx, request).await,
            Request::Readdirp(request) => self.listings.readdirp(ctx, request).await,
            Request::Fsyncdir(request) => {
                self.removals.old_sources.remove_in(Some(request.gfid)).await?;
                self.listings.fsyncdir(ctx, request).await
            }
            Request::Release(ref r) => self.listings.release(ctx, r.fd, request).await,
            Request::Releasedir(ref r) => self.listings.release(ctx, r.fd, request).await,
            Request::Statfs(request) => self.admin.statfs(ctx, &request).await,
            Request::Setattr(request) => self.attributes.setattr(ctx, request).await,
            Request::Fsetattr(request) => self.attributes.fsetattr(ctx, request).await,
            Request::Setxattr(request) => self.attributes.setxattr(ctx, request).await,
            Request::Removexattr(request) => self.attributes.removexattr(ctx, request).await,
            Request::Getxattr(request) => self.attributes.getxattr(ctx, request).await,
            Request::Stat(request) => self.attributes.stat(ctx, request).await,
            Request::Fstat(request) => self.attributes.fstat(ctx, request).await,
            Request::Access(ref r) => self.files.on_any(ctx, r.gfid, request).await,
            Request::Xattrop(ref r) => self.files.on_any(ctx, r.gfid, request).await,
            Request::Inodelk(ref r) => self.files.on_any(ctx, r.gfid, request).await,
            Request::Entrylk(request) => self.entry_locks.call(ctx, request).await,
            Request::Lk(request) => self.files.lock(ctx, request).await,
            Request::Ipc(request) => self.admin.ipc(ctx, &request).await,
            Request::CopyFileRange(request) => self.files.copy_file_range(ctx, request).await,
            // The layers above never send ICREATE.
            Request::Icreate(_) => Err(Errno::ENOSYS.into()),
            other => self.files.call(ctx, other).await,
        }
    }
}
