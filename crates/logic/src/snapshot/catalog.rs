//! The snapshots that `.snaps` shows, as a daemon tells them under the volfile key `snapshots/VOLUME`.

use std::fmt;
use std::str::FromStr;

use mortar_types::Errno;

/// Begins the key.
pub const SERVICE: &str = "snapshots";

/// The volume, if this is the key of a catalog or of a snapshot's volfile.
pub fn volume_of_key(key: &str) -> Option<&str> {
    match key.trim_start_matches('/').split('/').collect::<Vec<_>>()[..] {
        [SERVICE, volume] | ["snaps", _, volume] => Some(volume),
        _ => None,
    }
}

/// Its text has a line `BRICKS DIRECTORY`, and then a line `NUMBER NAME` for each snapshot.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Catalog {
    /// Changes when a brick is exchanged, and with it the volfiles of the snapshots.
    pub bricks: u64,
    /// The name that stands for `.snaps`.
    pub directory: String,
    /// The active ones, the oldest first.
    pub snapshots: Vec<(u64, String)>,
}

impl fmt::Display for Catalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {}", self.bricks, self.directory)?;
        self.snapshots.iter().try_for_each(|(number, name)| writeln!(f, "{number} {name}"))
    }
}

impl FromStr for Catalog {
    type Err = Errno;

    fn from_str(text: &str) -> Result<Self, Errno> {
        let pair =
            |line: &str| line.split_once(' ').and_then(|(number, word)| Some((number.parse().ok()?, word.into())));
        let mut lines = text.lines().map(|line| pair(line).ok_or(Errno::EPROTO));
        let (bricks, directory) = lines.next().ok_or(Errno::EPROTO)??;
        Ok(Self { bricks, directory, snapshots: lines.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_catalog_is_read_as_it_is_written() {
        let text = "7 .snaps\n3 monday\n";
        assert_eq!(text.parse::<Catalog>().unwrap().to_string(), text);
        assert!("".parse::<Catalog>().is_err() && "7 .snaps\nmonday".parse::<Catalog>().is_err());
    }
}
