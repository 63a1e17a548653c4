//! Which user of this machine is at the other end of a TCP connection: the kernel's table of sockets has their owners.

use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

/// The user whose socket leads from `local` to `remote`; `None`: this machine has no such socket, or it is closed.
pub(crate) fn owner(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let (local, remote) = (canonical(local), canonical(remote));
    // Reading a table takes tens of milliseconds, however few sockets it has. A socket for IPv6 may carry IPv4.
    let in_table = |table| owner_in(&std::fs::read_to_string(table).ok()?, local, remote);
    ask_kernel(local, remote).or_else(|| ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().find_map(in_table))
}

/// Asks for the one socket, as sock_diag(7) describes. `None` also on a kernel without the module `tcp_diag`.
fn ask_kernel(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    /// Where `inet_diag_msg` has its state and its user, after the 16 bytes of `nlmsghdr`.
    const STATE_AT: usize = 17;
    const USER_AT: usize = 80;
    const TCP_ESTABLISHED: u8 = 1;
    let (family, kind, protocol) = (AddressFamily::NETLINK, SocketType::DGRAM, Some(netlink::SOCK_DIAG));
    let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC, protocol).ok()?;
    rustix::net::send(&socket, &question(local, remote), SendFlags::empty()).ok()?;
    let mut answer = [0; USER_AT + 4];
    // The kernel has answered when `send` returns.
    let (received, _) = rustix::net::recv(&socket, &mut answer, RecvFlags::DONTWAIT).ok()?;
    let is_socket = received == answer.len() && answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    (is_socket && answer[STATE_AT] == TCP_ESTABLISHED).then_some(u32::from_ne_bytes(*answer.last_chunk()?))
}

/// The type of the question and of its answer. An error has another.
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// A `nlmsghdr` with an `inet_diag_req_v2` for one TCP socket.
fn question(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    const BYTES: u32 = 72;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(address) => [&address.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let (unnumbered, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let header =
        [&BYTES.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &NLM_F_REQUEST.to_ne_bytes(), &unnumbered];
    let wanted = [&[family.as_raw() as u8, IPPROTO_TCP, 0, 0][..], &all_states];
    let ports = [local.port().to_be_bytes(), remote.port().to_be_bytes()];
    let socket = [ports.as_flattened(), &octets(local), &octets(remote), &any_interface, &no_cookie];
    [header.concat(), wanted.concat(), socket.concat()].concat()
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

    use super::{ask_kernel, owner, owner_in};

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

    #[test]
    fn the_kernel_names_the_user_of_an_open_connection_only() {
        let server = TcpListener::bind("127.0.0.1:0").expect("listens");
        let client = TcpStream::connect(server.local_addr().expect("has one")).expect("connects");
        let (local, remote) = (client.local_addr().expect("has one"), client.peer_addr().expect("has one"));
        let mut user = rustix::process::geteuid().as_raw();
        // Root's id is 0, like most other bytes of the answer.
        if std::os::unix::fs::fchown(&client, Some(4711), None).is_ok() {
            user = 4711;
        }
        assert_eq!(ask_kernel(local, remote), Some(user));
        assert_eq!(ask_kernel(remote, ([127, 0, 0, 1], 1).into()), None, "the listener is no connection");
        drop(client);
        assert_eq!(ask_kernel(local, remote), None);
    }
}
