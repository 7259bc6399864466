//! Rollcall, a clustered MQTT broker, as a library.
//!
//! [`builder`] starts a node or a cluster inside your program. You can add your own [`Authenticator`] and [`Authorizer`];
//! `examples/embed.rs` shows how.

pub use futures_util::future::BoxFuture;
pub use rollcall_access::{
    AccessRequest, Authenticator, Authorizer, ClientAuthorizer, Login, Principal, Proof, Refusal,
};
pub use rollcall_config::version;
// Linking this crate registers the Kafka client.
#[cfg(feature = "kafka")]
use rollcall_kafka as _;
pub use rollcall_server::{Builder, ClusterHandle, NodeFailure, NodeHandle, StartError};

/// Returns a [`Builder`] with the default configuration and the embedded web UI (the live page).
pub fn builder() -> Builder {
    Builder::new(rollcall_web::FILES)
}
