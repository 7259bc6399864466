//! Tests of the OpenAPI document with the routes of all crates.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use rollcall_admin::AdminState;
use rollcall_alibaba::AlibabaPlugin;
use rollcall_config::{ConfigSources, EffectiveConfig};
use serde_json::Value;
use tower::ServiceExt as _;

async fn openapi_document() -> Value {
    let config = EffectiveConfig::load(&ConfigSources::default()).unwrap().config;
    let state = AdminState::new(&config, rollcall_telemetry::init_metrics().unwrap(), &[]).unwrap();
    let request = Request::get("/api/v1/openapi.json").body(Body::empty()).unwrap();
    let response = rollcall_admin::router(state, AlibabaPlugin::default().api_routes()).oneshot(request).await.unwrap();
    serde_json::from_slice(&to_bytes(response.into_body(), usize::MAX).await.unwrap()).unwrap()
}

/// The routes and methods that API clients rely on.
const STABLE_ROUTES: [(&str, &[&str]); 10] = [
    ("/healthz", &["get"]),
    ("/readyz", &["get"]),
    ("/metrics", &["get"]),
    ("/api/v1/openapi.json", &["get"]),
    ("/api/v1/cluster", &["get"]),
    ("/api/v1/nodes", &["get"]),
    ("/api/v1/limits", &["get", "put"]),
    ("/api/v1/sessions", &["get"]),
    ("/api/v1/sessions/{clientid}", &["delete", "get"]),
    ("/api/v1/events", &["get"]),
];

#[tokio::test]
async fn openapi_document_describes_every_route_and_its_errors() {
    let document = openapi_document().await;
    for (path, methods) in STABLE_ROUTES {
        for method in methods {
            assert!(document["paths"][path][method].is_object(), "{method} {path}: {document}");
        }
    }
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            assert!(operation["summary"].is_string(), "{method} {path} has no summary");
            for (status, response) in operation["responses"].as_object().unwrap() {
                let problem = &response["content"]["application/problem+json"];
                assert!(status.starts_with('2') || problem.is_object(), "{method} {path} {status}: {response}");
            }
            let guarded = operation["responses"]["401"].is_object();
            let open = ["/healthz", "/readyz", "/api/v1/sinks/{name}/validate"];
            let is_open = open.contains(&path.as_str()) || path == "/api/v1/signin" && method != "post";
            assert_eq!(guarded, !is_open, "{method} {path}");
        }
    }
}

/// Checks that two state types from different crates both appear in the document. Schemas with the same name would
/// overwrite each other.
#[tokio::test]
async fn cluster_state_and_upgrade_state_have_separate_schemas() {
    let schemas = &openapi_document().await["components"]["schemas"];
    assert_eq!(schemas["ConditionState"]["enum"][0], "serving");
    assert_eq!(schemas["State"]["enum"][0], "told");
}
