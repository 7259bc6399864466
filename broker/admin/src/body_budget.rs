//! Charges the bodies of requests to a part of the node's memory as they arrive, before anything parses them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use parking_lot::Mutex;

use crate::problem::Problem;

/// The bodies of all requests may take this fraction (1/N) of `node.max_memory`.
const MEMORY_DIVISOR: u64 = 4;
/// A body is in memory as it has arrived, as parsed text, decoded, and in a log entry.
const BYTES_PER_BYTE: u64 = 4;
/// What a parsed JSON value takes besides its text, in a list that may be half empty.
const BYTES_PER_VALUE: u64 = 160;
/// A list or an object starts with room for several values.
const VALUES_PER_BRACKET: u64 = 3;
/// A request up to this charge is never refused, so that large ones cannot lock an operator out.
const MAX_FREE_BYTES: u64 = 64 << 10;

/// The memory for the bodies of one node's requests.
pub(crate) struct BodyBudget {
    max_bytes: u64,
    charged_bytes: AtomicU64,
}

/// What one request has taken from the budget. Each request has it as an extension.
#[derive(Clone)]
pub struct BodyCharge(Arc<Mutex<ChargeState>>);

struct ChargeState {
    budget: Arc<BodyBudget>,
    bytes: u64,
    counter: ValueCounter,
    is_streamed: bool,
    refusal: Option<Problem>,
}

/// Counts the values of JSON text that arrives in parts, by the punctuation outside its strings.
#[derive(Default)]
struct ValueCounter {
    is_in_string: bool,
    is_escaped: bool,
}

impl BodyBudget {
    pub fn new(max_memory_bytes: u64) -> Arc<Self> {
        Arc::new(BodyBudget { max_bytes: max_memory_bytes / MEMORY_DIVISOR, charged_bytes: AtomicU64::new(0) })
    }
}

impl ValueCounter {
    fn count(&mut self, text: &[u8]) -> u64 {
        let mut count = 0;
        for byte in text {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.is_in_string = !self.is_in_string,
                b'\\' => self.is_escaped = self.is_in_string,
                _ if self.is_in_string => {}
                b',' | b':' => count += 1,
                b'[' | b'{' => count += VALUES_PER_BRACKET,
                _ => {}
            }
        }
        count
    }
}

impl BodyCharge {
    /// Exempts a body that its handler writes to disk part by part. Call it before reading the body.
    pub fn exempt_streamed_body(&self) {
        self.0.lock().is_streamed = true;
    }

    fn add(&self, part: Bytes) -> Result<Bytes, axum::Error> {
        let state = &mut *self.0.lock();
        if state.is_streamed {
            return Ok(part);
        }
        let bytes = BYTES_PER_BYTE * part.len() as u64 + BYTES_PER_VALUE * state.counter.count(&part);
        state.bytes += bytes;
        let total_bytes = state.budget.charged_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let max_bytes = state.budget.max_bytes;
        if total_bytes <= max_bytes || state.bytes <= MAX_FREE_BYTES {
            return Ok(part);
        }
        state.refusal = Some(if state.bytes > max_bytes {
            let detail = format!(
                "this body would take more than {} MiB of memory, a quarter of node.max_memory: send it in parts",
                max_bytes >> 20
            );
            Problem::unprocessable(StatusCode::PAYLOAD_TOO_LARGE, detail)
        } else {
            Problem::unavailable("other large requests are using the memory of this node; try again in a moment")
        });
        Err(axum::Error::new("the body does not fit into the memory"))
    }
}

impl Drop for ChargeState {
    fn drop(&mut self) {
        self.budget.charged_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Charges the body of a request until its response is complete, and replaces the response if the body does not fit.
pub(crate) async fn charge_request_body(
    State(budget): State<Arc<BodyBudget>>,
    mut request: Request,
    next: Next,
) -> Response {
    let state = ChargeState { budget, bytes: 0, counter: ValueCounter::default(), is_streamed: false, refusal: None };
    let charge = BodyCharge(Arc::new(Mutex::new(state)));
    request.extensions_mut().insert(charge.clone());
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    let reading = charge.clone();
    let charged = |body: Body| Body::from_stream(body.into_data_stream().map(move |part| reading.add(part?)));
    let response = next.run(request.map(charged)).await;
    if let Some(refusal) = charge.0.lock().refusal.take() {
        return refusal.into_response();
    }
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    // A handler that reports its progress keeps what it has parsed until its stream ends.
    response.map(|body| Body::from_stream(body.into_data_stream().inspect(move |_| drop(charge.clone()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_strings_is_not_counted_wherever_the_text_is_cut() {
        let text = br#"{"a,\":[":[1,2],"b":"\\"}"#;
        for at in 0..text.len() {
            let mut counter = ValueCounter::default();
            assert_eq!(counter.count(&text[..at]) + counter.count(&text[at..]), 2 * VALUES_PER_BRACKET + 4, "{at}");
        }
    }
}
