//! A test client for one node's admin HTTP API.

mod simulated;

use std::sync::OnceLock;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method, Request, RequestBuilder, Response, ResponseBuilderExt as _, StatusCode};
use rollcall_util::percent;
use serde_json::Value;

use crate::client::HANG_TIMEOUT;
use crate::openapi::{ObservedResponse, OpenApiDocument};
use crate::simulation::is_simulated;
use crate::wait::until;

/// How many events one request asks for.
const EVENTS_PER_PAGE: usize = 1000;

/// The OpenAPI document of the broker under test, from the first node that has served it to this process.
static OPENAPI_DOCUMENT: OnceLock<OpenApiDocument> = OnceLock::new();

/// Why a request to a node or to Prometheus failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error(transparent)]
    Transport(#[from] reqwest::Error),
    #[error("simulated request failed: {0}")]
    SimulatedTransport(Box<dyn std::error::Error + Send + Sync>),
    #[error("{path} responded with {status}: {body}")]
    Status { path: String, status: StatusCode, body: String },
    #[error("{path} responded with invalid JSON ({source}): {body}")]
    InvalidJson { path: String, source: serde_json::Error, body: String },
    #[error("no {field} in {response}")]
    MissingField { field: &'static str, response: Value },
}

impl ApiError {
    pub(crate) fn missing(field: &'static str, response: &Value) -> Self {
        Self::MissingField { field, response: response.clone() }
    }
}

/// Lets a condition of [`until`] that describes the observed state as text use `?` on requests.
impl From<ApiError> for String {
    fn from(error: ApiError) -> Self {
        error.to_string()
    }
}

/// Turns a response without a success status into [`ApiError::Status`], which contains its body.
pub(crate) async fn ensure_success(response: Response) -> Result<Response, ApiError> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let path = response.url().path().to_owned();
    Err(ApiError::Status { path, status, body: response.text().await.unwrap_or_default() })
}

/// A client for one node's admin API. Cloning is cheap.
///
/// It panics if a response contradicts the OpenAPI document.
#[derive(Debug, Clone)]
pub struct ApiClient {
    http: Client,
    base: String,
    token: Option<String>,
    checks_responses: bool,
}

impl ApiClient {
    pub fn new(port: u16) -> Self {
        let http = Client::builder().no_proxy().timeout(HANG_TIMEOUT).build().expect("failed to create an HTTP client");
        Self { http, base: format!("http://127.0.0.1:{port}"), token: None, checks_responses: true }
    }

    /// Returns a client that sends `token` as a bearer token.
    pub fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    /// Returns a client that does not check responses against the OpenAPI document, for a node of another version.
    pub fn without_response_checks(self) -> Self {
        Self { checks_responses: false, ..self }
    }

    /// Sends one request; `path` begins with a slash.
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Response, ApiError> {
        let mut request = self.build_request(method, path);
        if let Some(body) = body {
            request = request.json(body);
        }
        self.send(request).await
    }

