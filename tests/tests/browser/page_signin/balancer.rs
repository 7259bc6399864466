//! A load balancer that sends each request to another node than the one before.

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

const LARGEST: usize = 1 << 20;

struct Table {
    http: Client,
    nodes: OnceLock<Vec<String>>,
    turn: AtomicUsize,
}

pub struct Balancer {
    pub url: String,
    table: Arc<Table>,
}

impl Balancer {
    /// It has an address before it has nodes, because they are told this address when they start.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let http = Client::builder().redirect(Policy::none()).build().expect("an HTTP client");
        let table = Arc::new(Table { http, nodes: OnceLock::new(), turn: AtomicUsize::new(0) });
        let router = Router::new().fallback(pass_on).with_state(table.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { url, table }
    }

    pub fn serve(&self, nodes: Vec<String>) {
        self.table.nodes.set(nodes).expect("it has none yet");
    }

    /// How many requests there were.
    pub fn requests(&self) -> usize {
        self.table.turn.load(Ordering::Relaxed)
    }
}

async fn pass_on(State(table): State<Arc<Table>>, request: Request) -> Response {
    let Some(nodes) = table.nodes.get() else { return StatusCode::BAD_GATEWAY.into_response() };
    let node = &nodes[table.turn.fetch_add(1, Ordering::Relaxed) % nodes.len()];
    let (mut parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, LARGEST).await else { return StatusCode::PAYLOAD_TOO_LARGE.into_response() };
    for name in [header::CONNECTION, header::CONTENT_LENGTH, header::TRANSFER_ENCODING] {
        parts.headers.remove(name);
    }
    parts.headers.insert("x-forwarded-for", "203.0.113.7".parse().expect("a value"));
    let url = format!("{node}{}", parts.uri.path_and_query().map_or("/", |path| path.as_str()));
    let answer = table.http.request(parts.method, url).headers(parts.headers).body(body).send().await;
    let Ok(answer) = answer else { return StatusCode::BAD_GATEWAY.into_response() };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = answer.status();
    *response.headers_mut() = answer.headers().clone();
    response.headers_mut().remove(header::TRANSFER_ENCODING);
    *response.body_mut() = Body::from_stream(answer.bytes_stream());
    response
}
