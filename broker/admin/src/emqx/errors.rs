//! Errors as EMQX answers them: `{"code", "message"}`.

use axum::{
    Json,
    body::to_bytes,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};

use crate::auth::role::is_emqx;
use crate::problem;

/// Bytes of an answer that is translated.
const LARGEST: usize = 1 << 20;

/// For errors whose code does not follow from their status.
pub(super) fn failure(status: StatusCode, code: &str, message: &str) -> Response {
    (status, Json(json!({ "code": code, "message": message }))).into_response()
}

/// Null if it has no JSON.
pub(super) async fn body_of(answer: Response) -> Value {
    let body = to_bytes(answer.into_body(), LARGEST).await.unwrap_or_default();
    serde_json::from_slice(&body).unwrap_or_default()
}

/// Translates the problems that handlers, extractors and the check of roles answer below `/api/v5`.
pub async fn translate(request: Request, next: Next) -> Response {
    let is_concerned = is_emqx(request.uri().path());
    let authorization = request.headers().get(header::AUTHORIZATION);
    let has_token = authorization.is_some_and(|shown| shown.as_bytes().starts_with(b"Bearer "));
    let answer = next.run(request).await;
    if !is_concerned || answer.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != problem::CONTENT_TYPE) {
        return answer;
    }
    let status = answer.status();
    let problem = body_of(answer).await;
    let detail = problem["detail"].as_str().unwrap_or_default();
    match status {
        StatusCode::UNAUTHORIZED if has_token => failure(status, "BAD_TOKEN", "the token is wrong or has expired"),
        StatusCode::UNAUTHORIZED => {
            let hint = "send a name and a secret from http.api_keys_file with HTTP Basic authentication";
            let mut answer = failure(status, "BAD_API_KEY_OR_SECRET", hint);
            // Some clients only send their key when they are asked for it.
            answer.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"rollcall\""));
            answer
        }
        StatusCode::FORBIDDEN => failure(status, "UNAUTHORIZED_ROLE", detail),
        StatusCode::NOT_FOUND if problem["type"] == "urn:rollcall:problem:unknown-route" => {
            failure(status, "NOT_FOUND", "Rollcall does not have this part of EMQX's API: see docs/compatibility.md")
        }
        StatusCode::NOT_FOUND => failure(status, "NOT_FOUND", detail),
        StatusCode::UNPROCESSABLE_ENTITY => failure(StatusCode::BAD_REQUEST, "BAD_REQUEST", detail),
        // Scripts take 409 for "it is there already", and go on.
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::CONFLICT => {
            failure(StatusCode::SERVICE_UNAVAILABLE, "SERVICE_UNAVAILABLE", detail)
        }
        _ if status.is_server_error() => failure(status, "INTERNAL_ERROR", detail),
        _ => failure(status, "BAD_REQUEST", detail),
    }
}
