//! From facts to findings.
//!
//! | module | judges |
//! |---|---|
//! | `site` | whether Mortar serves what GlusterFS's configuration asks for |
//! | `settings` | whether Mortar's daemon does what `glusterd.vol` asks for |
//! | `quota` | what becomes of a volume's limits |
//! | `peers` | whether this host begins a pool or joins one |
//! | `bricks` | whether this host's bricks may go down now |
//! | `way_back` | whether GlusterFS serves what Mortar's configuration asks for |

pub mod bricks;
pub mod peers;
pub(crate) mod quota;
mod settings;
pub mod site;
pub mod way_back;

use mortar_logic::pool::{Brick, Volume};

fn of_volume(volume: &Volume) -> String {
    format!("volume {}", volume.name)
}

fn address(brick: &Brick) -> String {
    format!("{}:{}", brick.host, brick.path)
}
