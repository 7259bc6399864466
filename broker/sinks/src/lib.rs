//! Sinks, which deliver events and messages to webhooks, topics, files, Kafka, PostgreSQL, other brokers and pull
//! consumers.
//!
//! Delivery is at least once, and in order for each client. Kafka sources use the same machinery in the opposite
//! direction. A sink and its position are stored in the registry. One node serves it, and when it moves, the next node
//! resumes from the stored position.
//!
//! - `definition`: a sink's flat JSON, from the API, the `sinks_file` or the configuration (`config_sync`); `sink`: its
//!   parsed form, with an enum of the types; `entry`: how it is stored; `cipher`: encrypts its secrets, with
//!   `key_rotation`
//! - `manager`: stores and runs sinks; `placement`: assigns them to nodes; `setup`: assembles one; `progress`: reports
//!   on it; `drain`: finds what removing it would lose
//! - `worker`: serves one sink, using its `queue` (what to send when) and its `journal` (state in the registry);
//!   `outcome`: the result of an attempt
//! - `log`: the backlog of events; `inbox`: the backlog of messages, whose session is in `messages`. Both produce a
//!   `record`
//! - `destination`: the trait of `webhook` (with its `permission`), `topic`, `file`, `kafka`, `postgres` and `bridge`;
//!   `tls` serves the last three, and `local_publisher` those that publish in this cluster; `late_records` keeps
//!   retries from overwriting retained state
//! - `rule`: conditions and transforms, in the language of `expression`
//! - `pull`: serves consumers that fetch events
//! - `format`, with `cloudevents`, `eventgrid` and `message_event`: encodes records; `template`: renders topics, keys
//!   and columns, and `topic_template` the topics of topic sinks

pub mod bridge;
pub mod cipher;
pub mod cloudevents;
pub mod config_sync;
pub mod definition;
pub mod destination;
pub mod drain;
mod entry;
mod eventgrid;
mod expression;
mod file;
pub mod format;
mod inbox;
pub mod journal;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod key_rotation;
mod late_records;
mod local_publisher;
mod log;
mod manager;
mod message_event;
pub mod messages;
pub mod outcome;
pub mod permission;
pub mod placement;
#[cfg(feature = "postgres")]
mod postgres;
pub mod progress;
pub mod pull;
mod queue;
pub mod record;
pub mod restore;
pub mod rule;
mod secret;
mod setup;
pub mod sink;
pub mod sinks_file;
pub mod template;
pub mod tls;
mod topic;
mod topic_template;
mod webhook;
mod worker;

pub use entry::{SINKS_SECTION, SinkEntry};
pub use manager::{PutSinkError, SavedSink, SinkCheck, SinkManager, SinkUpdate, http_base_url};
pub use outcome::{redact_stored_outcome, strip_sensitive_details};
pub use setup::{InvalidSinkError, SinkTestError};
