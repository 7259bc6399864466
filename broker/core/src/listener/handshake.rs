//! Everything that a client of a listener sends before MQTT: the PROXY header of a load balancer, the TLS and the
//! WebSocket handshake.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use rollcall_access::{Directory, Judged, Rejected, Shown};
use rollcall_config::{Listener, ListenerType, ProxyProtocol};
use rollcall_proto::time::BootTime;
use rollcall_util::addresses::Addresses;
use rollcall_util::clock::boottime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::listener::transport::begun::Begun;
use crate::listener::transport::proxy_protocol::ProxyError;
use crate::listener::transport::tls::{Identity, TlsError, TlsStream};
use crate::listener::transport::{Layers, Transport, proxy_protocol, tls, websocket};

/// How a listener shakes hands with its clients.
pub struct Handshake {
    proxy_protocol: ProxyProtocol,
    trusted: Vec<Addresses>,
    tls: Option<(TlsAcceptor, Arc<Identity>)>,
    /// The path of the listener's WebSockets.
    websocket: Option<String>,
    max_packet: usize,
    timeout: Duration,
    directory: Arc<Directory>,
}

/// What is known of a client from its TLS handshake.
#[derive(Default)]
struct TlsClient {
    certificate: Option<Arc<Shown>>,
    host: Option<Box<str>>,
}

/// What a client wants.
pub enum Arrived {
    Mqtt(Established),
    /// To publish over HTTP.
    Http(Established<Box<dyn Layers>>),
}

enum Opened {
    Mqtt(Transport),
    Http(Box<dyn Layers>),
}

/// A client that can send its CONNECT, or its first request.
pub struct Established<T = Transport> {
    pub transport: T,
    /// The client's own address, as far as it is known.
    pub peername: SocketAddr,
    pub sockname: SocketAddr,
    /// The time of the handshake counts as time that the CONNECT has taken.
    pub accepted_at: BootTime,
    /// The client's certificate, if it has shown a good one.
    pub certificate: Option<Arc<Shown>>,
    /// The host name that it has connected to. Only known with TLS.
    pub host: Option<Box<str>>,
}

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it is none of trusted_proxies")]
    NotTrusted,
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error("TLS: {0}")]
    Tls(io::Error),
    #[error("its certificate {} is {} {}", .0.shown.sn, .0.status.as_str(), .0.detail)]
    Certificate(Box<Rejected>, SocketAddr),
    #[error("WebSocket: {0}")]
    WebSocket(Box<tokio_tungstenite::tungstenite::Error>),
    #[error("not in time (session.connect_timeout)")]
    TooSlow,
}

impl Handshake {
    /// # Errors
    /// [`TlsError`] when a certificate cannot be used.
    pub fn new(listener: &Listener, timeout: Duration, directory: &Arc<Directory>) -> Result<Self, TlsError> {
        let files = &listener.tls;
        let kind = listener.r#type;
        let tls = match (&files.cert, &files.key) {
            (Some(cert), Some(key)) if kind.is_encrypted() => Some(tls::acceptor(files, cert, key, directory)?),
            // The configuration was checked: they are there where they are needed.
            (_, _) => None,
        };
        Ok(Self::with(tls, listener, timeout, directory.clone()))
    }

    /// For the same listener with a changed configuration. The certificate stays.
    pub fn changed(&self, listener: &Listener, timeout: Duration) -> Self {
        Self::with(self.tls.clone(), listener, timeout, self.directory.clone())
    }

    fn with(
        tls: Option<(TlsAcceptor, Arc<Identity>)>,
        listener: &Listener,
        timeout: Duration,
        directory: Arc<Directory>,
    ) -> Self {
        let is_websocket = matches!(listener.r#type, ListenerType::Ws | ListenerType::Wss);
        Handshake {
            proxy_protocol: listener.proxy_protocol,
            trusted: listener.trusted_proxies.iter().cloned().map(Addresses::from).collect(),
            tls,
            websocket: is_websocket.then(|| listener.path.clone()),
            max_packet: listener.max_packet as usize,
            timeout,
            directory,
        }
    }

    /// The listener's certificate, which can be reloaded.
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        self.tls.as_ref().map(|(_, identity)| identity)
    }

