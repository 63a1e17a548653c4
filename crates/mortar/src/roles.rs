//! The entry point of each role: takes arguments and returns an exit code.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;

use mortar_brick::run::MakeSet;
use mortar_cli::access::words::ClientWords;
use mortar_cli::grammar::{Brick, BrickTask, BrickWords, Heald, Rebalance, Top, Words};
use mortar_cli::run::{Face, Next, print, run};
use mortar_cli::{Output, documents};
use mortar_client::{getspec, role};
use mortar_lead::Lead;
use mortar_mount::helper::{HelperAction, HelperError};
use mortar_mount::options::Options;
use mortar_mount::unmount::Unmount;
use mortar_mount::{glusterfs_args, helper};

use crate::{csi, daemon, doctor, folders, glusterd_args, mounts, other_bricks, prepare, quickstart, runtime, switch};

fn finish(output: &Output) -> ExitCode {
    print(output);
    ExitCode::from(output.code)
}

/// `name: error`, and exit code 1.
fn fail(name: &str, error: &dyn std::fmt::Display) -> ExitCode {
    finish(&Output::fail(format!("{name}: {error}"), 1))
}

fn small_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// `mortar …` and `gluster …`.
pub(crate) fn command_line(face: Face, words: Vec<String>) -> ExitCode {
    let next = match small_runtime() {
        Ok(runtime) => runtime.block_on(run(face, words)),
        Err(error) => return fail("mortar", &error),
    };
    match next {
        Next::Print(output) => finish(&output),
        Next::Role(role) => play(*role),
        Next::Version => finish(&Output::out(version(option_env!("MORTAR_SOURCE")))),
    }
}

/// `mortar --version`; scripts take the second word. `packaging/build` sets `MORTAR_SOURCE` to the commit. A plain build
/// names none, so that a new commit alone compiles nothing.
fn version(source: Option<&str>) -> String {
    let source = source.map(|source| format!(" (source {source})")).unwrap_or_default();
    format!("mortar {}{source}\n", env!("CARGO_PKG_VERSION"))
}

/// `glusterfind …`.
pub(crate) fn glusterfind(words: Vec<String>) -> ExitCode {
    ask_around("glusterfind", async { Ok(mortar_cli::glusterfind::run(words).await) })
}

/// `glusterd …`: GlusterFS's options, our daemon.
pub(crate) fn glusterd(words: &[String]) -> ExitCode {
    let Top::Daemon(defaults) = Words::parse_from(["mortar", "daemon"]).top else {
        return fail("glusterd", &"the grammar has lost the daemon");
    };
    match glusterd_args::parse(words, defaults) {
        Ok(glusterd_args::GlusterdAction::Run(options, ignored)) => {
            if !daemon::is_background() {
                for option in ignored {
                    eprintln!("glusterd: {option} has no effect in Mortar");
                }
                if let Err(error) = daemon::follow_glusterd_folder(&options) {
                    return fail("glusterd", &format!("{error:#}"));
                }
            }
            daemon::run(&options)
        }
        Ok(glusterd_args::GlusterdAction::Version) => finish(&mortar_cli::face::gluster::version()),
        Err(error) => finish(&Output::fail(error.to_string(), 255)),
    }
}

fn play(role: Top) -> ExitCode {
    match role {
        Top::Daemon(options) => daemon::run(&options),
        Top::Brick(BrickWords { task: Some(BrickTask::Prepare(words)), .. }) => match prepare::run(&words) {
            Ok(output) => finish(&output),
            Err(error) => fail("mortar brick prepare", &error),
        },
        Top::Brick(BrickWords { serve: Some(options), .. }) => brick(&options),
        Top::Brick(_) => fail("mortar brick", &"nothing to do; see `mortar brick prepare --help`"),
        Top::Heald(options) => heald(options),
        Top::Rebalance(options) => rebalance(options),
        Top::Mount(mount) => mount_helper("mount.mortar", &mount.words),
        Top::Quickstart(options) => {
            let runtime = match tokio::runtime::Runtime::new() {
                Ok(runtime) => runtime,
                Err(error) => return fail("mortar quickstart", &error),
            };
            match runtime.block_on(quickstart::run(&options)) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => fail("mortar quickstart", &format!("{error:#}")),
            }
        }
        Top::Trace(options) => {
            ask_around("mortar trace", async { mounts::trace(&options).await.map(|()| Output::default()) })
        }
        Top::Doctor(options) => ask_around("mortar doctor", async { doctor::run(&options).await }),
        Top::Adopt(words) => ask_around("mortar adopt", async { Ok(switch::adopt(&words).await) }),
        Top::Release(words) => ask_around("mortar release", async { Ok(switch::release(&words).await) }),
        Top::Client(ClientWords::Join(words)) => ask_around("mortar client join", crate::invitation::join(&words)),
        Top::Csi(words) => csi::run(words).unwrap_or_else(|error| fail("mortar csi", &error)),
        Top::Metrics => ask_around("mortar metrics", async { Ok(Output::out(mounts::metrics().await)) }),
        Top::Completions { shell, name } => {
            finish(&Output::out(String::from_utf8_lossy(&documents::completions(shell, name)).into_owned()))
        }
        Top::Man { folder } => match documents::man_pages(&folder) {
            Ok(pages) => finish(&Output::out(format!("{} pages written to {}\n", pages.len(), folder.display()))),
            Err(error) => fail("mortar man", &format!("{}: {error}", folder.display())),
        },
        Top::Status
        | Top::Explain { .. }
        | Top::Top { .. }
        | Top::Du { .. }
        | Top::Client(_)
        | Top::Peer(_)
        | Top::Pool(_)
        | Top::Plan { .. }
        | Top::Volume(_)
        | Top::System(_)
        | Top::GetState { .. }
        | Top::Help { .. }
        | Top::Global { .. }
        | Top::Snapshot(_)
        | Top::NfsGanesha(_) => fail("mortar", &"a command was taken for a role"),
    }
}

