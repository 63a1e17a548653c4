//! The settings of GlusterFS's daemon, `/etc/glusterfs/glusterd.vol`.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use mortar_pool::BRICK_PORTS;

use super::DIR;

/// The options of the file, in its order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    pub options: Vec<(String, String)>,
}

impl Settings {
    /// Where GlusterFS keeps the file.
    pub const PATH: &str = "/etc/glusterfs/glusterd.vol";
    /// Its name among the files of a host.
    pub const NAME: &str = "glusterd.vol";

    pub fn parse(text: &str) -> Self {
        let option = |line: &str| {
            let mut words = line.split('#').next()?.split_whitespace();
            words.next().filter(|word| *word == "option")?;
            let (key, value) = (words.next()?, words.collect::<Vec<_>>().join(" "));
            Some((key.to_owned(), value.trim_matches('"').to_owned()))
        };
        Self { options: text.lines().filter_map(option).collect() }
    }

    /// The folder of the host's configuration.
    pub fn dir(&self) -> PathBuf {
        self.get("working-directory").unwrap_or(DIR).into()
    }

    /// The ports for bricks. `None` if the options name no range.
    pub fn brick_ports(&self) -> Option<RangeInclusive<u16>> {
        let port = |key, usual: u16| self.get(key).map_or(Some(usual), |value| value.parse().ok());
        let first = port("base-port", *BRICK_PORTS.start())?;
        // Without `max-port`, GlusterFS goes on to the highest port.
        let last = port("max-port", if first > *BRICK_PORTS.end() { u16::MAX } else { *BRICK_PORTS.end() })?;
        (first != 0 && first <= last).then_some(first..=last)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }
}
