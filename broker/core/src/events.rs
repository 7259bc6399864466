//! The JSON format of lifecycle events, as published on `$events/…` and returned by the HTTP API.

mod presence;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::Cluster;
use rollcall_cluster::feed::RecordedEvent;
use rollcall_config::EventNodeFormat;
use rollcall_proto::tenant::Tenant;
use rollcall_proto::topic::TopicFilter;
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{
    CertificateEvent, CertificateStep, ClientChange, ConnectedEvent, DisconnectedEvent, LifecycleEvent, Reason,
    Subscription, lifecycle_event,
};
use rollcall_util::blocking::spawn_blocking;
use serde::Serialize;
use serde_json::Value;

pub use presence::{ErasedEventJson, OfflineEventJson, OnlineEventJson};
pub use rollcall_access::ADDRESS_BLOCKED;

/// Returns the topic on which an event is published.
pub fn topic(event: &LifecycleEvent) -> &'static str {
    match &event.body {
        Some(lifecycle_event::Body::Connected(_)) => "$events/client_connected",
        Some(lifecycle_event::Body::Disconnected(_)) => "$events/client_disconnected",
        Some(lifecycle_event::Body::Subscribed(_)) => "$events/session_subscribed",
        Some(lifecycle_event::Body::Unsubscribed(_)) => "$events/session_unsubscribed",
        Some(lifecycle_event::Body::Certificate(certificate)) => match certificate.step() {
            CertificateStep::Registered => "$events/certificate_registered",
            CertificateStep::Changed => "$events/certificate_changed",
            CertificateStep::Rejected => "$events/certificate_rejected",
            CertificateStep::Unspecified => "$events/unknown",
        },
        Some(lifecycle_event::Body::Client(client)) if client.deleted => "$events/client_deleted",
        Some(lifecycle_event::Body::Client(_)) => "$events/client_updated",
        Some(lifecycle_event::Body::Online(_)) => "$events/client_online",
        Some(lifecycle_event::Body::Offline(_)) => "$events/client_offline",
        Some(lifecycle_event::Body::Erased(_)) => "$events/presence_erased",
        None => "$events/unknown",
    }
}

/// Returns the value of the event's `event` field, such as `client.connected`.
pub fn name(event: &LifecycleEvent) -> &'static str {
    match &event.body {
        Some(lifecycle_event::Body::Connected(_)) => "client.connected",
        Some(lifecycle_event::Body::Disconnected(_)) => "client.disconnected",
        Some(lifecycle_event::Body::Subscribed(_)) => "client.subscribed",
        Some(lifecycle_event::Body::Unsubscribed(_)) => "client.unsubscribed",
        Some(lifecycle_event::Body::Certificate(certificate)) => match certificate.step() {
            CertificateStep::Registered => "certificate.registered",
            CertificateStep::Changed => "certificate.changed",
            CertificateStep::Rejected => "certificate.rejected",
            CertificateStep::Unspecified => "unknown",
        },
        Some(lifecycle_event::Body::Client(client)) if client.deleted => "client.deleted",
        Some(lifecycle_event::Body::Client(_)) => "client.updated",
        Some(lifecycle_event::Body::Online(_)) => "client.online",
        Some(lifecycle_event::Body::Offline(_)) => "client.offline",
        Some(lifecycle_event::Body::Erased(_)) => "presence.erased",
        None => "unknown",
    }
}

/// Returns the client id, client name or certificate serial number that an event concerns. Events with the same key
/// must stay in order.
pub fn ordering_key(event: &LifecycleEvent) -> &str {
    match &event.body {
        Some(lifecycle_event::Body::Certificate(certificate)) => &certificate.sn,
        Some(lifecycle_event::Body::Client(client)) => &client.name,
        Some(_) | None => &event.client_id,
    }
}

/// Reads up to `limit` events after sequence number `after`. It runs on a blocking thread, because old events are on
/// disk.
///
/// # Errors
/// Returns an error if the disk fails or a record is corrupt.
pub async fn read(cluster: &Cluster, after: u64, limit: usize) -> io::Result<Vec<Arc<RecordedEvent>>> {
    let feed = cluster.clone();
    let read = spawn_blocking(move || feed.events().read(Seq(after), limit)).await;
    read.unwrap_or_else(|cause| Err(io::Error::other(cause)))
}

