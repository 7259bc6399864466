//! The other end of a webhook: writes down what it is sent, and answers as the test wants.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const ALLOWED: HeaderName = HeaderName::from_static("webhook-allowed-origin");
const RATE: HeaderName = HeaderName::from_static("webhook-allowed-rate");

/// A request as it came.
#[derive(Debug, Clone)]
pub struct Call {
    pub at: Instant,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// What it was answered.
    pub status: StatusCode,
}

impl Call {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The events in it: one, or those of a batch.
    pub fn events(&self) -> Vec<Value> {
        match serde_json::from_slice(&self.body).expect("JSON") {
            Value::Array(events) => events,
            event => vec![event],
        }
    }
}

type Judge = Box<dyn Fn(&Call) -> Response + Send + Sync>;

/// Who may call it, as it says when it is asked.
#[derive(Debug, Clone, Copy)]
pub enum Consent {
    Everybody,
    /// So many requests in a minute.
    Rate(u32),
    /// The sender with this name, whoever asks.
    Only(&'static str),
    /// It does not say.
    Silent,
}

struct Book {
    consent: Consent,
    /// The headers of requests for permission.
    asked: Mutex<Vec<HeaderMap>>,
    calls: Mutex<Vec<Call>>,
    judge: Judge,
}

pub struct Receiver {
    pub url: String,
    book: Arc<Book>,
    serving: JoinHandle<()>,
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Receiver {
    /// Takes everything.
    pub async fn start() -> Self {
        Self::answering(|_| StatusCode::OK).await
    }

    pub async fn answering<A: IntoResponse>(judge: impl Fn(&Call) -> A + Send + Sync + 'static) -> Self {
        Self::with(Consent::Everybody, judge).await
    }

    /// Takes everything, so many requests in a minute.
    pub async fn allowing(rate: u32) -> Self {
        Self::with(Consent::Rate(rate), |_| StatusCode::OK).await
    }

    pub async fn with<A: IntoResponse>(consent: Consent, judge: impl Fn(&Call) -> A + Send + Sync + 'static) -> Self {
        let judge: Judge = Box::new(move |call| judge(call).into_response());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/events", listener.local_addr().expect("an address"));
        let book = Arc::new(Book { consent, asked: Mutex::default(), calls: Mutex::default(), judge });
        let router = Router::new().fallback(take).with_state(Arc::clone(&book));
        let serving = tokio::spawn(async move {
            // It ends with the test.
            let _ = axum::serve(listener, router).await;
        });
        Self { url, book, serving }
    }

    pub fn calls(&self) -> Vec<Call> {
        self.book.calls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The headers of the requests for permission.
    pub fn asked(&self) -> Vec<HeaderMap> {
        self.book.asked.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What was taken, in the order in which it came.
    pub fn taken(&self) -> Vec<Value> {
        self.calls().iter().filter(|call| call.status.is_success()).flat_map(Call::events).collect()
    }
}

async fn take(State(book): State<Arc<Book>>, method: Method, headers: HeaderMap, body: Bytes) -> Response {
    if method == Method::OPTIONS {
        let origin = headers.get("webhook-request-origin").cloned();
        let allowed = match book.consent {
            Consent::Everybody | Consent::Rate(_) => origin,
            Consent::Only(origin) => Some(HeaderValue::from_static(origin)),
            Consent::Silent => None,
        };
        let rate = if let Consent::Rate(rate) = book.consent { Some((RATE, rate.into())) } else { None };
        let allowed: HeaderMap = allowed.map(|origin| (ALLOWED, origin)).into_iter().chain(rate).collect();
        book.asked.lock().unwrap_or_else(PoisonError::into_inner).push(headers);
        return (StatusCode::OK, allowed).into_response();
    }
    let mut call = Call { at: Instant::now(), headers, body, status: StatusCode::OK };
    let answer = (book.judge)(&call);
    call.status = answer.status();
    book.calls.lock().unwrap_or_else(PoisonError::into_inner).push(call);
    answer
}
