//! What a change of names locks, and its turn among this client's other changes.

use bytes::Bytes;
use mortar_logic::replicate::verdict::NewInode;
use mortar_set::locks::gate::{Name, Pass};
use mortar_types::fop::Lookup;
use mortar_types::{ChildSet, Context, Errno, FileType, Gfid, Outcome, Reply, Request};

use super::NameChanges;
use super::opened::created_as;
use crate::read::hints::Hint;
use crate::read::lookup::typed;
use crate::scheme::OwnLock;

/// How often a change is planned at most while others keep replacing the directory that it removes.
pub(super) const PLANS_MAX: u32 = 8;

/// What a change of names locks and marks.
pub(crate) struct Plan {
    /// The names that it changes, each with its directory.
    pub(super) places: Vec<(Gfid, Bytes)>,
    /// Directories that the change removes. No client may create names in them meanwhile.
    pub(super) victims: Vec<Gfid>,
    /// The kind of inode that it makes.
    pub(super) makes: Option<NewInode>,
    /// The gfid that a CREATE asks for.
    created_as: Option<Gfid>,
}

impl Plan {
    /// Whether the inode that the bricks have answered is the change's own, and not a file that a CREATE has only opened.
    pub(super) fn has_made(&self, answered: Gfid) -> bool {
        self.created_as.is_none_or(|asked| asked == answered)
    }

    /// What the change locks, in the one order of gates and locks: by gfid, whole directories first
    /// (`afr/afr-lk-common.c`).
    fn gates(&self) -> Vec<(Gfid, Name)> {
        let mut gates: Vec<(Gfid, Name)> =
            self.places.iter().map(|(parent, name)| (*parent, Name::One(name.clone()))).collect();
        gates.extend(self.victims.iter().map(|victim| (*victim, Name::All)));
        gates.sort();
        // A directory is locked once: other clients may have moved the name into the directory that it is to replace.
        gates.dedup_by(|later, first| later.0 == first.0 && (first.1 == Name::All || later.1 == first.1));
        gates
    }
}

/// A change whose turn has come within this client.
pub(super) struct NamesInOrder {
    pub(super) plan: Plan,
    pub(super) gates: Vec<(Gfid, Name)>,
    /// Keeps this client's other changes of these names waiting.
    pub(super) order: Vec<Pass<Name>>,
    /// The lock for directory moves, if the change needs it.
    pub(super) moves: Option<OwnLock>,
}

impl NameChanges {
    /// Waits for this client's other changes of the same names, and then for the lock for directory moves if the change
    /// needs it. In the other order it could wait in a circle: a change holds its gates while the lead makes it, and the
    /// lead may need that lock.
    pub(super) async fn take_turn(&self, ctx: &Context, request: &Request) -> Outcome<NamesInOrder> {
        let mut plan = self.plan(ctx, request).await?;
        let mut plans = 1;
        loop {
            let gates = plan.gates();
            let order = self.enter(&gates).await;
            if !self.moves_directory(request) {
                return Ok(NamesInOrder { plan, gates, order, moves: None });
            }
            let moves = Some(self.locks.hold_directory_moves().await?);
            // The moves that came first may have put another directory under the new name.
            let newer = self.plan(ctx, request).await?;
            if newer.victims == plan.victims || plans == PLANS_MAX {
                return Ok(NamesInOrder { plan, gates, order, moves });
            }
            (plan, plans) = (newer, plans + 1);
        }
    }

    /// Passes the gates of this client, which must be sorted.
    pub(super) async fn enter(&self, gates: &[(Gfid, Name)]) -> Vec<Pass<Name>> {
        let mut order = Vec::with_capacity(gates.len());
        for names in gates.chunk_by(|one, next| one.0 == next.0) {
            let directory = self.inodes.get(names[0].0);
            order.extend(directory.names.enter_together(names.iter().map(name_of)).await);
        }
        order
    }

    /// Whether the request may move a directory to another parent.
    fn moves_directory(&self, request: &Request) -> bool {
        let Request::Rename(rename) = request else { return false };
        let source = self.hints.get(rename.old_parent, &rename.old_name);
        rename.old_parent != rename.new_parent && source.is_none_or(|hint| hint.kind == FileType::Directory)
    }