/// Returns an event about a tenant's client with the tenant's own names.
pub(crate) fn as_seen_by(tenant: &Tenant, event: &LifecycleEvent) -> LifecycleEvent {
    let mut own = event.clone();
    own.client_id = tenant.own_name(&event.client_id).unwrap_or_default().to_owned();
    match &mut own.body {
        Some(lifecycle_event::Body::Subscribed(body) | lifecycle_event::Body::Unsubscribed(body)) => {
            let filter = TopicFilter::parse(&body.filter).ok().and_then(|full| tenant.own_filter(full));
            body.filter = filter.map(|filter| filter.to_string()).unwrap_or_default();
        }
        // A denial names the full topic.
        Some(lifecycle_event::Body::Disconnected(body)) => {
            body.detail = body.detail.replace(tenant.prefix(), "").replace(&tenant.full_group_name(""), "");
        }
        // The presence groups are the platform's.
        Some(lifecycle_event::Body::Online(body)) => body.groups.clear(),
        Some(lifecycle_event::Body::Offline(body)) => body.groups.clear(),
        Some(
            lifecycle_event::Body::Connected(_)
            | lifecycle_event::Body::Certificate(_)
            | lifecycle_event::Body::Client(_)
            | lifecycle_event::Body::Erased(_),
        )
        | None => {}
    }
    own
}

/// Serializes an event as JSON. `node_format` selects whether the `node` field has the node's name or its address.
pub fn render(event: &LifecycleEvent, node_format: EventNodeFormat) -> Bytes {
    let mut out = Vec::with_capacity(320);
    // Serializing strings and numbers into a `Vec` cannot fail.
    let _ = serde_json::to_writer(&mut out, &EventJson::new(event, node_format));
    Bytes::from(out)
}

