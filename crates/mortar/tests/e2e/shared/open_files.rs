//! Files that one host has open while the other one changes and removes them.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

type Change = fn(&Path) -> io::Result<()>;

const CHANGES: [(&str, Change); 5] = [
    ("removed", |_| Ok(())),
    ("chmod", |file| fs::set_permissions(file, Permissions::from_mode(0o600))),
    ("written", |file| File::options().write(true).open(file)?.write_all(b"t")),
    ("linked", |file| {
        fs::hard_link(file, file.with_extension("1")).and_then(|()| fs::remove_file(file.with_extension("1")))
    }),
    ("replaced", |file| {
        fs::write(file.with_extension("new"), "new").and_then(|()| fs::rename(file.with_extension("new"), file))
    }),
];

/// Checks that open files can still be read to their end after the other host removed them.
pub(super) fn outlive_their_names(mounts: &[PathBuf; 2]) -> Result<()> {
    let [here, there] = mounts;
    for (name, _) in CHANGES {
        fs::write(there.join(name), "text")?;
    }
    // List first, so that this host knows the files from a listing only.
    for entry in fs::read_dir(here)? {
        entry?.metadata()?;
    }
    let open = CHANGES.map(|(name, _)| File::open(here.join(name)));
    for (name, change) in CHANGES {
        change(&there.join(name)).context(name)?;
        fs::remove_file(there.join(name)).context(name)?;
    }
    for ((name, _), file) in CHANGES.into_iter().zip(open) {
        let mut text = String::new();
        file?.read_to_string(&mut text).context(name)?;
        ensure!(text == "text", "{name}: {text:?}");
    }
    Ok(())
}
