//! Charges HTTP bodies to a part of the node's memory: a request as it arrives, before anything parses it, and a large
//! JSON response until it is sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use parking_lot::Mutex;

use crate::problem::Problem;

/// All bodies together may take this fraction (1/N) of `node.max_memory`.
const MEMORY_DIVISOR: u64 = 4;
/// A body is in memory as it has arrived, as parsed text, decoded, and in a log entry.
const BYTES_PER_BYTE: u64 = 4;
/// What a parsed JSON value takes besides its text, in a list that may be half empty.
const BYTES_PER_VALUE: u64 = 160;
/// A list or an object starts with room for several values.
const VALUES_PER_BRACKET: u64 = 3;
/// A request or a response up to this charge is never refused, so that large ones cannot lock an operator out.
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

/// A response that stays charged until the server has written it, which takes long if the client reads slowly.
struct ChargedResponse {
    text: Bytes,
    _charge: BodyCharge,
}

impl AsRef<[u8]> for ChargedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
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
        let total_bytes = state.charge(bytes);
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
            no_room_problem()
        });
        Err(axum::Error::new("the body does not fit into the memory"))
    }
}

impl ChargeState {
    /// Returns the charge of all requests afterwards.
    fn charge(&mut self, bytes: u64) -> u64 {
        self.bytes += bytes;
        self.budget.charged_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }
}

impl Drop for ChargeState {
    fn drop(&mut self) {
        self.budget.charged_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn no_room_problem() -> Problem {
    Problem::unavailable("other large requests are using the memory of this node; try again in a moment")
}

/// Charges the body of a request until its response is complete, and replaces the response if a body does not fit.
pub(crate) async fn charge_bodies(State(budget): State<Arc<BodyBudget>>, mut request: Request, next: Next) -> Response {
    let state = ChargeState { budget, bytes: 0, counter: ValueCounter::default(), is_streamed: false, refusal: None };
    let charge = BodyCharge(Arc::new(Mutex::new(state)));
    request.extensions_mut().insert(charge.clone());
    let is_read_only = request.method() == Method::GET;
    let has_body = !request.body().is_end_stream();
    if has_body {
        let reading = charge.clone();
        request = request.map(|body| Body::from_stream(body.into_data_stream().map(move |part| reading.add(part?))));
    }
    let response = next.run(request).await;
    if let Some(refusal) = charge.0.lock().refusal.take() {
        return refusal.into_response();
    }
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let is_json = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json"));
    match response.body().size_hint().exact() {
        Some(bytes) if is_json && bytes > MAX_FREE_BYTES => {
            charge_response(response, bytes, charge, is_read_only).await
        }
        // A handler that reports its progress keeps what it has parsed until its stream ends.
        None if has_body => {
            response.map(|body| Body::from_stream(body.into_data_stream().inspect(move |_| drop(charge.clone()))))
        }
        Some(_) | None => response,
    }
}

/// Charges a response of this size. Only that of a read is refused, because the result of a change must be reported.
async fn charge_response(response: Response, bytes: u64, charge: BodyCharge, is_read_only: bool) -> Response {
    // The response exists already, so it passes whatever its size as long as the others have left any room.
    let has_room = {
        let mut state = charge.0.lock();
        state.charge(bytes) - bytes < state.budget.max_bytes
    };
    if is_read_only && !has_room {
        return no_room_problem().into_response();
    }
    let (head, body) = response.into_parts();
    match to_bytes(body, usize::MAX).await {
        Ok(text) => Response::from_parts(head, Bytes::from_owner(ChargedResponse { text, _charge: charge }).into()),
        Err(error) => Problem::unavailable(format!("failed to build the response: {error}")).into_response(),
    }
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
