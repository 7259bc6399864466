//! Local tunnels that connect plain TCP clients to TLS and WebSocket listeners, and TLS clients to plain servers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::{SinkExt as _, StreamExt as _};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::authority::IssuedCertificate;

/// Opens a TLS connection with the server name `localhost`.
///
/// # Errors
/// Fails if the connection or the handshake fails. With TLS 1.3, a rejected client certificate may only show at the
/// first read.
pub async fn connect_tls(node: SocketAddr, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(node).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from("localhost").expect("localhost is a valid name");
    TlsConnector::from(config).connect(name, stream).await
}

/// Returns a local address that forwards one plain connection to `node` over TLS, until either side closes.
pub async fn tls(node: SocketAddr, config: Arc<ClientConfig>) -> SocketAddr {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("failed to bind");
    let address = listener.local_addr().expect("failed to get the local address");
    tokio::spawn(async move {
        let (mut inner, _) = listener.accept().await.expect("failed to accept");
        inner.set_nodelay(true).expect("failed to set TCP_NODELAY");
        if let Ok(mut outer) = connect_tls(node, config).await {
            // When one side closes, the other sees the end of its stream.
            let _ = copy_bidirectional(&mut inner, &mut outer).await;
        }
    });
    address
}

/// Returns a local address that forwards one plain connection to `path` on `server` over WebSocket, and over TLS if
/// `tls` is given.
pub async fn websocket(server: SocketAddr, path: &str, tls: Option<Arc<ClientConfig>>) -> SocketAddr {
    let server = match tls {
        Some(config) => self::tls(server, config).await,
        None => server,
    };
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("failed to bind");
    let address = listener.local_addr().expect("failed to get the local address");
    let mut request = format!("ws://localhost{path}").into_client_request().expect("invalid WebSocket URL");
    request.headers_mut().insert("sec-websocket-protocol", "mqtt".parse().expect("mqtt is a valid header value"));
    tokio::spawn(async move {
        let (mut inner, _) = listener.accept().await.ok()?;
        inner.set_nodelay(true).ok()?;
        let stream = TcpStream::connect(server).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let (mut outer, _) = client_async(request, stream).await.ok()?;
        let mut buffer = BytesMut::new();
        loop {
            tokio::select! {
                read = inner.read_buf(&mut buffer) => match read.ok()? {
                    0 => return Some(()),
                    _ => outer.send(Message::Binary(buffer.split().freeze())).await.ok()?,
                },
                frame = outer.next() => if let Message::Binary(bytes) = frame?.ok()? {
                    inner.write_all(&bytes).await.ok()?;
                },
            }
        }
    });
    address
}

/// Returns a local address that accepts TLS connections with the certificate `identity`, and forwards them to `plain`.
pub async fn terminate_tls(plain: SocketAddr, identity: &IssuedCertificate) -> SocketAddr {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("failed to bind");
    let address = listener.local_addr().expect("failed to get the local address");
    let certificate = CertificateDer::from_pem_file(&identity.cert).expect("failed to read the certificate");
    let key = PrivateKeyDer::from_pem_file(&identity.key).expect("failed to read the key");
    let config =
        ServerConfig::builder_with_provider(Arc::new(ring::default_provider())).with_safe_default_protocol_versions();
    let config =
        config.expect("unsupported TLS versions").with_no_client_auth().with_single_cert(vec![certificate], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("the key does not match the certificate")));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let mut outer = acceptor.accept(stream).await?;
                copy_bidirectional(&mut outer, &mut TcpStream::connect(plain).await?).await
            });
        }
    });
    address
}