    /// Starts a request that needs more headers, or a body that is not JSON. Pass it to [`Self::send`].
    pub fn build_request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}{path}", self.base));
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Sends a request, and checks its response against the OpenAPI document.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, ApiError> {
        // Fetched first, because the request may stop the node.
        let document = self.openapi_document().await;
        let request = request.build()?;
        let method = request.method().clone();
        let response = self.execute(request).await?;
        match document {
            Some(document) => assert_documented(document, &method, response).await,
            None => Ok(response),
        }
    }

    async fn execute(&self, request: Request) -> Result<Response, ApiError> {
        if is_simulated() {
            return simulated::execute(request).await.map_err(ApiError::SimulatedTransport);
        }
        Ok(self.http.execute(request).await?)
    }

    /// Returns the document that responses are checked against. It is `None` only until one client of this process has
    /// reached a node with a token that may read it.
    async fn openapi_document(&self) -> Option<&'static OpenApiDocument> {
        if !self.checks_responses {
            return None;
        }
        if let Some(document) = OPENAPI_DOCUMENT.get() {
            return Some(document);
        }
        let request = self.build_request(Method::GET, "/api/v1/openapi.json").build().ok()?;
        let response = self.execute(request).await.ok()?;
        let document = response.error_for_status().ok()?.json().await.ok()?;
        Some(OPENAPI_DOCUMENT.get_or_init(|| OpenApiDocument(document)))
    }

    /// Sends a GET for `/api/v1/{path}` and returns the JSON response. Any status other than success is an error.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        let response = self.request(Method::GET, &format!("/api/v1/{path}"), None).await?;
        let body = ensure_success(response).await?.text().await?;
        serde_json::from_str(&body).map_err(|source| ApiError::InvalidJson { path: path.to_owned(), source, body })
    }

    /// Fails unless `/readyz` reports that the node is ready.
    pub async fn check_ready(&self) -> Result<(), ApiError> {
        let response = self.request(Method::GET, "/readyz", None).await?;
        ensure_success(response).await.map(drop)
    }

    /// Like [`Self::check_ready`], with the chart's probe, which also waits for the node's replicas.
    pub async fn check_replicated(&self) -> Result<(), ApiError> {
        let response = self.request(Method::GET, "/readyz?replicated=true", None).await?;
        ensure_success(response).await.map(drop)
    }

    /// Returns the name of the roster's leader, according to this node.
    pub async fn leader(&self) -> Result<String, ApiError> {
        let cluster = self.get("cluster").await?;
        let roster = cluster["groups"].as_array().and_then(|groups| groups.iter().find(|g| g["group"] == "roster"));
        let leader = roster.map_or(&cluster["leader"], |group| &group["leader"]);
        leader.as_str().map(str::to_owned).ok_or_else(|| ApiError::missing("leader", &cluster))
    }

    /// Returns the `seq` up to which this node has applied the log, or 0 if there is no event.
    pub async fn last_seq(&self) -> Result<u64, ApiError> {
        let page = self.get("sessions?limit=1").await?;
        page["seq"].as_u64().ok_or_else(|| ApiError::missing("seq", &page))
    }

    /// Waits until this node has applied at least `count` events.
    pub async fn wait_for_events(&self, count: u64) {
        until(&format!("there are {count} events"), HANG_TIMEOUT, || async {
            let last = self.last_seq().await?;
            if last >= count { Ok(()) } else { Err(format!("there are {last}")) }
        })
        .await;
    }

    /// Returns all events after `seq`, from all pages.
    pub async fn events_after(&self, mut seq: u64) -> Vec<Value> {
        let mut all = Vec::new();
        loop {
            let page =
                self.get(&format!("events?after={seq}&limit={EVENTS_PER_PAGE}")).await.expect("failed to fetch events");
            let items = page["items"].as_array().expect("the page has no items").clone();
            let Some(last) = items.last() else { return all };
            seq = last["seq"].as_u64().expect("the event has no seq");
            all.extend(items);
        }
    }

    /// Returns a session as JSON, or `None` if this node does not know it.
    pub async fn session(&self, client_id: &str) -> Option<Value> {
        let path = format!("/api/v1/sessions/{}", percent::encode(client_id));
        let response = self.request(Method::GET, &path, None).await.expect("failed to fetch the session");
        if response.status() == StatusCode::NOT_FOUND {
            return None;
        }
        Some(
            response
                .error_for_status()
                .expect("expected a session or 404")
                .json()
                .await
                .expect("the session is not JSON"),
        )
    }

    /// Returns all sessions whose client id starts with `prefix`, from all pages.
    pub async fn sessions(&self, prefix: &str) -> Vec<Value> {
        let mut all = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("sessions?prefix={}&limit=100{cursor}", percent::encode(prefix));
            let page = self.get(&path).await.expect("failed to fetch sessions");
            all.extend(page["items"].as_array().expect("the page has no items").iter().cloned());
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={}", percent::encode(next)),
                None => return all,
            }
        }
    }

    /// Disconnects a client through the API, as an operator would.
    pub async fn kick(&self, client_id: &str) -> Response {
        let path = format!("/api/v1/sessions/{}", percent::encode(client_id));
        self.request(Method::DELETE, &path, None).await.expect("the kick request failed")
    }

    /// Returns the value of an unlabelled metric, or 0 if it is not exported.
    pub async fn metric(&self, name: &str) -> f64 {
        let response = self.request(Method::GET, "/metrics", None).await.expect("failed to fetch /metrics");
        let text = response.text().await.expect("failed to read /metrics");
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map_or(0.0, |value| value.parse().expect("the metric is not a number"))
    }

    /// Returns the base URL, without a trailing slash.
    pub fn base(&self) -> &str {
        &self.base
    }
}

/// Panics if `response` contradicts `document`, and otherwise returns an equal response whose body is still unread.
async fn assert_documented(
    document: &OpenApiDocument,
    method: &Method,
    response: Response,
) -> Result<Response, ApiError> {
    let url = response.url().clone();
    let status = response.status();
    let headers = response.headers().clone();
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let check = |json_body: Option<&[u8]>| {
        let observed = ObservedResponse { method, path: url.path(), status, media_type, json_body };
        if let Err(contradiction) = document.check_response(&observed) {
            panic!("the response {status} to {method} {url} contradicts the OpenAPI document: {contradiction}");
        }
    };
    if !matches!(media_type, Some("application/json" | "application/problem+json")) {
        check(None);
        return Ok(response);
    }
    let body = response.bytes().await?;
    check(Some(&body));
    let mut copy = axum::http::Response::builder().status(status).url(url).body(body).expect("invalid response");
    *copy.headers_mut() = headers;
    Ok(copy.into())
}

/// Serves `router` on a free local port for as long as the test runs.
pub async fn spawn_http_server(router: axum::Router) -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
    let address = listener.local_addr().expect("failed to get local address");
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}
