//! Feature levels, which keep replicas identical across versions.
//!
//! The level decides what the logs may contain, and how it is applied. Every log begins at [`INITIAL_LEVEL`], so the levels
//! below [`MIN_LEVEL`] are still replayed, by frozen code in this crate. They are never written: a node raises the level to
//! [`MIN_LEVEL`] before it proposes anything else. A higher level begins only when every member supports it, and the
//! [upgrade](super::upgrade) is finalized.
//!
//! To change what `apply` does, add a command or a field together with a level. Below that level, `apply` must treat it
//! as older versions do, which the module `legacy` arranges.

use bytes::Bytes;
use rollcall_schema::roster::{RaiseLevel, roster_command, roster_outcome};

use super::Roster;
use super::effects::{RosterEffects, done, unknown_command};
use super::upgrade::FEATURES_SECTION;

/// The lowest level at which a node serves. It is that of the oldest version that can be a peer.
pub const MIN_LEVEL: u32 = 18;
/// The highest level that this version supports.
pub const MAX_SUPPORTED_LEVEL: u32 = 19;

// Each of the following constants is the level at which `apply` has changed. Stored logs depend on them.

/// The feature level of a new log, and of logs that predate feature levels. It has all commands up to
/// `ClusterRecovered`.
pub(crate) const INITIAL_LEVEL: u32 = 1;
/// The feature level that adds the registry.
pub(crate) const REGISTRY: u32 = 3;
/// The feature level from which sessions belong to registered clients, and changes to those clients emit events.
pub(crate) const REGISTERED_CLIENTS: u32 = 4;
/// The feature level from which a registered device has only one session, and its events mark it as a device.
pub(crate) const REGISTERED_DEVICES: u32 = 5;
/// The feature level that orders takeovers and wills:
///
/// - How the previous connection ended is known before the next claim is granted.
/// - The log records when published wills have reached all inboxes.
/// - A batch that is logged after its deadline changes nothing.
/// - Wall-clock time is separate from log time.
pub(crate) const ORDERED_TAKEOVER: u32 = 6;
/// The feature level from which a session's subscriptions are limited by their estimated memory.
pub(crate) const SUBSCRIPTION_BUDGET: u32 = 8;
/// The feature level from which nodes have zones.
pub(crate) const ZONES: u32 = SUBSCRIPTION_BUDGET;
/// The feature level from which event and message ids are unique across clusters and restores.
pub(crate) const UNIQUE_IDS: u32 = SUBSCRIPTION_BUDGET;
/// The feature level that adds presence groups, settled events and the retention of the presence history.
pub(crate) const PRESENCE: u32 = 9;
/// The feature level from which shared subscriptions have their own queues.
pub(crate) const SHARED_QUEUES: u32 = 10;
/// The feature level from which shared subscriptions keep dead letters, can reject publishes, and count every message
/// that they remove.
pub(crate) const GROUP_ACCOUNTING: u32 = 11;
/// The feature level from which connections end when they were last alive, outages are recorded, a registered name is one
/// device, and history can be erased.
pub(crate) const DEVICE_PRESENCE: u32 = 12;
/// The feature level from which a claim is refused if the session's latest CONNECT arrived after its own.
pub(crate) const ORDERED_CONNECTS: u32 = 14;
/// The feature level from which any node can discard a will that is no longer allowed.
pub(crate) const WILL_REVOCATION: u32 = 16;
/// The feature level from which `session.expiry_max` also limits the sessions that were granted a longer expiry.
pub(crate) const SESSION_EXPIRY_LIMIT: u32 = BODY_FILES;
/// The feature level from which nodes use data format 2, in which snapshots refer to files of message bodies.
pub(crate) const BODY_FILES: u32 = 17;
/// The feature level from which shards split, and their number of replicas can change.
pub(crate) const SHARD_SPLITS: u32 = BODY_FILES;
/// The feature level from which several registry entries can change in one command.
pub(crate) const REGISTRY_TRANSACTIONS: u32 = BODY_FILES;
/// The feature level from which a recovery begins a new [generation](crate::generation).
///
/// The recovery tool cannot wait for this level, and finalizes it instead.
pub(crate) const RECOVERY_GENERATIONS: u32 = 18;
/// The feature level from which the event of a refused claim names the limit that was reached.
pub(crate) const NAMED_LIMITS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which delayed messages are claimed one by one, so that tenants can take turns.
pub const DELAYED_TURNS: u32 = 19;

/// The entry of [`FEATURES_SECTION`] that marks a cluster which was recovered below [`UNIQUE_IDS`].
const UNIQUE_IDS_ENTRY: &str = "unique-ids";

/// Returns the commands that raise a cluster from the level `from` to `to`. Each one has no effect unless the cluster is
/// exactly one level below it, so several nodes may propose them at once.
pub fn raise_commands(from: u32, to: u32) -> impl Iterator<Item = roster_command::Kind> {
    (from + 1..=to).map(|level| roster_command::Kind::RaiseLevel(RaiseLevel { level }))
}

impl Roster {
    /// Returns the cluster's current feature level.
    pub fn level(&self) -> u32 {
        INITIAL_LEVEL + self.levels_above_initial
    }

    /// Returns whether no version has raised the level yet, as in a cluster that has just formed.
    pub fn has_initial_level(&self) -> bool {
        self.level() == INITIAL_LEVEL
    }

    /// Returns whether every version that has reached this roster's level marks the end of its Raft log.
    pub fn implies_log_end_mark(&self) -> bool {
        self.level() >= SHARED_QUEUES
    }

    /// Returns whether new events get ids that are unique across clusters and restores.
    pub(super) fn has_unique_ids(&self) -> bool {
        self.level() >= UNIQUE_IDS || self.registry.get(FEATURES_SECTION, UNIQUE_IDS_ENTRY).is_some()
    }

    /// Enables unique ids below their feature level. A recovered cluster cannot wait for it, because its first events
    /// already reuse the sequence numbers of lost ones.
    pub(super) fn enable_unique_ids(&mut self) {
        if !self.has_unique_ids() {
            self.registry.set(FEATURES_SECTION, UNIQUE_IDS_ENTRY, Some(Bytes::from_static(b"true")));
        }
    }

    /// Raises the level by exactly one. The caller must stop the node if it does not support the new level.
    pub(super) fn raise_level(&mut self, raise: &RaiseLevel, effects: &mut RosterEffects) -> roster_outcome::Kind {
        if raise.level != self.level() + 1 {
            return unknown_command();
        }
        self.levels_above_initial += 1;
        if raise.level == SHARED_QUEUES {
            self.group_queues().create_initial(effects);
        }
        if raise.level == DEVICE_PRESENCE {
            self.presence.begin_tracking_devices(&self.sessions);
        }
        done()
    }
}
