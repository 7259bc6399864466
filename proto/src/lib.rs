//! The wire protocols of Rollcall, without any I/O: the MQTT codec and session state machine, topic matching, and the
//! protobuf messages between nodes.

pub mod codec;
pub mod glob;
pub mod ids;
pub mod message;
pub mod packet;
pub mod properties;
pub mod reason;
pub mod schema;
pub mod session;
pub mod time;
pub mod topic;
pub mod trie;
