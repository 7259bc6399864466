//! Error responses in EMQX's format, `{"code", "message"}`.

use axum::{
    Json,
    body::to_bytes,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};

use crate::auth::role::is_emqx_path;
use crate::problem;

/// The largest body of an internal HTTP response that is read back as JSON, to convert it into EMQX's format.
const MAX_JSON_RESPONSE_READ_BYTES: usize = 1 << 20;

/// Builds an EMQX error response. Handlers use it directly if the error code does not follow from the status.
pub(super) fn emqx_error_response(status: StatusCode, code: &str, message: &str) -> Response {
    (status, Json(json!({ "code": code, "message": message }))).into_response()
}

/// Reads a response's body as JSON. Returns `Null` if that fails.
pub(super) async fn read_response_json_or_null(response: Response) -> Value {
    let body = to_bytes(response.into_body(), MAX_JSON_RESPONSE_READ_BYTES).await.unwrap_or_default();
    serde_json::from_slice(&body).unwrap_or_default()
}

/// Middleware that converts problem responses under `/api/v5` into EMQX's format, whether they come from a handler, an
/// extractor or the role check.
pub async fn convert_problems_to_emqx_errors(request: Request, next: Next) -> Response {
    let is_emqx_request = is_emqx_path(request.uri().path());
    let authorization = request.headers().get(header::AUTHORIZATION);
    let has_token = authorization.is_some_and(|value| value.as_bytes().starts_with(b"Bearer "));
    let response = next.run(request).await;
    if !is_emqx_request
        || response.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != problem::PROBLEM_CONTENT_TYPE)
    {
        return response;
    }
    let status = response.status();
    let problem = read_response_json_or_null(response).await;
    let detail = problem["detail"].as_str().unwrap_or_default();
    match status {
        StatusCode::UNAUTHORIZED if has_token => {
            emqx_error_response(status, "BAD_TOKEN", "the token is wrong or has expired")
        }
        StatusCode::UNAUTHORIZED => {
            let hint = "send a name and a secret from http.api_keys_file with HTTP Basic authentication";
            let mut response = emqx_error_response(status, "BAD_API_KEY_OR_SECRET", hint);
            // Some clients only send their key after a challenge.
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"rollcall\""));
            response
        }
        StatusCode::FORBIDDEN => emqx_error_response(status, "UNAUTHORIZED_ROLE", detail),
        StatusCode::NOT_FOUND if problem["type"] == "urn:rollcall:problem:unknown-route" => emqx_error_response(
            status,
            "NOT_FOUND",
            "Rollcall does not have this part of EMQX's API: see docs/reference/compatibility.md",
        ),
        StatusCode::NOT_FOUND => emqx_error_response(status, "NOT_FOUND", detail),
        StatusCode::UNPROCESSABLE_ENTITY => emqx_error_response(StatusCode::BAD_REQUEST, "BAD_REQUEST", detail),
        // Scripts treat 409 as "already exists" and continue, so a conflict is reported as 503.
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::CONFLICT => {
            emqx_error_response(StatusCode::SERVICE_UNAVAILABLE, "SERVICE_UNAVAILABLE", detail)
        }
        _ if status.is_server_error() => emqx_error_response(status, "INTERNAL_ERROR", detail),
        _ => emqx_error_response(status, "BAD_REQUEST", detail),
    }
}
