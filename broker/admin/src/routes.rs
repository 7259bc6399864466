//! A router builder that makes every route declare the role that it requires.

use std::collections::BTreeMap;

use axum::Router;
use axum::http::Method;
use axum::routing::MethodRouter;
use utoipa::openapi::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::auth::role::Role;
use crate::{AdminState, openapi};

/// A set of API routes. Routes that another crate adds get the same access control, auditing and documentation as all
/// others.
#[derive(Clone, Default)]
pub struct ApiRoutes {
    router: OpenApiRouter<AdminState>,
    roles: RouteRoles,
}

/// The methods of each declared path, and the role that each requires. The role is `None` for a public route.
#[derive(Clone, Default)]
pub(crate) struct RouteRoles(BTreeMap<String, Vec<(Method, Option<Role>)>>);

impl ApiRoutes {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the result of `utoipa_axum::routes!`, for callers with at least `role`.
    pub fn route(self, role: Role, routes: UtoipaMethodRouter<AdminState>) -> Self {
        self.add_documented(Some(role), routes)
    }

    /// Like [`Self::route`], for routes that need no credentials.
    pub(crate) fn public_route(self, routes: UtoipaMethodRouter<AdminState>) -> Self {
        self.add_documented(None, routes)
    }

    /// Adds documented routes, and records the role that each of their methods requires. `None` means public.
    fn add_documented(mut self, role: Option<Role>, mut routes: UtoipaMethodRouter<AdminState>) -> Self {
        for (path, item) in &mut routes.1.paths {
            let methods = openapi::operations(item).map(|(method, _)| (method, role));
            self.roles.0.entry(path.clone()).or_default().extend(methods);
        }
        self.router = self.router.routes(routes);
        self
    }

    /// Adds a route that is not in the OpenAPI document. `handler` must serve only `method`.
    pub(crate) fn undocumented_route(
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
        self.router = self.router.merge(other.router);
        self
    }

    /// Returns the router, the finished OpenAPI document and the required roles.
    pub(crate) fn into_parts(self) -> (Router<AdminState>, OpenApi, RouteRoles) {
        let (router, mut document) =
            OpenApiRouter::with_openapi(openapi::base_document()).merge(self.router).split_for_parts();
        openapi::add_security(&mut document, &self.roles);
        // After the security, so that 401 and 403 get a body too.
        openapi::add_error_bodies(&mut document);
        (router, document, self.roles)
    }
}

impl RouteRoles {
    /// Returns the role that a request requires, or `None` if it is public. `route` is the declared path that it
    /// matched.
    pub(crate) fn required_role(&self, method: &Method, route: Option<&str>) -> Option<Role> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let mut methods = route.and_then(|route| self.0.get(route)).into_iter().flatten();
        match methods.find(|(declared, _)| declared == method) {
            Some((_, role)) => *role,
            // There is no handler, so the role only decides who gets 404 or 405 instead of 401 or 403.
            None if method == Method::GET => Some(Role::Viewer),
            None => Some(Role::Admin),
        }
    }

    pub(crate) fn into_paths(self) -> Vec<String> {
        self.0.into_keys().collect()
    }
}
