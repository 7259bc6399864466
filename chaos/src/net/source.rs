//! Finds the local process at the other end of a TCP connection, through `/proc`.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// How often `/proc/net/tcp` is searched for a socket. It changes while it is read, so one read may miss a line.
const MAX_TABLE_READS: usize = 3;

/// Returns the index in `pids` of the process whose socket at `peer_address` is connected to `own_address`.
pub fn find_owner(peer_address: SocketAddr, own_address: SocketAddr, pids: &[Option<u32>]) -> Option<usize> {
    (0..MAX_TABLE_READS).find_map(|_| {
        let table = fs::read_to_string("/proc/net/tcp").ok()?;
        let inode = find_inode(&table, &format_address(peer_address)?, &format_address(own_address)?)?;
        pids.iter().position(|pid| pid.is_some_and(|pid| holds_socket(pid, &inode)))
    })
}

/// Formats an address as in `/proc/net/tcp`: the four bytes as a native-endian hexadecimal number, and the port.
fn format_address(address: SocketAddr) -> Option<String> {
    match address.ip() {
        IpAddr::V4(ip) => Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port())),
        IpAddr::V6(_) => None,
    }
}

/// Returns the inode of the socket with these addresses.
fn find_inode(table: &str, local: &str, remote: &str) -> Option<String> {
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let is_match = fields.next()? == local && fields.next()? == remote;
        if is_match { fields.nth(6).map(str::to_owned) } else { None }
    })
}

fn holds_socket(pid: u32, inode: &str) -> bool {
    let socket_link = format!("socket:[{inode}]");
    let Ok(open) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    open.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(&socket_link)))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn owner_of_the_peer_socket_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
        let _client = TcpStream::connect(listener.local_addr().expect("failed to get the local address"))
            .expect("failed to connect");
        let (server, peer_address) = listener.accept().expect("failed to accept");
        let own_address = server.local_addr().expect("failed to get the local address");
        assert_eq!(find_owner(peer_address, own_address, &[None, Some(1), Some(std::process::id())]), Some(2));
        assert_eq!(find_owner(peer_address, own_address, &[None]), None);
    }
}
