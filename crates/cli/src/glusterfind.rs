//! `glusterfind`: lists what has changed since a backup script has last asked.
//!
//! A session is a snapshot in the pool, so it works on every member. `pre` takes a second one and lists the difference,
//! and `post` deletes the first.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, ValueEnum};
use mortar_api::snapshot::{
    CreateSnapshot, DeleteSnapshots, DiffSnapshots, ListSnapshots, ListedSnapshot, PathChange, PathChangeKind,
    Selection, SnapshotOrigin,
};
use mortar_logic::calendar::CivilTime;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::Output;
use crate::client::{CallError, Client};
use crate::globals::default_socket;
use crate::run::LONG_TIMEOUT;
use crate::snapshot::all_changes;

/// What Python's `quote_plus` escapes, beside the blank.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.').remove(b'-').remove(b'~').remove(b' ');
/// The session of a `query`, which no other may have.
const QUERY: &str = "default";

/// Lists the files that have changed in a volume, for backups
#[derive(Parser, Debug)]
#[command(name = "glusterfind")]
struct FindWords {
    #[command(subcommand)]
    mode: FindMode,
    /// Accepted, and without effect
    #[arg(long, global = true)]
    debug: bool,
}

#[derive(clap::Subcommand, Debug)]
enum FindMode {
    /// Begin a session at this moment
    Create {
        #[command(flatten)]
        of: FindSession,
        /// Succeed if it exists
        #[arg(long)]
        force: bool,
        /// With --force: begin it anew
        #[arg(long)]
        reset_session_time: bool,
    },
    /// Write what has changed since the session's time into a file
    Pre {
        #[command(flatten)]
        of: FindSession,
        #[command(flatten)]
        listing: FindListing,
        /// Do so although `post` has not followed the last `pre`
        #[arg(long)]
        regenerate_outfile: bool,
    },
    /// Move the session's time to that of the last `pre`
    Post(FindSession),
    /// End a session
    Delete(FindSession),
    /// List the sessions
    List {
        #[arg(long)]
        session: Option<String>,
        #[arg(long)]
        volume: Option<String>,
    },
    /// Write what has changed between the snapshots around two times into a file
    Query {
        volume: String,
        #[command(flatten)]
        listing: FindListing,
        /// Seconds since 1970
        #[arg(long, required_unless_present = "full", conflicts_with = "full")]
        since_time: Option<u64>,
        #[arg(long, requires = "since_time")]
        end_time: Option<u64>,
    },
}

#[derive(Args, Debug)]
struct FindSession {
    session: String,
    volume: String,
}

#[derive(Args, Debug)]
struct FindListing {
    outfile: PathBuf,
    /// List all files
    #[arg(long)]
    full: bool,
    /// Write paths as they are, and not as in a URL
    #[arg(long)]
    no_encode: bool,
    /// Always so: the list is whole, or the command fails
    #[arg(long)]
    disable_partial: bool,
    #[arg(long, default_value = ".")]
    output_prefix: String,
    /// Leave out what was only modified
    #[arg(long, short = 'N')]
    only_namespace_changes: bool,
    /// The first word of each line with --full
    #[arg(long, default_value = "NEW")]
    tag_for_full_find: String,
    /// With --full: files, directories or both
    #[arg(long = "type", value_enum, requires = "full")]
    kind: Option<FindKind>,
    #[arg(long, default_value = " ")]
    field_separator: String,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum FindKind {
    F,
    D,
    Both,
}

#[derive(Debug, thiserror::Error)]
enum FindError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{}: {error}", path.display())]
    Write { path: PathBuf, error: std::io::Error },
    #[error("{0}")]
    Refused(String),
}

/// `words` follow the program's name.
pub async fn run(words: Vec<String>) -> Output {
    let mode = match FindWords::try_parse_from(["glusterfind".to_owned()].into_iter().chain(words)) {
        Ok(words) => words.mode,
        Err(error) if error.use_stderr() => return Output::fail(error.to_string().trim_end(), 2),
        Err(help) => return Output::out(help.to_string()),
    };
    let done = Finder(Client::new(&default_socket(), LONG_TIMEOUT)).perform(mode).await;
    done.map_or_else(|error| Output::fail(error.to_string(), 1), |text| Output::out(text).visible())
}

struct Finder(Client);

