//! Formats lifecycle events as CloudEvents 1.0.
//!
//! Events that also exist in an Azure Event Grid namespace have exactly Azure's format, so that existing consumers work
//! unchanged. All others have Rollcall's own types, with the same `data` as on `$events/…`.

use bytes::Bytes;
use chrono::DateTime;
use rollcall_config::EventNodeFormat;
use rollcall_core::events::{self, ADDRESS_BLOCKED, EventJson, attributes};
use rollcall_schema::roster::{
    CertificateStep, ClientChange, DisconnectedEvent, LifecycleEvent, Reason, lifecycle_event,
};
use rollcall_state::roster::OVERFLOW_DISCONNECT_DETAIL;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The CloudEvents `type` of every kind of event. [`type_of`] relies on their order.
pub const EVENT_TYPES: [&str; 13] = [
    "Microsoft.EventGrid.MQTTClientSessionConnected",
    "Microsoft.EventGrid.MQTTClientSessionDisconnected",
    "Microsoft.EventGrid.MQTTClientCreatedOrUpdated",
    "Microsoft.EventGrid.MQTTClientDeleted",
    "Rollcall.MQTTConnectionRefused",
    "Rollcall.MQTTSessionSubscribed",
    "Rollcall.MQTTSessionUnsubscribed",
    "Rollcall.CertificateRegistered",
    "Rollcall.CertificateChanged",
    "Rollcall.CertificateRejected",
    "Rollcall.MQTTClientOnline",
    "Rollcall.MQTTClientOffline",
    "Rollcall.PresenceErased",
];

/// Returns the CloudEvents `type` of an event, or `None` if only a newer version knows this kind of event.
pub fn type_of(event: &LifecycleEvent) -> Option<&'static str> {
    let index = match event.body.as_ref()? {
        lifecycle_event::Body::Connected(_) => 0,
        lifecycle_event::Body::Disconnected(_) if event.epoch == 0 => 4,
        lifecycle_event::Body::Disconnected(_) => 1,
        lifecycle_event::Body::Client(client) if client.deleted => 3,
        lifecycle_event::Body::Client(_) => 2,
        lifecycle_event::Body::Subscribed(_) => 5,
        lifecycle_event::Body::Unsubscribed(_) => 6,
        lifecycle_event::Body::Certificate(certificate) => match certificate.step() {
            CertificateStep::Registered => 7,
            CertificateStep::Changed => 8,
            CertificateStep::Rejected => 9,
            CertificateStep::Unspecified => return None,
        },
        lifecycle_event::Body::Online(_) => 10,
        lifecycle_event::Body::Offline(_) => 11,
        lifecycle_event::Body::Erased(_) => 12,
    };
    Some(EVENT_TYPES[index])
}

/// Returns the CloudEvents `subject` of an event: the path of its client, session or certificate.
pub fn subject_of(event: &LifecycleEvent) -> String {
    match &event.body {
        Some(lifecycle_event::Body::Client(client)) => format!("clients/{}", client.name),
        Some(lifecycle_event::Body::Certificate(certificate)) => format!("certificates/{}", certificate.sn),
        Some(_) | None => format!("clients/{}/sessions/{}", client_name(event), event.client_id),
    }
}

/// Returns the client's username, or its client id if it has none.
fn client_name(event: &LifecycleEvent) -> &str {
    event.username.as_deref().filter(|name| !name.is_empty()).unwrap_or(&event.client_id)
}

/// Converts this cluster's events into CloudEvents, and holds the `source` that they name.
#[derive(Debug, Clone)]
pub struct CloudEventSource {
    /// The value of `events.source`.
    path: String,
    /// The last segment of `path`.
    namespace: String,
    cluster_id: u64,
    pub node_format: EventNodeFormat,
}

