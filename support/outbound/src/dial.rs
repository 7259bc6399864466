//! Opens TCP and TLS connections to other servers, racing the addresses of a name [RFC 8305].

#![expect(clippy::disallowed_methods, reason = "other servers are not simulated")]

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rollcall_util::dns;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// How long an address may be silent before the next one is tried as well [RFC 8305 §5].
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A connection to another server, either plain TCP or TLS.
pub trait OutboundStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> OutboundStream for S {}

/// Connects to `address`, which is `host:port`, and performs a TLS handshake if `tls` is given.
pub async fn dial(address: &str, tls: Option<&Arc<ClientConfig>>) -> io::Result<Box<dyn OutboundStream>> {
    let (stream, _) = connect(&dns::resolve(address).await?).await?;
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(tls.clone()).connect(name, stream).await?))
}

/// Returns the first connection that one of `addresses` accepts, and that address. The caller must limit the time.
///
/// # Errors
/// Returns the last error if all of them fail.
pub async fn connect(addresses: &[SocketAddr]) -> io::Result<(TcpStream, SocketAddr)> {
    let mut untried = interleave_families(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(address) = untried.next() {
            attempts.push(connect_to_address(address));
        }
        tokio::select! {
            biased;
            finished = attempts.next() => match finished {
                Some(Ok(connected)) => return Ok(connected),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = sleep(CONNECTION_ATTEMPT_DELAY), if !untried.as_slice().is_empty() => {}
        }
    }
}

/// Like [`connect`], but blocks the calling thread for at most `limit`.
///
/// # Errors
/// `TimedOut`, or as for [`connect`].
pub fn connect_blocking(addresses: &[SocketAddr], limit: Duration) -> io::Result<(std::net::TcpStream, SocketAddr)> {
    if let [address] = addresses {
        let stream = std::net::TcpStream::connect_timeout(address, limit)?;
        stream.set_nodelay(true)?;
        return Ok((stream, *address));
    }
    let race = || -> io::Result<(std::net::TcpStream, SocketAddr)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stream, address) = runtime.block_on(async { timeout(limit, connect(addresses)).await })??;
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        Ok((stream, address))
    };
    // The calling thread may already drive a runtime, and then cannot start another one.
    std::thread::scope(|scope| {
        let racing = std::thread::Builder::new().name("dial".into()).spawn_scoped(scope, race)?;
        racing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

async fn connect_to_address(address: SocketAddr) -> io::Result<(TcpStream, SocketAddr)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok((stream, address))
}

/// Alternates between IPv6 and IPv4, starting with the family of the first address [RFC 8305 §4].
fn interleave_families(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let (preferred, others): (Vec<SocketAddr>, Vec<SocketAddr>) =
        addresses.iter().copied().partition(|address| address.is_ipv6() == addresses[0].is_ipv6());
    (0..addresses.len()).flat_map(|index| [preferred.get(index), others.get(index)]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const HANG_TIMEOUT: Duration = Duration::from_secs(60);

    fn bind() -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    }

    /// Returns a listener that answers no SYN, with the connections that fill its backlog.
    async fn silent_listener() -> (TcpListener, Vec<TcpStream>) {
        let listener = bind().listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        while let Ok(stream) = timeout(CONNECTION_ATTEMPT_DELAY, TcpStream::connect(address)).await {
            waiting.push(stream.unwrap());
        }
        (listener, waiting)
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_leave_time_for_the_next() {
        let (silent, _waiting) = silent_listener().await;
        let refusing = bind();
        let open = bind().listen(8).unwrap();
        let addresses = [silent.local_addr(), refusing.local_addr(), open.local_addr()].map(Result::unwrap);
        assert_eq!(timeout(HANG_TIMEOUT, connect(&addresses)).await.unwrap().unwrap().1, addresses[2]);
        assert_eq!(connect_blocking(&addresses, HANG_TIMEOUT).unwrap().1, addresses[2]);

        let error = connect_blocking(&addresses[..2], 2 * CONNECTION_ATTEMPT_DELAY).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(connect(&[]).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn address_families_alternate() {
        let addresses: [SocketAddr; 4] =
            ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        let ports: Vec<u16> = interleave_families(&addresses).iter().map(SocketAddr::port).collect();
        assert_eq!(ports, [1, 4, 2, 3]);
    }
}
