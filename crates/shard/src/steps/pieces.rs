//! Finds, makes and removes the pieces of a file, and sends requests to them.

use std::collections::BTreeSet;
use std::ops::Range;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use mortar_types::fop::{Mknod, Setattr, Unlink, setattr_valid};
use mortar_types::{Context, Dict, Errno, FileType, Gfid, Iatt, Outcome, Reply, Request, Value, keys};

use super::base::Target;
use super::directories::{Directory, creating, removing};
use crate::format::{self, PIECES};
use crate::layer::{Layer, PIECES_AT_ONCE, as_root, is_gone};
use crate::state::files::Files;

/// For more indexes than this, a listing of `/.shard` is tried first: a sparse file may have room for billions of pieces.
const LOOKED_UP_MAX: u64 = 256;
/// How many names of a listing cost as much as one lookup.
const NAMES_PER_LOOKUP: u64 = 16;

/// How often a request follows a piece that other clients remove and make again.
const ATTEMPTS_MAX: usize = 4;

/// The bits of a base's mode that its pieces get. Set-user-id would be root's, and distribute reads the sticky bit as its
/// own mark.
const MODE_BITS: u32 = 0o777;

/// What to do where a piece does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Skip,
    /// Make it, with these permissions.
    Make(u32),
}

/// The reply of a piece.
pub(crate) struct PieceReply {
    pub(crate) piece: Gfid,
    pub(crate) reply: Reply,
}

impl Target<'_> {
    /// Sends the request that `build` makes for a piece's gfid and fd. `None`: the piece is missing and was skipped.
    pub(crate) async fn at_piece(
        self,
        index: u64,
        missing: IfMissing,
        build: impl Fn(Gfid, mortar_types::Fd) -> Request + Send,
    ) -> Outcome<Option<PieceReply>> {
        let Self { layer, file, .. } = self;
        if index == 0 {
            let reply = layer.child.call(self.ctx, build(file.gfid, self.fd)).await?;
            return Ok(Some(PieceReply { piece: file.gfid, reply }));
        }
        let root = as_root(self.ctx);
        for _ in 0..ATTEMPTS_MAX {
            let piece = match (Files::piece(file, index), missing) {
                (Some(piece), _) => piece,
                (None, IfMissing::Make(mode)) => self.make_piece(&root, index, mode).await?,
                (None, IfMissing::Skip) => match self.find_piece(&root, index).await? {
                    Some(piece) => piece,
                    None => return Ok(None),
                },
            };
            match layer.child.call(&root, build(piece, mortar_types::Fd::ANONYMOUS)).await {
                Ok(reply) if !is_nameless(&reply) => return Ok(Some(PieceReply { piece, reply })),
                Err(failure) if !is_gone(&failure) => return Err(failure),
                // Another client has truncated the file.
                Ok(_) | Err(_) => layer.files.forget_piece(file, index, piece),
            }
        }
        tracing::error!(gfid = %file.gfid, index, "a shard has a name but cannot be used");
        Err(Errno::EIO.into())
    }

    /// Looks a piece up and remembers it.
    pub(crate) async fn find_piece(self, root: &Context, index: u64) -> Outcome<Option<Gfid>> {
        let piece = look_up(self.layer, root, self.file.gfid, index).await?.map(|stat| stat.gfid);
        Ok(piece.inspect(|piece| self.layer.files.learn_piece(self.file, index, *piece)))
    }

    /// Makes a piece unless it exists.
    async fn make_piece(self, root: &Context, index: u64, mode: u32) -> Outcome<Gfid> {
        let Self { layer, file, .. } = self;
        if let Some(piece) = self.find_piece(root, index).await? {
            return Ok(piece);
        }
        let _making = file.making.lock().await;
        if let Some(piece) = Files::piece(file, index) {
            return Ok(piece);
        }
        layer.directories.ensure(root, Directory::Pieces).await?;
        let mut xdata = Dict::new().with(keys::GFID_REQ, Value::Gfid((layer.options.new_gfid)()));
        if root.answered.is_some() {
            xdata.set(keys::ANSWERED, Value::Int(1));
        }
        let (mode, name) = (FileType::Regular.mode_bits() | mode & MODE_BITS, format::piece_name(file.gfid, index));
        let mknod = Mknod { parent: PIECES, dev: 0, mode, umask: 0, name, xdata: Some(xdata) };
        let piece = match layer.child.fop(&creating(root), mknod).await {
            Ok(reply) => reply.stat.gfid,
            Err(failure) if failure.errno == Errno::EEXIST => self.find_piece(root, index).await?.ok_or_else(|| {
                tracing::error!(gfid = %file.gfid, index, "a shard can neither be made nor found");
                Errno::EIO
            })?,
            Err(failure) => return Err(failure),
        };
        layer.files.learn_piece(file, index, piece);
        file.memory.lock().piece_made(index, piece);
        Ok(piece)
    }
}