/// A lifecycle event in the JSON format of CloudEvents.
#[derive(Debug, Serialize)]
pub struct CloudEvent<'a> {
    specversion: &'static str,
    pub id: String,
    pub time: String,
    pub r#type: &'static str,
    pub source: &'a str,
    pub subject: String,
    /// The CloudEvents extension `sequence`. It is zero-padded, so that the strings sort in event order.
    sequence: String,
    pub data: CloudEventData<'a>,
}

/// The `data` of a CloudEvent, in one of Azure's schemas or in Rollcall's own.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum CloudEventData<'a> {
    Session(SessionData<'a>),
    Client(ClientData<'a>),
    Deleted(DeletedData<'a>),
    Native(EventJson<'a>),
    /// The result of a sink's transform.
    Transformed(Value),
}

/// The `data` of Azure's events about a connected or disconnected session.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SessionData<'a> {
    namespace_name: &'a str,
    client_authentication_name: &'a str,
    client_session_name: &'a str,
    /// The same in the connected and the disconnected event of one connection.
    sequence_number: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    disconnection_reason: Option<&'static str>,
}

/// The `data` of Azure's event about a created or updated client.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClientData<'a> {
    created_on: String,
    updated_on: String,
    namespace_name: &'a str,
    client_name: &'a str,
    client_authentication_name: &'a str,
    state: &'a str,
    attributes: Value,
}

/// The `data` of Azure's event about a deleted client.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedData<'a> {
    namespace_name: &'a str,
    client_name: &'a str,
    client_authentication_name: &'a str,
}

