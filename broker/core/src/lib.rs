//! The MQTT server of one node. Clouds, sinks and the HTTP API are not part of it: they attach through [`plugin`].
//!
//! Each module uses only those listed below it:
//!
//! - [`node`]: the lifecycle of a node, from startup to drain
//! - [`connection`] and [`plugin`]: one client's connection, and the hooks that other crates have into it
//! - [`events`] and [`system_topics`]: the messages on `$events/…` and `$SYS/…`
//! - [`router`]: routing of publishes to subscribers, other nodes and inboxes
//! - [`monitoring`]: the charts' history, packet recordings and metrics by presence group
//! - [`accounting`] and [`node_query`]: traffic and drops by client, and requests for the figures of other nodes
//! - [`listener`]: the layers below MQTT: sockets, the PROXY protocol, TLS and WebSocket

pub mod accounting;
pub mod connection;
pub mod events;
pub mod listener;
pub mod memory;
pub mod monitoring;
pub mod node;
pub mod node_query;
pub mod plugin;
pub mod router;
pub mod system_topics;
