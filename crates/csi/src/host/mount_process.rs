//! `mortar csi mount`: a mount in the foreground, whose exit code tells a volume that does not exist from one that is away.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use mortar_client::ConnectError;
use mortar_client::getspec::GetspecError;
use mortar_mount::options::source::Source;
use mortar_mount::options::{Face, Options};
use mortar_mount::process::run::Error as MountError;
use mortar_volume::graph::WaitError;

use crate::rules::usage::key_and_value;

pub(super) const EXIT_NOT_FOUND: u8 = 3;
const EXIT_FAILED: u8 = 1;

/// Serves a mount until it is unmounted. Its log goes to stderr, and the reason of a failure to stdout.
pub fn serve_mount(source: &str, directory: &Path, words: &[String]) -> ExitCode {
    let fail = |code, why: &dyn std::fmt::Display| {
        tracing::warn!(source, %why, "a mount has failed");
        // Nobody reads this once the mount has been up.
        let _ = writeln!(std::io::stdout(), "{why}");
        ExitCode::from(code)
    };
    let mut options = match Source::parse(source) {
        Ok(parsed) => Options::new(Face::Mortar, parsed, source, directory),
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    if let Err(error) =
        words.iter().map(|word| key_and_value(word)).try_for_each(|(key, value)| options.set(key, value))
    {
        return fail(EXIT_FAILED, &error);
    }
    options.complete();
    options.foreground = true;
    match mortar_mount::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(if is_not_found(&error) { EXIT_NOT_FOUND } else { EXIT_FAILED }, &error),
    }
}

fn is_not_found(error: &MountError) -> bool {
    match error {
        MountError::NoSubdir { .. } | MountError::Getspec(GetspecError::UnknownVolume { .. }) => true,
        // A brick refuses a client whose directory it lacks like one that it does not admit. Only the text differs.
        MountError::NotUp { reason, .. } => matches!(
            &**reason,
            WaitError::Hopeless(ConnectError::AuthFailed { text, .. }) if text.contains("subdirectory")
        ),
        _ => false,
    }
}
