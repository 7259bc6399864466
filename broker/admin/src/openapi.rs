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
        Components, ContentBuilder, Info, OpenApiBuilder, PathItem, Ref, RefOr, Response,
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
        .description(Some("The admin API of the Rollcall MQTT broker: cluster, clients, events and access control. Errors are RFC 9457 problem details."))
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
                let response = RefOr::T(Response::new(description));
                operation.responses.responses.entry(status.to_owned()).or_insert(response);
            };
            add_response("401", "The token is missing or invalid");
            if required_role > Role::Metrics {
                add_response("403", &format!("This requires the role {required_role}"));
            }
        }
    }
}

/// Gives every 4xx and 5xx response the [`Problem`] body, so that routes only declare a status and a description.
pub(super) fn add_error_bodies(document: &mut utoipa::openapi::OpenApi) {
    let problem = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    for (_, operation) in document.paths.paths.values_mut().flat_map(operations) {
        for (status, response) in &mut operation.responses.responses {
            if let RefOr::T(response) = response
                && status.starts_with(['4', '5'])
            {
                response.content.insert(PROBLEM_CONTENT_TYPE.to_owned(), problem.clone());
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

/// Returns this OpenAPI document.
#[utoipa::path(
    get, operation_id = "document", path = "/api/v1/openapi.json", tag = "health",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object, content_type = "application/json"))
)]
pub(super) async fn get_openapi_document(Extension(OpenApiJson(text)): Extension<OpenApiJson>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], text.to_string())
}
