//! The syntax of GlusterFS's files: lines of `KEY=VALUE`, without quoting.

use std::str::FromStr;

use super::Files;

/// What is wrong with a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("{0} is missing")]
    NoFile(String),
    #[error("{file} has no line '{key}='")]
    NoKey { file: String, key: String },
    #[error("'{key}={value}' in {file} is not understood")]
    Value { file: String, key: String, value: String },
}

/// The lines of one file, in its order.
#[derive(Debug, Clone)]
pub(super) struct Lines<'a> {
    file: &'a str,
    pub(super) pairs: Vec<(&'a str, &'a str)>,
}

impl<'a> Lines<'a> {
    pub(super) fn of(files: &'a Files, file: &str) -> Result<Self, Damage> {
        let (file, text) = files.get_key_value(file).ok_or_else(|| Damage::NoFile(file.to_owned()))?;
        Ok(Self { file, pairs: text.lines().filter_map(|line| line.split_once('=')).collect() })
    }

    pub(super) fn optional<T: FromStr>(&self, key: &str) -> Result<Option<T>, Damage> {
        self.text(key).map(|value| value.parse().map_err(|_| self.bad(key))).transpose()
    }

    pub(super) fn required<T: FromStr>(&self, key: &str) -> Result<T, Damage> {
        self.optional(key)?.ok_or_else(|| Damage::NoKey { file: self.file.to_owned(), key: key.to_owned() })
    }

    pub(super) fn text(&self, key: &str) -> Option<&'a str> {
        self.pairs.iter().find(|(known, _)| *known == key).map(|(_, value)| *value)
    }

    /// The options among the lines, oldest first. Only an option has a dot in its name; the file has the newest first.
    pub(super) fn options(&self) -> Vec<(String, String)> {
        let options = self.pairs.iter().rev().filter(|(key, _)| key.contains('.'));
        options.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    /// The complaint about the value of `key`.
    pub(super) fn bad(&self, key: &str) -> Damage {
        let value = self.text(key).unwrap_or_default().to_owned();
        Damage::Value { file: self.file.to_owned(), key: key.to_owned(), value }
    }
}

/// The names in `folder` that are files, or lead to files.
pub(super) fn names_in<'a>(files: &'a Files, folder: &str) -> Vec<&'a str> {
    let below = files.keys().filter_map(|path| path.strip_prefix(folder)?.strip_prefix('/'));
    let mut names: Vec<&str> = below.filter_map(|path| path.split('/').next()).collect();
    names.dedup();
    names
}
