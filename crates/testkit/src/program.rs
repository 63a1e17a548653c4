//! Running the system's programs.

use std::process::{Child, Command};

use anyhow::{Context, Result, bail};

/// Kills a process if it still runs, without waiting for it: one that waits for a mount may end only with that mount.
pub fn abandon(mut child: Child) {
    if matches!(child.try_wait(), Ok(None)) {
        let _ = child.kill();
        std::thread::spawn(move || child.wait());
    }
}

/// Runs the command and returns its standard output. If it fails, the error includes its standard error.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