/// The pieces of a file that exist among `indexes`, in order.
pub(crate) async fn existing(
    layer: &Layer,
    root: &Context,
    base: Gfid,
    indexes: Range<u64>,
) -> Outcome<Vec<(u64, Iatt)>> {
    let count = indexes.end.saturating_sub(indexes.start);
    let listed = if count > LOOKED_UP_MAX { listed(layer, root, base, count).await? } else { None };
    let candidates = match listed {
        Some(all) => all.range(indexes).copied().collect(),
        None => indexes.collect(),
    };
    look_up_all(layer, root, base, candidates).await
}

/// The indexes of all pieces of a file. `None` if `/.shard` has so many names that `lookups` lookups cost less.
pub(crate) async fn listed(layer: &Layer, root: &Context, base: Gfid, lookups: u64) -> Outcome<Option<BTreeSet<u64>>> {
    let (mut indexes, names_max) = (BTreeSet::new(), lookups.saturating_mul(NAMES_PER_LOOKUP));
    let index_of = |name: &[u8]| format::parse_piece_name(name).filter(|(of, _)| *of == base).map(|(_, index)| index);
    let each = |name: &[u8]| indexes.extend(index_of(name));
    let is_complete = layer.directories.list(root, Directory::Pieces, names_max, each).await?;
    Ok(is_complete.then_some(indexes))
}

async fn look_up_all(layer: &Layer, root: &Context, base: Gfid, candidates: Vec<u64>) -> Outcome<Vec<(u64, Iatt)>> {
    let look = |index| async move { Ok(look_up(layer, root, base, index).await?.map(|stat| (index, stat))) };
    let found: Outcome<Vec<_>> = stream::iter(candidates).map(look).buffered(PIECES_AT_ONCE).try_collect().await;
    Ok(found?.into_iter().flatten().collect())
}

/// Gives the pieces among `indexes` the permissions of their base.
pub(crate) async fn set_mode(layer: &Layer, root: &Context, base: &Iatt, indexes: Range<u64>) -> Outcome<()> {
    let stat = Iatt { mode: base.mode & MODE_BITS, ..Iatt::default() };
    let mut pieces = existing(layer, root, base.gfid, indexes).await?;
    pieces.retain(|(_, piece)| piece.mode & MODE_BITS != stat.mode);
    let set = |(_, Iatt { gfid, .. })| async move {
        layer.child.fop(root, Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }).await.map(drop)
    };
    stream::iter(pieces).map(set).buffer_unordered(PIECES_AT_ONCE).try_collect().await
}

/// Removes the pieces among `indexes`, and calls `removed` for each.
///
/// Pieces beyond `indexes` go too: a client that dies while a file grows leaves them beyond its size. Where `/.shard` is
/// too large to be listed, only those are found that follow directly. The last piece goes first, so that a removal that
/// is interrupted and repeated finds them again.
pub(crate) async fn remove(
    layer: &Layer,
    root: &Context,
    base: Gfid,
    indexes: Range<u64>,
    removed: impl Fn(u64, &Iatt) + Sync,
) -> Outcome<()> {
    let lookups = indexes.end.saturating_sub(indexes.start).max(LOOKED_UP_MAX);
    let listed = if indexes.is_empty() { None } else { listed(layer, root, base, lookups).await? };
    let candidates = match listed {
        Some(all) => all.range(indexes.start..).copied().collect(),
        None => {
            let mut end = indexes.end.max(indexes.start);
            while look_up(layer, root, base, end).await?.is_some() {
                end += 1;
            }
            (indexes.start..end).collect()
        }
    };
    let pieces = look_up_all(layer, root, base, candidates).await?;
    let (ctx, removed) = (&removing(root), &removed);
    let unlink = |(index, stat): (u64, Iatt)| async move {
        let unlink = Unlink { parent: PIECES, name: format::piece_name(base, index), flags: 0, xdata: None };
        match layer.child.fop(ctx, unlink).await {
            Ok(_) => removed(index, &stat),
            Err(failure) if failure.errno == Errno::ENOENT => {}
            Err(failure) => return Err(failure),
        }
        Ok(())
    };
    stream::iter(pieces.into_iter().rev()).map(unlink).buffered(PIECES_AT_ONCE).try_collect().await
}

async fn look_up(layer: &Layer, root: &Context, base: Gfid, index: u64) -> Outcome<Option<Iatt>> {
    let found = layer.directories.find(root, Directory::Pieces, format::piece_name(base, index), None).await?;
    Ok(found.map(|reply| reply.stat))
}

/// Whether the piece that replied has been removed. A brick keeps such an inode for a moment.
fn is_nameless(reply: &Reply) -> bool {
    let stat = match reply {
        Reply::ReadReply(reply) => &reply.stat,
        Reply::WriteReply(reply) => &reply.post,
        Reply::ChangeReply(reply) => &reply.post,
        _ => return false,
    };
    stat.is_regular() && stat.nlink == 0
}
