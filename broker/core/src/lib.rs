//! The MQTT server of one node. It knows no cloud, sink or HTTP API: those are added through [`plugin`].
//!
//! The modules from top to bottom; each uses only those below it:
//!
//! - [`node`]: one node, from its start to the end of its drain
//! - [`connection`] and [`plugin`]: one client, and the hooks that other crates have into it
//! - [`events`] and [`system_topics`]: the messages on `$events/…` and `$SYS/…`
//! - [`router`]: who gets a publish
//! - [`listener`]: everything before MQTT: sockets, the PROXY protocol, TLS, WebSocket

pub mod connection;
pub mod events;
pub mod listener;
pub mod node;
pub mod plugin;
pub mod router;
pub mod system_topics;
