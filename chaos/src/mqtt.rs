//! A minimal MQTT client. It deliberately shares no code with the broker, so that a codec bug cannot hide itself.

pub mod link;
pub mod wire;
