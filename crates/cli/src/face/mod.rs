//! Wording of results, without I/O: a command and its answer in, text and an exit code out.
//!
//! There are three outputs: `gluster` (GlusterFS's text), `plain` (Mortar's text) and `xml`. Each has its larger subjects in
//! files that begin with its name. `table`, `units` and `volume_words` are shared.

pub(crate) mod access;
mod bitrot;
pub mod gluster;
pub mod gluster_growth;
mod gluster_heal;
mod gluster_split_brain;
pub mod gluster_status;
pub(crate) mod grow;
pub mod help;
pub mod live;
pub(crate) mod mirror;
pub mod plain;
mod plain_growth;
mod plain_heal;
pub mod plan;
pub mod pool_status;
mod profile;
mod quota;
pub(crate) mod snapshot;
mod snapshot_settings;
mod spares;
pub mod table;
mod units;
pub mod volume_words;
pub mod xml;
mod xml_element;
mod xml_growth;
mod xml_profile;
mod xml_status;
pub mod xml_volume;

use mortar_logic::terminal_text::visible_lines;

/// What a command prints and how it exits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    pub stdout: String,
    pub stderr: String,
    pub code: u8,
}

impl Output {
    pub fn out(text: impl Into<String>) -> Self {
        Self { stdout: text.into(), ..Self::default() }
    }

    /// A failure: a line on stderr. It may repeat what a user typed, so control characters are escaped.
    pub fn fail(text: impl AsRef<str>, code: u8) -> Self {
        Self { stdout: String::new(), stderr: visible_lines(text.as_ref()) + "\n", code }
    }

    /// The same text, with characters escaped that would act on a terminal.
    #[must_use]
    pub fn visible(self) -> Self {
        Self { stdout: visible_lines(&self.stdout), stderr: visible_lines(&self.stderr), code: self.code }
    }

    /// A remark on stderr, with success.
    pub fn remark(text: impl AsRef<str>) -> Self {
        Self::fail(text, 0)
    }
}
