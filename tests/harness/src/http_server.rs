//! An HTTP server on loopback that passes every request to a closure, and that can be taken offline.

use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;

use axum::body::{Body, Bytes};
pub use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::ports::PortBlock;

/// A request with its complete body.
pub type Request = axum::http::Request<Bytes>;

type Handler = Arc<dyn Fn(Request) -> Pin<Box<dyn Future<Output = Response> + Send>> + Send + Sync>;

/// An HTTP server on a reserved loopback port. Dropping it closes its listener and its connections.
pub struct HttpServer {
    port: u16,
    handler: Handler,
    /// Holds the accept loop while the server is online.
    accept_task: JoinSet<()>,
    /// Keeps the port reserved while the server is offline.
    _ports: PortBlock,
}

impl HttpServer {
    /// Starts listening. A handler that never completes leaves its request unanswered.
    pub async fn start<F>(handler: impl Fn(Request) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: IntoResponse> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |request| {
            let response = handler(request);
            Box::pin(async move { response.await.into_response() })
        });
        let mut ports = PortBlock::reserve();
        let mut server = Self { port: ports.take(1), handler, accept_task: JoinSet::new(), _ports: ports };
        server.go_online().await;
        server
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Closes the listener and all connections. New connections are refused.
    pub async fn go_offline(&mut self) {
        self.accept_task.shutdown().await;
    }

    /// Listens on the same port again. Does nothing if the server is online.
    pub async fn go_online(&mut self) {
        if self.accept_task.is_empty() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).await;
            let listener = listener.expect("failed to bind a reserved port");
            self.accept_task.spawn(accept_connections(listener, Arc::clone(&self.handler)));
        }
    }
}

async fn accept_connections(mut listener: TcpListener, handler: Handler) {
    let mut connections = JoinSet::new();
    loop {
        // Unlike tokio's, axum's `accept` retries after errors, with a pause if file descriptors have run out.
        let (stream, _) = axum::serve::Listener::accept(&mut listener).await;
        connections.spawn(serve_connection(stream, Arc::clone(&handler)));
        while connections.try_join_next().is_some() {}
    }
}

async fn serve_connection(stream: TcpStream, handler: Handler) {
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let handler = Arc::clone(&handler);
        async move {
            let (head, body) = request.into_parts();
            let body = axum::body::to_bytes(Body::new(body), usize::MAX).await?;
            Ok::<_, axum::Error>(handler(Request::from_parts(head, body)).await)
        }
    });
    // Errors are expected here: the nodes at the other end are killed in the middle of requests.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}
