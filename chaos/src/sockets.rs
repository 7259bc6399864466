//! Sockets from other addresses than usual, and room for many of them, in this process and in those that it starts.

use std::net::{Ipv4Addr, SocketAddr};

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpSocket;

/// One that connects from that address of this machine.
pub fn bind_to(source: Ipv4Addr) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((source, 0)))?;
    Ok(socket)
}

/// # Errors
/// The machine allows fewer.
pub fn raise_open_file_limit(count: u64) -> Result<(), String> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|maximum| maximum < count) {
        return Err(format!("{count} open files are needed, and at most {:?} are allowed (ulimit -Hn)", limit.maximum));
    }
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).map_err(|error| format!("the limit of open files: {error}"))
}
