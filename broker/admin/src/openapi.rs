//! Builds and serves the OpenAPI document.

use std::sync::Arc;

use axum::{
    Extension,
    http::{Method, header},
    response::IntoResponse,
};
use utoipa::{
    OpenApi,
    openapi::{
        Components, ContentBuilder, Info, OpenApiBuilder, PathItem, Ref, RefOr, Response, ResponseBuilder,
        path::Operation,
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};

use super::{
    auth::role::Role,
    problem::{PROBLEM_CONTENT_TYPE, Problem},
    routes::RouteRoles,
};

/// The finished OpenAPI document, serialized once when the router is built.
#[derive(Clone)]
pub(super) struct OpenApiJson(pub Arc<str>);

/// Schemas that belong to no single route.
#[derive(OpenApi)]
#[openapi(components(schemas(Problem)))]
struct CommonSchemas;

/// Returns the document without routes: its title, security scheme and common schemas.
pub(super) fn base_document() -> utoipa::openapi::OpenApi {
    let info = Info::builder()
        .title("Rollcall")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some("The HTTP interface of the MQTT broker Rollcall: its cluster, clients, events, and who may do what. Errors are RFC 9457 problem JSON."))
        .build();
    let mut components = CommonSchemas::openapi().components.unwrap_or_else(Components::new);
    components.add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    OpenApiBuilder::new().info(info).components(Some(components)).build()
}

/// Adds the security requirement and the 401 and 403 responses to every operation that requires a role.
pub(super) fn add_security(document: &mut utoipa::openapi::OpenApi, roles: &RouteRoles) {
    for (path, item) in &mut document.paths.paths {
        for (method, operation) in operations(item) {
            let Some(required_role) = roles.required_role(&method, Some(path)) else { continue };
            operation.security = Some(vec![SecurityRequirement::new("token", Vec::<String>::new())]);
            let mut add_response = |status: &str, description: &str| {
                let refusal = RefOr::T(problem_response(description));
                operation.responses.responses.entry(status.to_owned()).or_insert(refusal);
            };
            add_response("401", "The token is missing or wrong");
            if required_role > Role::Metrics {
                add_response("403", &format!("This needs the role {required_role}; the token is for a lesser one"));
            }
        }
    }
}

/// Iterates over the operations of one path, with their methods.
pub(super) fn operations(item: &mut PathItem) -> impl Iterator<Item = (Method, &mut Operation)> {
    let all = [
        (Method::GET, &mut item.get),
        (Method::PUT, &mut item.put),
        (Method::POST, &mut item.post),
        (Method::DELETE, &mut item.delete),
        (Method::PATCH, &mut item.patch),
    ];
    all.into_iter().filter_map(|(method, operation)| Some((method, operation.as_mut()?)))
}

fn problem_response(description: &str) -> Response {
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    ResponseBuilder::new().description(description).content(PROBLEM_CONTENT_TYPE, content).build()
}

/// Returns this OpenAPI document.
#[utoipa::path(
    get, operation_id = "document", path = "/api/v1/openapi.json", tag = "health",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object, content_type = "application/json"))
)]
pub(super) async fn get_openapi_document(Extension(OpenApiJson(text)): Extension<OpenApiJson>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], text.to_string())
}
