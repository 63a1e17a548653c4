//! Keeps the number of inodes that the kernel knows within the limit. Each of them takes memory here as well.

use std::sync::Arc;
use std::time::Duration;

use crate::bridge::Bridge;
use crate::host::submounts::MountPathNames;
use crate::kernel::device::Device;
use crate::nodes::NameInDirectory;

/// The pause between two rounds of dropping files from the kernel's cache.
const FORGETS_EVERY: Duration = Duration::from_millis(100);

pub(crate) async fn forget(device: Arc<Device>, bridge: Arc<Bridge>) {
    loop {
        let files = bridge.nodes().surplus().await;
        let (device, bridge) = (Arc::clone(&device), Arc::clone(&bridge));
        // This blocks: the kernel locks each file's directory, which a request to this mount may hold.
        let forgetting = move || forget_all(&device, &files, &bridge.memory().submounts.names());
        let _ = tokio::task::spawn_blocking(forgetting).await;
        tokio::time::sleep(FORGETS_EVERY).await;
    }
}

/// Drops the names of `files`, except those in `mounted_on`: dropping a name would also remove a mount on it.
fn forget_all(device: &Device, files: &[NameInDirectory], mounted_on: &MountPathNames) {
    for file in files.iter().filter(|file| !mounted_on.contains(&file.name[..])) {
        // The kernel answers ENOENT for what it has already dropped.
        let _ = device.invalidate_entry(file.parent.0, &file.name);
    }
}
