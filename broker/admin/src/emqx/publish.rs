//! Publishing one message, or several in their order.

use std::sync::Arc;

use axum::{
    Json,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rollcall_proto::message::Message;
use rollcall_proto::reason::ReasonCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::extract::BodyOf;
use crate::message::Encoding;
use crate::problem::Problem;
use crate::publish::{Publication, deliver};
use crate::state::AdminState;

/// Messages in one request.
const MOST: usize = 10_000;

#[derive(Deserialize)]
pub struct Given {
    topic: String,
    payload: String,
    #[serde(default)]
    payload_encoding: Encoding,
    #[serde(default)]
    qos: u8,
    #[serde(default)]
    retain: bool,
    properties: Option<Map<String, Value>>,
}

impl Given {
    fn read(self, state: &AdminState) -> Result<Arc<Message>, Problem> {
        let mut properties = self.properties.unwrap_or_default();
        if let Some(Value::Object(user)) = properties.get("user_properties") {
            let listed = user.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
            properties.insert("user_properties".into(), listed);
        }
        let ours = json!({
            "topic": self.topic,
            "payload": self.payload,
            "encoding": self.payload_encoding,
            "qos": self.qos,
            "retain": self.retain,
            "properties": properties,
        });
        let ours = Publication::deserialize(ours).map_err(|error| Problem::invalid(format!("properties: {error}")))?;
        ours.read(state.max_message).map(|(_, message)| message)
    }
}

async fn publish(state: &AdminState, message: Arc<Message>) -> (StatusCode, Value) {
    let publishing = async {
        state.cluster()?.readiness().map_err(|why| Problem::not_ready(why.to_string()))?;
        deliver(state.router()?.clone(), None, message).await
    };
    let reason = |code: ReasonCode, message: &str| json!({ "reason_code": code.byte(), "message": message });
    match publishing.await {
        Ok(published) if published.matched => {
            (StatusCode::OK, json!({ "id": format!("{:032X}", rand::random::<u128>()) }))
        }
        Ok(_) => (StatusCode::ACCEPTED, reason(ReasonCode::NoMatchingSubscribers, "no_matching_subscribers")),
        Err(problem) => {
            (StatusCode::SERVICE_UNAVAILABLE, reason(ReasonCode::ImplementationSpecificError, problem.detail()))
        }
    }
}

pub async fn one(
    State(state): State<AdminState>,
    BodyOf(given): BodyOf<Given>,
) -> Result<(StatusCode, Json<Value>), Problem> {
    let (status, result) = publish(&state, given.read(&state)?).await;
    Ok((status, Json(result)))
}

/// Nothing is published unless all messages are valid.
pub async fn bulk(
    State(state): State<AdminState>,
    body: Result<Json<Vec<Given>>, JsonRejection>,
) -> Result<(StatusCode, Json<Vec<Value>>), Problem> {
    let Json(given) = body.map_err(|cause| Problem::unprocessable(cause.status(), cause.body_text()))?;
    let count = given.len();
    if !(1..=MOST).contains(&count) {
        return Err(Problem::invalid(format!("send 1 to {MOST} messages")));
    }
    let messages = given.into_iter().map(|given| given.read(&state)).collect::<Result<Vec<_>, _>>()?;
    let mut worst = StatusCode::OK;
    let mut results = Vec::with_capacity(count);
    for message in messages {
        let (status, result) = publish(&state, message).await;
        worst = worst.max(status);
        if status.is_server_error() {
            // The others would overtake it, or each wait as long.
            results.resize(count, result);
            break;
        }
        results.push(result);
    }
    Ok((worst, Json(results)))
}