    async fn plan(&self, ctx: &Context, request: &Request) -> Outcome<Plan> {
        let one = |parent: Gfid, name: &Bytes, makes| Plan {
            places: vec![(parent, name.clone())],
            victims: Vec::new(),
            makes,
            created_as: created_as(request),
        };
        Ok(match request {
            Request::Create(r) => one(r.parent, &r.name, Some(NewInode::Regular)),
            Request::Mkdir(r) => one(r.parent, &r.name, Some(NewInode::Directory)),
            Request::Mknod(r) => {
                let regular = matches!(FileType::from_mode(r.mode), Some(FileType::Regular) | None);
                one(r.parent, &r.name, Some(if regular { NewInode::Regular } else { NewInode::Special }))
            }
            Request::Symlink(r) => one(r.parent, &r.name, None),
            Request::Link(r) => one(r.new_parent, &r.new_name, None),
            Request::Lookup(r) => one(r.parent, &r.name, None),
            Request::Unlink(r) => one(r.parent, &r.name, None),
            Request::Rmdir(r) => {
                let victim = match self.resolve(ctx, r.parent, &r.name).await? {
                    None => Box::pin(self.resolve_on_any(ctx, r.parent, &r.name)).await,
                    found => found,
                };
                Plan { victims: directory(victim), ..one(r.parent, &r.name, None) }
            }
            Request::Rename(r) => {
                let mut plan = one(r.old_parent, &r.old_name, None);
                let new = (r.new_parent, r.new_name.clone());
                if plan.places[0] != new {
                    plan.places.push(new);
                }
                // Only a directory can replace a directory.
                let source = self.hints.get(r.old_parent, &r.old_name);
                if source.is_none_or(|hint| hint.kind == FileType::Directory) {
                    plan.victims = directory(self.resolve(ctx, r.new_parent, &r.new_name).await?);
                }
                plan
            }
            _ => return Err(Errno::EINVAL.into()),
        })
    }

    /// Whether the directory that the change would remove on `targets` is another one than planned. A heal may have
    /// replaced it while the change waited for its locks, and bricks lock a gfid that they do not have.
    pub(super) async fn has_other_victim(&self, plan: &Plan, targets: ChildSet) -> bool {
        let (Some(planned), Some((parent, name))) = (plan.victims.first(), plan.places.last()) else { return false };
        let lookup = Lookup { gfid: Gfid::NULL, parent: *parent, flags: 0, name: name.clone(), xdata: None };
        let root = Context::internal(Context::default().pid);
        let replies = typed(self.children.broadcast(&root, targets, &lookup.into()).await);
        let mut found = replies.iter().filter_map(|(_, reply)| Some(reply.as_ref()?.as_ref().ok()?.stat)).peekable();
        found.peek().is_some() && found.all(|stat| stat.is_dir() && stat.gfid != *planned)
    }

    /// What a name leads to on some informed copy. After a power cut, a heal may yet give it to another one that lacks it.
    async fn resolve_on_any(&self, ctx: &Context, parent: Gfid, name: &Bytes) -> Option<Hint> {
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let informed = self.reader.copies.changelogs.informed_of(parent).await;
        let replies = typed(self.children.broadcast(&Context::internal(ctx.pid), informed, &lookup.into()).await);
        let found = replies.iter().find_map(|(_, reply)| Hint::of(&reply.as_ref()?.as_ref().ok()?.stat))?;
        cov_mark::hit!(victim_is_on_another_copy_only);
        Some(found)
    }

    /// What a name leads to now. `None` when there is no such name.
    async fn resolve(&self, ctx: &Context, parent: Gfid, name: &Bytes) -> Outcome<Option<Hint>> {
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let ctx = Context::internal(ctx.pid);
        match self.reader.read_one(&ctx, parent, None, lookup.into()).await {
            Ok(Reply::LookupReply(reply)) => {
                let hint = Hint::of(&reply.stat);
                if let Some(hint) = hint {
                    self.hints.note(parent, name, hint);
                }
                Ok(hint)
            }
            Ok(_) => Err(Errno::EPROTO.into()),
            Err(failure) if failure.errno == Errno::ENOENT => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

fn name_of((_, name): &(Gfid, Name)) -> Name {
    name.clone()
}

fn directory(hint: Option<Hint>) -> Vec<Gfid> {
    hint.filter(|hint| hint.kind == FileType::Directory).map(|hint| hint.gfid).into_iter().collect()
}
