//! The admin API's error type, which is sent as RFC 9457 problem details.

use std::fmt::Display;

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use rollcall_api::problem::{EntryMessage, ProblemBody};
use rollcall_cluster::EnableTenantsError;
use rollcall_cluster::{ClusterError, HistoryError, OperationError};
use rollcall_proto::client_id::InvalidClientId;
use rollcall_util::text::without_quoted_value;
use serde::Serialize;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The media type of every error response.
pub const PROBLEM_CONTENT_TYPE: &str = "application/problem+json";

/// An error response. It is serialized and documented as its body.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Problem(pub(crate) ProblemBody);

impl PartialSchema for Problem {
    fn schema() -> RefOr<Schema> {
        ProblemBody::schema()
    }
}

impl ToSchema for Problem {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        ProblemBody::schemas(schemas);
    }
}

impl Problem {
    /// 503: the request arrived before the node had started.
    pub fn starting() -> Self {
        Self::not_ready("the node is still starting: try again in a moment")
    }

    fn new(status: StatusCode, kind: &str, title: &'static str, detail: impl Display) -> Self {
        Self(ProblemBody {
            kind: format!("urn:rollcall:problem:{kind}"),
            title: title.to_owned(),
            status: status.as_u16(),
            detail: detail.to_string(),
            change: None,
            errors: Vec::new(),
        })
    }

    /// 400: the path, query or a header is invalid.
    pub fn bad_request(detail: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-request", "The request cannot be understood", detail)
    }

    /// 401: the credentials are missing or invalid.
    pub fn unauthorized() -> Self {
        let detail = "send the header `Authorization: Bearer` with a token of this node: http.token, or http.viewer_token if you only read";
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", "The token is missing or wrong", detail)
    }

    /// 403: the caller's role is too low.
    pub fn forbidden(detail: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", "The token's role may not do this", detail)
    }

    /// 404: no route matches the path.
    pub fn unknown_route(path: &str) -> Self {
        let detail = format!("there is nothing at {path}; /api/v1/openapi.json lists all routes");
        Self::new(StatusCode::NOT_FOUND, "unknown-route", "No such route", detail)
    }

    /// 404: the resource does not exist.
    pub fn not_found(detail: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not-found", "Not found", detail)
    }

    /// 403: the request may be a cross-site request forgery.
    pub fn cross_site_request() -> Self {
        let detail = "pages of other sites cannot change anything here; use this node's own page, or a program";
        Self::new(StatusCode::FORBIDDEN, "foreign-page", "The request comes from another site", detail)
    }

