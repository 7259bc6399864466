//! Wrappers around axum's extractors that reject invalid requests with a [`Problem`].

use axum::{
    Json,
    extract::{FromRequest, FromRequestParts, Path, Query, Request, rejection::JsonRejection},
    http::{StatusCode, request::Parts},
};
use rollcall_util::blocking::spawn_blocking;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use super::problem::Problem;

/// A larger body is parsed on a blocking thread, because that can take longer than a heartbeat may wait.
const MAX_INLINE_PARSE_BYTES: usize = 64 << 10;

/// An axum extractor for the percent-decoded path parameters, which rejects invalid ones with a 400 [`Problem`].
pub struct ApiPath<T>(pub T);

/// An axum extractor for the query parameters, which rejects invalid ones with a 400 [`Problem`].
pub struct ApiQuery<T>(pub T);

/// An axum extractor for a body that is a JSON object, which rejects any other body with a [`Problem`].
pub struct ApiJson<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for ApiPath<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(value)| Self(value)).map_err(|cause| Problem::bad_request(cause.body_text()))
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for ApiQuery<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let query = Query::from_request_parts(parts, state).await;
        query.map(|Query(value)| Self(value)).map_err(|cause| Problem::bad_request(cause.body_text()))
    }
}

impl<S: Send + Sync, T: DeserializeOwned + Send + 'static> FromRequest<S> for ApiJson<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let body: Result<Json<Box<RawValue>>, JsonRejection> = Json::from_request(request, state).await;
        parse_naming_field(require_object(body)?).await.map(Self)
    }
}

/// Refuses any other JSON, because serde would also accept an array of the field values.
fn require_object(body: Result<Json<Box<RawValue>>, JsonRejection>) -> Result<Box<RawValue>, Problem> {
    let reject = |status, cause: &str| Problem::unprocessable(status, format!("{cause}; send a JSON object"));
    let Json(json) = body.map_err(|cause| reject(cause.status(), &cause.body_text()))?;
    if !json.get().starts_with('{') {
        return Err(reject(StatusCode::UNPROCESSABLE_ENTITY, "the body is another JSON value"));
    }
    Ok(json)
}

/// Parses JSON straight into its type. An error starts with the path of the field, such as `topics[2]: `.
pub(crate) async fn parse_naming_field<T: DeserializeOwned + Send + 'static>(
    json: Box<RawValue>,
) -> Result<T, Problem> {
    let is_small = json.get().len() <= MAX_INLINE_PARSE_BYTES;
    let parse = move || {
        serde_path_to_error::deserialize(&mut serde_json::Deserializer::from_str(json.get())).map_err(to_problem)
    };
    if is_small { parse() } else { spawn_blocking(parse).await.map_err(Problem::internal)? }
}

fn to_problem(error: serde_path_to_error::Error<serde_json::Error>) -> Problem {
    // The path says more than the position, which means nothing to the user of a command.
    let position = format!(" at line {} column {}", error.inner().line(), error.inner().column());
    Problem::invalid_json(error.to_string().trim_end_matches(&position))
}

/// Converts a JSON value. An error starts with the path of the field, such as `topics[2]: `.
pub fn deserialize_naming_field<T: DeserializeOwned>(
    value: Value,
) -> Result<T, serde_path_to_error::Error<serde_json::Error>> {
    serde_path_to_error::deserialize(value)
}
