//! The systemd journal's native protocol: one datagram for each message (systemd.journal-fields(7)).

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use tracing::Level;

const SOCKET: &str = "/run/systemd/journal/socket";
/// A datagram must fit the socket's send buffer, which is 208 KiB on most machines.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A connection to the journal of this machine.
#[derive(Debug)]
pub(crate) struct Journal {
    socket: UnixDatagram,
    identifier: String,
}

impl Journal {
    pub(crate) fn connect() -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(SOCKET)?;
        Ok(Self { socket, identifier: identifier(std::env::args()) })
    }

    pub(crate) fn write(&self, level: Level, text: &str) -> io::Result<()> {
        match self.socket.send(&datagram(&self.identifier, level, text)) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => {
                // journald was restarted.
                self.socket.connect(SOCKET)?;
                self.socket.send(&datagram(&self.identifier, level, text)).map(drop)
            }
            sent => sent.map(drop),
        }
    }
}

/// What `journalctl -t` selects by: `mortard`, `mortar-brick`, `mount.glusterfs`.
fn identifier(mut words: impl Iterator<Item = String>) -> String {
    let called = words.next().unwrap_or_default();
    let name = Path::new(&called).file_name().map_or_else(|| "mortar".into(), |name| name.to_string_lossy());
    match words.next() {
        Some(role) if name == "mortar" && !role.starts_with('-') => format!("mortar-{role}"),
        _ => name.into_owned(),
    }
}

/// syslog(3)'s numbers.
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

fn datagram(identifier: &str, level: Level, text: &str) -> Vec<u8> {
    let text = &text.as_bytes()[..text.len().min(MESSAGE_BYTES_MAX)];
    let mut bytes = format!("PRIORITY={}\nSYSLOG_IDENTIFIER={identifier}\nMESSAGE\n", priority(level)).into_bytes();
    // Use the length-prefixed form, because a message may contain newlines.
    bytes.extend((text.len() as u64).to_le_bytes());
    bytes.extend(text);
    bytes.push(b'\n');
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_with_lines_stays_one_message() {
        let bytes = datagram("mortard", Level::WARN, "a\nb");
        assert_eq!(bytes, b"PRIORITY=4\nSYSLOG_IDENTIFIER=mortard\nMESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n");
    }

    #[test]
    fn processes_are_told_apart_by_their_roles() {
        let of = |words: &str| identifier(words.split(' ').map(str::to_owned));
        assert_eq!(of("/usr/bin/mortar brick --port 1"), "mortar-brick");
        assert_eq!(of("/usr/sbin/mortard -N"), "mortard");
        assert_eq!(of("/sbin/mount.glusterfs gfs1:/v /mnt"), "mount.glusterfs");
    }
}