    /// 405: the route exists, but not with this method.
    pub fn method_not_allowed(method: &str, path: &str) -> Self {
        let detail = format!("{path} does not support {method}; see the Allow header");
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "The route does not support this method",
            detail,
        )
    }

    /// 422: a value in the body is invalid.
    pub fn invalid(detail: impl Display) -> Self {
        Self::unprocessable(StatusCode::UNPROCESSABLE_ENTITY, detail)
    }

    /// 422: a JSON value does not have the expected fields or types. The detail omits the value, which may be a password.
    pub(crate) fn invalid_json(error: impl Display) -> Self {
        let text = without_quoted_value(&error.to_string());
        let is_scalar =
            ["type: integer", "type: floating point", "type: boolean"].iter().any(|kind| text.contains(kind));
        let is_unquoted = is_scalar && (text.contains("expected a string") || text.contains("expected string"));
        Self::invalid(if is_unquoted { format!("{text}: put the value in quotes") } else { text })
    }

    /// Builds the error for a request body that is rejected with `status`, such as 413, 415 or 422.
    pub fn unprocessable(status: StatusCode, detail: impl Display) -> Self {
        Self::new(status, "bad-body", "The body cannot be understood", detail)
    }

    /// 409: the request conflicts with the cluster's current state.
    pub fn conflict(detail: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, "not-now", "The cluster refuses this in its present state", detail)
    }

    /// 422: a configuration reload was rejected because the new configuration is invalid.
    pub fn config_reload_rejected(detail: impl Display) -> Self {
        let title = "The configuration is refused; nothing was changed";
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "configuration-refused", title, detail)
    }

    /// 410: the requested lifecycle events have been deleted by retention.
    pub fn events_gone(detail: impl Display) -> Self {
        Self::new(StatusCode::GONE, "events-gone", "These events are no longer stored", detail)
    }

    /// 410: the requested time is before the oldest one in the presence history.
    pub fn history_gone(detail: impl Display) -> Self {
        Self::new(StatusCode::GONE, "history-gone", "The history does not reach back that far", detail)
    }

    /// 503: this node cannot answer queries about presence at the moment.
    pub fn history_unavailable(detail: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "history-unavailable", "The history is not available now", detail)
    }

    /// 503: this node cannot serve clients at the moment.
    pub fn not_ready(detail: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "The node cannot serve clients", detail)
    }

    /// 503: the cluster cannot commit changes at the moment.
    pub fn unavailable(detail: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "The cluster cannot decide at the moment", detail)
    }

    /// 504: something behind the broker, such as a device, did not respond in time.
    pub fn gateway_timeout(detail: impl Display) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, "too-late", "There was no answer in time", detail)
    }

    /// Adds the mistakes of a document.
    pub(crate) fn with_errors(self, mut errors: Vec<EntryMessage>) -> Self {
        const MAX_LISTED_ERRORS: usize = 100;
        errors.truncate(MAX_LISTED_ERRORS);
        Self(ProblemBody { errors, ..self.0 })
    }

    /// Returns the error's human-readable explanation of what went wrong.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// 413: a message has more than `max` bytes.
    pub fn message_too_large(max: u64) -> Self {
        let detail = format!("a message has at most {max} bytes, including its topic (inbox.max_bytes)");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "The message is too large", detail)
    }

    /// 503: the node has reached its limit of `max` event streams.
    pub fn too_many_event_streams(max: usize) -> Self {
        let detail =
            format!("this node already has {max} event streams; ask another node, or raise http.max_event_streams");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-followers", "Too many event streams", detail)
    }

    /// 503: the node has reached its limit of `max` message streams.
    pub fn too_many_message_streams(max: usize) -> Self {
        let detail = format!("this node already has {max} streams of messages; ask another node, or close one");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-readers", "Too many streams of messages", detail)
    }

    /// 503: the node has reached its limit of `max` packet recordings.
    pub fn too_many_recordings(max: usize) -> Self {
        let detail = format!("this node already has {max} packet recordings: end one of them first");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-recordings", "Too many recordings", detail)
    }

    /// 500: an unexpected failure.
    pub fn internal(detail: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error", detail)
    }

    /// Serializes the problem as one line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl From<InvalidClientId> for Problem {
    fn from(error: InvalidClientId) -> Self {
        Self::bad_request(error.to_string())
    }
}

impl From<OperationError> for Problem {
    fn from(cause: OperationError) -> Self {
        match cause {
            OperationError::Rejected(reason) => Self::conflict(reason),
            OperationError::Unreachable(_) => Self::unavailable(cause),
            OperationError::Unavailable(cause) => cause.into(),
        }
    }
}

impl From<EnableTenantsError> for Problem {
    fn from(cause: EnableTenantsError) -> Self {
        match cause {
            EnableTenantsError::Unavailable(cause) => cause.into(),
            EnableTenantsError::Session(_) | EnableTenantsError::Retained(_) => Self::conflict(cause.to_string()),
        }
    }
}

impl From<HistoryError> for Problem {
    fn from(cause: HistoryError) -> Self {
        Self::history_unavailable(cause)
    }
}

impl From<ClusterError> for Problem {
    fn from(cause: ClusterError) -> Self {
        match cause {
            ClusterError::Undecided(change) => {
                let detail = format!("{cause}; `rollcall ctl change {change}` shows its outcome");
                let undecided = Self::new(StatusCode::SERVICE_UNAVAILABLE, "undecided", "Not decided yet", detail);
                Self(ProblemBody { change: Some(change), ..undecided.0 })
            }
            _ => Self::unavailable(cause),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, axum::Json(self)).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_CONTENT_TYPE));
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
