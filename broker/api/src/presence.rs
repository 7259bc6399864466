//! Which clients are or were online.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;
use crate::enums::DisconnectReasonName;

/// Whether a client is online, and why not. All times are in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceRecord {
    /// The client id. A registered client or device that has not connected appears under its name.
    pub clientid: String,
    pub online: bool,
    /// When it connected or disconnected. Null if it has not connected within the retention.
    pub since: Option<u64>,
    /// The reason of its last disconnect, also if it is online again.
    #[schema(value_type = Option<DisconnectReasonName>)]
    pub reason: Option<String>,
    /// For a takeover: `node unreachable` or `stale connection`, unless the connection was in use.
    pub detail: Option<String>,
    /// When it last sent a packet. Null if its node has died or does not answer, and for connections before its latest.
    pub last_seen: Option<u64>,
    /// The username of its current or last connection.
    pub username: Option<String>,
    /// The registered client or device that it connected as. That name stands for all of its client ids.
    pub registered_name: Option<String>,
    /// Address and port of its current or last connection.
    pub peername: Option<String>,
    /// The name of the node of its current or last connection.
    pub node: Option<String>,
    /// The names of its presence groups.
    pub groups: Vec<String>,
    /// Whether it has connected `presence.flapping_connects` times within `presence.flapping_window`.
    pub flapping: bool,
    /// Set if two devices keep taking this client id from each other.
    pub conflict: Option<PresenceConflict>,
    /// The latest refused connection with its client id or registered name, or with a certificate of that common name.
    pub last_refusal: Option<PresenceRefusal>,
}

/// Two devices that use the same client id.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceConflict {
    /// The two addresses in the latest takeover, the newer connection first.
    pub addresses: Vec<String>,
    /// The number of takeovers within `presence.flapping_window`, among the last hundred connections.
    pub takeovers: u32,
}

/// A refused connection.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceRefusal {
    #[schema(value_type = DisconnectReasonName)]
    pub reason: String,
    /// The cause in words, such as what is wrong with a certificate. Null if the reason says it all.
    pub detail: Option<String>,
    pub at: u64,
    pub username: Option<String>,
    pub peername: String,
    pub node: Option<String>,
}

/// The presence of one client.
#[derive(Debug, Serialize, ToSchema)]
pub struct PresenceDetails {
    #[serde(flatten)]
    pub record: PresenceRecord,
    /// The `seq` of the last event that this answer includes.
    pub seq: u64,
}

/// A page of clients.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceList {
    pub items: Vec<PresenceRecord>,
    /// Send it as `cursor` to get the next page. Null on the last page.
    pub next: Option<String>,
    /// The number of matching clients on all pages.
    pub count: u64,
    /// The number of offline clients among them, by the reason of their last disconnect.
    pub reasons: BTreeMap<String, u64>,
    /// The `seq` of the last event that this page includes. To miss no change, follow the events after the lowest `seq`
    /// of all pages.
    pub seq: u64,
    /// The time that the page is about, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The oldest time that can be asked for.
    pub oldest: u64,
}

/// The connections of a client within a range of time. All times are in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceHistoryPage {
    pub clientid: String,
    /// The connections that overlap the range, oldest first. The first page has the newest ones.
    pub intervals: Vec<PresenceInterval>,
    /// The share of the whole range in which the client was online, from 0 to 1. The time before its first connect does
    /// not count.
    pub uptime: f64,
    /// From when `uptime` counts: `since`, or the client's first connect if that is later.
    pub counted_since: u64,
    pub since: u64,
    pub until: u64,
    /// Whether `since` is later than requested, because the history does not reach back further.
    pub truncated: bool,
    /// Send it as `cursor`, to the same node, to get older intervals. Null if there are none.
    pub next: Option<String>,
    /// The `seq` of the last event that this answer includes.
    pub seq: u64,
}

/// One connection of a client.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceInterval {
    /// The client id of this connection. A registered client or device may use several.
    pub clientid: String,
    pub connected_at: u64,
    /// When it ended, or was last known to be alive. Null while the connection lasts.
    pub disconnected_at: Option<u64>,
    /// Why it ended.
    #[schema(value_type = Option<DisconnectReasonName>)]
    pub reason: Option<String>,
    /// For a takeover: `node unreachable` or `stale connection`, unless the connection was in use.
    pub detail: Option<String>,
    /// The name of the node that the client connected to.
    pub node: Option<String>,
    /// Address and port of the client.
    pub peername: String,
}

/// The outages of the cluster, oldest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceOutageList {
    pub items: Vec<PresenceOutage>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
}

/// A time in which the cluster served no clients, in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceOutage {
    /// When it was last known to work.
    pub from: u64,
    pub until: u64,
    #[schema(value_type = PresenceOutageCause)]
    pub cause: OpenEnum<PresenceOutageCause>,
}

/// `nodes_down`: no node was running. `no_majority`: too few were. `restore`: the cluster has continued from a backup or
/// from one node's disk.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PresenceOutageCause {
    NodesDown,
    NoMajority,
    Restore,
}

/// A presence group with the number of its members.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceGroupView {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_rate: Option<u64>,
    /// The number of connected members.
    pub online: u64,
    /// The number of other members. In a large fleet it may be some seconds old.
    pub offline: u64,
}

/// How much the members of a presence group were online. All times are in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceGroupUptime {
    pub name: String,
    /// The number of members that had a record at some time of the range.
    pub clients: u64,
    /// The mean of their uptimes, from 0 to 1. Each counts from its first connect. Null if none had connected.
    pub uptime: Option<f64>,
    pub since: u64,
    pub until: u64,
    /// Whether `since` is later than requested, because the history does not reach back further.
    pub truncated: bool,
    /// The milliseconds between two points of the curve.
    pub step: u64,
    pub curve: Vec<PresenceCurvePoint>,
    /// The `seq` of the last event that this answer includes.
    pub seq: u64,
}

/// One step of a group's curve.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PresenceCurvePoint {
    /// The start of the step.
    pub at: u64,
    /// The mean number of members that were online during the step.
    pub online: f64,
}