/// A lifecycle event. Its first fields match the events of other brokers; `seq`, `epoch` and other extensions follow.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
#[cfg_attr(feature = "openapi", schema(as = Shape))]
pub enum EventJson<'a> {
    Connected(ConnectedEventJson<'a>),
    Disconnected(DisconnectedEventJson<'a>),
    Subscription(SubscriptionEventJson<'a>),
    Certificate(CertificateEventJson<'a>),
    Client(ClientRegistryEventJson<'a>),
    Online(OnlineEventJson<'a>),
    Offline(OfflineEventJson<'a>),
    Erased(ErasedEventJson<'a>),
    Unknown(UnknownEventJson<'a>),
}

/// A client has connected.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ConnectedShape))]
pub struct ConnectedEventJson<'a> {
    clientid: &'a str,
    clean_start: bool,
    /// Milliseconds since the Unix epoch, like all timestamps in events.
    connected_at: u64,
    event: &'static str,
    /// The keep alive, in seconds.
    keepalive: u32,
    node: &'a str,
    /// The MQTT protocol level: 3, 4 or 5.
    proto_ver: u32,
    timestamp: u64,
    /// Empty if the client sent no username.
    username: &'a str,
    /// The sequence number of the event. The cluster numbers all its events without gaps.
    seq: u64,
    /// Increases with each connection of a client id. The connected and disconnected events of one connection have the
    /// same epoch.
    epoch: u64,
    peername: &'a str,
    sockname: &'a str,
}

/// A client has disconnected, or its connection was refused.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = DisconnectedShape))]
pub struct DisconnectedEventJson<'a> {
    clientid: &'a str,
    event: &'static str,
    /// When the cluster recorded the disconnect.
    disconnected_at: u64,
    node: &'a str,
    reason: &'static str,
    username: &'a str,
    peername: &'a str,
    sockname: &'a str,
    seq: u64,
    /// The epoch of the connection, or 0 if it was refused.
    epoch: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    detail: &'a str,
    /// When the connection ended. If its node has died, that is when it was last known to be alive. Absent for a refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_at: Option<u64>,
    /// When the client last sent a packet. Absent if its node could not report that.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen: Option<u64>,
}

/// A client has subscribed or unsubscribed.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = SubscriptionShape))]
pub struct SubscriptionEventJson<'a> {
    clientid: &'a str,
    event: &'static str,
    node: &'a str,
    /// The client's IP address and port.
    peerhost: &'a str,
    qos: u32,
    timestamp: u64,
    /// The topic filter.
    topic: &'a str,
    seq: u64,
    epoch: u64,
}

/// A device certificate was registered, changed or rejected. Serial numbers are in lowercase hexadecimal.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "openapi", schema(as = CertificateShape))]
pub struct CertificateEventJson<'a> {
    event: &'static str,
    timestamp: u64,
    node: &'a str,
    /// The device's address, or empty if an operator added or changed the certificate.
    peer_name: &'a str,
    /// The serial number of the issuing certificate authority.
    ca_sn: &'a str,
    sn: &'a str,
    common_name: &'a str,
    /// One of `pending_activation`, `active`, `inactive` and `revoked`. Unknown and expired certificates are
    /// `inactive`.
    status: &'a str,
    /// The serial numbers of the whole chain, separated by commas, beginning with the device's.
    certificate_chain_sn: &'a str,
    seq: u64,
    /// Further explanation of the status, if there is any.
    #[serde(skip_serializing_if = "str::is_empty")]
    detail: &'a str,
}

/// A client in the registry was created, changed or removed.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ClientShape))]
pub struct ClientRegistryEventJson<'a> {
    event: &'static str,
    timestamp: u64,
    node: &'a str,
    name: &'a str,
    /// `Enabled` or `Disabled`.
    state: &'a str,
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    attributes: Value,
    created_at: u64,
    updated_at: u64,
    seq: u64,
}

/// An event of a type that was added in a newer version of Rollcall.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = UnknownShape))]
pub struct UnknownEventJson<'a> {
    clientid: &'a str,
    event: &'static str,
    node: &'a str,
    timestamp: u64,
    seq: u64,
    epoch: u64,
}

impl<'a> EventJson<'a> {
    /// Builds the JSON view of an event. `node` selects whether the `node` field has the node's name or its address.
    pub fn new(event: &'a LifecycleEvent, node: EventNodeFormat) -> Self {
        let node = match node {
            EventNodeFormat::Address => event.node_address.as_str(),
            EventNodeFormat::Name => event.node_name.as_str(),
        };
        match &event.body {
            Some(lifecycle_event::Body::Connected(body)) => EventJson::Connected(connected_json(event, node, body)),
            Some(lifecycle_event::Body::Disconnected(body)) => {
                EventJson::Disconnected(disconnected_json(event, node, body))
            }
            Some(lifecycle_event::Body::Subscribed(body) | lifecycle_event::Body::Unsubscribed(body)) => {
                EventJson::Subscription(subscription_json(event, node, body))
            }
            Some(lifecycle_event::Body::Certificate(body)) => {
                EventJson::Certificate(certificate_json(event, node, body))
            }
            Some(lifecycle_event::Body::Client(body)) => EventJson::Client(client_json(event, node, body)),
            Some(lifecycle_event::Body::Online(body)) => EventJson::Online(OnlineEventJson::new(event, node, body)),
            Some(lifecycle_event::Body::Offline(body)) => EventJson::Offline(OfflineEventJson::new(event, node, body)),
            Some(lifecycle_event::Body::Erased(body)) => EventJson::Erased(ErasedEventJson::new(event, node, body)),
            None => EventJson::Unknown(UnknownEventJson {
                clientid: &event.client_id,
                event: name(event),
                node,
                timestamp: event.time_ms,
                seq: event.seq,
                epoch: event.epoch,
            }),
        }
    }
}

fn connected_json<'a>(event: &'a LifecycleEvent, node: &'a str, body: &'a ConnectedEvent) -> ConnectedEventJson<'a> {
    ConnectedEventJson {
        clientid: &event.client_id,
        clean_start: body.clean_start,
        connected_at: event.time_ms,
        event: name(event),
        keepalive: body.keep_alive_secs,
        node,
        proto_ver: body.protocol_level,
        timestamp: event.time_ms,
        username: event.username(),
        seq: event.seq,
        epoch: event.epoch,
        peername: &event.peername,
        sockname: &body.sockname,
    }
}

fn disconnected_json<'a>(
    event: &'a LifecycleEvent,
    node: &'a str,
    body: &'a DisconnectedEvent,
) -> DisconnectedEventJson<'a> {
    DisconnectedEventJson {
        clientid: &event.client_id,
        event: name(event),
        disconnected_at: event.time_ms,
        node,
        reason: reason_name(body.reason()),
        username: event.username(),
        peername: &event.peername,
        sockname: &body.sockname,
        seq: event.seq,
        epoch: event.epoch,
        detail: &body.detail,
        ended_at: (event.epoch > 0).then(|| body.ended_at_ms.unwrap_or(event.time_ms)),
        last_seen: body.last_seen_ms,
    }
}

