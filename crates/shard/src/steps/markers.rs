//! Markers: the files in `/.shard/.remove_me` that name the bases whose pieces are to be removed.

use mortar_types::fop::{Mknod, Unlink, Xattrop, XattropOp};
use mortar_types::{Context, Errno, FileType, Gfid, Outcome};

use super::directories::{Directory, creating, own_xdata, removing};
use crate::format::{self, Form, MARKERS, Totals};
use crate::geometry::Geometry;
use crate::layer::Layer;
use crate::state::file::File;

/// What a marker says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Marker {
    pub(crate) base: Gfid,
    pub(crate) geometry: Geometry,
    pub(crate) size: u64,
}

/// Makes the marker of a file, or gives the one that exists the new size.
pub(crate) async fn write(layer: &Layer, root: &Context, marker: Marker) -> Outcome<()> {
    layer.directories.ensure(root, Directory::Markers).await?;
    let totals = Totals { size: i64::try_from(marker.size).unwrap_or(i64::MAX), blocks: 0 };
    let (name, mut xdata) = (format::marker_name(marker.base), own_xdata((layer.options.new_gfid)()));
    format::give(&mut xdata, marker.geometry.0, totals);
    let mode = FileType::Regular.mode_bits();
    let mknod = Mknod { parent: MARKERS, dev: 0, mode, umask: 0, name: name.clone(), xdata: Some(xdata) };
    match layer.child.fop(&creating(root), mknod).await {
        Err(failure) if failure.errno == Errno::EEXIST => {}
        made => return made.map(drop),
    }
    let found = layer.directories.find(root, Directory::Markers, name, None).await?.ok_or(Errno::ESTALE)?;
    let set = Xattrop { gfid: found.stat.gfid, op: XattropOp::GetAndSet, dict: Some(totals.to_dict()), xdata: None };
    layer.child.fop(root, set).await.map(drop)
}

/// Writes the marker of a file that has no name any more. If that fails, only this client knows of the pieces.
pub(crate) async fn leave(layer: &Layer, root: &Context, file: &File, size: u64) {
    let marker = Marker { base: file.gfid, geometry: file.geometry, size };
    if write(layer, root, marker).await.is_err() {
        layer.sweeper.remember(marker);
    }
}

/// `None` if there is no such marker, or if it does not say how many pieces there are.
pub(crate) async fn read(layer: &Layer, root: &Context, base: Gfid) -> Outcome<Option<Marker>> {
    let mut xdata = None;
    format::ask(&mut xdata);
    let found = layer.directories.find(root, Directory::Markers, format::marker_name(base), xdata).await?;
    Ok(found.and_then(|reply| match Form::of(reply.xdata.as_ref()) {
        Form::Sharded { block_bytes, totals } => {
            Some(Marker { base, geometry: Geometry(block_bytes), size: totals.bytes() })
        }
        Form::Plain | Form::Damaged => None,
    }))
}

/// The bases that have a marker.
pub(crate) async fn list(layer: &Layer, root: &Context) -> Outcome<Vec<Gfid>> {
    let mut bases = Vec::new();
    layer
        .directories
        .list(root, Directory::Markers, u64::MAX, |name| bases.extend(format::parse_marker_name(name)))
        .await?;
    Ok(bases)
}

pub(crate) async fn remove(layer: &Layer, root: &Context, base: Gfid) -> Outcome<()> {
    let unlink = Unlink { parent: MARKERS, name: format::marker_name(base), flags: 0, xdata: None };
    match layer.child.fop(&removing(root), unlink).await {
        Err(failure) if failure.errno != Errno::ENOENT => Err(failure),
        Ok(_) | Err(_) => Ok(()),
    }
}
