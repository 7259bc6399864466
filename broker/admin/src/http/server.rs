//! An HTTP/1.1 server with optional TLS and connection limits, for the admin API and the device endpoints.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::{FutureExt as _, TryFutureExt as _};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rollcall_cluster::{HandshakeLimiter, HandshakePermit};
use rollcall_config::HttpTlsSection;
use rollcall_core::listener::failures::{HANDSHAKE_LOG_INTERVAL, HandshakeFailure};
use rollcall_core::listener::transport::tls::{self, TlsError};
use rollcall_util::net::{TcpListener, TcpStream};
use rollcall_util::open_files::{self, SocketUser};
use rollcall_util::throttle::LogThrottle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

use crate::http::body::{RequestBody, ResponseBody};
use crate::http::idle::{IdleConnections, IdleTracker, MIN_IDLE_TIME};
use crate::http::span::with_request_span;

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for reading a request's headers, which includes the wait for the next request.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Why an HTTP server could not be set up. `section` is its section of the configuration.
#[derive(Debug, thiserror::Error)]
pub enum HttpServerError {
    #[error("{section}.bind {bind} cannot be bound: {source}; free the port, or set {section}.bind to another")]
    Bind { section: &'static str, bind: SocketAddr, source: io::Error },
    #[error("{section}.tls: {source}")]
    Tls { section: &'static str, source: Box<TlsError> },
}

/// An HTTP server that has bound its port, ready for [`Self::serve`].
pub struct HttpServer {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    /// The task that reloads the TLS certificate. It runs as part of [`Self::serve`].
    certificate_reload: Mutex<Option<BoxFuture<'static, ()>>>,
    connection_permits: Arc<Semaphore>,
    idle: Arc<IdleConnections>,
    handshake_limiter: HandshakeLimiter,
    /// How many connections from one address may be open without having sent a request. It is half of all connections,
    /// so that silent ones leave room for others.
    max_handshakes_per_ip: usize,
    user: SocketUser,
}

impl HttpServer {
    /// Loads the TLS certificate, if any, and binds the port. `section` names the configuration section in errors and
    /// logs.
    ///
    /// # Errors
    /// If the certificate cannot be used, or the port cannot be bound.
    pub fn bind(
        section: &'static str,
        bind: SocketAddr,
        tls: &HttpTlsSection,
        max_connections: usize,
    ) -> Result<Self, HttpServerError> {
        let identity =
            tls::server_acceptor(tls).map_err(|source| HttpServerError::Tls { section, source: Box::new(source) })?;
        let listener = TcpListener::bind(bind).map_err(|source| HttpServerError::Bind { section, bind, source })?;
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
            user: SocketUser::Operator,
        })
    }

    /// Makes this a server for devices. They get no reserved file descriptors, and header names in title case, such as
    /// `Content-Length`, because some compare them case-sensitively.
    pub fn for_devices(self) -> Self {
        HttpServer { user: SocketUser::Device, ..self }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves `router` until the future is dropped.
    pub fn serve(self, router: Router) -> BoxFuture<'static, Infallible> {
        // Box the future, so that hyper's server is compiled once here and not in each crate that awaits it.
        Box::pin(async move {
            let certificate_reload = OptionFuture::from(self.certificate_reload.lock().take());
            tokio::join!(self.accept_connections(with_request_span(router)), certificate_reload).0
        })
    }

    async fn accept_connections(self, router: Router) -> Infallible {
        loop {
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept HTTP connection; a system limit may be reached");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            if open_files::is_in_reserve(&stream, self.user) {
                tracing::debug!(%peer, "rejected HTTP connection: the limit of open files is almost reached");
                continue;
            }
            let Some(handshake_permit) = self.handshake_limiter.try_acquire(peer.ip(), self.max_handshakes_per_ip)
            else {
                tracing::debug!(%peer, "rejected HTTP connection: too many pending handshakes from its address");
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
                title_case: self.user == SocketUser::Device,
            };
            tokio::spawn(async move {
                tokio::select! {
                    served = handshake_and_serve(stream, tls, connection) => if let Err(error) = served {
                        tracing::debug!(%peer, %error, "HTTP connection failed");
                    },
                    () = tracker.evicted() => tracing::debug!(%peer, "evicted idle HTTP connection"),
                }
                drop(permit);
            });
        }
    }

    /// Waits for a free connection slot. While there is none, it evicts idle connections.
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

/// The parameters for serving one HTTP connection.
pub struct HttpConnection {
    peer: SocketAddr,
    /// Released when the first request arrives.
    handshake_permit: Option<HandshakePermit>,
    tracker: Option<Arc<IdleTracker>>,
    router: Router,
    /// Whether header names are written in title case.
    title_case: bool,
}

impl HttpConnection {
    /// Creates the parameters for a connection that another server has accepted, and whose limits that server enforces.
    pub fn new(peer: SocketAddr, router: Router) -> Self {
        let router = with_request_span(router);
        HttpConnection { peer, handshake_permit: None, tracker: None, router, title_case: false }
    }
}

async fn handshake_and_serve(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    connection: HttpConnection,
) -> Result<(), HttpConnectionError> {
    stream.set_nodelay(true)?;
    match tls {
        None => serve_connection(stream, connection).await,
        Some(tls) => {
            let accepted = timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await?;
            let stream = accepted.inspect_err(|error| log_tls_failure(connection.peer, error))?;
            serve_connection(stream, connection).await
        }
    }
}

/// Logs a failed TLS handshake with a rate limit, unless the peer has only closed the connection, as health checks do.
fn log_tls_failure(peer: SocketAddr, error: &std::io::Error) {
    static LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
    let failure = HandshakeFailure::of_tls_error(error);
    if !matches!(failure, HandshakeFailure::Closed | HandshakeFailure::TlsAborted)
        && LOG_THROTTLE.allows(HANDSHAKE_LOG_INTERVAL)
    {
        tracing::warn!(%peer, likely_cause = failure.likely_cause(), %error, "HTTPS handshake failed");
    }
}

/// Serves HTTP on one connection until it ends.
///
/// # Errors
/// If the client violates HTTP, times out, or the connection breaks.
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
