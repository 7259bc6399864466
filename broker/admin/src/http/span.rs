//! Runs each HTTP request in a `tracing` span, so that every line it logs names the method and the route.

use axum::Router;
use axum::extract::{MatchedPath, Request};
use axum::middleware::{self, Next};
use axum::response::Response;
use tracing::Instrument as _;

/// The methods of RFC 9110 and RFC 5789. A client can send any other token, of any length.
const STANDARD_METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE"];

/// Wraps all routes and layers of `router` in an `http_request` span with the fields `method` and `route`.
///
/// `route` is the declared pattern, such as `/api/v1/users/{name}`, and is absent if no route matches. The actual path
/// and the query are left out, because they may contain secrets.
pub fn with_request_span(router: Router) -> Router {
    router.layer(middleware::from_fn(run_in_span))
}

async fn run_in_span(request: Request, next: Next) -> Response {
    let method = STANDARD_METHODS.into_iter().find(|method| request.method().as_str() == *method).unwrap_or("other");
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let span = tracing::info_span!("http_request", method, route);
    next.run(request).instrument(span).await
}
