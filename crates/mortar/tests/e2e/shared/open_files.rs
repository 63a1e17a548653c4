//! Files that one host has open while the other one changes and removes them.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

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

/// Checks that a reader gets the rest of its log after the other host has rotated the log until it is removed.
pub(super) fn a_rotated_log_is_read_on(mounts: &[PathBuf; 2]) -> Result<()> {
    const LINE: &str = "a line\n";
    let [here, there] = mounts;
    // The open of a small file is deferred. A large file is more than the kernel reads ahead.
    for (name, lines, read_before) in [("unread.log", 2, 0), ("small.log", 2, 1), ("large.log", 300_000, 1)] {
        let [log, older, oldest] = ["", ".1", ".2"].map(|suffix| there.join(format!("{name}{suffix}")));
        fs::write(&log, LINE.repeat(lines))?;
        let mut reader = File::open(here.join(name))?;
        reader.read_exact(&mut vec![0; read_before * LINE.len()])?;

        fs::rename(&log, &older)?;
        fs::write(&log, "the next log")?;
        fs::rename(&older, &oldest)?;
        fs::remove_file(&oldest)?;

        let mut rest = String::new();
        reader.read_to_string(&mut rest).context(name)?;
        ensure!(rest == LINE.repeat(lines - read_before), "{name}: the rest has {} bytes", rest.len());
        ensure!(fs::read_to_string(here.join(name))? == "the next log", "{name} does not name the next log");
    }
    Ok(())
}

/// Checks pages while the bricks promise to recall them and afterwards. The kernel notices no new modification time: one
/// comes in the answer to fchmod(2), and one is set back.
pub(super) fn keep_no_old_pages([here, there]: &[PathBuf; 2]) -> Result<()> {
    for pause in [Duration::ZERO, mortar_types::PROMISED_FOR * 5 / 2] {
        let name = format!("pages{}", pause.as_secs());
        let (file, mut byte) = (File::create_new(here.join(&name))?, [0]);
        file.write_all_at(&[b'o'; 8192], 0)?;
        let restored = format!("{name}-restored");
        let rewrite = |text: &[u8]| {
            let mut file = File::create(there.join(&restored))?;
            file.write_all(text).and_then(|()| file.set_modified(std::time::UNIX_EPOCH))?;
            drop(file);
            ensure!(fs::read(here.join(&restored))? == text, "an old page with the same time is read after {pause:?}");
            Ok(())
        };
        rewrite(b"old")?;
        std::thread::sleep(pause);
        rewrite(b"new")?;
        File::options().write(true).open(there.join(&name))?.write_all(b"n")?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        file.read_exact_at(&mut byte, 0)?;
        ensure!(byte == *b"n", "an old page is read after {pause:?}");
    }
    Ok(())
}
