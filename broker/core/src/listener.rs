//! The layers below MQTT: sockets, the PROXY protocol, TLS and WebSocket.

pub mod handshake;
pub mod socket;
pub mod transport;