fn subscription_json<'a>(
    event: &'a LifecycleEvent,
    node: &'a str,
    body: &'a Subscription,
) -> SubscriptionEventJson<'a> {
    SubscriptionEventJson {
        clientid: &event.client_id,
        event: name(event),
        node,
        peerhost: &event.peername,
        qos: body.options.map_or(0, |options| options.qos),
        timestamp: event.time_ms,
        topic: &body.filter,
        seq: event.seq,
        epoch: event.epoch,
    }
}

fn certificate_json<'a>(
    event: &'a LifecycleEvent,
    node: &'a str,
    body: &'a CertificateEvent,
) -> CertificateEventJson<'a> {
    CertificateEventJson {
        event: name(event),
        timestamp: event.time_ms,
        node,
        peer_name: &event.peername,
        ca_sn: &body.ca_sn,
        sn: &body.sn,
        common_name: &body.common_name,
        status: &body.status,
        certificate_chain_sn: &body.chain_sn,
        seq: event.seq,
        detail: &body.detail,
    }
}

fn client_json<'a>(event: &'a LifecycleEvent, node: &'a str, body: &'a ClientChange) -> ClientRegistryEventJson<'a> {
    ClientRegistryEventJson {
        event: name(event),
        timestamp: event.time_ms,
        node,
        name: &body.name,
        state: &body.state,
        attributes: attributes(body),
        created_at: body.created_at_ms,
        updated_at: body.updated_at_ms,
        seq: event.seq,
    }
}

/// Parses the attributes of a registered client. Invalid JSON gives an empty object.
pub fn attributes(client: &ClientChange) -> Value {
    serde_json::from_str(&client.attributes).unwrap_or_else(|_| Value::Object(serde_json::Map::new()))
}

/// Returns the name of a disconnect reason as it appears in events and metrics.
pub fn reason_name(reason: Reason) -> &'static str {
    match reason {
        Reason::Normal => "normal",
        Reason::Takeovered => "takeovered",
        Reason::Kicked => "kicked",
        Reason::KeepaliveTimeout => "keepalive_timeout",
        Reason::NotAuthenticated => "not_authenticated",
        Reason::AuthenticationExpired => "authentication_expired",
        Reason::NotAuthorized => "not_authorized",
        Reason::TcpClosed => "tcp_closed",
        Reason::PingWithoutConnect => "ping_without_connect",
        Reason::TooManyConnection => "too_many_connection",
        Reason::GoAway => "go_away",
        Reason::ClientIdTooLong => "client_id_too_long",
        Reason::ClientIdInvalid => "client_id_invalid",
        Reason::ClientIdRequired => "client_id_required",
        Reason::BadWillMessage => "bad_will_message",
        Reason::ServerInternalError | Reason::Unspecified => "server_internal_error",
    }
}

#[cfg(test)]
mod tests {
    use rollcall_schema::roster::SubscriptionOptions;

    use super::*;

    fn sample_event(body: lifecycle_event::Body) -> LifecycleEvent {
        LifecycleEvent {
            has_unique_id: false,
            seq: 7,
            time_ms: 1_700_000_000_123,
            client_id: "plant/7 \"a\"".into(),
            epoch: 3,
            node_address: "10.0.0.1:1883".into(),
            node_name: "node-0".into(),
            username: Some("ann".into()),
            peername: "10.0.0.9:40000".into(),
            body: Some(body),
        }
    }

    fn render_to_string(event: &LifecycleEvent, node: EventNodeFormat) -> String {
        String::from_utf8(render(event, node).to_vec()).unwrap()
    }

