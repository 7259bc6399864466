//! The support library of the integration tests, which run against `rollcall` processes on loopback or in the simulator.
//!
//! - [`cluster`], [`node`], [`ports`], [`binary`]: the broker's processes, their faults and their logs
//! - [`client`]: a packet-level MQTT client
//! - [`fleet`]: devices that authenticate like those of Alibaba Cloud's IoT platform
//! - [`authority`], [`tunnel`], [`scram`]: test certificates, TLS and WebSocket tunnels, and a SCRAM client
//! - [`http`], [`events`]: a client for the admin API, and assertions on event streams
//! - [`openapi`]: checks each response of the admin API against its OpenAPI document
//! - [`profile`]: the functional and the timing form of a test
//! - [`access`], [`import`]: helpers for tests of permissions and of `rollcall import`
//! - [`clauses`]: the statements of the MQTT specifications, and the tests that cover them
//! - [`external`], [`receiver`]: third-party programs, and a fake webhook endpoint
//! - [`browser`]: scripts that drive the live page in Chromium
//! - [`forwarding`]: the API of sinks, and numbered messages for them
//! - [`backlog`]: large queues for offline sessions
//! - [`mod@bench`]: Rollcall and other brokers under benchmark
//! - [`samples`], [`prometheus`], [`alertmanager`]: a node's metrics, and the servers that scrape them and send alerts
//! - [`latency`], [`footprint`], [`wait`]: measurements, and polling for a condition
//! - [`released`]: the interfaces and data of earlier releases
//! - [`doc_section`]: generated sections of documents

pub mod access;
pub mod alertmanager;
pub mod authority;
pub mod backlog;
pub mod bench;
pub mod binary;
pub mod browser;
pub mod clauses;
pub mod client;
pub mod cluster;
pub mod doc_section;
pub mod events;
pub mod external;
pub mod fleet;
pub mod footprint;
pub mod forwarding;
pub mod http;
pub mod import;
pub mod latency;
pub mod node;
pub mod openapi;
pub mod profile;
pub mod prometheus;
pub mod released;
pub mod samples;
pub mod scram;
pub mod sockets;
pub mod tunnel;

pub use rollcall_harness::{ports, receiver, simulation, statistics, wait};
