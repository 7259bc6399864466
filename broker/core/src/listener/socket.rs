//! Finds the address at which other hosts can reach a listening socket.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// Returns the address at which other hosts can reach a socket bound to `bind`. A wildcard IP is replaced by this
/// machine's default source address.
pub fn reachable_address(bind: SocketAddr) -> SocketAddr {
    if !bind.ip().is_unspecified() {
        return bind;
    }
    // Connecting a UDP socket sends nothing; it only makes the kernel choose a source address.
    let source = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        socket.local_addr()
    });
    let ip = source.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip());
    SocketAddr::new(ip, bind.port())
}
