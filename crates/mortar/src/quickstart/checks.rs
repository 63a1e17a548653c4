//! What the machine must have before anything is started.

use std::net::{IpAddr, TcpListener};
use std::path::Path;

use anyhow::{Result, bail};

/// Checks for root and FUSE.
pub(super) fn machine() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!(
            "quickstart needs root: bricks carry trusted.* attributes, and mounting is root's. Try: sudo -E cargo run --release -- quickstart"
        );
    }
    if !Path::new("/dev/fuse").exists() {
        bail!("there is no /dev/fuse: the kernel's FUSE is needed for the mount. Try: modprobe fuse");
    }
    Ok(())
}

/// Checks that no process listens on `address:port`.
pub(super) fn port_free(address: IpAddr, port: u16) -> Result<()> {
    match TcpListener::bind((address, port)) {
        Ok(_) => Ok(()),
        Err(error) => bail!(
            "{address}:{port} cannot be listened on ({error}). Is a GlusterFS or another Mortar running? See: ss -ltnp 'sport = :{port}'"
        ),
    }
}

/// Whether something is mounted on exactly this folder.
pub(super) fn is_mounted(folder: &Path) -> Result<bool> {
    Ok(has_mount_on(&std::fs::read("/proc/self/mounts")?, folder))
}

fn has_mount_on(table: &[u8], folder: &Path) -> bool {
    let mut points = table.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(1));
    points.any(|point| mortar_sys::mount_table::unescape(point) == folder.as_os_str().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_with_a_blank_is_found() {
        let table = b"proc /proc proc rw 0 0\na:/v /my\\040dir/mnt fuse.mortar rw 0 0\n";
        assert!(has_mount_on(table, Path::new("/my dir/mnt")) && !has_mount_on(table, Path::new("/my dir")));
    }
}