impl Finder {
    async fn perform(&self, mode: FindMode) -> Result<String, FindError> {
        let refused = |text: &str| Err(FindError::Refused(text.to_owned()));
        Ok(match mode {
            FindMode::Create { of: FindSession { session, volume }, force, reset_session_time } => {
                let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
                if session.len() < 2 || session == QUERY || !session.bytes().all(is_plain) {
                    return refused(
                        "A session's name has at least 2 letters, digits, '_' or '-', and is not 'default'.",
                    );
                }
                let marks = self.marks(&session, &volume).await?;
                if !marks.is_empty() && !force {
                    return refused(&format!("Session {session} already created"));
                }
                if marks.is_empty() || reset_session_time {
                    self.take(&session, &volume).await?;
                    self.delete(&marks).await?;
                }
                format!("Session {session} created with volume {volume}\n")
            }
            FindMode::Pre { of, listing, regenerate_outfile } => {
                let marks = self.session(&of).await?;
                if marks.len() > 1 && !regenerate_outfile {
                    return refused("Post command is not run after last pre, use --regenerate-outfile");
                }
                self.delete(&marks[1..]).await?;
                let now = [self.take(&of.session, &of.volume).await?];
                let written = self.write(Some(&marks[0]), &now[0], &listing).await;
                // A `post` would skip what was not listed.
                self.delete(if written.is_err() { &now } else { &[] }).await?;
                written?
            }
            FindMode::Post(of) => match &self.session(&of).await?[..] {
                [_] => return refused("Pre script is not run"),
                marks => {
                    self.delete(&marks[..marks.len() - 1]).await?;
                    format!("Session {} with volume {} updated\n", of.session, of.volume)
                }
            },
            FindMode::Delete(of) => {
                self.delete(&self.session(&of).await?).await?;
                format!("Session {} with volume {} deleted\n", of.session, of.volume)
            }
            FindMode::List { session, volume } => self.list(session, volume).await?,
            FindMode::Query { volume, listing, since_time, end_time } => {
                let all = self.snapshots(Selection::Volume(volume.clone())).await?;
                let from = all.iter().rfind(|it| since_time.is_some_and(|since| it.created_ms / 1000 < since));
                if from.is_none() && !listing.full {
                    return refused("The volume has no snapshot from before --since-time. Use --full, or a session.");
                }
                match all.iter().find(|it| end_time.is_some_and(|end| it.created_ms / 1000 > end)) {
                    Some(to) => self.write(from, to, &listing).await?,
                    None => {
                        let now = [self.take(QUERY, &volume).await?];
                        let written = self.write(from, &now[0], &listing).await;
                        self.delete(&now).await.map_err(FindError::from).and(written)?
                    }
                }
            }
        })
    }

    async fn snapshots(&self, of: Selection) -> Result<Vec<ListedSnapshot>, CallError> {
        Ok(self.0.call(&ListSnapshots { of, with_bricks: false, with_space: false }).await?.snapshots)
    }

    /// The snapshots of a session, the oldest first.
    async fn marks(&self, session: &str, volume: &str) -> Result<Vec<ListedSnapshot>, CallError> {
        let all = self.snapshots(Selection::Volume(volume.to_owned())).await?;
        Ok(all.into_iter().filter(|it| it.origin == SnapshotOrigin::Session(session.to_owned())).collect())
    }

    /// As [`Self::marks`], but never empty.
    async fn session(&self, FindSession { session, volume }: &FindSession) -> Result<Vec<ListedSnapshot>, FindError> {
        let marks = Some(self.marks(session, volume).await?).filter(|marks| !marks.is_empty());
        marks.ok_or_else(|| FindError::Refused(format!("Session {session} not created with volume {volume}")))
    }

    async fn take(&self, session: &str, volume: &str) -> Result<ListedSnapshot, CallError> {
        let request = CreateSnapshot {
            volume: volume.to_owned(),
            name: format!("glusterfind-{session}-{:08x}", uuid::Uuid::new_v4().as_fields().0),
            no_timestamp: true,
            description: Some(format!("the time of the session {session}")),
            origin: SnapshotOrigin::Session(session.to_owned()),
        };
        self.0.call(&request).await?.snapshots.pop().ok_or_else(|| CallError::Protocol("it names no snapshot".into()))
    }

    async fn delete(&self, snapshots: &[ListedSnapshot]) -> Result<(), CallError> {
        for snapshot in snapshots {
            self.0.call(&DeleteSnapshots { of: Selection::Name(snapshot.name.clone()) }).await?;
        }
        Ok(())
    }

