//! The node's notes on disk, one file for each path (`docs/stored.md`).
//!
//! The mount table says what is mounted, and a note how it was asked for. A note is written before its mount is made and
//! removed after the mount has gone. It is not synced, because a power cut takes the mounts too.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::{Result, cannot, if_there};
use crate::rules::ids::digest;
use crate::rules::publishing::Note;

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct NoteFile {
    format: u32,
    #[serde(flatten)]
    note: Note,
}

pub(crate) struct Notes {
    pub(crate) directory: PathBuf,
}

impl Notes {
    pub(super) fn at(&self, path: &Path) -> Result<Option<Note>> {
        read(&self.file(path))
    }

    pub(super) fn all(&self) -> Result<Vec<Note>> {
        let mut notes = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(cannot("list", &self.directory))? {
            let file = entry.map_err(cannot("list", &self.directory))?.path();
            if file.extension() == Some("json".as_ref()) {
                notes.extend(read(&file)?);
            }
        }
        Ok(notes)
    }

    pub(super) fn write(&self, note: &Note) -> Result<()> {
        let file = self.file(&note.path);
        let draft = file.with_extension("new");
        let text =
            serde_json::to_vec(&NoteFile { format: FORMAT, note: note.clone() }).map_err(cannot("write", &file))?;
        fs::write(&draft, text).and_then(|()| fs::rename(&draft, &file)).map_err(cannot("write", &file))
    }

    pub(super) fn remove(&self, path: &Path) -> Result<()> {
        let file = self.file(path);
        if_there(fs::remove_file(&file)).map(drop).map_err(cannot("remove", &file))
    }

    fn file(&self, path: &Path) -> PathBuf {
        self.directory.join(format!("{}.json", digest(path.as_os_str().as_bytes())))
    }
}

/// A note that is torn or from a newer driver counts as none.
fn read(file: &Path) -> Result<Option<Note>> {
    let text = if_there(fs::read(file)).map_err(cannot("read", file))?;
    let stored = text.and_then(|text| serde_json::from_slice::<NoteFile>(&text).ok());
    Ok(stored.filter(|stored| stored.format == FORMAT).map(|stored| stored.note))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::usage::tests::usage;

    const FORMAT_1: &str = r#"{"format":1,"volume_id":"v/f","path":"/p","stage":"/s","usage":{"mode":3,"read_only":true,"options":["acl"]}}"#;

    #[test]
    fn format_1_is_read_and_written_and_anything_else_is_no_note() {
        let directory = tempfile::tempdir().unwrap();
        let notes = Notes { directory: directory.path().to_owned() };
        let usage = usage(3, &["acl"]).unwrap();
        let note = Note { volume_id: "v/f".into(), path: "/p".into(), stage: Some("/s".into()), usage };
        notes.write(&note).unwrap();
        assert_eq!(fs::read_to_string(notes.file(&note.path)).unwrap(), FORMAT_1);
        assert_eq!(notes.all().unwrap(), std::slice::from_ref(&note));
        for other in ["", &FORMAT_1.replace(r#""format":1"#, r#""format":2"#)] {
            fs::write(notes.file(&note.path), other).unwrap();
            assert_eq!(notes.at(&note.path).unwrap(), None);
        }
    }
}
