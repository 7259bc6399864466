//! Serves the web UI and the runbooks that alerts link to.
//!
//! Both are compiled into the binary: the UI from `broker/page/`, the runbooks from `docs/`.

use axum::http::Method;
use axum::{
    http::header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
    },
    response::IntoResponse,
    routing::get,
};

use crate::ApiRoutes;
use crate::http::StaticFile;

const HTML_CONTENT_TYPE: &str = "text/html; charset=utf-8";

/// The Content Security Policy: nothing is loaded from other sites, and no site may frame the UI. `data:` images are
/// allowed because messages may contain images.
const WEB_UI_CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Adds a public route for each static file. The files contain no secrets, and the UI authenticates its own API
/// requests.
pub(super) fn add_routes(routes: ApiRoutes, files: &'static [StaticFile]) -> ApiRoutes {
    files.iter().fold(routes, |routes, file| {
        routes.add_undocumented_route(
            None,
            Method::GET,
            file.path,
            get(async move || response_with_security_headers(file.content_type, file.text)),
        )
    })
}

/// Wraps `body` in a minimal HTML page, for browsers that arrive from another site such as the OIDC provider.
pub(super) fn wrap_in_html_page(body: &str) -> impl IntoResponse {
    let head = r#"<!doctype html><html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
        <title>Rollcall</title><link rel="stylesheet" href="/page.css"></head>"#;
    response_with_security_headers(HTML_CONTENT_TYPE, format!("{head}<body>{body}</body></html>"))
}

fn response_with_security_headers(content_type: &'static str, text: impl IntoResponse) -> impl IntoResponse {
    let headers = [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, WEB_UI_CSP),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "no-referrer"),
        // The files change when the binary is upgraded.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text)
}
