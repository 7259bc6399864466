//! Sends events to a server of the operator's by `POST`, in the HTTP binding of CloudEvents or as Azure Event Grid does,
//! and signed as in Standard Webhooks.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chrono::DateTime;
use futures_util::future::BoxFuture;
use ring::hmac;
use rollcall_outbound::{SecretUrl, web};
use rollcall_util::clock::wall_ms;
use ureq::http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use ureq::http::{Response, StatusCode};
use ureq::typestate::WithBody;
use ureq::{Agent, RequestBuilder};

use super::cloudevents::rfc3339;
use super::definition::{Mode, Validation};
use super::eventgrid::{self, DATA_VERSION, METADATA_VERSION};
use super::format::{Format, Formatted, GRID};
use super::outcome::Outcome;
use super::record::Record;
use super::secret;
use crate::destination::{Attempt, Batching, Destination, send_blocking};

/// Why a webhook may not be called yet.
#[derive(Debug)]
pub struct NotAllowed {
    pub why: String,
    /// It has accepted the question. So somebody may still open the link in it.
    pub is_asked: bool,
}

impl NotAllowed {
    pub fn new(why: impl ToString) -> Self {
        NotAllowed { why: why.to_string(), is_asked: false }
    }
}

pub struct Webhook {
    /// The name of the sink.
    name: String,
    format: Format,
    url: SecretUrl,
    agent: Agent,
    /// Each signs every request.
    keys: Vec<hmac::Key>,
    /// The name under which this cluster asks for permission and sends.
    origin: String,
}

const BATCH: &str = "application/cloudevents-batch+json; charset=utf-8";
const BYTES: &str = "application/octet-stream";
const ORIGIN: &str = "webhook-request-origin";
/// The longest `Retry-After` that is respected, in milliseconds: an hour.
const LONGEST_WAIT: u64 = 3_600_000;
/// Bytes of a response that are read, so that the connection can be used again.
const ANSWER: u64 = 64 << 10;

impl Webhook {
    /// `origin` is used if the sink has none of its own.
    pub fn new(name: &str, format: Format, origin: &str, timeout: Duration) -> Self {
        let sink = &format.sink;
        let keys = sink.secret.as_deref().map(secret::keys).unwrap_or_default();
        let agent = web::agent_for(timeout, sink.ca.as_deref(), 0);
        let name = name.to_owned();
        let url = sink.url.clone().unwrap_or_default();
        let origin = sink.origin.clone().unwrap_or_else(|| origin.to_owned());
        Webhook { name, format, url, agent, keys, origin }
    }

    pub fn url(&self) -> &str {
        self.url.expose()
    }

    /// Asks for permission. Returns how many requests a minute are allowed, if there is a limit. `code` is sent back by a
    /// webhook that knows the handshake of Event Grid; `link` can be opened instead of any other answer. This blocks.
    ///
    /// # Errors
    /// Why events may not be sent.
    pub fn ask(&self, code: &str, link: &str) -> Result<Option<u32>, NotAllowed> {
        if self.format.sink.mode != Mode::EventGrid {
            return self.ask_by_options(link);
        }
        match self.ask_by_event(code, link) {
            Err(_) if self.format.sink.validation == Validation::Offered => Ok(None),
            answer => answer.map(|()| None),
        }
    }

    /// The handshake of CloudEvents.
    fn ask_by_options(&self, link: &str) -> Result<Option<u32>, NotAllowed> {
        let is_required = self.format.sink.validation == Validation::Required;
        let request = self.agent.options(self.url.expose()).header(ORIGIN, &self.origin);
        let answer = match request.header("webhook-request-callback", link).call() {
            Ok(answer) => answer,
            Err(error) if is_required => return Err(NotAllowed::new(web::without_url(error))),
            Err(_) => return Ok(None),
        };
        let header = |name: &str| answer.headers().get(name).and_then(|value| value.to_str().ok()).map(str::trim);
        match header("webhook-allowed-origin") {
            Some(allowed) if allowed == "*" || allowed.eq_ignore_ascii_case(&self.origin) => {}
            Some(_) => return Err(NotAllowed::new(format!("it allows others, and not {}, to call it", self.origin))),
            None if is_required => {
                return Err(NotAllowed::new("it does not say that it may be called (WebHook-Allowed-Origin)"));
            }
            None => return Ok(None),
        }
        Ok(header("webhook-allowed-rate").and_then(|rate| rate.parse().ok()))
    }

