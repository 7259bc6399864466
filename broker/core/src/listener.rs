//! Everything before MQTT: sockets, the PROXY protocol, TLS, WebSocket and HTTP.

pub mod handshake;
pub mod socket;
pub mod transport;
pub mod web_server;
