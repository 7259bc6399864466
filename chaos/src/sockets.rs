//! Helpers for opening many client sockets: other source addresses, and a higher limit of open files.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, bail};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpSocket;

/// Creates a TCP socket that is bound to the local address `source`.
pub fn bind_to(source: Ipv4Addr) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((source, 0)))?;
    Ok(socket)
}

/// Raises the soft limit of open files to the hard limit, for this process and its children.
///
/// # Errors
/// Fails if the hard limit is below `count`.
pub fn raise_open_file_limit(count: u64) -> anyhow::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|maximum| maximum < count) {
        bail!("{count} open files are needed, and at most {:?} are allowed (ulimit -Hn)", limit.maximum);
    }
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("failed to raise the limit of open files")
}
