//! The single binary. The name it was called by, or its first argument, selects its role.
#![forbid(unsafe_code)]

mod csi;
mod daemon;
mod doctor;
mod ending;
mod folders;
mod glusterd_args;
mod glusterd_folder;
mod invitation;
mod mounts;
mod other_bricks;
mod prepare;
mod quickstart;
mod roles;
mod runtime;
mod switch;
mod systemd;

use std::path::Path;
use std::process::ExitCode;

use mortar_cli::run::Face;
use mortar_mount::process::watchdog;

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let called = words.next().unwrap_or_default();
    let name = Path::new(&called).file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let words: Vec<String> = words.collect();
    // Set the name that `ps` and `killall` use: a daemon that re-executes itself would get the binary's file name.
    if let Ok(name) = std::ffi::CString::new(name.as_bytes()) {
        // Best effort: only a name.
        let _ = rustix::thread::set_name(&name);
    }
    match name.as_str() {
        "gluster" => roles::command_line(Face::Gluster, words),
        "glusterfind" => roles::glusterfind(words),
        "glusterd" => roles::glusterd(&words),
        "mortard" => {
            let words = std::iter::once("daemon".to_owned()).chain(words).collect();
            roles::command_line(Face::Mortar, words)
        }
        "glusterfs" | "glusterfsd" => roles::glusterfs(&words),
        watchdog::NAME => watchdog::run(),
        _ if name.starts_with("mount.") => roles::mount_helper(&name, &words),
        _ if name.starts_with("umount.") => roles::unmount_helper(&name, &words),
        _ => roles::command_line(Face::Mortar, words),
    }
}
