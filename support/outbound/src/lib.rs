//! Connections that the broker opens to other servers: [`dial`] for TCP and TLS, [`web`] for HTTP requests, and [`aws`] for
//! the credentials that Amazon's services need. [`trust`] selects the CAs. `docs/reference/networking.md` states the
//! policy.

pub mod aws;
pub mod dial;
mod https;
#[cfg(feature = "postgres")]
pub mod postgres;
mod resolver;
mod reuse;
mod tcp;
pub mod trust;
mod url;
pub mod web;

pub use url::SecretUrl;
