//! MQTT without any I/O: the codec, the session state machine and topic matching.

pub mod client_id;
pub mod codec;
pub mod delay;
pub mod glob;
pub mod message;
mod name;
pub mod packet;
pub mod properties;
pub mod reason;
pub mod session;
pub mod tenant;
pub mod time;
pub mod topic;
pub mod tracker;
pub mod trie;