fn ask_around(name: &str, asking: impl Future<Output = anyhow::Result<Output>>) -> ExitCode {
    let asked = small_runtime().map_err(Into::into).and_then(|runtime| runtime::run(runtime, asking));
    match asked {
        Ok(output) => finish(&output),
        Err(error) => fail(name, &format!("{error:#}")),
    }
}

fn brick(words: &Brick) -> ExitCode {
    // Use the name that GlusterFS's guides pass to `killall` and `pgrep`. Best effort: only a name.
    let _ = rustix::thread::set_name(c"glusterfsd");
    let options = mortar_brick::run::Options {
        listen: words.listen,
        port: words.port,
        control: Some(words.control.clone()),
        pid_file: Some(words.pid_file.clone()),
        log_file: Some(words.log_file.clone()),
        node_uuid: Some(words.node_uuid),
        set: lead(words),
        folders: folders::source(words),
        other_bricks: other_bricks::source(words),
        ..mortar_brick::run::Options::new(&words.volfile)
    };
    match mortar_brick::run::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail("mortar brick", &error),
    }
}

/// Builds the brick's access to its replica set, which it needs to act as lead. `None` unless the command line gives
/// server, volume and brick id.
fn lead(words: &Brick) -> Option<MakeSet> {
    let server = getspec::endpoint(words.server.as_deref()?)?;
    let options = mortar_lead::Options { server, volume: words.volume.clone()?, brick: words.brick_id.clone()? };
    Some(MakeSet(Arc::new(move || Lead::new(options.clone()))))
}

fn role_options(server: String, control: PathBuf, pid_file: PathBuf, log_file: PathBuf) -> role::RoleOptions {
    role::RoleOptions { server, control, pid_file: Some(pid_file), log_file: Some(log_file) }
}

/// Runs a role at low priority on one thread: concurrent calls are sent together, and clients on this machine keep the
/// other processors.
fn play_in_background(name: &str, role: impl Future<Output = Result<(), role::Error>>) -> ExitCode {
    mortar_sys::background::give_way();
    let runtime = match small_runtime() {
        Ok(runtime) => runtime,
        Err(error) => return fail(name, &error),
    };
    match runtime::run(runtime, role) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(name, &error),
    }
}

fn heald(words: Heald) -> ExitCode {
    let options = mortar_heal::daemon::Options {
        role: role_options(words.server, words.control, words.pid_file, words.log_file),
        volumes: words.volumes,
        node_uuid: words.node_uuid,
    };
    play_in_background("mortar heald", mortar_heal::daemon::run(options))
}

fn rebalance(words: Rebalance) -> ExitCode {
    let options = mortar_rebalance::process::Options {
        role: role_options(words.server, words.control, words.pid_file, words.log_file),
        volume: words.volume,
        mode: words.mode,
        task: words.task,
        node_uuid: words.node_uuid,
        path: words.path,
        dry_run: words.dry_run,
        checkpoint: words.checkpoint,
    };
    play_in_background("mortar rebalance", mortar_rebalance::process::run(options))
}

/// `mount.glusterfs SOURCE DIR [-o OPTIONS]`, as mount(8) calls it, and `mortar mount` with the same words.
pub(crate) fn mount_helper(name: &str, words: &[String]) -> ExitCode {
    mount_asked(name, helper::parse(name, words))
}

/// `umount.fuse.glusterfs DIR`, as umount(8) calls it.
pub(crate) fn unmount_helper(name: &str, words: &[String]) -> ExitCode {
    let unmounted = Unmount::parse(name, words).and_then(|asked| asked.run());
    finish(&unmounted.map_or_else(|error| Output::fail(&error.message, error.exit_code), |()| Output::default()))
}

/// `glusterfs --volfile-server=… MOUNT`.
pub(crate) fn glusterfs(words: &[String]) -> ExitCode {
    mount_asked("glusterfs", glusterfs_args::parse(words))
}

fn mount_asked(name: &str, asked: Result<HelperAction, HelperError>) -> ExitCode {
    let mounted = asked.and_then(|asked| match asked {
        HelperAction::Mount(options) => mount(name, &options),
        HelperAction::Version => Ok(mortar_cli::face::gluster::version()),
        HelperAction::Usage(text) => Ok(Output::out(text)),
    });
    finish(&mounted.unwrap_or_else(|error| Output::fail(&error.message, error.exit_code)))
}

fn mount(name: &str, options: &Options) -> Result<Output, HelperError> {
    helper::mount(name, options).map(|()| Output::default())
}

#[cfg(test)]
mod tests {
    use super::version;

    #[test]
    fn the_source_follows_the_number_on_the_same_line() {
        let number = env!("CARGO_PKG_VERSION");
        assert_eq!(version(None), format!("mortar {number}\n"));
        assert_eq!(version(Some("0123456789ab")), format!("mortar {number} (source 0123456789ab)\n"));
    }
}
