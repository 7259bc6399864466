//! Feature levels, which keep replicas identical during a rolling upgrade.
//!
//! The level limits what the logs may contain. It is raised only when every member supports the next one, so no node
//! ever meets an entry that it would apply differently from the others. Above [`MAX_AUTOMATIC_LEVEL`], the
//! [upgrade](super::upgrade) must also be finalized.
//!
//! To change what `apply` does, add a command or a field together with a level. Below that level, `apply` must treat it
//! as older versions do, which the module `legacy` arranges. Each constant here is the level from which a feature is
//! available.

use bytes::Bytes;
use rollcall_schema::roster::{RaiseLevel, roster_outcome};

use super::Roster;
use super::effects::{RosterEffects, done, unknown_command};
use super::upgrade::FEATURES_SECTION;

/// The feature level of a new log, and of logs that predate feature levels. It has all commands up to
/// `ClusterRecovered`.
pub const INITIAL_LEVEL: u32 = 1;
/// The feature level that adds the registry.
pub const REGISTRY: u32 = 3;
/// The feature level from which sessions belong to registered clients, and changes to those clients emit events.
pub const REGISTERED_CLIENTS: u32 = 4;
/// The feature level from which a registered device has only one session, and its events mark it as a device.
pub const REGISTERED_DEVICES: u32 = 5;
/// The feature level that orders takeovers and wills:
///
/// - How the previous connection ended is known before the next claim is granted.
/// - The log records when published wills have reached all inboxes.
/// - A batch that is logged after its deadline changes nothing.
/// - Wall-clock time is separate from log time.
pub const ORDERED_TAKEOVER: u32 = 6;
/// The feature level from which the registry may hold entries imported from other brokers: their password hashes,
/// superusers and rule types.
///
/// Older versions cannot read these entries, and would authorize clients differently.
pub const MIGRATION: u32 = 7;
/// The feature level that adds Kafka and PostgreSQL sinks, and bridges.
pub const BRIDGES: u32 = MIGRATION;
/// The feature level from which a session's subscriptions are limited by their estimated memory.
pub const SUBSCRIPTION_BUDGET: u32 = 8;
/// The feature level from which the `token_url` of a sink may be encrypted.
pub const SEALED_TOKEN_URL: u32 = SUBSCRIPTION_BUDGET;
/// The feature level from which nodes have zones.
pub const ZONES: u32 = SUBSCRIPTION_BUDGET;
/// The feature level from which inboxes drop the copy of a retained message if a newer one on its topic is already
/// enqueued.
pub const RETAINED_ORDER: u32 = SUBSCRIPTION_BUDGET;
/// The feature level from which event and message ids are unique across clusters and restores.
pub const UNIQUE_IDS: u32 = SUBSCRIPTION_BUDGET;
/// The feature level from which sinks are spread over the nodes, and may use the fields that were added for that.
pub const SINK_PLACEMENT: u32 = SUBSCRIPTION_BUDGET;
/// The feature level from which a policy may be restricted to certain listeners.
pub const LISTENER_POLICIES: u32 = SUBSCRIPTION_BUDGET;
/// The feature level that adds presence groups, settled events and the retention of the presence history.
pub const PRESENCE: u32 = 9;
/// The feature level from which shared subscriptions have their own queues.
pub const SHARED_QUEUES: u32 = 10;
/// The feature level from which shared subscriptions keep dead letters, can reject publishes, and count every message
/// that they remove.
pub const GROUP_ACCOUNTING: u32 = 11;
/// The feature level from which connections end when they were last alive, outages are recorded, a registered name is one
/// device, and history can be erased.
pub const DEVICE_PRESENCE: u32 = 12;
/// The feature level from which proposals and read index requests use the peer stream, and nobody waits for the barrier
/// after the end of a connection.
pub const PEER_CALLS: u32 = 13;
/// The feature level from which a claim is refused if the session's latest CONNECT arrived after its own.
pub const ORDERED_CONNECTS: u32 = 14;
/// The feature level from which periodic pings use the peer stream.
pub const PEER_PINGS: u32 = ORDERED_CONNECTS;
/// The feature level from which sinks may have conditions, transforms and expressions, and may republish messages.
pub const RULES: u32 = 15;
/// The highest level that begins as soon as all members support it. Higher ones wait until the upgrade is finalized.
pub const MAX_AUTOMATIC_LEVEL: u32 = RULES;
/// The feature level from which a recovery has several survivors, and erases the addresses of the former nodes.
///
/// The recovery tool cannot wait for it, and all survivors run that tool's version. A recovery finalizes the upgrade, so
/// that the level keeps older nodes from joining.
pub const RECOVERY_PLANS: u32 = 16;
/// The feature level from which any node can discard a will that is no longer allowed.
pub const WILL_REVOCATION: u32 = RECOVERY_PLANS;
/// The feature level from which accounts may have the password hashes of web frameworks.
pub const FRAMEWORK_HASHES: u32 = RECOVERY_PLANS;
/// The feature level from which a shard's batches may refer to long lists of targets by numbers.
pub const PACKED_TARGETS: u32 = BODY_FILES;
/// The feature level from which `session.expiry_max` also limits the sessions that were granted a longer expiry.
pub const SESSION_EXPIRY_LIMIT: u32 = BODY_FILES;
/// The feature level from which nodes use data format 2, in which snapshots refer to files of message bodies.
pub const BODY_FILES: u32 = 17;
/// The feature level from which a node with an almost full disk withdraws from the shards that can do without it.
pub const LOW_DISK_WITHDRAWAL: u32 = BODY_FILES;
/// The feature level from which the subscription of a sink may queue QoS 0 messages.
pub const QUEUED_QOS0: u32 = BODY_FILES;
/// The feature level from which rules may have `for_each`, `${Topic.N..}`, and the functions for lists, maps and bytes.
pub const EXTENDED_RULES: u32 = BODY_FILES;
/// The feature level from which shards split, and their number of replicas can change.
pub const SHARD_SPLITS: u32 = BODY_FILES;
/// The feature level from which several registry entries can change in one command.
pub const REGISTRY_TRANSACTIONS: u32 = BODY_FILES;
/// The feature level from which messages can have receipts, and queued ones can be cancelled.
pub const RECEIPTS: u32 = BODY_FILES;
/// The feature level from which a recovery begins a new [generation](crate::generation).
///
/// As with [`RECOVERY_PLANS`], the recovery tool cannot wait for this level, and finalizes it instead.
pub const RECOVERY_GENERATIONS: u32 = 18;
/// The feature level from which a shard gives up the messages that no replica can read.
pub const DISCARD_LOST_BODIES: u32 = RECOVERY_GENERATIONS;
/// The feature level from which a username that is not proved cannot name the session of a login that has proved a name.
pub const PROVED_SESSIONS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which a registry transaction can also change the connection limits.
pub const LIMITS_IN_TRANSACTIONS: u32 = RECOVERY_GENERATIONS;
/// A leader always responds to a proposal, so that the proposer can wait for as long as a transfer takes.
pub const UNTIMED_PROPOSALS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which a node reads all inboxes on another node through one stream.
pub const SHARED_INBOX_STREAMS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which a node may have several batches in flight to one group.
pub const PIPELINED_BATCHES: u32 = RECOVERY_GENERATIONS;
/// The feature level from which one entry can retain a message and add it to inboxes.
pub const RETAINED_COPIES: u32 = RECOVERY_GENERATIONS;
/// The feature level from which the roster knows whether an inbox has all progress of the session's last connection.
pub const SETTLED_INBOXES: u32 = RECOVERY_GENERATIONS;
/// The feature level from which the reports for the barrier say how far each node has written retained messages.
pub const RETAINED_REPORTS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which tenants can be switched on.
pub const TENANTS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which receipts cover the subscribers that have no inbox.
pub const LIVE_RECEIPTS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which the messages that a crashed connection has not reported as sent can still expire.
pub const EXPIRY_AFTER_CRASH: u32 = RECOVERY_GENERATIONS;
/// The feature level from which the event of a refused claim names the limit that was reached.
pub const NAMED_LIMITS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which every node records the first login of each user.
pub const FIRST_LOGINS: u32 = RECOVERY_GENERATIONS;
/// The feature level from which a presence group can limit the publish rate of its members.
pub const GROUP_PUBLISH_RATES: u32 = RECOVERY_GENERATIONS;
/// The feature level from which a shard stores delayed messages.
pub const DELAYED_MESSAGES: u32 = RECOVERY_GENERATIONS;
/// The highest level that this version supports. Level 2, which has no constant, added [`RaiseLevel`] itself.
pub const MAX_SUPPORTED_LEVEL: u32 = RECOVERY_GENERATIONS;

/// The entry of [`FEATURES_SECTION`] that marks a cluster which was recovered below [`UNIQUE_IDS`].
const UNIQUE_IDS_ENTRY: &str = "unique-ids";

/// Returns what an operator must do to reach `level`, for the error of a request that needs it.
pub fn upgrade_advice(level: u32) -> &'static str {
    if level > MAX_AUTOMATIC_LEVEL {
        "upgrade all nodes, and run `rollcall ctl upgrade finalize`, after which you cannot roll back"
    } else {
        "upgrade all nodes (GET /api/v1/cluster, `level`)"
    }
}

impl Roster {
    /// Returns the cluster's current feature level.
    pub fn level(&self) -> u32 {
        INITIAL_LEVEL + self.levels_above_initial
    }

    /// Returns whether new events and messages get ids that are unique across clusters and restores.
    pub fn has_unique_ids(&self) -> bool {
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
