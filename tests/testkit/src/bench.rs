//! Starts Rollcall and other brokers for benchmarks.
//!
//! Each broker listens on 127.0.0.1 and has its own data directory. Its process ids are known, so its CPU time and
//! memory can be measured apart from the clients'.

mod broker;
mod flashmq;
mod mosquitto;
mod nats;
mod peer_directory;
mod rabbitmq;
mod tls;

pub use broker::{BenchBroker, raise_open_file_limit};
pub use peer_directory::PeerDirectory;
pub use tls::TlsEndpoint;
