//! Opens TCP and TLS connections to other MQTT brokers.

#![expect(clippy::disallowed_methods, reason = "other servers are not simulated")]

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A connection to another server, either plain TCP or TLS.
pub trait OutboundStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> OutboundStream for S {}

/// Connects to `address`, which is `host:port`, and performs a TLS handshake if `tls` is given.
pub async fn dial(address: &str, tls: Option<&Arc<ClientConfig>>) -> io::Result<Box<dyn OutboundStream>> {
    let stream = TcpStream::connect(&rollcall_util::dns::resolve(address).await?[..]).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(tls.clone()).connect(name, stream).await?))
}
