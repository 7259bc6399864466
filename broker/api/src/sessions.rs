//! Sessions, with their connections, subscriptions and queues.

use rollcall_telemetry::table::MESSAGES_DROPPED;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::{Object, ObjectBuilder, Type};

use crate::OpenEnum;
use crate::access::DenialView;
use crate::enums::DisconnectReasonName;
use crate::messages::MessageView;

/// A page of MQTT sessions.
#[derive(Debug, Serialize, ToSchema)]
pub struct SessionList {
    pub items: Vec<SessionView>,
    /// Send it as `cursor` to get the next page. Null on the last page. A page may be short or even empty, because one
    /// request scans a limited number of sessions.
    pub next: Option<String>,
    /// The number of matching sessions on all pages. Null if the list is unsorted.
    pub total: Option<usize>,
    /// The `seq` of the last event before this page was built. To miss no change, follow the events after the lowest
    /// `seq` of all pages.
    pub seq: u64,
}

/// An MQTT session, online or offline, as the API lists it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionView {
    pub clientid: String,
    /// Whether the client is connected.
    pub online: bool,
    /// The name of the node that the client is connected to.
    pub node: Option<String>,
    /// Increases with every connection of this client id.
    pub epoch: u64,
    /// When the client last connected, in milliseconds since the Unix epoch.
    pub connected_at: u64,
    /// When the client disconnected, in milliseconds since the Unix epoch. Null while it is connected.
    pub disconnected_at: Option<u64>,
    /// The `reason` of the client's last `client.disconnected` event. Null while it is connected, or if that event is
    /// no longer stored. It may also be null shortly after the node has started, until it has indexed its events.
    #[schema(value_type = Option<DisconnectReasonName>)]
    pub disconnect_reason: Option<String>,
    /// The `detail` of the client's last `client.disconnected` event.
    pub disconnect_detail: Option<String>,
    /// How many seconds the session outlives its connection. Null means forever.
    pub session_expiry: Option<u32>,
    /// Whether the client requested a clean start.
    pub clean_start: bool,
    /// The keep alive interval, in seconds.
    pub keepalive: u16,
    /// The protocol version: 3 is MQTT 3.1, 4 is 3.1.1, 5 is 5.0.
    pub proto_ver: u8,
    pub username: Option<String>,
    /// Address and port of the client.
    pub peername: String,
    /// Address and port of the node that the client connected to.
    pub sockname: String,
    pub subscription_count: usize,
}

/// A session with its subscriptions, its queue and its dropped messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = OneSession)]
pub struct SessionDetails {
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub session: SessionView,
    /// The first 2 MiB of them. `GET /api/v1/subscriptions` lists all.
    pub subscriptions: Vec<SubscriptionView>,
    /// The QoS 1 and 2 messages that are queued for the client. Null if the session ends with its connection, or if
    /// no node with a replica of the queue responds.
    pub queue: Option<SessionQueueStats>,
    /// The messages that are waiting for the client: those in `queue`, and those in the memory of its connection.
    pub queued: u64,
    /// The sum of the counts in `drops`.
    pub dropped: u64,
    /// The dropped messages that were charged to this client id, also on earlier connections, the most frequent cause
    /// first. A node forgets its share when it restarts, or when 10,000 other clients have had drops since. A queue
    /// keeps its own count.
    pub drops: Vec<SessionDrop>,
    /// The last publish or subscription of this client id that was denied, also on an earlier connection. A node forgets
    /// it when it restarts, or when 10,000 other clients have been denied since.
    pub last_denial: Option<DenialView>,
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub publishes: ClientPublishes,
    /// The nodes that did not respond, and whose share of `drops` is therefore missing.
    pub missing_nodes: Vec<String>,
}

/// What became of a client's own messages, also on earlier connections. A node forgets its share when it restarts, or when 10,000
/// other publishers have left it since.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ClientPublishes {
    /// How many of its messages nobody got, because no subscription matched.
    pub unmatched: u64,
    /// The last topics that it has published on, newest first. Empty for viewers.
    pub last_topics: Vec<PublishedTopic>,
    /// The rate limit that slows it down at present, in words. Null if none does.
    pub throttled_by: Option<String>,
}

