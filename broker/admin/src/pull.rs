//! Pull delivery over HTTP, with the requests and answers of an Azure Event Grid namespace, so that its client libraries
//! work unchanged. Microsoft documents them:
//! <https://learn.microsoft.com/rest/api/eventgrid/dataplane>. So they are not in this node's own OpenAPI document, and
//! errors have the form that these libraries read.

use std::time::Duration;

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use rollcall_sinks::cloudevents::{CloudEvent, Source};
use rollcall_sinks::pull::{Failure, PullError, Received, Settled, Step, Subscription};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::problem::Problem;
use super::state::AdminState;

/// The last part is `NAME:OPERATION`, with the name of a sink. There is only one log of events, so any topic will do.
pub(super) const PATH: &str = "/topics/{topic}/eventsubscriptions/{subscription}";

/// How many events one request may receive, and how many seconds it may wait.
const MOST: usize = 100;
const LONGEST_WAIT: u64 = 120;
const WAIT: u64 = 60;
/// In seconds.
const LONGEST_DELAY: u64 = 3_600;
/// Far more than the lock tokens of one request take. The body is read before the key is checked.
pub(super) const MAX_BODY_BYTES: usize = 256 << 10;
/// Before the key in the header `Authorization`.
const SCHEME: &str = "SharedAccessKey";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Options {
    max_events: Option<usize>,
    max_wait_time: Option<u64>,
    release_delay_in_seconds: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Tokens {
    lock_tokens: Vec<String>,
}

#[derive(Serialize)]
struct Events<'a> {
    value: Vec<Details<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Details<'a> {
    broker_properties: BrokerProperties<'a>,
    event: CloudEvent<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BrokerProperties<'a> {
    lock_token: &'a str,
    delivery_count: u32,
}

/// An error as Azure's libraries read it.
#[derive(Debug)]
pub(super) struct Refusal(StatusCode, &'static str, String);

impl Refusal {
    fn bad_request(message: impl ToString) -> Self {
        Refusal(StatusCode::BAD_REQUEST, "BadRequest", message.to_string())
    }

    fn unavailable(message: impl ToString) -> Self {
        Refusal(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", message.to_string())
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Refusal::unavailable(problem.detail())
    }
}

impl From<PullError> for Refusal {
    fn from(error: PullError) -> Self {
        Refusal::unavailable(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Refusal(status, code, message) = self;
        let mut answer = (status, Json(json!({ "error": { "code": code, "message": message } }))).into_response();
        if status == StatusCode::UNAUTHORIZED {
            answer.headers_mut().insert(header::WWW_AUTHENTICATE, header::HeaderValue::from_static(SCHEME));
        }
        answer
    }
}

/// The access key: in `Authorization` where Azure's libraries for namespaces have it, else in `aeg-sas-key`.
fn key(headers: &HeaderMap) -> Option<&str> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let authorization = text("authorization").and_then(|value| value.split_once(' '));
    let shared = authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME)).map(|(_, key)| key);
    shared.or_else(|| text("aeg-sas-key")).map(str::trim)
}

pub(super) async fn serve(
    State(state): State<AdminState>,
    Path((_topic, subscription)): Path<(String, String)>,
    options: Result<Query<Options>, QueryRejection>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Refusal> {
    let (name, operation) = subscription.rsplit_once(':').unwrap_or((&subscription, ""));
    let cluster = state.cluster()?;
    // A node that is cut off does not know of new events. The client tries again, and may reach another one.
    cluster.readiness().map_err(Refusal::unavailable)?;
    let authenticate = || {
        let found = Subscription::find(cluster, state.seal()?, name, key(&headers).unwrap_or_default());
        found.map_err(Refusal::unavailable)?.ok_or_else(|| {
            let message = format!(
                "there is no sink {name} of the type pull with this access key: send the header `Authorization: {SCHEME} KEY`"
            );
            Refusal(StatusCode::UNAUTHORIZED, "Unauthorized", message)
        })
    };
    let subscription = authenticate()?;
    let Query(options) = options.map_err(|cause| Refusal::bad_request(cause.body_text()))?;
    let step = match operation {
        "receive" => {
            let response = receive(&state, &subscription, &options).await?;
            // The key may have been replaced while the request waited. The locks of its events then expire.
            return authenticate().map(|_| response);
        }
        "acknowledge" => Step::Acknowledge,
        "release" => {
            let delay = options.release_delay_in_seconds.unwrap_or_default();
            Step::Release(within("releaseDelayInSeconds", delay, 0, LONGEST_DELAY)? * 1_000)
        }
        "reject" => Step::Reject,
        "renewLock" => Step::Renew,
        _ => {
            let message =
                "after the name of the subscription comes :receive, :acknowledge, :release, :reject or :renewLock";
            return Err(Refusal(StatusCode::NOT_FOUND, "NotFound", message.into()));
        }
    };
    let Tokens { lock_tokens } = serde_json::from_slice(&body).map_err(Refusal::bad_request)?;
    Ok(settled(state.pull.settle(&subscription, &lock_tokens, step).await?))
}

fn within(name: &str, value: u64, least: u64, most: u64) -> Result<u64, Refusal> {
    if (least..=most).contains(&value) {
        Ok(value)
    } else {
        Err(Refusal::bad_request(format!("{name}={value}: it must be from {least} to {most}")))
    }
}

async fn receive(state: &AdminState, subscription: &Subscription, options: &Options) -> Result<Response, Refusal> {
    let most = within("maxEvents", options.max_events.unwrap_or(1) as u64, 1, MOST as u64)? as usize;
    let wait = Duration::from_secs(within("maxWaitTime", options.max_wait_time.unwrap_or(WAIT), 1, LONGEST_WAIT)?);
    let received = state.pull.receive(subscription, most, wait).await?;
    let (path, cluster) = &*state.source;
    let source = Source::new(path.as_deref(), cluster, state.cluster()?.roster().cluster_id(), state.event_node);
    let value = received.iter().map(|Received { token, count, record }| Details {
        broker_properties: BrokerProperties { lock_token: token, delivery_count: *count },
        event: source.event(&record.event),
    });
    Ok(Json(Events { value: value.collect() }).into_response())
}

fn settled(Settled { succeeded, failed }: Settled) -> Response {
    let failed = failed.into_iter().map(|(token, failure)| {
        let (code, message) = match failure {
            Failure::Lost => ("TokenLost", "the token is unknown, or its lock has expired"),
            Failure::NoRoom => ("DeadLettersFull", "there is no room for another dead letter (sinks.dead_letters)"),
        };
        json!({ "lockToken": token, "error": { "code": code, "message": message } })
    });
    Json(json!({ "succeededLockTokens": succeeded, "failedLockTokens": failed.collect::<Vec<_>>() })).into_response()
}
