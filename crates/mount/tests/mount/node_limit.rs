//! The kernel is made to forget inodes when it knows more than `lru-limit`.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use mortar_mount::bridge::Config;
use mortar_testkit::{needs, wait};

use crate::support::TestMount;

const LIMIT: usize = 64;

fn kernel_prunes() -> bool {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let numbers: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    numbers >= vec![6, 18]
}

#[test]
fn a_tree_of_many_directories_stays_within_the_limit_and_one_in_use_keeps_its_name() {
    if !kernel_prunes() {
        return needs::skip("needs Linux 6.18");
    }
    let Some(mount) = TestMount::with(Config { nodes_max: LIMIT, ..Config::default() }) else { return };
    fs::create_dir_all(mount.path("in/use")).unwrap();
    let in_use = File::open(mount.path("in/use")).unwrap();
    let mailbox = |number: usize| mount.path(format!("{number}/cur"));
    for number in 0..2 * LIMIT {
        fs::create_dir_all(mailbox(number)).unwrap();
        fs::write(mailbox(number).join("mail"), "text").unwrap();
        // The kernel prunes a directory together with its last file, but an empty one only when it is told to.
        fs::create_dir(mailbox(number).with_file_name("new")).unwrap();
    }
    let mut more = 0..;
    let is_within = wait::until(Duration::from_secs(20), || {
        let is_within = mount.known_inodes() <= LIMIT;
        // Only a new inode starts another round.
        fs::write(mount.path(format!("more{}", more.next().unwrap())), "").unwrap();
        is_within
    });
    assert!(is_within, "the kernel knows {} inodes", mount.known_inodes());
    let name = fs::read_link(format!("/proc/self/fd/{}", in_use.as_raw_fd())).unwrap();
    assert_eq!(name, mount.path("in/use"));
    assert_eq!(fs::read_to_string(mailbox(0).join("mail")).unwrap(), "text");
}
