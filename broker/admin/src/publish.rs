//! Publishing over HTTP: to a topic, as clients do, or to a single client.

use std::sync::Arc;
use std::time::Duration;

use axum::{Json, extract::State};
use bytestring::ByteString;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::topic;
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::{
    extract::ApiJson,
    message::{PayloadEncoding, MessageProperties},
    problem::Problem,
    sessions::session_not_found,
    state::AdminState,
};

/// How long the cluster may take. HTTP clients usually wait longer for an answer.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of a request. The largest message that an inbox takes by default has room, also as Base64.
pub(super) const MAX_BODY_BYTES: usize = 8 << 20;

/// A message to publish.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Publication)] pub struct PublishRequest {
    topic: String,
    /// Only this client gets the message, whatever it is subscribed to.
    client_id: Option<String>,
    /// The content of the message; empty by default.
    #[serde(default)]
    payload: String,
    #[serde(default)]
    encoding: PayloadEncoding,
    /// 0, 1 or 2; 1 by default.
    #[serde(default = "at_least_once")]
    qos: u8,
    /// Whether to keep the message for later subscribers. With an empty payload, the kept message is removed.
    #[serde(default)]
    retain: bool,
    #[serde(default)]
    properties: MessageProperties,
}

fn at_least_once() -> u8 {
    QoS::AtLeastOnce as u8
}

/// The result of publishing a message.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Published)] pub struct PublishResponse {
    /// Whether anybody gets the message: a subscriber, or the single client (at QoS 0 only if it is connected).
    pub(super) matched: bool,
}

/// Publishes a message.
///
/// The answer comes when a client would get its PUBACK: at QoS 1 and 2, persistent sessions then get the message whatever
/// happens.
#[utoipa::path(
    post, path = "/api/v1/publish", tag = "messages", request_body = PublishRequest,
    responses(
        (status = 200, description = "The message was published", body = PublishResponse),
        (status = 400, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no such client", body = Problem, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body was not sent as application/json", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "The topic or the body is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn publish(
    State(state): State<AdminState>,
    ApiJson(body): ApiJson<PublishRequest>,
) -> Result<Json<PublishResponse>, Problem> {
    let router = state.router()?.clone();
    state.cluster()?.readiness().map_err(|reason| Problem::not_ready(reason.to_string()))?;
    let (client_id, message) = body.into_message(state.max_message_bytes)?;
    publish_and_wait(router, client_id, message).await.map(Json)
}

/// Returns when the message is as safe as a PUBACK promises.
pub(super) async fn publish_and_wait(
    router: Arc<Router>,
    client_id: Option<String>,
    message: Arc<Message>,
) -> Result<PublishResponse, Problem> {
    // In its own task: if the HTTP client disconnects early, a message is not left half delivered.
    let publishing = tokio::spawn(timeout(PUBLISH_TIMEOUT, route_message(router, client_id, message)));
    match publishing.await {
        Ok(Ok(published)) => published,
        Ok(Err(_)) => Err(Problem::unavailable(
            "the message was not accepted in time, at least not by all nodes: publish it again",
        )),
        Err(error) => Err(Problem::internal(error.to_string())),
    }
}

impl PublishRequest {
    /// The message, and its client id if it is for a single client.
    pub(super) fn into_message(self, max_bytes: u64) -> Result<(Option<String>, Arc<Message>), Problem> {
        let PublishRequest { topic, client_id, payload, encoding, qos, retain, properties } = self;
        topic::validate_name(&topic).map_err(|error| Problem::invalid(format!("topic: {topic:?}: {error}")))?;
        if topic::is_reserved(&topic) {
            return Err(Problem::invalid(format!(
                "topic: {topic:?}: only the cluster itself publishes events and system topics"
            )));
        }
        if retain && client_id.is_some() {
            return Err(Problem::invalid(
                "retain: a message for a single client cannot be retained: leave out retain or client_id",
            ));
        }
        let payload = encoding.decode(payload)?;
        let qos = QoS::from_bits(qos).ok_or_else(|| Problem::invalid(format!("qos: {qos} is not 0, 1 or 2")))?;
        let properties = Some(Box::new(properties.into_publish_properties(&payload)?));
        let publish = Publish { dup: false, qos, retain, topic: topic.into(), packet_id: None, properties, payload };
        let message = Message::from_publish(publish, ByteString::new(), boottime());
        if message.content_len() as u64 > max_bytes {
            return Err(Problem::message_too_large(max_bytes));
        }
        Ok((client_id, Arc::new(message)))
    }
}

async fn route_message(router: Arc<Router>, client_id: Option<String>, message: Arc<Message>) -> Result<PublishResponse, Problem> {
    let routed = router.publish(client_id.as_deref(), &message).await?;
    let mut routed = routed.ok_or_else(|| session_not_found(client_id.as_deref().unwrap_or_default()))?;
    routed.wait_for_confirmation().await?;
    Ok(PublishResponse { matched: routed.matched })
}