    async fn list(&self, session: Option<String>, volume: Option<String>) -> Result<String, FindError> {
        let (is_narrowed, mut sessions) = (session.is_some() || volume.is_some(), std::collections::BTreeMap::new());
        for snapshot in self.snapshots(volume.map_or(Selection::All, Selection::Volume)).await? {
            if let SnapshotOrigin::Session(name) = snapshot.origin
                && session.as_ref().map_or(name != QUERY, |wanted| *wanted == name)
            {
                sessions.entry((name, snapshot.volume)).or_insert(snapshot.created_ms);
            }
        }
        let line = |session: &str, volume: &str, time: &str| format!("{session:<25} {volume:<25} {time:<25}\n");
        let lines = sessions.iter().map(|(of, ms)| line(&of.0, &of.1, &CivilTime::from_seconds(ms / 1000).to_string()));
        match (sessions.is_empty(), is_narrowed) {
            (true, true) => Err(FindError::Refused("Invalid Session".to_owned())),
            (true, false) => Ok("No sessions found.\n".to_owned()),
            _ => Ok(line("SESSION", "VOLUME", "SESSION TIME") + &"-".repeat(75) + "\n" + &lines.collect::<String>()),
        }
    }

    async fn write(
        &self,
        from: Option<&ListedSnapshot>,
        to: &ListedSnapshot,
        listing: &FindListing,
    ) -> Result<String, FindError> {
        let from = from.filter(|_| !listing.full).map(|from| from.name.clone());
        let changes = all_changes(&self.0, DiffSnapshots { from, to: to.name.clone(), skip: 0 }).await?.changes;
        let path = std::path::absolute(&listing.outfile).unwrap_or_else(|_| listing.outfile.clone());
        let lines: Vec<u8> = changes.iter().filter_map(|change| listing.line(change)).flatten().collect();
        match store(&path, &lines) {
            Ok(()) => Ok(format!("Generated output file {}\n", path.display())),
            Err(error) => Err(FindError::Write { path, error }),
        }
    }
}

/// The file is on the disk before a `post` can follow.
fn store(path: &Path, lines: &[u8]) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let mut file = std::fs::File::create(path)?;
    file.write_all(lines)?;
    if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
}

impl FindListing {
    /// `None` for a change that the options leave out.
    fn line(&self, change: &PathChange) -> Option<Vec<u8>> {
        let word = match change.kind {
            _ if self.kind == Some(if change.is_directory { FindKind::F } else { FindKind::D }) => return None,
            _ if self.full => &self.tag_for_full_find,
            PathChangeKind::Removed => "DELETE",
            PathChangeKind::Renamed => "RENAME",
            PathChangeKind::Added => "NEW",
            PathChangeKind::Modified if self.only_namespace_changes => return None,
            PathChangeKind::Modified => "MODIFY",
        };
        let paths = change.from.iter().chain([&change.path]).map(|path| self.path(path));
        let fields: Vec<Vec<u8>> =
            [word.as_bytes().to_vec()].into_iter().filter(|word| !word.is_empty()).chain(paths).collect();
        Some([fields.join(self.field_separator.as_bytes()), vec![b'\n']].concat())
    }

    fn path(&self, escaped: &str) -> Vec<u8> {
        let whole: Vec<u8> = percent_decode_str(escaped).collect();
        let path = match self.output_prefix.as_str() {
            _ if whole == b"/" => self.output_prefix.clone().into_bytes(),
            "." => whole[1..].to_vec(),
            prefix => [prefix.trim_end_matches('/').as_bytes(), &whole].concat(),
        };
        if self.no_encode { path } else { percent_encode(&path, ESCAPED).to_string().replace(' ', "+").into_bytes() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_as_the_options_say() {
        let line = |options: &str, kind| {
            let words = format!("glusterfind pre s v out {options}");
            let FindMode::Pre { listing, .. } = FindWords::parse_from(words.split_whitespace()).mode else { panic!() };
            let from = (kind == PathChangeKind::Renamed).then(|| "/old".to_owned());
            let change = PathChange { kind, path: "/d/a b%25".to_owned(), from, is_directory: false };
            String::from_utf8(listing.line(&change).unwrap_or_default()).unwrap()
        };
        assert_eq!(line("", PathChangeKind::Renamed), "RENAME old d%2Fa+b%25\n");
        assert_eq!(
            line("--no-encode --output-prefix /mnt/ --field-separator =", PathChangeKind::Removed),
            "DELETE=/mnt/d/a b%\n"
        );
        assert_eq!(line("--full --tag-for-full-find= --no-encode", PathChangeKind::Added), "d/a b%\n");
        assert_eq!([line("-N", PathChangeKind::Modified), line("--full --type d", PathChangeKind::Added)], ["", ""]);
    }
}
