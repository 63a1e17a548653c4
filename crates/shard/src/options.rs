//! The options of a `features/shard` section.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;

use mortar_client::section::{self, BadValue, Reader};
use mortar_types::Gfid;
use mortar_wire::volfile::VolfileVolume;

const BLOCK_SIZE: &str = "shard-block-size";
/// GlusterFS's default and bounds.
const BLOCK_BYTES: NonZeroU64 = NonZeroU64::new(64 << 20).expect("not zero");
const BLOCK_BYTES_ALLOWED: RangeInclusive<u64> = 4 << 20..=4 << 40;

#[derive(Clone, Debug)]
pub struct Options {
    /// The section's name, which is also the domain of the layer's locks.
    pub name: String,
    /// The size of the pieces of new files. A file keeps the size that it was made with.
    pub block_bytes: NonZeroU64,
    /// The client's root is a directory below the volume's, so `/.shard` cannot be reached by its name.
    pub is_subdir: bool,
    /// Makes the gfids of pieces and markers. A simulation draws them from its seed.
    pub new_gfid: fn() -> Gfid,
}

impl Options {
    pub fn from_volfile(section: &VolfileVolume) -> Result<Self, BadValue> {
        let allowed = |text| section::bytes(text).filter(|bytes| BLOCK_BYTES_ALLOWED.contains(bytes));
        let block_bytes = match section.option(BLOCK_SIZE) {
            Some(text) => allowed(text)
                .and_then(NonZeroU64::new)
                .ok_or_else(|| Reader { section }.bad(BLOCK_SIZE, "a size from 4MB to 4TB"))?,
            None => BLOCK_BYTES,
        };
        Ok(Self { name: section.name.clone(), block_bytes, is_subdir: false, new_gfid: Gfid::random })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_block_size_is_read_and_nonsense_is_refused() {
        let section = VolfileVolume::new("v-shard", "features/shard");
        let read = |text: &str| Options::from_volfile(&section.clone().with_option(BLOCK_SIZE, text));
        assert_eq!(Options::from_volfile(&section).unwrap().block_bytes.get(), 64 << 20);
        assert_eq!(read("512MB").unwrap().block_bytes.get(), 512 << 20);
        assert!(["0", "1MB", "5TB", "large"].iter().all(|text| read(text).is_err()));
    }
}
