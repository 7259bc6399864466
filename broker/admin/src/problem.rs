//! Errors as RFC 9457 problem JSON.

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use rollcall_cluster::{OperationError, ClusterError};
use serde::Serialize;
use utoipa::ToSchema;

/// The media type of every error.
pub const PROBLEM_CONTENT_TYPE: &str = "application/problem+json";

/// An error: what went wrong, and what to do about it (RFC 9457).
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Problem {
    /// A stable name for this kind of error, as a URI.
    #[serde(rename = "type")]
    kind: String,
    /// What kind of error this is, in words.
    title: &'static str,
    /// The HTTP status.
    #[schema(value_type = u16)]
    #[serde(serialize_with = "as_number")]
    status: StatusCode,
    /// What happened, and what can be done about it.
    detail: String,
    /// The number of a change that is not decided yet. Ask the same node for `GET /api/v1/changes/{change}` to learn the
    /// outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<u32>,
}

impl Problem {
    /// For requests that arrive before the node has opened its disk.
    pub fn starting() -> Self {
        Self::not_ready("the node is still starting: try again in a moment")
    }

    fn new(status: StatusCode, kind: &str, title: &'static str, detail: impl Into<String>) -> Self {
        Self { kind: format!("urn:rollcall:problem:{kind}"), title, status, detail: detail.into(), change: None }
    }

    pub fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-request", "The request cannot be understood", detail)
    }

    pub fn unauthorized() -> Self {
        let detail = "send the header `Authorization: Bearer` with a token of this node: http.token, or http.viewer_token if you only read";
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", "The token is missing or wrong", detail)
    }

    pub fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", "The token's role may not do this", detail)
    }

    pub fn unknown_route(path: &str) -> Self {
        let detail = format!("there is nothing at {path}; /api/v1/openapi.json lists all routes");
        Self::new(StatusCode::NOT_FOUND, "unknown-route", "No such route", detail)
    }

    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not-found", "Not found", detail)
    }

    pub fn cross_site_request() -> Self {
        let detail = "pages of other sites cannot change anything here; use this node's own page, or a program";
        Self::new(StatusCode::FORBIDDEN, "foreign-page", "The request comes from another site", detail)
    }

    pub fn method_not_allowed(method: &str, path: &str) -> Self {
        let detail = format!("{path} does not support {method}; see the Allow header");
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "The route does not support this method",
            detail,
        )
    }

    /// A value in the body is not allowed.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::unprocessable(StatusCode::UNPROCESSABLE_ENTITY, detail)
    }

    pub fn unprocessable(status: StatusCode, detail: impl Into<String>) -> Self {
        Self::new(status, "bad-body", "The body cannot be understood", detail)
    }

    pub fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "not-now", "The cluster refuses this in its present state", detail)
    }

    pub fn configuration_refused(detail: impl Into<String>) -> Self {
        let title = "The configuration is refused; nothing was changed";
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "configuration-refused", title, detail)
    }

    pub fn events_gone(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::GONE, "events-gone", "These events are no longer stored", detail)
    }

    pub fn not_ready(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "The node cannot serve clients", detail)
    }

    pub fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "The cluster cannot decide at the moment", detail)
    }

    pub fn gateway_timeout(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, "too-late", "There was no answer in time", detail)
    }

    pub fn detail(&self) -> &str {
        &self.detail
    }

    pub fn message_too_large(max: u64) -> Self {
        let detail = format!("a message has at most {max} bytes, including its topic (inbox.max_bytes)");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "The message is too large", detail)
    }

    pub fn too_many_event_streams(max: usize) -> Self {
        let detail =
            format!("this node already has {max} event streams; ask another node, or raise http.max_followers");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-followers", "Too many event streams", detail)
    }

    pub fn too_many_message_streams(max: usize) -> Self {
        let detail = format!("this node already has {max} streams of messages; ask another node, or close one");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-readers", "Too many streams of messages", detail)
    }

    pub fn too_many_recordings(max: usize) -> Self {
        let detail =
            format!("packets are already recorded for {max} readers, which is the most: end one of them first");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-recordings", "Too many recordings", detail)
    }

    pub fn internal(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error", detail)
    }

    /// On one line.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl From<OperationError> for Problem {
    fn from(cause: OperationError) -> Self {
        match cause {
            OperationError::Rejected(reason) => Self::conflict(reason),
            OperationError::Unreachable(_) => Self::unavailable(cause.to_string()),
            OperationError::Unavailable(cause) => cause.into(),
        }
    }
}

impl From<ClusterError> for Problem {
    fn from(cause: ClusterError) -> Self {
        match cause {
            ClusterError::Undecided(change) => {
                let detail = format!("{cause}; `rollcall ctl change {change}` shows what became of it");
                let undecided = Self::new(StatusCode::SERVICE_UNAVAILABLE, "undecided", "Not decided yet", detail);
                Self { change: Some(change), ..undecided }
            }
            _ => Self::unavailable(cause.to_string()),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = self.status;
        let mut response = (status, axum::Json(self)).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_CONTENT_TYPE));
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

fn as_number<S: serde::Serializer>(status: &StatusCode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(status.as_u16())
}
