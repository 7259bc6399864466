//! The online and offline messages on `/as/mqtt/status/{ProductKey}/{DeviceName}`, in the format of Alibaba Cloud's IoT
//! platform.

use std::net::SocketAddr;

use bytes::Bytes;
use chrono::{DateTime, Local, Utc};
use rollcall_core::plugin::StatusFormat;
use rollcall_proto::topic::EVENT_TOPIC_ROOTS;
use rollcall_schema::roster::{LifecycleEvent, Reason, lifecycle_event};
use serde::Serialize;

use crate::alibaba::device::DeviceId;
use crate::alibaba::device::ticket::iot_id;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusPayload<'a> {
    status: &'static str,
    product_key: &'a str,
    device_name: &'a str,
    /// The time of the event, in this machine's time zone.
    time: String,
    utc_time: String,
    /// When the node last received anything from the device. Of two messages, the one with the later value has the
    /// current status.
    last_time: String,
    utc_last_time: String,
    client_ip: String,
    iot_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offline_reason_code: Option<u16>,
    /// The event's sequence number, as on `$events/…`. The platform does not have this field.
    seq: u64,
}

/// For a device's connect or disconnect event, returns the device, whether it is online, and when it was last heard
/// from.
fn device_presence(event: &LifecycleEvent) -> Option<(DeviceId, bool, u64)> {
    let (is_online, last_seen_ms) = match &event.body {
        Some(lifecycle_event::Body::Connected(body)) if body.device => (true, event.time_ms),
        Some(lifecycle_event::Body::Disconnected(body)) if body.device => {
            // The node's clock may be ahead of the cluster's. Consumers trust the status with the later `lastTime`, so
            // they would discard the next `online`.
            (false, body.last_seen_ms.map_or(event.time_ms, |last_seen_ms| last_seen_ms.min(event.time_ms)))
        }
        Some(_) | None => return None,
    };
    Some((DeviceId::from_username(event.username())?, is_online, last_seen_ms))
}

/// Maps a disconnect reason to `offlineReasonCode`. The platform documents few of its codes, so most reasons get 400.
fn offline_reason_code(reason: Reason) -> u16 {
    match reason {
        Reason::Normal => 200,
        // Another connection has logged in as the same device.
        Reason::Takeovered => 427,
        _ => 400,
    }
}

/// Produces a status message for each connect and disconnect of a device.
pub struct DeviceStatusFormat;

impl StatusFormat for DeviceStatusFormat {
    fn topic(&self, event: &LifecycleEvent) -> Option<String> {
        let [_, status] = EVENT_TOPIC_ROOTS;
        device_presence(event).map(|(device, ..)| format!("{status}/{device}"))
    }

    fn payload(&self, event: &LifecycleEvent) -> Bytes {
        render_status_payload(event)
    }
}

/// Renders the payload, which is empty if the event is not about a device.
fn render_status_payload(event: &LifecycleEvent) -> Bytes {
    let Some((device, is_online, last_seen_ms)) = device_presence(event) else { return Bytes::new() };
    let peer = event.peername.parse::<SocketAddr>();
    let reason = match &event.body {
        Some(lifecycle_event::Body::Disconnected(body)) => Some(body.reason()),
        Some(_) | None => None,
    };
    let status = StatusPayload {
        status: if is_online { "online" } else { "offline" },
        product_key: &device.product_key,
        device_name: &device.device_name,
        time: format_local(event.time_ms),
        utc_time: format_utc(event.time_ms),
        last_time: format_local(last_seen_ms),
        utc_last_time: format_utc(last_seen_ms),
        client_ip: peer.map_or_else(|_| event.peername.clone(), |peer| peer.ip().to_canonical().to_string()),
        iot_id: iot_id(&device.to_string()),
        offline_reason_code: reason.map(offline_reason_code),
        seq: event.seq,
    };
    // Serializing strings and numbers cannot fail.
    serde_json::to_vec(&status).unwrap_or_default().into()
}

fn to_datetime(ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(ms as i64).unwrap_or_default()
}

fn format_local(ms: u64) -> String {
    to_datetime(ms).with_timezone(&Local).format("%Y-%m-%d %H:%M:%S%.3f").to_string()
}

fn format_utc(ms: u64) -> String {
    to_datetime(ms).format("%Y-%m-%dT%H:%M:%S%.3fZ").to_string()
}

#[cfg(test)]
mod tests {
    use rollcall_schema::roster::{ConnectedEvent, DisconnectedEvent};
    use serde_json::Value;

    use super::*;

    fn sample_event(body: lifecycle_event::Body) -> LifecycleEvent {
        LifecycleEvent {
            seq: 7,
            time_ms: 1_535_700_748_205,
            username: Some("dev01&a1B2".into()),
            peername: "10.0.0.9:40000".into(),
            body: Some(body),
            ..LifecycleEvent::default()
        }
    }

    #[test]
    fn offline_status_includes_the_last_seen_time() {
        let last_seen_ms = Some(1_535_700_748_195);
        let reason = Reason::Takeovered.into();
        let disconnected = DisconnectedEvent { device: true, last_seen_ms, reason, ..DisconnectedEvent::default() };
        let disconnected = sample_event(lifecycle_event::Body::Disconnected(disconnected));
        assert_eq!(DeviceStatusFormat.topic(&disconnected).as_deref(), Some("/as/mqtt/status/a1B2/dev01"));
        let payload: Value = serde_json::from_slice(&render_status_payload(&disconnected)).expect("invalid JSON");
        assert_eq!(
            (&payload["status"], &payload["utcTime"], &payload["utcLastTime"], &payload["clientIp"]),
            (
                &"offline".into(),
                &"2018-08-31T07:32:28.205Z".into(),
                &"2018-08-31T07:32:28.195Z".into(),
                &"10.0.0.9".into()
            )
        );
        assert_eq!(
            (&payload["offlineReasonCode"], payload["iotId"].as_str().map(str::len)),
            (&427.into(), Some(22)),
            "{payload}"
        );
        let time = payload["time"].as_str().expect("time must be a string");
        assert!(
            time.len() == 23 && time.ends_with(":28.205") && payload["lastTime"].as_str() < Some(time),
            "{payload}"
        );
    }

    #[test]
    fn last_seen_time_is_never_after_the_disconnect() {
        let last_seen_ms = Some(1_535_700_749_000);
        let disconnected = DisconnectedEvent { device: true, last_seen_ms, ..DisconnectedEvent::default() };
        let disconnected = sample_event(lifecycle_event::Body::Disconnected(disconnected));
        let payload: Value = serde_json::from_slice(&render_status_payload(&disconnected)).expect("invalid JSON");
        assert_eq!(payload["utcLastTime"], "2018-08-31T07:32:28.205Z");
    }

    #[test]
    fn ordinary_client_with_a_device_username_has_no_status() {
        assert_eq!(
            DeviceStatusFormat.topic(&sample_event(lifecycle_event::Body::Connected(ConnectedEvent::default()))),
            None
        );
    }
}
