//! Opens the clients' sockets, which are real or simulated.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::OnceLock;

use anyhow::{Context as _, bail};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

/// A TCP connection, real or simulated.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> ByteStream for S {}

/// A new connection, with its local address.
pub type Connected = (Box<dyn ByteStream>, SocketAddr);
pub type Dialer = fn(SocketAddr) -> Pin<Box<dyn Future<Output = io::Result<Connected>> + Send>>;

/// Opens all connections of this process, if it is a simulation.
pub static SIMULATED_DIALER: OnceLock<Dialer> = OnceLock::new();

/// Connects to a port of 127.0.0.1.
pub async fn connect(port: u16) -> io::Result<Connected> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if let Some(dial) = SIMULATED_DIALER.get() {
        return dial(address).await;
    }
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let local = stream.local_addr()?;
    Ok((Box::new(stream), local))
}

/// Creates a TCP socket that is bound to the local address `source`.
pub fn bind_to(source: Ipv4Addr) -> io::Result<TcpSocket> {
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
