//! Connections that the broker opens to other servers: [`dial`] for TCP and TLS, [`web`] for HTTP requests.

pub mod dial;
mod url;
pub mod web;

pub use url::SecretUrl;