/// A topic on which a client has published, with the outcome of its last message there.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PublishedTopic {
    /// Up to its first 256 bytes.
    pub topic: String,
    #[schema(value_type = PublishOutcome)]
    pub outcome: OpenEnum<PublishOutcome>,
    /// When the message arrived, in milliseconds since the Unix epoch.
    pub at: u64,
    /// If no subscription matched: a subscribed filter that would match after one small correction of the topic.
    pub similar_filter: Option<String>,
}

/// What became of a published message. `delivered`: a subscription matched. `retained`: none did, but it is kept for later ones.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PublishOutcome {
    Delivered,
    Retained,
    Unmatched,
    Denied,
}

/// The clients that have a problem with their messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClientProblemList {
    pub items: Vec<ClientProblemView>,
    /// Always null: the whole list is on one page.
    pub next: Option<String>,
    /// The nodes that did not respond. Their share is missing.
    pub missing_nodes: Vec<String>,
}

/// A client that has a problem with its messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClientProblemView {
    /// The client id. One of more than 512 bytes is cut, and ends with `…`.
    pub clientid: String,
    #[schema(value_type = ClientProblemKind)]
    pub problem: OpenEnum<ClientProblemKind>,
    /// One human-readable sentence. Its wording may change. For viewers it names no topic.
    pub text: String,
}

/// `lagging`: its queue is filling up or old. `denied`, `unmatched`: none of its recent messages got through. `throttled`: a rate
/// limit slows it down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientProblemKind {
    Lagging,
    Denied,
    Unmatched,
    Throttled,
}

/// A session's MQTT subscription: its topic filter and options.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionView {
    /// The topic filter.
    pub filter: String,
    /// The maximum QoS at which the client receives messages.
    pub qos: u32,
    /// Whether the client's own messages are withheld from it.
    pub no_local: bool,
    /// Whether forwarded messages keep their retain flag.
    pub retain_as_published: bool,
    /// When the client gets retained messages: 0 after every SUBSCRIBE, 1 only for a new subscription, 2 never.
    pub retain_handling: u32,
    /// The subscription identifier of MQTT 5.0.
    pub subscription_id: Option<u32>,
}

/// The size of a session's message queue, and how many messages it has dropped.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = QueueView)]
pub struct SessionQueueStats {
    pub messages: usize,
    pub bytes: u64,
    /// How many messages were dropped because the queue was full.
    pub dropped: u64,
    /// If messages were dropped, the configuration key to raise: `inbox.max_messages` or `inbox.max_bytes`, whichever limit
    /// the queue is closer to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raise: Option<String>,
}

/// The messages that were dropped for one cause, and charged to a client.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionDrop {
    #[schema(schema_with = drop_reason_schema)]
    pub reason: String,
    pub count: u64,
    /// The time of the last drop, in milliseconds since the Unix epoch. Null if unknown.
    pub last_at: Option<u64>,
    /// One human-readable sentence. Its wording may change.
    pub cause: String,
    /// The configuration key to change. Null if none would help.
    pub setting: Option<String>,
}

/// The messages that were dropped and charged to a client.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClientDropList {
    /// The most frequent cause first.
    pub drops: Vec<SessionDrop>,
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub publishes: ClientPublishes,
    /// The nodes that did not respond. Their share is missing.
    pub missing_nodes: Vec<String>,
}

/// The current connection of an MQTT client: its node, traffic counters and TLS certificate.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ConnectionView)]
pub struct ClientConnectionView {
    /// The name of the node that the client is connected to.
    pub node: String,
    /// The traffic received from the client.
    pub received: OneWayTrafficCounters,
    /// The traffic sent to the client.
    pub sent: OneWayTrafficCounters,
    /// The client's TLS certificate. Null if it presented none.
    pub certificate: Option<PeerCertificateView>,
}

/// The messages and bytes in one direction of a client's connection, since it was opened.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TrafficView)]
pub struct OneWayTrafficCounters {
    pub messages: u64,
    /// The total size of all packets, in bytes.
    pub bytes: u64,
}

