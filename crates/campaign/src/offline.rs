//! What happens to a volume while it is stopped. The steps end a cluster's life, and all files must outlast them.

use anyhow::{Context, Result};
use mortar_testkit::tree;
use rustix::fs::{XattrFlags, lsetxattr};

use crate::cluster::Cluster;
use crate::event::Declined;
use crate::work::regrow;

type OfflineStep = fn(&Cluster) -> Result<()>;

/// Each step finds the volume stopped, and starts it.
pub(crate) const STEPS: [(&str, OfflineStep); 2] = [("inherited-counts", inherit_counts), ("create-anew", create_anew)];

/// Gives each sharded file a negative count of blocks, as GlusterFS can leave it. [`regrow::IMAGE`] also loses its
/// size and keeps its pieces.
fn inherit_counts(cluster: &Cluster) -> Result<()> {
    const SIZE: &str = "trusted.glusterfs.shard.file-size";
    for brick in cluster.sets()?.concat() {
        let root = cluster.directory_of(&brick)?;
        for path in tree::walk(&root, &[".glusterfs", ".shard"], &|_| false)?.into_keys().map(|path| root.join(path)) {
            if let Some(mut value) = tree::xattrs(&path)?.remove(SIZE) {
                value.get_mut(16..24).context("a size without blocks")?.copy_from_slice(&(-9000_i64).to_be_bytes());
                if path.ends_with(regrow::IMAGE) {
                    value[..8].fill(0);
                }
                lsetxattr(&path, SIZE, &value, XattrFlags::REPLACE)?;
            }
        }
    }
    cluster.volume("start", "").map(drop)
}

/// Deletes the volume and creates it over the same bricks, without its options. Mortar may refuse that.
fn create_anew(cluster: &Cluster) -> Result<()> {
    let bricks = cluster.sets()?.concat().join(" ");
    cluster.volume("delete", "")?;
    cluster.volume("create", &format!("{} {bricks} force", cluster.setup.layout.words())).context(Declined)?;
    cluster.volume("start", "").map(drop).context(Declined)
}
