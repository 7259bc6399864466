//! The harness of the tests against real clusters: nodes as processes on loopback, an MQTT client that sees every
//! packet, the HTTP API as a program uses it, and the checks that more than one test makes.
//!
//! - [`cluster`], [`node`], [`ports`], [`binary`]: the broker's processes, their faults and their logs
//! - [`client`]: one MQTT connection, packet by packet
//! - [`fleet`]: devices of a product, which sign as those of Alibaba Cloud's IoT platform
//! - [`authority`], [`tunnel`]: certificates of our own, and the way to a listener that speaks TLS
//! - [`http`], [`events`]: what the admin HTTP answers, and what must hold of an event stream
//! - [`profile`]: the small and the full form of a test
//! - [`access`], [`import`]: helpers for tests of permissions and of `rollcall import`
//! - [`clauses`]: the statements of MQTT, and the tests that carry their ids
//! - [`external`]: other people's programs and clients; [`receiver`]: the other end of a webhook
//! - [`forwarding`]: Kafka, PostgreSQL, and numbered messages for them
//! - [`backlog`]: much that waits for sessions that are away
//! - [`bench`]: our broker and others' under measurement
//! - [`samples`], [`prometheus`], [`alertmanager`]: metrics as a node tells them, who watches them, and who calls people
//! - [`latency`], [`footprint`], [`patience`]: figures, and bounded waiting for a condition
//! - [`doc_section`]: figures in documents

pub mod access;
pub mod alertmanager;
pub mod authority;
pub mod backlog;
pub mod bench;
pub mod binary;
pub mod clauses;
pub mod client;
pub mod cluster;
pub mod events;
pub mod external;
pub mod fleet;
pub mod footprint;
pub mod forwarding;
pub mod http;
pub mod import;
pub mod latency;
pub mod node;
pub mod doc_section;
pub mod profile;
pub mod prometheus;
pub mod samples;
pub mod scram;
pub mod tunnel;

pub use rollcall_harness::{ports, receiver, wait as patience};
