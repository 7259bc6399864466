//! Sinks: events and messages go to webhooks, topics, files, Kafka, PostgreSQL and other brokers, or consumers ask for them.
//! Each arrives at least once, and those of one client in order. What comes in from Kafka is served the same way.
//!
//! A sink and its position are stored in the registry. One node serves it; when it moves to another one, that goes on from
//! the stored position.
//!
//! - `definition`: what an operator says about a sink, over HTTP or in a file (`listed`); `entry`: how that is stored,
//!   `seal`: encrypted
//! - `sinks`: enters and starts them; `placement`: assigns them to nodes; `setup`: puts one together; `progress`: how far it is
//! - `worker`: serves one sink, with its `queue` (what is next, and when) and its `journal` (what is stored in the
//!   registry); `outcome`: what an attempt comes to
//! - `log`: the events that a sink has still to get; `inbox`: the same for messages, for which `messages` has a session.
//!   Both are sent as a `record`
//! - `destination`: the trait for `webhook` (with its `permission`), `topic`, `file`, `kafka`, `postgres` or `bridge`; `tls` for the last three
//! - `pull`: serves consumers that ask for events
//! - `format`, with `cloudevents`, `eventgrid` and `published`; `template`: topics, keys and columns

pub mod bridge;
pub mod cloudevents;
pub mod definition;
mod destination;
mod entry;
mod eventgrid;
mod file;
mod format;
mod inbox;
pub mod journal;
#[cfg(feature = "kafka")]
mod kafka;
pub mod config_sync;
mod log;
pub mod messages;
mod outcome;
pub mod permission;
pub mod placement;
#[cfg(feature = "postgres")]
mod postgres;
pub mod progress;
mod message_event;
pub mod pull;
mod queue;
mod record;
pub mod cipher;
mod secret;
mod setup;
mod manager;
#[cfg(any(feature = "kafka", feature = "postgres"))]
mod template;
mod tls;
mod topic;
mod webhook;
mod worker;

pub use entry::{SinkEntry, SINKS_SECTION};
pub use outcome::{redact_stored_outcome, strip_sensitive_details};
pub use manager::{PutSinkError, SinkManager, http_base_url};
