//! The route that publishes a message to a topic or to a single client.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use rollcall_api::messages::{PublishRequest, PublishResponse};
use rollcall_cluster::Cluster;
use rollcall_cluster::{ClusterError, ReachedLimit};
use rollcall_core::router::{DelayError, InternalPublish, Router};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::tenant;
use rollcall_proto::topic;
use rollcall_proto::topic::{MAX_TOPIC_LEN, TopicError};
use rollcall_state::tenants::describe_refusal;
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::extract::ApiJson;
use super::problem::Problem;
use super::sessions::{parse_client_id, session_not_found_problem};
use crate::deferred::Deferred;
use crate::message::{decode_payload, to_publish_properties};
use crate::responses::{BadRequest, BodyNotJson, BodyTooLarge, ClusterUnavailable, InvalidBody};
use crate::settings::ApiSettings;

/// How long the cluster may take to accept a message that is published over HTTP. It is shorter than the usual timeout
/// of HTTP clients.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest body of a publish request. It fits the largest message that an inbox accepts by default, even as Base64.
pub(super) const MAX_BODY_BYTES: usize = 8 << 20;

/// Publishes a message.
///
/// The response is sent when an MQTT client would get its PUBACK. At QoS 1 and 2, delivery to persistent sessions is
/// then guaranteed. If a listener has `delayed_publishing`, a message for `$delayed/SECONDS/TOPIC` is stored until it is due.
#[utoipa::path(
    post, operation_id = "publish", path = "/api/v1/publish", tag = "messages", request_body = PublishRequest,
    responses(
        (status = 200, description = "The message was published", body = PublishResponse),
        (status = 404, description = "There is no such client"),
        BadRequest, BodyTooLarge, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(super) async fn publish_mqtt_message(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(settings): State<Arc<ApiSettings>>,
    ApiJson(body): ApiJson<PublishRequest>,
) -> Result<Json<PublishResponse>, Problem> {
    let router = router.get()?.clone();
    cluster.get()?.lifecycle().readiness().map_err(Problem::not_ready)?;
    let (client_id, message) = requested_message(body, settings.max_message_bytes)?;
    let publish = with_requested_delay(&router, message)?;
    if publish.delay.is_some() && client_id.is_some() {
        return Err(Problem::invalid(format!("client_id: {}", DelayError::DirectMessage)));
    }
    publish_prepared(router, client_id, publish).await.map(Json)
}

/// Takes the delay out of a topic `$delayed/SECONDS/TOPIC`, if this node delays such messages.
pub(super) fn with_requested_delay(router: &Router, message: Arc<Message>) -> Result<InternalPublish, Problem> {
    router
        .prepare_with_delay(Arc::unwrap_or_clone(message))
        .map_err(|error| Problem::invalid(format!("topic: {error}")))
}

/// Publishes a message, to `client_id` alone if given, and waits until it is as durable as a PUBACK promises.
pub(super) async fn publish_and_await_confirmation(
    router: Arc<Router>,
    client_id: Option<String>,
    message: Arc<Message>,
) -> Result<PublishResponse, Problem> {
    publish_prepared(router, client_id, InternalPublish { message, receipt: None, delay: None }).await
}

/// Like [`publish_and_await_confirmation`], for a message that may have a delay.
pub(super) async fn publish_prepared(
    router: Arc<Router>,
    client_id: Option<String>,
    publish: InternalPublish,
) -> Result<PublishResponse, Problem> {
    // Spawn a task, so that an HTTP client that disconnects cannot leave the message half delivered.
    let publishing = tokio::spawn(timeout(PUBLISH_TIMEOUT, route_and_await_confirmation(router, client_id, publish)));
    match publishing.await {
        Ok(Ok(published)) => published,
        Ok(Err(_)) => Err(Problem::unavailable(
            "the message was not accepted in time, at least not by all nodes: publish it again",
        )),
        Err(error) => Err(Problem::internal(error)),
    }
}

/// Validates the publish request and converts it into an MQTT message. Also returns the id of the only client to
/// deliver it to, if there is one.
pub(super) fn requested_message(
    request: PublishRequest,
    max_bytes: u64,
) -> Result<(Option<String>, Arc<Message>), Problem> {
    let PublishRequest { topic, client_id, payload, encoding, qos, retain, properties } = request;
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
    let payload = decode_payload(encoding, payload)?;
    let qos = QoS::from_bits(qos).ok_or_else(|| Problem::invalid(format!("qos: {qos} is not 0, 1 or 2")))?;
    let properties = Some(Box::new(to_publish_properties(properties, &payload)?));
    let publish = Publish { dup: false, qos, retain, topic: topic.into(), packet_id: None, properties, payload };
    let message = Message::from_publish(publish, ClientIdBuf::EMPTY, boottime());
    if message.content_len() as u64 > max_bytes {
        return Err(Problem::message_too_large(max_bytes));
    }
    Ok((client_id, Arc::new(message)))
}

async fn route_and_await_confirmation(
    router: Arc<Router>,
    client_id: Option<String>,
    publish: InternalPublish,
) -> Result<PublishResponse, Problem> {
    let message = publish.message.clone();
    let is_retained_clear = message.retain && message.payload.is_empty();
    if router.has_tenants() && tenant::is_reserved_topic(&message.topic) && !is_retained_clear {
        let topic = &*message.topic;
        return Err(Problem::invalid(format!(
            "topic: {topic:?}: give $tenant/NAME/ and a topic that its clients can publish on"
        )));
    }
    if message.topic.len() > MAX_TOPIC_LEN && !router.has_tenants() {
        return Err(Problem::invalid(format!("topic: {}", TopicError::TooLong)));
    }
    let recipient = client_id.as_deref().map(parse_client_id).transpose()?;
    let routed = router.publish_prepared(recipient, publish).await.map_err(|error| match error {
        ClusterError::Refused(ReachedLimit::Tenant(quota)) => {
            Problem::unavailable(describe_refusal(tenant::name_in(&message.topic).unwrap_or_default(), quota))
        }
        other => other.into(),
    })?;
    let mut routed = routed.ok_or_else(|| session_not_found_problem(client_id.as_deref().unwrap_or_default()))?;
    routed.wait_for_confirmation().await?;
    Ok(PublishResponse { matched: routed.matched })
}