    /// The handshake of Event Grid.
    fn ask_by_event(&self, code: &str, link: &str) -> Result<(), NotAllowed> {
        let event = eventgrid::validation(self.format.source.path(), &rfc3339(wall_ms()), code, link).to_string();
        let mut answer = self
            .begin(GRID, "SubscriptionValidation", 0)
            .send(event.as_bytes())
            .map_err(web::without_url)
            .map_err(NotAllowed::new)?;
        let status = answer.status();
        let body = answer.body_mut().with_config().limit(ANSWER).read_to_vec();
        if status != StatusCode::OK {
            return Err(NotAllowed::new(format!("it answered {status} to the validation event")));
        }
        if eventgrid::is_echoed(&body.unwrap_or_default(), code) {
            return Ok(());
        }
        let why = "it did not send back the validation code, and nobody has opened the validation URL".into();
        Err(NotAllowed { why, is_asked: true })
    }

    /// Sends records, of which the first was sent `attempts` times before. This blocks.
    fn send_batch(&self, records: &[Arc<Record>], attempts: u32) -> Outcome {
        let Some(first) = records.first() else { return Outcome::Arrived };
        let Formatted { body, content_type, attributes } = if self.format.sink.mode == Mode::Batch {
            let each: Vec<_> = records.iter().map(|record| self.format.apply(record).body).collect();
            Formatted::new([b"[", &each.join(&b',')[..], b"]"].concat(), Some(BATCH))
        } else {
            self.format.apply(first)
        };
        let attributes = attributes.iter().map(|(name, value)| (&**name, &**value));
        self.post(
            &id_of(&first.id, records.len()),
            header_or_bytes(content_type.as_deref()),
            attributes,
            &body,
            attempts,
        )
    }

    /// A request with the headers of Event Grid, and with those of the operator, which replace them.
    fn begin(&self, kind: &str, event_type: &str, attempts: u32) -> RequestBuilder<WithBody> {
        let attempts = attempts.to_string();
        let own = [
            (ORIGIN, &*self.origin),
            ("aeg-event-type", event_type),
            ("aeg-subscription-name", &*self.name),
            ("aeg-delivery-count", &*attempts),
            ("aeg-data-version", if self.format.sink.mode == Mode::EventGrid { DATA_VERSION } else { "" }),
            ("aeg-metadata-version", METADATA_VERSION),
        ];
        let is_replaced = |name: &str| self.format.sink.headers.keys().any(|given| given.eq_ignore_ascii_case(name));
        let own = own.into_iter().filter(|(name, _)| !is_replaced(name));
        let given = self.format.sink.headers.iter().map(|(name, value)| (&**name, &**value));
        let request = self.agent.post(self.url.expose()).header(CONTENT_TYPE, kind);
        own.chain(given).fold(request, |request, (name, value)| request.header(name, value))
    }

    fn post<'a>(
        &self,
        id: &str,
        kind: &str,
        attributes: impl Iterator<Item = (&'a str, &'a str)>,
        body: &[u8],
        attempts: u32,
    ) -> Outcome {
        let timestamp = wall_ms() / 1_000;
        let mut request = self.begin(kind, "Notification", attempts);
        for (name, value) in attributes {
            request = request.header(format!("ce-{name}"), for_header(value));
        }
        let signatures: Vec<_> = self.keys.iter().map(|key| signature(key, id, timestamp, body)).collect();
        if !signatures.is_empty() {
            request = request.header("webhook-signature", signatures.join(" "));
        }
        request = request.header("webhook-id", for_header(id)).header("webhook-timestamp", timestamp.to_string());
        match request.send(body) {
            Ok(answer) => judge(answer),
            Err(error) => Outcome::later(web::without_url(error)),
        }
    }
}

