//! The presence history: which clients were online when, kept in a [redb] database on each node.
//!
//! A [`PresenceStore`] is a function of the lifecycle events, which are the same on every node. So two stores with the
//! same [`HistoryOrigin`] give the same answers at the same `seq`. Queries go to a [`PresenceView`].
//!
//! The store has one row per client, and an append-only log of ended connections (*intervals*), each linked to the
//! previous one of its client. So a connect updates one small row, a client's history follows the links, and a query
//! about the fleet reads the log sequentially.
//!
//! A registered name that uses several client ids has a row for each, and queries combine them into one device.
//!
//! Nodes delete expired rows at different times. Queries therefore ignore what the roster says has expired, whether or
//! not it is still stored.

mod batch;
mod client;
mod coverage;
mod devices;
mod erase;
mod error;
mod fleet;
mod former;
mod history;
mod index;
mod intervals;
mod list;
mod prune;
mod relief;
mod rows;
mod spans;
mod store;
#[cfg(test)]
mod tests;
mod transfer;
mod uptime;
mod verified_file;
mod view;

pub use batch::EventBatch;
pub use client::{ClientPresence, IdConflict, LastRefusal};
pub use error::PresenceError;
pub use history::{ClientHistory, ConnectionInterval, HistoryRequest};
pub use list::{ListPosition, PresenceFilter, PresencePage};
pub use relief::SizeRelief;
pub use store::{FileResidue, HistoryOrigin, PresenceStore, StorePosition};
pub use transfer::{PresenceExport, PresenceImport};
pub use uptime::{GroupUptime, MemberUptime, UptimeRequest};
pub use view::{PresenceView, RegisteredClient, RegisteredClients, TimeRange};
