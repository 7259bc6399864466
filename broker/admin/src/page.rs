//! The live page, and the runbooks that alerts link to. They are built together with the program, and are part of it: the page from
//! `broker/page/`, the runbooks from `docs/`.

use axum::{
    Router,
    http::header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
    },
    response::IntoResponse,
    routing::get,
};

struct File {
    path: &'static str,
    kind: &'static str,
    text: &'static str,
}

macro_rules! built {
    ($name:literal) => {
        include_str!(concat!(env!("OUT_DIR"), "/", $name))
    };
}

const HTML: &str = "text/html; charset=utf-8";

const PAGE: [File; 4] = [
    File { path: "/", kind: HTML, text: built!("page/index.html") },
    File { path: "/page.js", kind: "text/javascript; charset=utf-8", text: built!("page/page.js") },
    File { path: "/page.css", kind: "text/css; charset=utf-8", text: built!("page/page.css") },
    File { path: "/icon.svg", kind: "image/svg+xml", text: built!("page/icon.svg") },
];

/// `/docs/runbooks`, and the documents that it leads to.
const MANUAL: &[File] = include!(concat!(env!("OUT_DIR"), "/manual/manual.rs"));

fn files() -> impl Iterator<Item = &'static File> {
    PAGE.iter().chain(MANUAL)
}

/// The page loads nothing from other sites, and no other site can show it in a frame. Images may be in messages, too.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// These paths need no token: the files contain nothing secret, and the page asks for its data with a token.
pub(super) fn is_part(path: &str) -> bool {
    files().any(|file| file.path == path)
}

pub(super) fn add<S: Clone + Send + Sync + 'static>(router: Router<S>) -> Router<S> {
    files().fold(router, |router, file| router.route(file.path, get(async move || answer(file))))
}

fn answer(file: &'static File) -> impl IntoResponse {
    protected(file.kind, file.text)
}

/// A page with what `body` says, for browsers that have come here from another site.
pub(super) fn html(body: &str) -> impl IntoResponse {
    let head = r#"<!doctype html><html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
        <title>Rollcall</title><link rel="stylesheet" href="/page.css"></head>"#;
    protected(HTML, format!("{head}<body>{body}</body></html>"))
}

fn protected(kind: &'static str, text: impl IntoResponse) -> impl IntoResponse {
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "no-referrer"),
        // Another version of the program may have another page.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text)
}