impl Destination for Webhook {
    fn batching(&self, config: &rollcall_config::Sinks) -> Batching {
        let max_records = if self.format.sink.mode == Mode::Batch { config.batch } else { 1 };
        Batching { max_concurrent: config.at_once, max_records, linger: Duration::ZERO }
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_blocking(move || self.send_batch(&attempt.records, attempt.earlier_attempts))
    }
}

/// A client may choose any text as content type, also one that a header cannot have.
fn header_or_bytes(content_type: Option<&str>) -> &str {
    content_type.filter(|kind| HeaderValue::from_str(kind).is_ok()).unwrap_or(BYTES)
}

/// The id of a request, which is the same when it is repeated.
fn id_of(first: &str, count: usize) -> String {
    if count > 1 { format!("{first}-{count}") } else { first.to_owned() }
}

fn judge(mut answer: Response<ureq::Body>) -> Outcome {
    let status = answer.status();
    let wait = answer.headers().get(RETRY_AFTER).and_then(|wait| wait.to_str().ok());
    let wait = wait.and_then(|wait| wait_of(wait, wall_ms())).unwrap_or_default();
    // Only the status matters.
    let _ = answer.body_mut().with_config().limit(ANSWER).read_to_vec();
    match status {
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => Outcome::Refused(format!("it answered {status}")),
        _ if (200..=204).contains(&status.as_u16()) => Outcome::Arrived,
        _ => {
            let why = format!("it answered {status}");
            let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
            if is_busy || wait > 0 { Outcome::Later { why, wait, is_busy } } else { Outcome::Unknown(why) }
        }
    }
}

/// How long a `Retry-After` asks to wait, in milliseconds: it has seconds, or a date [RFC 9110 §10.2.3].
fn wait_of(value: &str, now: u64) -> Option<u64> {
    let wait = match value.trim().parse::<u64>() {
        Ok(seconds) => seconds.saturating_mul(1_000),
        Err(_) => {
            let date = DateTime::parse_from_rfc2822(value.trim()).ok()?;
            u64::try_from(date.timestamp()).ok()?.saturating_mul(1_000).saturating_sub(now)
        }
    };
    Some(wait.min(LONGEST_WAIT))
}

/// [Standard Webhooks]: a signature over id, time and body.
fn signature(key: &hmac::Key, id: &str, timestamp: u64, body: &[u8]) -> String {
    let mut signed = format!("{id}.{timestamp}.").into_bytes();
    signed.extend_from_slice(body);
    format!("v1,{}", BASE64_STANDARD.encode(hmac::sign(key, &signed)))
}

/// [CloudEvents HTTP binding 3.1.3.2]: characters that a header cannot have are percent-encoded.
fn for_header(value: &str) -> String {
    let plain = |byte: u8| (b'!'..=b'~').contains(&byte) && !b"\"%".contains(&byte);
    value.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02X}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_that_of_standard_webhooks() {
        // The example of its specification.
        let key = BASE64_STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").expect("a key");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        let signed = signature(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn a_retry_after_has_seconds_or_a_date_and_at_most_an_hour_counts() {
        let now = 784_111_777_000;
        assert_eq!(wait_of("120", now), Some(120_000));
        assert_eq!(wait_of("Sun, 06 Nov 1994 08:50:37 GMT", now), Some(60_000));
        assert_eq!(wait_of("Sun, 06 Nov 1994 08:48:37 GMT", now), Some(0), "it is past");
        assert_eq!([wait_of("86400", now), wait_of("Mon, 07 Nov 1994 08:49:37 GMT", now)], [Some(LONGEST_WAIT); 2]);
        assert_eq!(wait_of("soon", now), None);
    }

    #[test]
    fn a_content_type_that_no_header_can_have_is_left_out() {
        assert_eq!(header_or_bytes(Some("text/plain; charset=utf-8")), "text/plain; charset=utf-8");
        assert_eq!([header_or_bytes(Some("text/plain\r\nx: y")), header_or_bytes(None)], [BYTES; 2]);
    }

    #[test]
    fn what_a_header_cannot_have_is_encoded() {
        assert_eq!(for_header("clients/a b/\u{e9}\"%"), "clients/a%20b/%C3%A9%22%25");
    }
}
