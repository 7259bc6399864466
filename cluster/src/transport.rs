//! Communication between nodes: sockets, gRPC connections, the peer stream, and the links that forward
//! publishes.

pub(crate) mod addresses;
mod channel;
mod dial;
pub mod forward;
pub(crate) mod handshake_limiter;
pub(crate) mod identity;
pub(crate) mod log_once;
pub(crate) mod outdated;
pub(crate) mod peer_stream;
pub(crate) mod peers;
pub(crate) mod protocol;
pub(crate) mod relay;
pub(crate) mod rpc;
pub(crate) mod socket;
pub(crate) mod suspects;
mod tls_failures;
