//! Rollcall, a clustered MQTT broker, as a library.
//!
//! [`builder`] starts a node or a cluster inside your program. You can add your own [`Authenticator`] and [`Authorizer`];
//! `examples/embed.rs` shows how.

// These two are public for the binary and the simulator. They are not part of the stable interface.
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod server;
mod web;

pub use futures_util::future::BoxFuture;
pub use rollcall_access::{
    AccessRequest, Authenticator, Authorizer, ClientAuthorizer, Login, Principal, Proof, Refusal,
};
pub use rollcall_config::version;
pub use server::{Builder, ClusterHandle, NodeFailure, NodeHandle, StartError};

/// Returns a [`Builder`] with the default configuration and the embedded web UI (the live page).
pub fn builder() -> Builder {
    Builder::new(web::FILES)
}
