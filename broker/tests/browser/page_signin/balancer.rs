//! An HTTP load balancer that sends each request to the next node.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use reqwest::Client;
use reqwest::redirect::Policy;
use tokio::net::TcpListener;

const MAX_BODY_BYTES: usize = 1 << 20;

struct BalancerState {
    http: Client,
    nodes: OnceLock<Vec<String>>,
    request_count: AtomicUsize,
}

pub struct RoundRobinBalancer {
    pub url: String,
    state: Arc<BalancerState>,
}

impl RoundRobinBalancer {
    /// Starts listening without any nodes, because the nodes need the balancer's URL in their configuration.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
        let url = format!("http://{}", listener.local_addr().expect("failed to get local address"));
        let http = Client::builder().redirect(Policy::none()).build().expect("failed to build HTTP client");
        let state = Arc::new(BalancerState { http, nodes: OnceLock::new(), request_count: AtomicUsize::new(0) });
        let router = Router::new().fallback(forward_request).with_state(state.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { url, state }
    }

    /// Sets the base URLs of the nodes. Until then, every request gets status 502.
    pub fn set_nodes(&self, nodes: Vec<String>) {
        self.state.nodes.set(nodes).expect("nodes are set only once");
    }

    /// Returns the number of requests forwarded so far.
    pub fn request_count(&self) -> usize {
        self.state.request_count.load(Ordering::Relaxed)
    }
}

async fn forward_request(State(state): State<Arc<BalancerState>>, request: Request) -> Response {
    let Some(nodes) = state.nodes.get() else { return StatusCode::BAD_GATEWAY.into_response() };
    let node = &nodes[state.request_count.fetch_add(1, Ordering::Relaxed) % nodes.len()];
    let (mut parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, MAX_BODY_BYTES).await else { return StatusCode::PAYLOAD_TOO_LARGE.into_response() };
    for name in [header::CONNECTION, header::CONTENT_LENGTH, header::TRANSFER_ENCODING] {
        parts.headers.remove(name);
    }
    parts.headers.insert("x-forwarded-for", "203.0.113.7".parse().expect("invalid header value"));
    let url = format!("{node}{}", parts.uri.path_and_query().map_or("/", |path| path.as_str()));
    let reply = state.http.request(parts.method, url).headers(parts.headers).body(body).send().await;
    let Ok(reply) = reply else { return StatusCode::BAD_GATEWAY.into_response() };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = reply.status();
    *response.headers_mut() = reply.headers().clone();
    response.headers_mut().remove(header::TRANSFER_ENCODING);
    *response.body_mut() = Body::from_stream(reply.bytes_stream());
    response
}
