//! Connections that the broker opens to other servers: [`dial`] for TCP and TLS, [`web`] for HTTP requests.

pub mod dial;
pub mod web;
