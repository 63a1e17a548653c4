//! The command line of `glusterd`, as init scripts write it (`glusterfsd/src/glusterfsd.c: gf_options`).

use mortar_cli::grammar::Daemon;

/// What the command line asks for.
#[derive(Debug)]
pub(crate) enum GlusterdAction {
    /// Run the daemon. The list holds the options that have no effect in Mortar, for a notice.
    Run(Box<Daemon>, Vec<String>),
    Version,
}

/// An invalid command line; nothing is started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArgsError {
    #[error("glusterd: unknown option {0}")]
    Unknown(String),
    #[error("glusterd: option {0} needs a value")]
    NoValue(String),
}

/// Options whose values concern files of GlusterFS's own and change nothing here.
const IGNORED: [&str; 5] = ["-f", "--volfile", "--logger", "--log-format", "--log-buf-size"];

/// Applies one `--xlator-option` (`glusterd.c: init`); these let several daemons run on one machine. Returns false if
/// the option has no effect in Mortar.
fn take_option(daemon: &mut Daemon, option: &str) -> bool {
    let Some((key, value)) = option.split_once('=') else { return false };
    match key {
        "management.working-directory" => daemon.data_dir = value.into(),
        "management.run-directory" => daemon.run_dir = value.into(),
        "management.logging-directory" => daemon.log_dir = value.into(),
        "management.glusterd-sockfile" => daemon.glusterd_sock = Some(value.into()),
        "management.transport.socket.bind-address" => match value.parse() {
            Ok(address) => daemon.listen = Some(address),
            Err(_) => return false,
        },
        _ => return false,
    }
    true
}

pub(crate) fn parse(words: &[String], defaults: Daemon) -> Result<GlusterdAction, ArgsError> {
    let mut daemon = defaults;
    let mut ignored = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) if name.starts_with("--") => (name, Some(value.to_owned())),
            _ => (word.as_str(), None),
        };
        let mut value =
            || value.clone().or_else(|| words.next().cloned()).ok_or_else(|| ArgsError::NoValue(name.to_owned()));
        match name {
            "-N" | "--no-daemon" | "--debug" => daemon.no_daemon = true,
            "-L" | "--log-level" => daemon.log_level = value()?,
            "-p" | "--pid-file" => daemon.pid_file = Some(value()?.into()),
            "-l" | "--log-file" => daemon.log_file = Some(value()?.into()),
            "--door" => daemon.door = value()?,
            "--rotate" => daemon.rotate = value()?,
            "-V" | "--version" => return Ok(GlusterdAction::Version),
            "--xlator-option" => {
                let option = value()?;
                if !take_option(&mut daemon, &option) {
                    ignored.push(format!("{name} {option}"));
                }
            }
            name if IGNORED.contains(&name) => {
                value()?;
                ignored.push(name.to_owned());
            }
            _ => return Err(ArgsError::Unknown(word.clone())),
        }
    }
    Ok(GlusterdAction::Run(Box::new(daemon), ignored))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::Parser;
    use mortar_cli::grammar::{Top, Words};

    use super::*;

    fn check(text: &str) -> Result<GlusterdAction, ArgsError> {
        let Top::Daemon(defaults) = Words::parse_from(["mortar", "daemon"]).top else { unreachable!() };
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        parse(&words, defaults)
    }

    #[test]
    fn the_unit_files_line_is_taken() {
        let words = "-p /var/run/glusterd.pid --log-level DEBUG -N --volfile=/etc/glusterfs/glusterd.vol";
        let Ok(GlusterdAction::Run(daemon, ignored)) = check(words) else { panic!() };
        assert_eq!((daemon.log_level.as_str(), daemon.no_daemon), ("DEBUG", true));
        assert_eq!(daemon.pid_file.as_deref(), Some(Path::new("/var/run/glusterd.pid")));
        assert_eq!(ignored, ["--volfile"]);
    }

    #[test]
    fn several_daemons_on_one_machine_have_places_of_their_own() {
        let words = "--xlator-option management.working-directory=/b/1 --xlator-option management.run-directory=/b/run \
                     --xlator-option=management.transport.socket.bind-address=127.1.1.1 \
                     --xlator-option management.glusterd-sockfile=/b/1/gd.sock --xlator-option *.max-port=1";
        let Ok(GlusterdAction::Run(daemon, ignored)) = check(words) else { panic!() };
        assert_eq!((daemon.data_dir.as_path(), daemon.run_dir.as_path()), (Path::new("/b/1"), Path::new("/b/run")));
        assert_eq!(daemon.listen, Some("127.1.1.1".parse().unwrap()));
        assert_eq!(daemon.glusterd_sock.as_deref(), Some(Path::new("/b/1/gd.sock")));
        assert_eq!(ignored, ["--xlator-option *.max-port=1"]);
    }

    #[test]
    fn unknown_options_and_missing_values_are_named() {
        assert_eq!(check("--frobnicate").unwrap_err(), ArgsError::Unknown("--frobnicate".into()));
        assert_eq!(check("--log-level").unwrap_err(), ArgsError::NoValue("--log-level".into()));
    }
}
