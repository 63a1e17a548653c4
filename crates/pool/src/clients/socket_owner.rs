//! Which user of this machine is at the other end of a TCP connection: the kernel's table of sockets has their owners.

use std::net::{IpAddr, SocketAddr};

/// The user whose socket leads from `local` to `remote`; `None`: this machine has no such socket, or it is closed.
pub(crate) fn owner(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    // A socket for IPv6 may carry IPv4.
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let table = std::fs::read_to_string(table).ok()?;
        owner_in(&table, canonical(local), canonical(remote))
    })
}

/// The state of an open connection. Sockets that are being closed are listed as root's, whichever user owned them
/// (`net/ipv4/tcp_ipv4.c: get_timewait4_sock`).
const ESTABLISHED: &str = "01";

/// Lines are `SLOT: LOCAL REMOTE STATE QUEUES TIMER RETRANSMITS USER …` (proc_net_tcp.txt of the kernel's documentation).
fn owner_in(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    table.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace().skip(1);
        let is_it = address(words.next()?)? == local && address(words.next()?)? == remote;
        if is_it && words.next()? == ESTABLISHED { words.nth(3)?.parse().ok() } else { None }
    })
}

/// Parses `0100007F:1F90`: the address as 32-bit words in this machine's byte order, then the port; all in hexadecimal.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(host.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let address = match host.len() {
        8 => IpAddr::from(word(0)?),
        32 => {
            let bytes = [word(0)?, word(8)?, word(16)?, word(24)?].concat();
            IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?)
        }
        _ => return None,
    };
    Some(canonical(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?)))
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::{owner, owner_in};

    #[test]
    #[cfg(target_endian = "little")]
    fn the_table_of_the_kernel_is_read() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 0100007F:5DC7 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 7 1\n   \
                     1: 0100007F:C350 0100007F:5DC7 01 00000000:00000000 00:00000000 00000000  1000        0 8 1\n   \
                     2: 0000000000000000FFFF00000100007F:C351 0000000000000000FFFF00000100007F:5DC7 01 \
                     00000000:00000000 00:00000000 00000000    33        0 9 1\n";
        let owner = |port: u16| owner_in(table, ([127, 0, 0, 1], port).into(), ([127, 0, 0, 1], 24007).into());
        assert_eq!((owner(50000), owner(50001), owner(50002)), (Some(1000), Some(33), None));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_closed_socket_is_nobodys() {
        for state in ["04", "05", "06"] {
            let table =
                format!("1: 0100007F:C350 0100007F:5DC7 {state} 00000000:00000000 03:00001762 00000000 0 0 0 3");
            assert_eq!(owner_in(&table, ([127, 0, 0, 1], 50000).into(), ([127, 0, 0, 1], 24007).into()), None);
        }
    }

    #[test]
    fn a_socket_of_this_process_is_this_users() {
        let server = TcpListener::bind("127.0.0.1:0").expect("listens");
        let client = TcpStream::connect(server.local_addr().expect("has one")).expect("connects");
        let (local, remote) = (client.local_addr().expect("has one"), client.peer_addr().expect("has one"));
        assert_eq!(owner(local, remote), Some(rustix::process::geteuid().as_raw()));
        assert!(owner(remote, local).is_some(), "the accepted end");
    }
}