impl CloudEvent<'_> {
    /// Returns all attributes except `data`.
    pub fn attributes(&self) -> [(&'static str, &str); 7] {
        [
            ("specversion", self.specversion),
            ("id", &self.id),
            ("time", &self.time),
            ("type", self.r#type),
            ("source", self.source),
            ("subject", &self.subject),
            ("sequence", &self.sequence),
        ]
    }
}

impl CloudEventSource {
    /// Creates the source. If `path` is `None`, it is `/namespaces/` followed by the cluster's name.
    pub fn new(path: Option<&str>, cluster_name: &str, cluster_id: u64, node_format: EventNodeFormat) -> Self {
        let path = path.map_or_else(|| format!("/namespaces/{cluster_name}"), str::to_owned);
        let namespace = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default().to_owned();
        CloudEventSource { path, namespace, cluster_id, node_format }
    }

    pub fn to_cloud_event<'a>(&'a self, event: &'a LifecycleEvent) -> CloudEvent<'a> {
        CloudEvent {
            specversion: "1.0",
            id: self.event_id(event),
            time: format_rfc3339(event.time_ms),
            r#type: type_of(event).unwrap_or("Rollcall.Unknown"),
            source: &self.path,
            subject: subject_of(event),
            sequence: format!("{:020}", event.seq),
            data: self.event_data(event),
        }
    }

    /// Serializes only the `data` of an event.
    pub fn data_json(&self, event: &LifecycleEvent) -> Vec<u8> {
        // Serializing plain strings and numbers cannot fail.
        serde_json::to_vec(&self.event_data(event)).unwrap_or_default()
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the event's payload as it is published on `$events/…`.
    pub fn native_payload(&self, event: &LifecycleEvent) -> Bytes {
        events::render(event, self.node_format)
    }

    fn event_data<'a>(&'a self, event: &'a LifecycleEvent) -> CloudEventData<'a> {
        match &event.body {
            Some(lifecycle_event::Body::Connected(_)) => CloudEventData::Session(self.session_data(event, None)),
            Some(lifecycle_event::Body::Disconnected(disconnected)) if event.epoch > 0 => {
                CloudEventData::Session(self.session_data(event, Some(disconnection_reason(disconnected))))
            }
            Some(lifecycle_event::Body::Client(client)) => self.client_data(client),
            Some(_) | None => CloudEventData::Native(EventJson::new(event, self.node_format)),
        }
    }

    fn session_data<'a>(
        &'a self,
        event: &'a LifecycleEvent,
        disconnection_reason: Option<&'static str>,
    ) -> SessionData<'a> {
        SessionData {
            namespace_name: &self.namespace,
            client_authentication_name: client_name(event),
            client_session_name: &event.client_id,
            sequence_number: event.epoch,
            disconnection_reason,
        }
    }

    fn client_data<'a>(&'a self, client_data: &'a ClientChange) -> CloudEventData<'a> {
        let namespace_name = &*self.namespace;
        let name = &*client_data.name;
        if client_data.deleted {
            return CloudEventData::Deleted(DeletedData {
                namespace_name,
                client_name: name,
                client_authentication_name: name,
            });
        }
        CloudEventData::Client(ClientData {
            created_on: format_rfc3339(client_data.created_at_ms),
            updated_on: format_rfc3339(client_data.updated_at_ms),
            namespace_name,
            client_name: name,
            client_authentication_name: name,
            state: &client_data.state,
            attributes: attributes(client_data),
        })
    }

    /// Returns the event's stable id. It is a version 8 UUID, because some consumers expect a UUID.
    fn event_id(&self, event: &LifecycleEvent) -> String {
        let prefix = if event.has_unique_id { self.fingerprint(event) } else { self.cluster_id };
        let seq = event.seq & ((1 << 62) - 1);
        format!(
            "{:08x}-{:04x}-8{:03x}-{:04x}-{:012x}",
            prefix >> 32,
            (prefix >> 16) & 0xffff,
            (prefix >> 4) & 0xfff,
            0x8000 | (seq >> 48),
            seq & 0xffff_ffff_ffff
        )
    }

    /// Returns a hash that distinguishes events with the same `seq`: those of different clusters, and those before and
    /// after a restore.
    fn fingerprint(&self, event: &LifecycleEvent) -> u64 {
        let mut hash = Sha256::new();
        for number in [self.cluster_id, event.time_ms, event.epoch] {
            hash.update(number.to_be_bytes());
        }
        for text in [&event.client_id, &event.node_name, &event.peername] {
            hash.update(text);
            hash.update([0]);
        }
        hash.finalize()[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

/// Maps a disconnect to one of the eleven reasons that Azure defines.
fn disconnection_reason(disconnected: &DisconnectedEvent) -> &'static str {
    match (disconnected.reason(), &*disconnected.detail) {
        (Reason::Normal, _) => "ClientInitiatedDisconnect",
        (Reason::Takeovered, _) => "SessionTakenOver",
        (Reason::Kicked | Reason::GoAway, _) => "ServerInitiatedDisconnect",
        (Reason::KeepaliveTimeout, _) | (Reason::TcpClosed, "") => "ConnectionLost",
        (Reason::NotAuthenticated | Reason::AuthenticationExpired, _) => "ClientAuthenticationError",
        (Reason::NotAuthorized, ADDRESS_BLOCKED) => "IpForbidden",
        (Reason::NotAuthorized, _) => "ClientAuthorizationError",
        (Reason::TooManyConnection, OVERFLOW_DISCONNECT_DETAIL) => "SessionOverflow",
        (Reason::TooManyConnection, _) => "QuotaExceeded",
        // With a detail, the client has violated the protocol rule that it names.
        (Reason::TcpClosed, _) => "ClientError",
        (
            Reason::PingWithoutConnect
            | Reason::ClientIdTooLong
            | Reason::ClientIdInvalid
            | Reason::ClientIdRequired
            | Reason::BadWillMessage,
            _,
        ) => "ClientError",
        (Reason::ServerInternalError | Reason::Unspecified, _) => "ServerError",
    }
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 time in UTC, without trailing zeros in the fraction.
pub fn format_rfc3339(time_ms: u64) -> String {
    let Some(time) = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis) else {
        return String::new();
    };
    let text = time.format("%Y-%m-%dT%H:%M:%S%.3f").to_string();
    format!("{}Z", text.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rollcall_schema::roster::ConnectedEvent;
    use serde_json::json;

    use super::*;

    fn to_json(event: &LifecycleEvent) -> Value {
        let source = CloudEventSource::new(
            Some("/subscriptions/s/namespaces/myns"),
            "unused",
            0x0123_4567_89ab_cdef,
            EventNodeFormat::Name,
        );
        serde_json::to_value(source.to_cloud_event(event)).expect("JSON conversion failed")
    }

    fn session_event(body: lifecycle_event::Body) -> LifecycleEvent {
        let client_id = "session1".into();
        let username = Some("client1".into());
        LifecycleEvent {
            seq: 7,
            time_ms: 1_690_593_829_645,
            client_id,
            username,
            epoch: 3,
            body: Some(body),
            ..LifecycleEvent::default()
        }
    }

    #[test]
    fn times_have_no_trailing_zeros_in_the_fraction() {
        let formatted = [0, 10_000, 10_100, 10_120, 10_003].map(format_rfc3339);
        assert_eq!(
            formatted,
            ["00Z", "10Z", "10.1Z", "10.12Z", "10.003Z"].map(|end| format!("1970-01-01T00:00:{end}"))
        );
    }

    #[test]
    fn session_events_match_the_azure_schema() {
        let connected = to_json(&session_event(lifecycle_event::Body::Connected(ConnectedEvent::default())));
        let expected = json!({
            "specversion": "1.0",
            "id": "01234567-89ab-8cde-8000-000000000007",
            "time": "2023-07-29T01:23:49.645Z",
            "type": "Microsoft.EventGrid.MQTTClientSessionConnected",
            "source": "/subscriptions/s/namespaces/myns",
            "subject": "clients/client1/sessions/session1",
            "sequence": "00000000000000000007",
            "data": {
                "namespaceName": "myns",
                "clientAuthenticationName": "client1",
                "clientSessionName": "session1",
                "sequenceNumber": 3,
            },
        });
        assert_eq!(connected, expected);
        let end = DisconnectedEvent { reason: Reason::Normal.into(), ..DisconnectedEvent::default() };
        let disconnected = to_json(&session_event(lifecycle_event::Body::Disconnected(end)));
        assert_eq!(disconnected["data"]["disconnectionReason"], "ClientInitiatedDisconnect");
        assert_eq!(disconnected["data"]["sequenceNumber"], 3);
    }

    #[test]
    fn events_without_an_azure_type_carry_the_native_payload() {
        let end = DisconnectedEvent { reason: Reason::NotAuthenticated.into(), ..DisconnectedEvent::default() };
        let refused = to_json(&LifecycleEvent { epoch: 0, ..session_event(lifecycle_event::Body::Disconnected(end)) });
        assert_eq!(
            (&refused["type"], &refused["data"]["event"]),
            (&json!(EVENT_TYPES[4]), &json!("client.disconnected"))
        );
    }

    #[test]
    fn an_event_that_reuses_a_seq_gets_another_id() {
        let lost = LifecycleEvent {
            has_unique_id: true,
            ..session_event(lifecycle_event::Body::Connected(ConnectedEvent::default()))
        };
        let after_restore = LifecycleEvent { time_ms: lost.time_ms + 1, ..lost.clone() };
        assert_ne!(to_json(&lost)["id"], to_json(&after_restore)["id"]);
        assert_eq!(to_json(&lost)["id"], to_json(&lost.clone())["id"]);
    }

    #[test]
    fn all_eleven_azure_disconnection_reasons_are_used() {
        let detailed = ["", "QoS 3", OVERFLOW_DISCONNECT_DETAIL, ADDRESS_BLOCKED].into_iter().flat_map(|detail| {
            (1..=16).map(move |reason| DisconnectedEvent {
                reason,
                detail: detail.into(),
                ..DisconnectedEvent::default()
            })
        });
        let reasons: BTreeSet<&str> = detailed.map(|end| disconnection_reason(&end)).collect();
        assert_eq!(reasons.len(), 11, "{reasons:?}");
    }
}
