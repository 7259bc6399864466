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
use rollcall_cluster::{Guest, Guests};
use rollcall_config::ServerTls;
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
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
const HANDSHAKE: Duration = Duration::from_secs(10);
/// How long a request's head may take, and how long a connection may wait for its next one.
const HEAD: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum WebError {
    #[error("{section}.bind {bind} cannot be bound: {source}; free the port, or set {section}.bind to another")]
    Bind { section: &'static str, bind: SocketAddr, source: io::Error },
    #[error("{section}.tls: {source}")]
    Tls { section: &'static str, source: Box<TlsError> },
}

/// A bound port.
pub struct WebServer {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    /// Runs as a part of [`Self::serve`].
    certificate_reload: Mutex<Option<BoxFuture<'static, ()>>>,
    places: Arc<Semaphore>,
    idle: Arc<IdleConnections>,
    guests: Guests,
    /// Most connections from one address that have not sent a request yet: half of all, so that silent ones leave room
    /// for others.
    most_guests: usize,
    title_case: bool,
}

impl WebServer {
    /// `section` is that of the configuration, `most` the number of connections at once.
    ///
    /// # Errors
    /// [`WebError`]
    pub fn bind(section: &'static str, bind: SocketAddr, tls: &ServerTls, most: usize) -> Result<Self, WebError> {
        let identity = tls::server(tls).map_err(|source| WebError::Tls { section, source: Box::new(source) })?;
        let listener = socket::bind(bind).map_err(|source| WebError::Bind { section, bind, source })?;
        let reload = |(acceptor, identity): (_, Arc<tls::Identity>)| {
            (acceptor, identity.keep(format!("{section}.tls"), tls.reload).boxed())
        };
        let (tls, certificate_reload) = identity.map(reload).unzip();
        let places = Arc::new(Semaphore::new(most));
        let guests = Guests::default();
        Ok(WebServer {
            listener,
            tls,
            certificate_reload: Mutex::new(certificate_reload),
            places,
            idle: Arc::default(),
            guests,
            most_guests: (most / 2).max(1),
            title_case: false,
        })
    }

    /// Writes the names of headers as `Content-Length`: some devices look for exactly that.
    pub fn with_title_case(self) -> Self {
        WebServer { title_case: true, ..self }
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
                    sleep(ACCEPT_AGAIN).await;
                    continue;
                }
            };
            let Some(guest) = self.guests.enter(peer.ip(), self.most_guests) else {
                tracing::debug!(%peer, "too many HTTP connections from its address have asked for nothing yet");
                continue;
            };
            let place = self.take_place().await;
            let tracker = self.idle.track();
            let tls = self.tls.clone();
            let conversation = Conversation {
                peer,
                guest: Some(guest),
                tracker: Some(tracker.clone()),
                router: router.clone(),
                title_case: self.title_case,
            };
            tokio::spawn(async move {
                tokio::select! {
                    served = enter(stream, tls, conversation) => if let Err(error) = served {
                        tracing::debug!(%peer, %error, "an HTTP connection ended");
                    },
                    () = tracker.evicted() => tracing::debug!(%peer, "closed an idle HTTP connection for a new one"),
                }
                drop(place);
            });
        }
    }

    /// Waits for a place for a new connection. If all are taken, a connection that waits for its client has to give way.
    async fn take_place(&self) -> OwnedSemaphorePermit {
        loop {
            if self.places.available_permits() == 0 {
                self.idle.evict_oldest();
            }
            if let Ok(Ok(place)) = timeout(MIN_IDLE_TIME, self.places.clone().acquire_owned()).await {
                return place;
            }
        }
    }
}

type Trouble = Box<dyn std::error::Error + Send + Sync>;

/// What is needed to serve one connection.
pub struct Conversation {
    peer: SocketAddr,
    /// Released when the first request arrives.
    guest: Option<Guest>,
    tracker: Option<Arc<IdleTracker>>,
    router: Router,
    /// Names of headers are written as `Content-Length`.
    title_case: bool,
}

impl Conversation {
    /// For a connection that another server has accepted, and that counts towards the limits of that server.
    pub fn new(peer: SocketAddr, router: Router) -> Self {
        Conversation { peer, guest: None, tracker: None, router, title_case: false }
    }
}

async fn enter(stream: TcpStream, tls: Option<TlsAcceptor>, conversation: Conversation) -> Result<(), Trouble> {
    stream.set_nodelay(true)?;
    match tls {
        None => converse(stream, conversation).await,
        Some(tls) => converse(timeout(HANDSHAKE, tls.accept(stream)).await??, conversation).await,
    }
}

/// Serves one connection until it ends.
///
/// # Errors
/// The client does not speak HTTP, or has gone.
pub async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    conversation: Conversation,
) -> Result<(), Trouble> {
    let Conversation { peer, guest, tracker, router, title_case } = conversation;
    let guest = Mutex::new(guest);
    let service = service_fn(move |mut request: Request<Incoming>| {
        drop(guest.lock().take());
        request.extensions_mut().insert(ConnectInfo(peer));
        let tracker = tracker.clone();
        if let Some(tracker) = &tracker {
            tracker.set_idle_since(None);
        }
        let request = request.map(|body| RequestBody::new(body, tracker.clone()));
        router.clone().oneshot(request).map_ok(|response| response.map(|inner| ResponseBody { inner, tracker }))
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD).title_case_headers(title_case);
    Ok(server.serve_connection(TokioIo::new(stream), service).await?)
}
