//! The OpenAPI document.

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
    problem::{CONTENT_TYPE, Problem},
    routes::RouteRoles,
};

/// The finished document, as text.
#[derive(Clone)]
pub(super) struct Document(pub Arc<str>);

/// Schemas that belong to no single route.
#[derive(OpenApi)]
#[openapi(components(schemas(Problem)))]
struct Shared;

pub(super) fn base() -> utoipa::openapi::OpenApi {
    let info = Info::builder()
        .title("Rollcall")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some("The HTTP interface of the MQTT broker Rollcall: its cluster, clients, events, and who may do what. Errors are RFC 9457 problem JSON."))
        .build();
    let mut components = Shared::openapi().components.unwrap_or_else(Components::new);
    components.add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    OpenApiBuilder::new().info(info).components(Some(components)).build()
}

/// Adds the token, and the answers 401 and 403, to every route that needs a token.
pub(super) fn complete(document: &mut utoipa::openapi::OpenApi, roles: &RouteRoles) {
    for (path, item) in &mut document.paths.paths {
        for (method, operation) in operations(item) {
            let Some(needed) = roles.required(&method, Some(path)) else { continue };
            operation.security = Some(vec![SecurityRequirement::new("token", Vec::<String>::new())]);
            let mut refuse = |status: &str, why: &str| {
                let refusal = RefOr::T(problem_response(why));
                operation.responses.responses.entry(status.to_owned()).or_insert(refusal);
            };
            refuse("401", "The token is missing or wrong");
            if needed > Role::Metrics {
                refuse("403", &format!("This needs the role {needed}; the token is for a lesser one"));
            }
        }
    }
}

/// The operations of one path, with their methods.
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
    ResponseBuilder::new().description(description).content(CONTENT_TYPE, content).build()
}

/// Returns this document.
#[utoipa::path(
    get, path = "/api/v1/openapi.json", tag = "health",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object, content_type = "application/json"))
)]
pub(super) async fn document(Extension(Document(text)): Extension<Document>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], text.to_string())
}