/// The TLS certificate that a client presented.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ShownCertificate)]
pub struct PeerCertificateView {
    /// The certificate's serial number.
    pub sn: String,
    /// The serial number of the issuing CA.
    pub ca_sn: String,
    pub common_name: String,
    /// SHA-256 of the certificate, in hexadecimal.
    pub fingerprint: String,
    /// When the certificate expires, in milliseconds since the Unix epoch.
    pub expires_at: u64,
}

/// A message in the queue of a persistent session.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionMessageView {
    /// Identifies the message among all that this client id ever has.
    pub id: String,
    /// Absent for viewers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The publisher's client id. Null if no client published it, and for viewers.
    pub from_clientid: Option<String>,
    /// When it was published, in milliseconds since the Unix epoch. Null if unknown, as for a will.
    pub queued_at: Option<u64>,
    pub age_seconds: Option<u64>,
    /// When it expires unless it has been sent, in milliseconds since the Unix epoch. Null for never.
    pub expires_at: Option<u64>,
    /// Whether it counts as sent, and awaits its acknowledgement. Null if the client's node has failed or does not respond.
    pub sent: Option<bool>,
    /// Absent for viewers, who may read neither topics nor payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<MessageView>,
}

/// A message that has been removed from its queue.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CancelledMessage {
    /// True if the client's last connection ended with the failure of its node, so that its progress is unknown. Also true for a
    /// retained message, which the client gets with each subscription.
    pub may_have_been_sent: bool,
}

/// The body of a request that disconnects, blocks or forgets several MQTT clients.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SeveralClients)]
pub struct BulkActionRequest {
    #[schema(inline)]
    pub action: BulkClientAction,
    /// The client ids: 1 to 1000.
    #[schema(min_items = 1, max_items = 1000)]
    pub clientids: Vec<String>,
}

/// What a bulk request does to each of its clients: disconnect it, block it, or end its session.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = ClientAction)]
pub enum BulkClientAction {
    /// Close the connection. Most clients will reconnect.
    Disconnect,
    /// Add a block rule `client ID` for exactly this client. If it is connected, it is disconnected within a second.
    Block,
    /// Close the connection and end the session, with its subscriptions and queued messages.
    Forget,
}

/// How many clients a bulk disconnect, block or forget request affected.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Concerned)]
pub struct BulkActionResponse {
    /// How many clients were blocked, or for the other actions, how many had a session.
    pub clients: usize,
}

/// A page of subscriptions. Those of one session are together, sorted by filter.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct SubscriptionList {
    pub items: Vec<ListedSubscription>,
    /// Send it as `cursor` to get the next page. Null on the last page. A page may be short or even empty, because one
    /// request searches for at most a second.
    pub next: Option<String>,
}

/// A subscription with the session that it belongs to.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedSubscription {
    pub clientid: String,
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub subscription: SubscriptionView,
    /// The name of the group, if this is a shared subscription.
    pub group: Option<String>,
    /// Whether the client is connected.
    pub online: bool,
    /// The name of the node that the client is connected to.
    pub node: Option<String>,
    /// Absent for a client. For a sink, a rule or a bridge, `online` is false while it is paused or disabled. For a group, it is
    /// true, and `clientid` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<SubscriberKind>)]
    pub kind: Option<OpenEnum<SubscriberKind>>,
    /// The name of that sink, rule, bridge or group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// What gets the messages of a subscription, if that is no client. `group` is the queue of a shared subscription.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SubscriberKind {
    Sink,
    Rule,
    Bridge,
    Group,
}

/// The result of an import request: how many items were added, already known or expired, and which ones conflicted.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Imported)]
pub struct ImportSummary {
    pub added: usize,
    /// How many items the cluster already had, or had received in an earlier request.
    pub known: usize,
    /// How many items were skipped because they had expired.
    pub expired: usize,
    /// The names of the items that were skipped because the cluster has different data under the same name.
    pub kept: Vec<String>,
}

fn drop_reason_schema() -> Object {
    let reasons = MESSAGES_DROPPED.labels.first().and_then(|label| label.values.known());
    let description = "The `reason` label of `rollcall_messages_dropped_total`.";
    ObjectBuilder::new().schema_type(Type::String).enum_values(reasons).description(Some(description)).build()
}
