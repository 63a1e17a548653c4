//! What is mounted below a volume stays there when the mount invalidates its names.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use mortar_types::{Gfid, Recalled};
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use crate::support::TestMount;

struct Bound(PathBuf);

impl Drop for Bound {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

#[test]
fn a_heal_and_a_lost_connection_leave_mounts_where_they_are_and_show_what_has_changed() {
    let Some(mount) = TestMount::new() else { return };
    mount.volume.promise();
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("conf"), "outside").unwrap();
    fs::create_dir_all(mount.path("site/inner")).unwrap();
    for name in ["conf", "counter"] {
        fs::write(mount.path(name), "old").unwrap();
    }
    let _bound =
        [(outside.path().to_owned(), "site/inner"), (outside.path().join("conf"), "conf")].map(|(source, name)| {
            mount_bind(source, mount.path(name)).unwrap();
            Bound(mount.path(name))
        });
    let working_directory = File::open(mount.path("site")).unwrap();
    mount.volume.rename("counter", "former");
    mount.volume.make_file("counter", b"new");

    // A heal makes the directory on a new brick.
    mount.volume.recall(Recalled { gfid: Gfid::ROOT, flags: 0, name: Some("site".into()) });
    mount.volume.recall(Recalled::everything());

    let shown = fs::read_link(format!("/proc/self/fd/{}", working_directory.as_raw_fd())).unwrap();
    assert_eq!(shown, mount.path("site"));
    let texts = ["site/inner/conf", "conf", "counter"].map(|name| fs::read_to_string(mount.path(name)).unwrap());
    assert_eq!(texts, ["outside", "outside", "new"]);
}
