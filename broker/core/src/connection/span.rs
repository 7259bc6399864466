//! The `tracing` span of a connection, which attributes everything that its task logs to the client.
//!
//! The span has the level `debug`, so with the default log filter it is never created, stored or entered. A log line
//! at `info` or above must therefore have `client_id` in its own fields.

use std::net::SocketAddr;

use tracing::field::{Empty, display};
use tracing::{Instrument as _, Level, Span};

/// Spawns the task of a connection on the listener with this name, in its own span if that is enabled.
pub(crate) fn spawn_in_span(listener: &str, task: impl Future<Output = ()> + Send + 'static) {
    let span = tracing::debug_span!("connection", listener, peername = Empty, client_id = Empty);
    // Even a disabled span would enlarge the task of every idle connection, and be checked on every poll.
    if span.is_disabled() {
        tokio::spawn(task);
    } else {
        tokio::spawn(task.instrument(span));
    }
}

/// Adds the client's address to the current connection's span. Call it after the PROXY header has been read.
pub(crate) fn record_peername(peername: SocketAddr) {
    if tracing::span_enabled!(Level::DEBUG) {
        Span::current().record("peername", display(peername));
    }
}

/// Adds the client id to the current connection's span.
pub(super) fn record_client_id(client_id: &str) {
    if tracing::span_enabled!(Level::DEBUG) {
        Span::current().record("client_id", client_id);
    }
}
