//! A fake webhook endpoint that records its requests and responds as the test decides.

use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use crate::http_server::{HttpServer, Request};

const REQUEST_ORIGIN_HEADER: &str = "webhook-request-origin";
const ALLOWED_ORIGIN_HEADER: &str = "webhook-allowed-origin";
const ALLOWED_RATE_HEADER: &str = "webhook-allowed-rate";

/// A recorded request.
#[derive(Debug, Clone)]
pub struct WebhookCall {
    pub at: Instant,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The status of the response.
    pub status: StatusCode,
}

impl WebhookCall {
    /// Returns the header's value, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Returns the events in the body. Panics if it is not JSON.
    pub fn events(&self) -> Vec<Value> {
        parse_events(&self.body).expect("the body is JSON")
    }
}

/// Parses the body of a webhook request: one event, or a batch.
pub fn parse_events(body: &[u8]) -> serde_json::Result<Vec<Value>> {
    Ok(match serde_json::from_slice(body)? {
        Value::Array(events) => events,
        event => vec![event],
    })
}

/// How the receiver responds to the CloudEvents validation request (`OPTIONS`).
#[derive(Debug, Clone, Copy)]
pub enum ValidationPolicy {
    /// Allows any origin.
    AllowAny,
    /// Allows any origin, with this many requests per minute.
    AllowWithRate(u32),
    /// Allows only this origin.
    AllowOnly(&'static str),
    /// Responds without the validation headers.
    NoHeaders,
}

impl ValidationPolicy {
    fn response_headers(self, request_headers: &HeaderMap) -> HeaderMap {
        let origin = match self {
            Self::AllowAny | Self::AllowWithRate(_) => request_headers.get(REQUEST_ORIGIN_HEADER).cloned(),
            Self::AllowOnly(origin) => Some(HeaderValue::from_static(origin)),
            Self::NoHeaders => None,
        };
        let mut headers = HeaderMap::new();
        if let Some(origin) = origin {
            headers.insert(ALLOWED_ORIGIN_HEADER, origin);
        }
        if let Self::AllowWithRate(rate) = self {
            headers.insert(ALLOWED_RATE_HEADER, rate.into());
        }
        headers
    }
}

#[derive(Default)]
struct RequestLog {
    validations: Mutex<Vec<HeaderMap>>,
    calls: Mutex<Vec<WebhookCall>>,
}

impl RequestLog {
    fn handle(
        &self,
        request: Request,
        validation: ValidationPolicy,
        respond: impl Fn(&WebhookCall) -> Response,
    ) -> Response {
        let (head, body) = request.into_parts();
        if head.method == Method::OPTIONS {
            let response = validation.response_headers(&head.headers).into_response();
            self.validations.lock().unwrap_or_else(PoisonError::into_inner).push(head.headers);
            return response;
        }
        let mut call = WebhookCall { at: Instant::now(), headers: head.headers, body, status: StatusCode::OK };
        let response = respond(&call);
        call.status = response.status();
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).push(call);
        response
    }
}

/// A webhook endpoint on loopback. It stops when it is dropped.
pub struct WebhookReceiver {
    pub url: String,
    log: Arc<RequestLog>,
    _server: HttpServer,
}

impl WebhookReceiver {
    /// Starts a receiver that accepts every request.
    pub async fn start() -> Self {
        Self::start_responding(|_| StatusCode::OK).await
    }

    /// Starts a receiver that responds with the result of `respond`.
    pub async fn start_responding<A: IntoResponse>(
        respond: impl Fn(&WebhookCall) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::start_with(ValidationPolicy::AllowAny, respond).await
    }

    /// Starts a receiver that accepts every request, and announces a limit of `rate` requests per minute.
    pub async fn start_with_rate(rate: u32) -> Self {
        Self::start_with(ValidationPolicy::AllowWithRate(rate), |_| StatusCode::OK).await
    }

    /// Starts a receiver that responds to validation requests according to `validation`, and to all others with
    /// `respond`.
    pub async fn start_with<A: IntoResponse>(
        validation: ValidationPolicy,
        respond: impl Fn(&WebhookCall) -> A + Send + Sync + 'static,
    ) -> Self {
        let log = Arc::new(RequestLog::default());
        let server_log = Arc::clone(&log);
        let handler =
            move |request| ready(server_log.handle(request, validation, |call| respond(call).into_response()));
        let server = HttpServer::start(handler).await;
        Self { url: format!("http://127.0.0.1:{}/events", server.port()), log, _server: server }
    }

    /// Returns all requests except validation requests, in order of arrival.
    pub fn calls(&self) -> Vec<WebhookCall> {
        self.log.calls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the headers of the validation requests.
    pub fn validation_requests(&self) -> Vec<HeaderMap> {
        self.log.validations.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the events of all accepted requests, in order of arrival.
    pub fn accepted_events(&self) -> Vec<Value> {
        self.calls().iter().filter(|call| call.status.is_success()).flat_map(WebhookCall::events).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn receiver_validates_the_origin_and_returns_only_accepted_events() {
        let respond =
            |call: &WebhookCall| if call.header("reject").is_empty() { StatusCode::OK } else { StatusCode::GONE };
        let receiver = WebhookReceiver::start_with(ValidationPolicy::AllowWithRate(60), respond).await;
        let client = reqwest::Client::builder().no_proxy().build().unwrap();

        let validation = client.request(Method::OPTIONS, &receiver.url).header(REQUEST_ORIGIN_HEADER, "broker");
        let response = validation.send().await.unwrap();
        assert_eq!(response.headers()[ALLOWED_ORIGIN_HEADER], "broker");
        assert_eq!(response.headers()[ALLOWED_RATE_HEADER], "60");

        client.post(&receiver.url).body("[1, 2]").send().await.unwrap();
        client.post(&receiver.url).header("reject", "yes").body("3").send().await.unwrap();
        assert_eq!(receiver.validation_requests().len(), 1);
        assert_eq!(receiver.calls().len(), 2);
        assert_eq!(receiver.accepted_events(), [json!(1), json!(2)]);
    }
}