    /// With `accepts_http`, a WebSocket listener also accepts connections that begin with a POST.
    ///
    /// # Errors
    /// [`HandshakeError`]: the socket is closed.
    pub async fn run(
        &self,
        stream: TcpStream,
        peername: SocketAddr,
        accepts_http: bool,
    ) -> Result<Arrived, HandshakeError> {
        stream.set_nodelay(true)?;
        let sockname = stream.local_addr()?;
        let accepted_at = boottime();
        if self.proxy_protocol == ProxyProtocol::Off && self.tls.is_none() && self.websocket.is_none() {
            let transport = Transport::Tcp(stream);
            let certificate = None;
            let host = None;
            let established = Established { transport, peername, sockname, accepted_at, certificate, host };
            return Ok(Arrived::Mqtt(established));
        }
        // Boxed: otherwise the task of a plain connection would reserve memory for handshakes as long as it lives.
        let handshake =
            tokio::time::timeout(self.timeout, Box::pin(self.shake_hands(stream, peername, accepts_http))).await;
        let (opened, peername, TlsClient { certificate, host }) = handshake.unwrap_or(Err(HandshakeError::TooSlow))?;
        Ok(match opened {
            Opened::Mqtt(transport) => {
                Arrived::Mqtt(Established { transport, peername, sockname, accepted_at, certificate, host })
            }
            Opened::Http(transport) => {
                Arrived::Http(Established { transport, peername, sockname, accepted_at, certificate, host })
            }
        })
    }

    async fn shake_hands(
        &self,
        mut stream: TcpStream,
        mut peername: SocketAddr,
        accepts_http: bool,
    ) -> Result<(Opened, SocketAddr, TlsClient), HandshakeError> {
        if self.proxy_protocol != ProxyProtocol::Off {
            if !self.trusted.iter().any(|trusted| trusted.contains(peername.ip())) {
                return Err(HandshakeError::NotTrusted);
            }
            peername = proxy_protocol::read(&mut stream, self.proxy_protocol).await?.unwrap_or(peername);
        }
        let mut client = TlsClient::default();
        let opened = match (&self.tls, &self.websocket) {
            (None, None) => Opened::Mqtt(Transport::Tcp(stream)),
            (Some((acceptor, _)), None) => {
                let encrypted;
                (encrypted, client) = self.encrypt(acceptor, stream, peername).await?;
                Opened::Mqtt(Transport::layered(encrypted))
            }
            (None, Some(path)) => self.open_websocket(stream, path, accepts_http).await?,
            (Some((acceptor, _)), Some(path)) => {
                let encrypted;
                (encrypted, client) = self.encrypt(acceptor, stream, peername).await?;
                self.open_websocket(encrypted, path, accepts_http).await?
            }
        };
        Ok((opened, peername, client))
    }

    async fn open_websocket<S>(&self, stream: S, path: &str, accepts_http: bool) -> Result<Opened, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + AsFd + Send + Unpin + 'static,
    {
        if !accepts_http {
            let accepted = websocket::accept(stream, path, self.max_packet).await;
            return Ok(Opened::Mqtt(Transport::layered(accepted.map_err(HandshakeError::WebSocket)?)));
        }
        // A WebSocket begins with a GET, and publishing with a POST.
        let (first, stream) = Begun::new(stream).await?;
        if first == b'P' {
            return Ok(Opened::Http(Box::new(stream)));
        }
        let accepted = websocket::accept(stream, path, self.max_packet).await;
        Ok(Opened::Mqtt(Transport::layered(accepted.map_err(HandshakeError::WebSocket)?)))
    }

    /// A certificate that is shown for the first time is registered before anything else is read from the client.
    async fn encrypt(
        &self,
        acceptor: &TlsAcceptor,
        stream: TcpStream,
        peername: SocketAddr,
    ) -> Result<(TlsStream, TlsClient), HandshakeError> {
        let (accepted, presented) = tls::accept(acceptor, stream).await;
        let host = presented.host;
        let (encrypted, judged) = match (accepted, presented.judged) {
            (Err(_), Some(Judged::Rejected(rejected))) => {
                return Err(HandshakeError::Certificate(Box::new(rejected), peername));
            }
            // This includes clients that show a certificate and do not have its key.
            (Err(error), _) => return Err(HandshakeError::Tls(error)),
            (Ok(encrypted), None) => return Ok((encrypted, TlsClient { certificate: None, host })),
            (Ok(encrypted), Some(judged)) => (encrypted, judged),
        };
        let welcome = self.directory.welcome(judged, &peername.to_string()).await;
        let shown = welcome.map_err(|rejected| HandshakeError::Certificate(rejected, peername))?;
        Ok((encrypted, TlsClient { certificate: Some(Arc::new(shown)), host }))
    }
}
