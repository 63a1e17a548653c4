//! Keeps the number of inodes that the kernel knows within the limit. Each of them takes memory here as well.

use std::sync::Arc;
use std::time::Duration;

use crate::bridge::Bridge;
use crate::kernel::device::Device;
use crate::nodes::Surplus;

/// The pause between two rounds of dropping nodes from the kernel's cache.
const FORGETS_EVERY: Duration = Duration::from_millis(100);

pub(crate) async fn forget(device: Arc<Device>, bridge: Arc<Bridge>) {
    loop {
        let surplus = bridge.nodes().surplus().await;
        let (device, bridge) = (Arc::clone(&device), Arc::clone(&bridge));
        // This may block: an older kernel locks each file's directory, which a request to this mount may hold.
        let forgetting = move || forget_all(&device, &surplus, &bridge);
        let _ = tokio::task::spawn_blocking(forgetting).await;
        tokio::time::sleep(FORGETS_EVERY).await;
    }
}

fn forget_all(device: &Device, surplus: &Surplus, bridge: &Bridge) {
    let nodes = surplus.files.iter().map(|(node, _)| node).chain(&surplus.directories);
    if device.prune(&nodes.map(|node| node.0).collect::<Vec<_>>()).is_ok() {
        return;
    }
    // An older kernel can only be told to drop names, so it keeps directories until it needs their memory. Dropping a
    // name would also remove a mount on it.
    let mounted_on = bridge.memory().submounts.names();
    for (_, file) in surplus.files.iter().filter(|(_, file)| !mounted_on.contains(&file.name[..])) {
        // The kernel answers ENOENT for what it has already dropped.
        let _ = device.invalidate_entry(file.parent.0, &file.name);
    }
}
