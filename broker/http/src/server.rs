//! HTTP/1.1 on a port of its own, plain or by TLS: for operators, and for devices.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use futures_util::FutureExt as _;
use futures_util::TryFutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rollcall_cluster::{HandshakePermit, HandshakeLimiter};
use rollcall_config::HttpTlsSection;
use rollcall_core::listener::socket;
use rollcall_core::listener::transport::tls::{self, TlsError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

use crate::body::{RequestBody, ResponseBody};
use crate::idle::{IdleConnections, IdleTracker, MIN_IDLE_TIME};

/// Pause after a failed accept: file descriptors may have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request's head may take, and how long a connection may wait for its next one.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum HttpServerError {
    #[error("{section}.bind {bind} cannot be bound: {source}; free the port, or set {section}.bind to another")]
    Bind { section: &'static str, bind: SocketAddr, source: io::Error },
    #[error("{section}.tls: {source}")]
    Tls { section: &'static str, source: Box<TlsError> },
}

/// A bound port.
pub struct HttpServer {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    /// Runs as a part of [`Self::serve`].
    certificate_reload: Mutex<Option<BoxFuture<'static, ()>>>,
    connection_permits: Arc<Semaphore>,
    idle: Arc<IdleConnections>,
    handshake_limiter: HandshakeLimiter,
    /// Most connections from one address that have not sent a request yet: half of all, so that silent ones leave room
    /// for others.
    max_handshakes_per_ip: usize,
    title_case: bool,
}

impl HttpServer {
    /// `section` is that of the configuration, `most` the number of connections at once.
    ///
    /// # Errors
    /// [`HttpServerError`]
    pub fn bind(section: &'static str, bind: SocketAddr, tls: &HttpTlsSection, max_connections: usize) -> Result<Self, HttpServerError> {
        let identity = tls::server_acceptor(tls).map_err(|source| HttpServerError::Tls { section, source: Box::new(source) })?;
        let listener = socket::bind(bind).map_err(|source| HttpServerError::Bind { section, bind, source })?;
        let reload = |(acceptor, identity): (_, Arc<tls::TlsIdentity>)| {
            (acceptor, identity.reload_periodically(format!("{section}.tls"), tls.reload_interval).boxed())
        };
        let (tls, certificate_reload) = identity.map(reload).unzip();
        let connection_permits = Arc::new(Semaphore::new(max_connections));
        let handshake_limiter = HandshakeLimiter::default();
        Ok(HttpServer {
            listener,
            tls,
            certificate_reload: Mutex::new(certificate_reload),
            connection_permits,
            idle: Arc::default(),
            handshake_limiter,
            max_handshakes_per_ip: (max_connections / 2).max(1),
            title_case: false,
        })
    }

    /// Writes the names of headers as `Content-Length`: some devices look for exactly that.
    pub fn with_title_case(self) -> Self {
        HttpServer { title_case: true, ..self }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    pub fn serve(self, router: Router) -> BoxFuture<'static, Infallible> {
        // Boxed, so that hyper's server is compiled here and not in each crate that awaits it.
        Box::pin(async move {
            let certificate_reload = OptionFuture::from(self.certificate_reload.lock().take());
            tokio::join!(self.accept_connections(router), certificate_reload).0
        })
    }

    async fn accept_connections(self, router: Router) -> Infallible {
        loop {
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "HTTP cannot accept; a limit of the system may be reached");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(handshake_permit) = self.handshake_limiter.try_acquire(peer.ip(), self.max_handshakes_per_ip) else {
                tracing::debug!(%peer, "too many HTTP connections from its address have asked for nothing yet");
                continue;
            };
            let permit = self.acquire_connection_permit().await;
            let tracker = self.idle.track();
            let tls = self.tls.clone();
            let connection = HttpConnection {
                peer,
                handshake_permit: Some(handshake_permit),
                tracker: Some(tracker.clone()),
                router: router.clone(),
                title_case: self.title_case,
            };
            tokio::spawn(async move {
                tokio::select! {
                    served = handshake_and_serve(stream, tls, connection) => if let Err(error) = served {
                        tracing::debug!(%peer, %error, "an HTTP connection ended");
                    },
                    () = tracker.evicted() => tracing::debug!(%peer, "closed an idle HTTP connection for a new one"),
                }
                drop(permit);
            });
        }
    }

    /// Waits for a place for a new connection. If all are taken, a connection that waits for its client has to give way.
    async fn acquire_connection_permit(&self) -> OwnedSemaphorePermit {
        loop {
            if self.connection_permits.available_permits() == 0 {
                self.idle.evict_oldest();
            }
            if let Ok(Ok(permit)) = timeout(MIN_IDLE_TIME, self.connection_permits.clone().acquire_owned()).await {
                return permit;
            }
        }
    }
}

type HttpConnectionError = Box<dyn std::error::Error + Send + Sync>;

/// What is needed to serve one connection.
pub struct HttpConnection {
    peer: SocketAddr,
    /// Released when the first request arrives.
    handshake_permit: Option<HandshakePermit>,
    tracker: Option<Arc<IdleTracker>>,
    router: Router,
    /// Names of headers are written as `Content-Length`.
    title_case: bool,
}

impl HttpConnection {
    /// For a connection that another server has accepted, and that counts towards the limits of that server.
    pub fn new(peer: SocketAddr, router: Router) -> Self {
        HttpConnection { peer, handshake_permit: None, tracker: None, router, title_case: false }
    }
}

async fn handshake_and_serve(stream: TcpStream, tls: Option<TlsAcceptor>, connection: HttpConnection) -> Result<(), HttpConnectionError> {
    stream.set_nodelay(true)?;
    match tls {
        None => serve_connection(stream, connection).await,
        Some(tls) => serve_connection(timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await??, connection).await,
    }
}

/// Serves one connection until it ends.
///
/// # Errors
/// The client does not speak HTTP, or has gone.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    connection: HttpConnection,
) -> Result<(), HttpConnectionError> {
    let HttpConnection { peer, handshake_permit, tracker, router, title_case } = connection;
    let handshake_permit = Mutex::new(handshake_permit);
    let service = service_fn(move |mut request: Request<Incoming>| {
        drop(handshake_permit.lock().take());
        request.extensions_mut().insert(ConnectInfo(peer));
        let tracker = tracker.clone();
        if let Some(tracker) = &tracker {
            tracker.set_idle_since(None);
        }
        let request = request.map(|body| RequestBody::new(body, tracker.clone()));
        router.clone().oneshot(request).map_ok(|response| response.map(|inner| ResponseBody { inner, tracker }))
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT).title_case_headers(title_case);
    Ok(server.serve_connection(TokioIo::new(stream), service).await?)
}
