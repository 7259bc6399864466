//! EMQX's `/publish` and `/publish/bulk` routes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use rollcall_api::messages::{PayloadEncoding, PublishRequest};
use rollcall_cluster::Cluster;
use rollcall_core::router::{InternalPublish, Router};
use rollcall_proto::reason::ReasonCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::deferred::Deferred;
use crate::extract::ApiJson;
use crate::problem::Problem;
use crate::publish::{publish_prepared, requested_message, with_requested_delay};
use crate::settings::ApiSettings;

/// The maximum number of messages in one request to `/api/v5/publish/bulk`.
const MAX_BULK_MESSAGES: usize = 10_000;

/// One message to publish, in EMQX's format.
#[derive(Deserialize)]
pub struct EmqxPublishRequest {
    topic: String,
    payload: String,
    #[serde(default)]
    payload_encoding: PayloadEncoding,
    #[serde(default)]
    qos: u8,
    #[serde(default)]
    retain: bool,
    properties: Option<Map<String, Value>>,
}

impl EmqxPublishRequest {
    /// Converts an EMQX publish request into an MQTT message, with the same validation as `/api/v1/publish`.
    fn into_publish(self, settings: &ApiSettings, router: &Router) -> Result<InternalPublish, Problem> {
        let mut properties = self.properties.unwrap_or_default();
        if let Some(Value::Object(user)) = properties.get("user_properties") {
            let listed = user.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
            properties.insert("user_properties".into(), listed);
        }
        let native_request = json!({
            "topic": self.topic,
            "payload": self.payload,
            "encoding": self.payload_encoding,
            "qos": self.qos,
            "retain": self.retain,
            "properties": properties,
        });
        let native_request = PublishRequest::deserialize(native_request)
            .map_err(|error| Problem::invalid(format!("properties: {error}")))?;
        let (_, message) = requested_message(native_request, settings.max_message_bytes)?;
        with_requested_delay(router, message)
    }
}

/// Publishes a message, and returns the status and the result that EMQX would respond with.
async fn publish_message(
    cluster: &Deferred<Cluster>,
    router: &Deferred<Arc<Router>>,
    publish: InternalPublish,
) -> (StatusCode, Value) {
    let publishing = async {
        cluster.get()?.lifecycle().readiness().map_err(Problem::not_ready)?;
        publish_prepared(router.get()?.clone(), None, publish).await
    };
    let reason_json = |code: ReasonCode, message: &str| json!({ "reason_code": code.byte(), "message": message });
    match publishing.await {
        Ok(published) if published.matched => {
            (StatusCode::OK, json!({ "id": format!("{:032X}", rand::random::<u128>()) }))
        }
        Ok(_) => (StatusCode::ACCEPTED, reason_json(ReasonCode::NoMatchingSubscribers, "no_matching_subscribers")),
        Err(problem) => {
            (StatusCode::SERVICE_UNAVAILABLE, reason_json(ReasonCode::ImplementationSpecificError, problem.detail()))
        }
    }
}

pub async fn publish_one(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(settings): State<Arc<ApiSettings>>,
    ApiJson(request): ApiJson<EmqxPublishRequest>,
) -> Result<(StatusCode, Json<Value>), Problem> {
    let (status, result) = publish_message(&cluster, &router, request.into_publish(&settings, router.get()?)?).await;
    Ok((status, Json(result)))
}

/// Handles EMQX's bulk publish: publishes the messages in order, and stops at the first failure. Nothing is published
/// unless all of them are valid.
pub async fn publish_bulk(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(settings): State<Arc<ApiSettings>>,
    body: Result<Json<Vec<EmqxPublishRequest>>, JsonRejection>,
) -> Result<(StatusCode, Json<Vec<Value>>), Problem> {
    let Json(request) = body.map_err(|cause| Problem::unprocessable(cause.status(), cause.body_text()))?;
    let count = request.len();
    if !(1..=MAX_BULK_MESSAGES).contains(&count) {
        return Err(Problem::invalid(format!("send 1 to {MAX_BULK_MESSAGES} messages")));
    }
    let messages = request.into_iter().map(|request| request.into_publish(&settings, router.get()?));
    let messages = messages.collect::<Result<Vec<_>, _>>()?;
    let mut highest_status = StatusCode::OK;
    let mut results = Vec::with_capacity(count);
    for message in messages {
        let (status, result) = publish_message(&cluster, &router, message).await;
        highest_status = highest_status.max(status);
        if status.is_server_error() {
            // Fail the remaining messages too: they would overtake this one, or each wait for the same timeout.
            results.resize(count, result);
            break;
        }
        results.push(result);
    }
    Ok((highest_status, Json(results)))
}
