//! Checks responses of the admin API against its OpenAPI document.
//!
//! [`ApiClient`](crate::http::ApiClient) does this for every response, so each test also tests the document.

mod schema;

use reqwest::{Method, StatusCode};
use serde_json::Value;

pub use schema::SchemaViolation;

/// The routes below `/api/v1` that only browsers use, and that the document leaves out.
const UNDOCUMENTED_PATHS: [&str; 2] = ["/api/v1/signin/start", "/api/v1/signin/callback"];

/// How a response contradicts the document.
#[derive(Debug, thiserror::Error)]
pub enum Contradiction {
    #[error("the operation is not documented")]
    Operation,
    #[error("the status is not documented")]
    Status,
    #[error("the content type {0:?} is not documented")]
    ContentType(Option<String>),
    #[error("the body is not JSON: {0}")]
    InvalidJson(#[from] serde_json::Error),
    #[error(transparent)]
    Schema(#[from] SchemaViolation),
}

/// A response of the admin API, with the request that it answers.
pub struct ObservedResponse<'a> {
    pub method: &'a Method,
    pub path: &'a str,
    pub status: StatusCode,
    /// The content type, without parameters.
    pub media_type: Option<&'a str>,
    /// The body, if it is JSON. Other bodies may be endless streams.
    pub json_body: Option<&'a [u8]>,
}

/// The OpenAPI document of the admin API.
#[derive(Debug)]
pub struct OpenApiDocument(pub Value);

impl OpenApiDocument {
    /// Checks the status, the content type and the body of a response.
    ///
    /// # Errors
    /// Returns the first contradiction.
    pub fn check_response(&self, response: &ObservedResponse<'_>) -> Result<(), Contradiction> {
        let Some(operation) = self.find_operation(response.method, response.path) else {
            let must_be_documented = response.status.is_success()
                && response.method != Method::HEAD
                && response.path.starts_with("/api/v1/")
                && !UNDOCUMENTED_PATHS.contains(&response.path);
            return if must_be_documented { Err(Contradiction::Operation) } else { Ok(()) };
        };
        let documented = operation["responses"].get(response.status.as_str()).ok_or(Contradiction::Status)?;
        if response.media_type.is_none() && documented.get("content").is_none() {
            return Ok(());
        }
        let content = response.media_type.and_then(|media_type| documented["content"].get(media_type));
        let content = content.ok_or_else(|| Contradiction::ContentType(response.media_type.map(str::to_owned)))?;
        if let Some(body) = response.json_body {
            self.check_value(&content["schema"], &serde_json::from_slice(body)?)?;
        }
        Ok(())
    }

    /// Checks a value against a schema, whose references are resolved in this document.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check_value(&self, schema: &Value, value: &Value) -> Result<(), SchemaViolation> {
        schema::validate(&self.0, schema, value)
    }

    /// Returns the operation of a request. As in the router, a literal segment takes precedence over a parameter.
    fn find_operation(&self, method: &Method, path: &str) -> Option<&Value> {
        let matching = self.0["paths"].as_object()?.iter().filter(|(template, _)| matches_template(template, path));
        let (_, item) = matching.min_by_key(|(template, _)| template.matches('{').count())?;
        item.get(method.as_str().to_lowercase())
    }
}

fn matches_template(template: &str, path: &str) -> bool {
    let matches_segment =
        |(expected, actual): (&str, &str)| expected == actual || (expected.starts_with('{') && !actual.is_empty());
    template.split('/').count() == path.split('/').count()
        && template.split('/').zip(path.split('/')).all(matches_segment)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn undocumented_operation_status_content_type_and_body_are_contradictions() {
        let ok = json!({ "content": { "application/json": { "schema": { "type": "integer" } } } });
        let document = OpenApiDocument(json!({ "paths": {
            "/api/v1/{name}": { "get": { "responses": { "200": ok } } },
            "/api/v1/literal": { "get": { "responses": { "204": {} } } },
        } }));
        let check = |path, status, media_type, body: &'static str| {
            let status = StatusCode::from_u16(status).unwrap();
            let json_body = Some(body.as_bytes());
            document.check_response(&ObservedResponse { method: &Method::GET, path, status, media_type, json_body })
        };
        let json = Some("application/json");
        assert!(check("/api/v1/a", 200, json, "1").is_ok());
        assert!(check("/api/v1/literal", 204, None, "").is_ok());
        assert!(matches!(check("/api/v1/a/b", 200, json, "1"), Err(Contradiction::Operation)));
        assert!(matches!(check("/api/v1/literal", 200, json, "1"), Err(Contradiction::Status)));
        assert!(matches!(check("/api/v1/a", 200, Some("text/csv"), "1"), Err(Contradiction::ContentType(_))));
        assert!(matches!(check("/api/v1/a", 200, None, ""), Err(Contradiction::ContentType(None))));
        assert!(matches!(check("/api/v1/a", 200, json, "true"), Err(Contradiction::Schema(_))));
    }
}
