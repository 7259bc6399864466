//! The pure state machines behind the cluster's replicated logs. They use no clock, disk or network.
//!
//! - [`roster`] is replicated to every node. It holds nodes, sessions, subscriptions, wills, shard placements and the
//!   registry.
//! - [`inbox`] has the state of a shard: retained and [`delayed`] messages, and the inboxes of persistent sessions.
//! - [`shard_map`] says which shard has a key, and plans splits.
//! - [`routes`], [`targets`] and [`delivery_options`] derive from the roster where a publish goes.
//! - [`shared_group`] has the queues of shared subscriptions, and decides which member gets each message.
//! - [`group_query`] selects registered clients by their attributes.
//! - [`stable_hash`] has the hashes on which nodes must agree.
//! - [`page_map`] and [`sorted_map`] are the copy-on-write maps that make snapshots cheap.
//!
//! `rollcall-cluster` feeds committed Raft entries to the `apply` methods, and acts on the effects that they return.

pub mod batch_history;
pub mod cost;
pub mod delayed;
pub mod delivery_options;
pub mod flat_map;
pub mod generation;
pub mod group_query;
pub mod inbox;
pub mod message;
pub mod page_map;
pub mod receipts;
pub mod roster;
pub mod routes;
pub mod shard_map;
pub mod shared_group;
pub mod snapshot_records;
pub mod sorted_map;
pub mod stable_hash;
pub mod targets;
pub mod tenants;
pub mod will_recipients;
