//! A client for the nodes' HTTP API. Each request has its own connection.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST};
pub use hyper::{Method, StatusCode};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::time::timeout;

use crate::sockets;

/// Longer than a node tries to commit a change.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
const JSON_TYPE: &str = "application/json";

/// Sends requests to any node, by its index. A path without a leading slash is relative to `/api/v1/`.
#[derive(Clone)]
pub struct AdminApi {
    pub ports: Arc<[u16]>,
    timeout: Duration,
}

impl AdminApi {
    pub fn new(ports: Arc<[u16]>) -> Self {
        Self { ports, timeout: DEFAULT_TIMEOUT }
    }

    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { ports: self.ports.clone(), timeout }
    }

    /// Returns the JSON body of a successful GET.
    pub async fn get(&self, node: usize, path: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.call(node, Method::GET, path, None).await?)?)
    }

    /// Sends a PUT, which must succeed.
    pub async fn put(&self, node: usize, path: &str, body: &Value) -> anyhow::Result<()> {
        self.call(node, Method::PUT, path, Some(body)).await.map(drop)
    }

    /// Sends a request, which must succeed, and returns the body of the response.
    pub async fn call(&self, node: usize, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<String> {
        let (status, text) = self.send(node, method.clone(), path, body).await?;
        ensure!(status.is_success(), "{method} {path} on node-{node} failed with {status}: {text}");
        Ok(text)
    }

    /// Sends a request, and returns the status and the body of the response.
    ///
    /// # Errors
    /// Fails if there is no complete response in time. The request may have taken effect.
    pub async fn send(
        &self,
        node: usize,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<(StatusCode, String)> {
        let exchange = async {
            let (head, body) = self.open(node, method, path, JSON_TYPE, body).await?.into_parts();
            anyhow::Ok((head.status, String::from_utf8(body.collect().await?.to_bytes().into())?))
        };
        let response = timeout(self.timeout, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        response.with_context(|| format!("no response from node-{node} for {path}"))
    }

    /// Returns the bytes of a successful GET.
    pub async fn download(&self, node: usize, path: &str) -> anyhow::Result<Vec<u8>> {
        let response = timeout(self.timeout, self.open(node, Method::GET, path, "*/*", None)).await??;
        ensure!(response.status().is_success(), "{path} on node-{node} failed with {}", response.status());
        Ok(response.into_body().collect().await?.to_bytes().into())
    }

    /// Requests server-sent events, and returns their stream.
    pub async fn open_event_stream(&self, node: usize, path: &str) -> anyhow::Result<Incoming> {
        let response = timeout(self.timeout, self.open(node, Method::GET, path, "text/event-stream", None)).await??;
        ensure!(response.status().is_success(), "{path} on node-{node} failed with {}", response.status());
        Ok(response.into_body())
    }

    async fn open(
        &self,
        node: usize,
        method: Method,
        path: &str,
        accepted_type: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Response<Incoming>> {
        let port = self.ports[node];
        let prefix = if path.starts_with('/') { "" } else { "/api/v1/" };
        let request = Request::builder()
            .method(method)
            .uri(format!("{prefix}{path}"))
            .header(HOST, format!("127.0.0.1:{port}"))
            .header(CONNECTION, "close")
            .header(ACCEPT, accepted_type)
            .header(CONTENT_TYPE, JSON_TYPE)
            .body(body.map(Value::to_string).unwrap_or_default())?;
        let (stream, _) = sockets::connect(port).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // The task ends when the response is complete or dropped.
        tokio::spawn(connection);
        Ok(sender.send_request(request).await?)
    }
}
