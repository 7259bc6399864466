//! The request and response bodies of the HTTP API, which the server and the commands share.
//!
//! The doc comments of the types and their fields are the descriptions in the OpenAPI document.
//!
//! A node parses requests strictly, with `serde_json`. A client parses responses with [`lenient::from_value`], because the node may be
//! older or newer than it is. For that to work, an enum in a response that a client parses is wrapped in [`OpenEnum`]. A field
//! whose absence means something else than zero is an `Option`, with a `value_type` that says what this version sends.
//! Where a client cannot parse the node's own type, it reads one of the [`projections`].

pub mod access;
pub mod audit;
pub mod certificates;
pub mod cluster;
pub mod delayed;
pub mod devices;
pub mod document;
pub mod enums;
pub mod events;
pub mod lenient;
pub mod messages;
pub mod nodes;
mod open_enum;
pub mod ota;
pub mod paging;
pub mod presence;
pub mod problem;
pub mod projections;
pub mod sessions;
pub mod shared_groups;
pub mod sinks;
pub mod stats;
pub mod tenants;
pub mod users;
pub mod warnings;

pub use open_enum::OpenEnum;
