//! What depends on the kernel's release, because INIT does not tell it.

use std::ops::RangeInclusive;

/// These releases answer ENOENT when a missing name is invalidated, and keep it cached (Linux commit c9ba789dad15,
/// fixed by c12bbaf7c2d1).
const KEEP_MISSING_NAMES: RangeInclusive<(u32, u32)> = (6, 19)..=(7, 1);

/// Whether this kernel can invalidate a name that it has cached as missing.
pub(crate) fn forgets_missing_names() -> bool {
    forgets_missing_names_in(&rustix::system::uname().release().to_string_lossy())
}

fn forgets_missing_names_in(release: &str) -> bool {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit()).map_while(|part| part.parse().ok());
    numbers.next().zip(numbers.next()).is_none_or(|version| !KEEP_MISSING_NAMES.contains(&version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_releases_keep_missing_names() {
        let releases = ["6.18.44", "6.19.0-rc1", "7.0.3-arch1", "7.1.12+deb14-amd64", "7.2.0", "unknown"];
        assert_eq!(releases.map(forgets_missing_names_in), [true, false, false, false, true, true]);
    }
}
