//! Communication between nodes: sockets, gRPC connections, the multiplexed Raft stream, and the links that forward
//! publishes.

pub(crate) mod addresses;
pub(crate) mod call_stream;
pub mod forward;
pub(crate) mod handshake_limiter;
pub(crate) mod log_once;
pub(crate) mod multiplexed_stream;
pub(crate) mod peers;
pub(crate) mod protocol;
pub(crate) mod relay;
pub(crate) mod socket;
