//! A router builder that makes every route declare the role that it requires.

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::http::Method;
use axum::routing::MethodRouter;
use utoipa::openapi::{OpenApi, RefOr, Schema};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::auth::role::Role;
use crate::{AdminState, openapi};

/// A set of API routes. Routes that another crate adds get the same access control, auditing and documentation as all
/// others.
#[derive(Clone, Default)]
pub struct ApiRoutes {
    router: OpenApiRouter<AdminState>,
    roles: RequiredRolesByRoute,
    /// The schemas that the routes use, each with its name. A name is repeated for each use.
    schemas: Vec<(String, RefOr<Schema>)>,
}

/// For each route of the admin API, the role that each of its HTTP methods requires. The role is `None` for a public
/// route.
#[derive(Clone, Default)]
pub struct RequiredRolesByRoute(BTreeMap<String, Vec<(Method, Option<Role>)>>);

impl ApiRoutes {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds documented routes from `utoipa_axum::routes!`, which only callers with at least `role` may use.
    pub fn route(self, role: Role, routes: UtoipaMethodRouter<AdminState>) -> Self {
        self.add_documented_route(Some(role), routes)
    }

    /// Adds documented routes from `utoipa_axum::routes!` that need no credentials.
    pub(crate) fn add_public_route(self, routes: UtoipaMethodRouter<AdminState>) -> Self {
        self.add_documented_route(None, routes)
    }

    /// Adds documented routes, and records the role that each of their methods requires. `None` means public.
    fn add_documented_route(mut self, role: Option<Role>, mut routes: UtoipaMethodRouter<AdminState>) -> Self {
        for (path, item) in &mut routes.1.paths {
            let methods = openapi::operations_with_methods(item).map(|(method, _)| (method, role));
            self.roles.0.entry(path.clone()).or_default().extend(methods);
        }
        self.schemas.append(&mut routes.0);
        self.router = self.router.routes(routes);
        self
    }

    /// Adds a route that is not in the OpenAPI document. `handler` must serve only `method`.
    pub(crate) fn add_undocumented_route(
        mut self,
        role: Option<Role>,
        method: Method,
        path: &str,
        handler: MethodRouter<AdminState>,
    ) -> Self {
        self.roles.0.entry(path.to_owned()).or_default().push((method, role));
        self.router = self.router.route(path, handler);
        self
    }

    /// Makes `value` available through [`axum::Extension`] to all routes that were added so far.
    pub fn with_extension<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        self.router = self.router.layer(axum::Extension(value));
        self
    }

    pub(crate) fn merge(mut self, other: ApiRoutes) -> Self {
        for (path, methods) in other.roles.0 {
            self.roles.0.entry(path).or_default().extend(methods);
        }
        self.schemas.extend(other.schemas);
        self.router = self.router.merge(other.router);
        self
    }

    /// Returns the names that different schemas share among these routes and the built-in ones. The OpenAPI document
    /// would silently keep only one schema for each.
    pub fn schema_name_collisions(self) -> BTreeSet<String> {
        let schemas = crate::openapi_documented_routes(self).schemas;
        let kept: BTreeMap<_, _> = schemas.iter().map(|(name, schema)| (name, schema)).collect();
        schemas.iter().filter(|(name, schema)| kept[name] != schema).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the router and the required roles.
    pub(crate) fn into_parts(self) -> (Router<AdminState>, RequiredRolesByRoute) {
        (self.router.into(), self.roles)
    }

    /// Returns the finished OpenAPI document.
    pub(crate) fn into_document(self) -> OpenApi {
        let mut document =
            OpenApiRouter::with_openapi(openapi::document_without_routes()).merge(self.router).into_openapi();
        document.components.get_or_insert_default().schemas.extend(self.schemas);
        openapi::add_token_requirement_and_auth_errors(&mut document, &self.roles);
        openapi::add_implied_errors(&mut document);
        // Last, so that the errors that were just added get a body too.
        openapi::add_problem_schema_to_error_responses(&mut document);
        document
    }
}

impl RequiredRolesByRoute {
    /// Returns the role that a request requires, or `None` if it is public. `route` is the declared path that it
    /// matched.
    pub fn required_role(&self, method: &Method, route: Option<&str>) -> Option<Role> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let mut methods = route.and_then(|route| self.0.get(route)).into_iter().flatten();
        match methods.find(|(declared, _)| declared == method) {
            Some((_, role)) => *role,
            // There is no handler, so the role only decides who gets 404 or 405 instead of 401 or 403.
            None if method == Method::GET => Some(Role::Viewer),
            None => Some(Role::Admin),
        }
    }

    /// Returns the paths, with parameters as `{name}`.
    pub fn into_paths(self) -> Vec<String> {
        self.0.into_keys().collect()
    }
}
