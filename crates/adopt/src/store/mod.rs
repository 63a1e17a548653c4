//! GlusterFS's configuration of a host, `/var/lib/glusterd`, as versions 6 to 11 write it.
//!
//! | module | job |
//! |---|---|
//! | `disk` | reads the files, and makes edits |
//! | `site` | what the files say |
//! | `settings` | what `glusterd.vol` says |
//! | `give_back` | the edits after which they say what a pool's configuration says |
//! | `lines` | the files' syntax |

pub mod disk;
mod give_back;
mod lines;
mod settings;
mod site;

pub use give_back::{Edit, give_back};
pub use lines::Damage;
pub use settings::Settings;
pub use site::{Site, SitePeer, SiteVolume, TaskPhase, Unserved};

pub(crate) use site::{brick_file_name, is_same_volume, is_stored, node_of};

/// Where GlusterFS keeps it, unless its [`Settings`] name another folder.
pub const DIR: &str = "/var/lib/glusterd";

/// The text of each file that matters, by its path below [`DIR`]. Of scripts and groups only the names are there.
pub type Files = std::collections::BTreeMap<String, String>;
