//! Messages that say whether a device is online, as on Alibaba Cloud's IoT platform: on
//! `/as/mqtt/status/{ProductKey}/{DeviceName}`.

use std::net::SocketAddr;

use bytes::Bytes;
use chrono::{DateTime, Local, Utc};
use rollcall_core::plugin::StatusFormat;
use rollcall_proto::schema::roster::{Event, Reason, event};
use rollcall_proto::topic::EVENTS;
use serde::Serialize;

use crate::device::DeviceId;
use crate::device::ticket::iot_id;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    status: &'static str,
    product_key: &'a str,
    device_name: &'a str,
    /// In this machine's time zone.
    time: String,
    utc_time: String,
    /// When the node last received anything from the device. Of two messages, the one with the later time here is
    /// right.
    last_time: String,
    utc_last_time: String,
    client_ip: String,
    iot_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offline_reason_code: Option<u16>,
    /// The number of the event, as on `$events/…`. The platform does not have this field.
    seq: u64,
}

/// The device that has connected or disconnected, whether it is online, and when something was last received from it.
fn of_device(event: &Event) -> Option<(DeviceId, bool, u64)> {
    let (is_online, heard_at) = match &event.body {
        Some(event::Body::Connected(body)) if body.device => (true, event.time),
        Some(event::Body::Disconnected(body)) if body.device => (false, body.heard_at.unwrap_or(event.time)),
        Some(_) | None => return None,
    };
    Some((DeviceId::of_username(event.username())?, is_online, heard_at))
}

/// The platform tells a number for each reason, but documents few of them.
fn code_of(reason: Reason) -> u16 {
    match reason {
        Reason::Normal => 200,
        // Another connection has shown the same device.
        Reason::Takeovered => 427,
        _ => 400,
    }
}

/// The status message for each connect and disconnect of a device.
pub struct DeviceStatus;

impl StatusFormat for DeviceStatus {
    fn topic(&self, event: &Event) -> Option<String> {
        let [_, status] = EVENTS;
        of_device(event).map(|(device, ..)| format!("{status}/{device}"))
    }

    fn payload(&self, event: &Event) -> Bytes {
        render(event)
    }
}

/// Empty if the event is not about a device.
fn render(event: &Event) -> Bytes {
    let Some((device, is_online, heard_at)) = of_device(event) else { return Bytes::new() };
    let peer = event.peername.parse::<SocketAddr>();
    let reason = match &event.body {
        Some(event::Body::Disconnected(body)) => Some(body.reason()),
        Some(_) | None => None,
    };
    let status = Status {
        status: if is_online { "online" } else { "offline" },
        product_key: &device.product_key,
        device_name: &device.device_name,
        time: local(event.time),
        utc_time: utc(event.time),
        last_time: local(heard_at),
        utc_last_time: utc(heard_at),
        client_ip: peer.map_or_else(|_| event.peername.clone(), |peer| peer.ip().to_canonical().to_string()),
        iot_id: iot_id(&device.to_string()),
        offline_reason_code: reason.map(code_of),
        seq: event.seq,
    };
    // Strings and a number: it cannot fail.
    serde_json::to_vec(&status).unwrap_or_default().into()
}

fn moment(ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(ms as i64).unwrap_or_default()
}

fn local(ms: u64) -> String {
    moment(ms).with_timezone(&Local).format("%Y-%m-%d %H:%M:%S%.3f").to_string()
}

fn utc(ms: u64) -> String {
    moment(ms).format("%Y-%m-%dT%H:%M:%S%.3fZ").to_string()
}

#[cfg(test)]
mod tests {
    use rollcall_proto::schema::roster::{Connected, Disconnected};
    use serde_json::Value;

    use super::*;

    fn event(body: event::Body) -> Event {
        Event {
            seq: 7,
            time: 1_535_700_748_205,
            username: Some("dev01&a1B2".into()),
            peername: "10.0.0.9:40000".into(),
            body: Some(body),
            ..Event::default()
        }
    }

    #[test]
    fn a_device_that_goes_is_told_of_with_when_it_was_heard_of_last() {
        let heard_at = Some(1_535_700_748_195);
        let reason = Reason::Takeovered.into();
        let gone = Disconnected { device: true, heard_at, reason, ..Disconnected::default() };
        let gone = event(event::Body::Disconnected(gone));
        assert_eq!(DeviceStatus.topic(&gone).as_deref(), Some("/as/mqtt/status/a1B2/dev01"));
        let told: Value = serde_json::from_slice(&render(&gone)).expect("JSON");
        assert_eq!(
            (&told["status"], &told["utcTime"], &told["utcLastTime"], &told["clientIp"]),
            (
                &"offline".into(),
                &"2018-08-31T07:32:28.205Z".into(),
                &"2018-08-31T07:32:28.195Z".into(),
                &"10.0.0.9".into()
            )
        );
        assert_eq!(
            (&told["offlineReasonCode"], told["iotId"].as_str().map(str::len)),
            (&427.into(), Some(22)),
            "{told}"
        );
        let time = told["time"].as_str().expect("text");
        assert!(time.len() == 23 && time.ends_with(":28.205") && told["lastTime"].as_str() < Some(time), "{told}");
    }

    #[test]
    fn who_is_no_device_has_no_status_whatever_it_is_called() {
        assert_eq!(DeviceStatus.topic(&event(event::Body::Connected(Connected::default()))), None);
    }
}