    #[test]
    fn connected_event_has_compatible_fields_first_then_extensions() {
        let sockname = "10.0.0.1:1883".into();
        let body = ConnectedEvent {
            clean_start: true,
            keep_alive_secs: 60,
            protocol_level: 5,
            sockname,
            ..Default::default()
        };
        let mut event = sample_event(lifecycle_event::Body::Connected(body));
        assert_eq!(topic(&event), "$events/client_connected");
        assert_eq!(
            render_to_string(&event, EventNodeFormat::Address),
            r#"{"clientid":"plant/7 \"a\"","clean_start":true,"connected_at":1700000000123,"event":"client.connected","keepalive":60,"node":"10.0.0.1:1883","proto_ver":5,"timestamp":1700000000123,"username":"ann","seq":7,"epoch":3,"peername":"10.0.0.9:40000","sockname":"10.0.0.1:1883"}"#
        );
        event.username = None;
        assert!(
            render_to_string(&event, EventNodeFormat::Name)
                .contains(r#""node":"node-0","proto_ver":5,"timestamp":1700000000123,"username":"","#)
        );
    }

    #[test]
    fn disconnected_event_omits_timestamp_and_empty_detail() {
        let reason = Reason::Takeovered.into();
        let sockname = "10.0.0.1:1883".into();
        let body = DisconnectedEvent { reason, sockname, ..DisconnectedEvent::default() };
        let mut event = sample_event(lifecycle_event::Body::Disconnected(body));
        assert_eq!(topic(&event), "$events/client_disconnected");
        assert_eq!(
            render_to_string(&event, EventNodeFormat::Address),
            r#"{"clientid":"plant/7 \"a\"","event":"client.disconnected","disconnected_at":1700000000123,"node":"10.0.0.1:1883","reason":"takeovered","username":"ann","peername":"10.0.0.9:40000","sockname":"10.0.0.1:1883","seq":7,"epoch":3,"ended_at":1700000000123}"#
        );
        event.body = Some(lifecycle_event::Body::Disconnected(DisconnectedEvent {
            reason: Reason::TcpClosed.into(),
            detail: "QoS 3".into(),
            ..DisconnectedEvent::default()
        }));
        assert!(
            render_to_string(&event, EventNodeFormat::Address)
                .ends_with(r#","epoch":3,"detail":"QoS 3","ended_at":1700000000123}"#)
        );
    }

    #[test]
    fn subscription_event_has_filter_as_topic_and_port_in_peerhost() {
        let options = SubscriptionOptions { qos: 1, ..SubscriptionOptions::default() };
        let body = Subscription { filter: "plant/+/temp".into(), options: Some(options) };
        let added = sample_event(lifecycle_event::Body::Subscribed(body.clone()));
        assert_eq!(topic(&added), "$events/session_subscribed");
        assert_eq!(
            render_to_string(&added, EventNodeFormat::Address),
            r#"{"clientid":"plant/7 \"a\"","event":"client.subscribed","node":"10.0.0.1:1883","peerhost":"10.0.0.9:40000","qos":1,"timestamp":1700000000123,"topic":"plant/+/temp","seq":7,"epoch":3}"#
        );
        let removed = sample_event(lifecycle_event::Body::Unsubscribed(body));
        assert_eq!(topic(&removed), "$events/session_unsubscribed");
        assert!(render_to_string(&removed, EventNodeFormat::Address).contains(r#""event":"client.unsubscribed""#));
    }

    #[test]
    fn certificate_event_has_serial_numbers_and_no_client_id() {
        let certificate = |step: CertificateStep| CertificateEvent {
            step: step.into(),
            ca_sn: "7439".into(),
            sn: "1bf2".into(),
            common_name: "VIN-1234-5678".into(),
            status: "pending_activation".into(),
            chain_sn: "1bf2,7439".into(),
            detail: String::new(),
        };
        let rejected = sample_event(lifecycle_event::Body::Certificate(certificate(CertificateStep::Rejected)));
        assert_eq!(topic(&rejected), "$events/certificate_rejected");
        assert_eq!(
            render_to_string(&rejected, EventNodeFormat::Address),
            r#"{"event":"certificate.rejected","timestamp":1700000000123,"node":"10.0.0.1:1883","peerName":"10.0.0.9:40000","caSn":"7439","sn":"1bf2","commonName":"VIN-1234-5678","status":"pending_activation","certificateChainSn":"1bf2,7439","seq":7}"#
        );
        let registered = sample_event(lifecycle_event::Body::Certificate(certificate(CertificateStep::Registered)));
        assert_eq!(topic(&registered), "$events/certificate_registered");
        assert!(
            render_to_string(&registered, EventNodeFormat::Name).starts_with(r#"{"event":"certificate.registered","#)
        );
    }

    #[test]
    fn reason_names_keep_their_compatible_spelling() {
        assert_eq!(reason_name(Reason::Takeovered), "takeovered");
        assert_eq!(reason_name(Reason::TooManyConnection), "too_many_connection");
        let names: std::collections::BTreeSet<_> =
            (1..=16).map(|n| reason_name(Reason::try_from(n).unwrap())).collect();
        assert_eq!(names.len(), 16);
    }
}
