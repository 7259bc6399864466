//! A set of routes, each with the role that it needs. There is no way to add a route without stating that.

use std::collections::BTreeMap;

use axum::Router;
use axum::http::Method;
use axum::routing::MethodRouter;
use utoipa::openapi::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::auth::role::Role;
use crate::{AdminState, openapi};

/// Routes of the API. Those that another crate adds get the same access control, audit log and documentation as all others.
#[derive(Clone, Default)]
pub struct ApiRoutes {
    router: OpenApiRouter<AdminState>,
    roles: RouteRoles,
}

/// For each route, by its path as it was declared: its methods, and the role that each needs. `None` if it is public.
#[derive(Clone, Default)]
pub(crate) struct RouteRoles(BTreeMap<String, Vec<(Method, Option<Role>)>>);

impl ApiRoutes {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds what `utoipa_axum::routes!` returns, for callers with at least this role.
    pub fn route(self, role: Role, routes: UtoipaMethodRouter<AdminState>) -> Self {
        self.add_documented(Some(role), routes)
    }

    /// The same for routes that need no credentials.
    pub(crate) fn public_route(self, routes: UtoipaMethodRouter<AdminState>) -> Self {
        self.add_documented(None, routes)
    }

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

    /// Gives the handlers of all routes added so far a value to extract with [`axum::Extension`].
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

    pub(crate) fn into_parts(self) -> (Router<AdminState>, OpenApi, RouteRoles) {
        let (router, mut document) = OpenApiRouter::with_openapi(openapi::base_document()).merge(self.router).split_for_parts();
        openapi::add_security(&mut document, &self.roles);
        (router, document, self.roles)
    }
}

impl RouteRoles {
    /// The role that a request needs; `None` if everybody may send it. `route` is the declared path that it has matched.
    pub(crate) fn required_role(&self, method: &Method, route: Option<&str>) -> Option<Role> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let mut methods = route.and_then(|route| self.0.get(route)).into_iter().flatten();
        match methods.find(|(known, _)| known == method) {
            Some((_, role)) => *role,
            // There is no handler. The role only decides who is told 404 or 405.
            None if method == Method::GET => Some(Role::Viewer),
            None => Some(Role::Admin),
        }
    }

    pub(crate) fn into_paths(self) -> Vec<String> {
        self.0.into_keys().collect()
    }
}
