//! The HTTP server that the admin API and the clouds' HTTP endpoints share.

mod body;
mod idle;
pub mod server;
mod span;

pub use span::with_request_span;

/// A file that is compiled into the program, and served without authentication.
#[derive(Clone, Copy, Debug)]
pub struct StaticFile {
    /// The path of its URL.
    pub path: &'static str,
    pub content_type: &'static str,
    pub text: &'static str,
}
