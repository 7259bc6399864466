//! The feature level: what the log may hold. It rises when every member's version knows the next one, so that no node ever
//! meets in the log what it cannot apply as the others do.
//!
//! Who changes what `apply` does adds a command or a field, and a level; below that level `apply` answers it as versions do
//! that have never heard of it.

use bytes::Bytes;
use rollcall_proto::schema::roster::{RaiseLevel, roster_outcome};

use super::Roster;
use super::effects::{done, unknown_command};

/// The level of clusters whose log was begun before there were levels: all commands up to `Recovered`.
pub const INITIAL_LEVEL: u32 = 1;
/// From which on there is a registry.
pub const REGISTRY: u32 = 3;
/// From which on sessions belong to clients of the registry, and changes of these are events.
pub const REGISTERED_CLIENTS: u32 = 4;
/// From which on a device of the registry has one session, and its events say that it is one.
pub const REGISTERED_DEVICES: u32 = 5;
/// From which on the last word stands: how a connection ended is known before the next one is granted, published wills are
/// told of when all inboxes have them, what comes too late changes nothing, and the date is set apart from the log's time.
pub const ORDERED_TAKEOVER: u32 = 6;
/// From which on the registry may hold what comes from other brokers: their password hashes, superusers and kinds of rules.
/// Older versions could not read these entries, and would judge clients differently.
pub const MIGRATION: u32 = 7;
/// From which on there are sinks for Kafka and PostgreSQL, and bridges.
pub const BRIDGES: u32 = MIGRATION;
/// From which on the subscriptions of a session are limited by their cost in bytes.
pub const SUBSCRIPTION_BUDGET: u32 = 8;
/// From which on the `token_url` of a sink may be encrypted.
pub const SEALED_TOKEN_URL: u32 = SUBSCRIPTION_BUDGET;
/// From which on nodes have zones.
pub const ZONES: u32 = SUBSCRIPTION_BUDGET;
/// From which on inboxes drop the copy of a retained message that a newer one has overtaken.
pub const RETAINED_ORDER: u32 = SUBSCRIPTION_BUDGET;
/// From which on the ids of events and messages are unique across clusters and restores.
pub const UNIQUE_IDS: u32 = SUBSCRIPTION_BUDGET;
/// From which on sinks are spread over the nodes, and may have the fields that were added with that.
pub const SINK_PLACEMENT: u32 = SUBSCRIPTION_BUDGET;
/// From which on a policy may be limited to some listeners.
pub const LISTENER_POLICIES: u32 = SUBSCRIPTION_BUDGET;
/// The highest that this version knows: 2 is [`RaiseLevel`] itself.
pub const MAX_SUPPORTED_LEVEL: u32 = SUBSCRIPTION_BUDGET;

/// The registry key that marks a cluster which was recovered below [`UNIQUE_IDS`].
const UNIQUE_IDS_KEY: &str = "features/unique-ids";

impl Roster {
    /// What the log may hold.
    pub fn level(&self) -> u32 {
        INITIAL_LEVEL + self.levels_above_first
    }

    /// Whether new events and messages get ids that are unique across clusters and restores.
    pub fn has_unique_ids(&self) -> bool {
        self.level() >= UNIQUE_IDS || self.registry.get(UNIQUE_IDS_KEY).is_some()
    }

    /// A recovered cluster cannot wait for the level: its first events already reuse the `seq` of lost ones.
    pub(super) fn enable_unique_ids(&mut self) {
        if !self.has_unique_ids() {
            self.registry.insert(UNIQUE_IDS_KEY.into(), Bytes::from_static(b"true"));
        }
    }

    /// One by one. Whoever does not know the new level must not go on; that is up to the shell.
    pub(super) fn raise_level(&mut self, raise: &RaiseLevel) -> roster_outcome::Kind {
        if raise.level != self.level() + 1 {
            return unknown_command();
        }
        self.levels_above_first += 1;
        done()
    }
}
