//! Alink, the platform's JSON protocol over MQTT: recognizes the requests that devices publish, and builds the replies.

use bytes::Bytes;
use rollcall_util::clock::wall_ms;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::alibaba::device::DeviceId;
use crate::alibaba::device::sub_device::{SubDeviceError, device_to_json};

const CODE_SUCCESS: u16 = 200;
/// The platform's error code for a payload that is not JSON.
const CODE_INVALID_JSON: u16 = 6207;
const ALINK_VERSION: &str = "1.0";

/// The kind of an Alink request that the broker replies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlinkRequest {
    /// A request for the current time (NTP).
    Time,
    /// An event or property report that expects an acknowledgement.
    Post,
    /// A gateway's request about its sub-devices.
    Gateway(GatewayOperation),
}

/// What a gateway requests for its sub-devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayOperation {
    Login,
    Logout,
    AddTopology,
    DeleteTopology,
    GetTopology,
    Register,
}

/// Returns the kind of request that `device` makes by publishing on `topic`. `None` unless it is one of the device's
/// own request topics.
pub fn classify_topic(topic: &str, device: &DeviceId) -> Option<AlinkRequest> {
    let own = |rest: &str| -> Option<usize> {
        let suffix = rest.strip_prefix(&*device.product_key)?.strip_prefix('/')?.strip_prefix(&*device.device_name)?;
        Some(topic.len() - suffix.strip_prefix('/')?.len())
    };
    let suffix_after = |prefix: &str| topic.strip_prefix(prefix).and_then(own).map(|at| &topic[at..]);
    if let Some(suffix) = suffix_after("/sys/") {
        return match suffix {
            "thing/topo/add" => Some(AlinkRequest::Gateway(GatewayOperation::AddTopology)),
            "thing/topo/delete" => Some(AlinkRequest::Gateway(GatewayOperation::DeleteTopology)),
            "thing/topo/get" => Some(AlinkRequest::Gateway(GatewayOperation::GetTopology)),
            "thing/sub/register" => Some(AlinkRequest::Gateway(GatewayOperation::Register)),
            "thing/deviceinfo/update" | "thing/deviceinfo/delete" | "thing/list/found" => Some(AlinkRequest::Post),
            _ => (suffix.starts_with("thing/event/") && suffix.ends_with("/post")).then_some(AlinkRequest::Post),
        };
    }
    if let Some(suffix) = suffix_after("/ext/session/") {
        return match suffix {
            "combine/login" | "combine/batch_login" => Some(AlinkRequest::Gateway(GatewayOperation::Login)),
            "combine/logout" | "combine/batch_logout" => Some(AlinkRequest::Gateway(GatewayOperation::Logout)),
            _ => None,
        };
    }
    (suffix_after("/ext/ntp/")? == "request").then_some(AlinkRequest::Time)
}

/// Returns the topic on which the reply to a request on `topic` is expected.
pub fn reply_topic(topic: &str) -> String {
    match topic.strip_suffix("/request") {
        Some(prefix) => format!("{prefix}/response"),
        None => format!("{topic}_reply"),
    }
}

/// Builds the reply to a time request, from which the device computes its clock offset. The times are strings, as its
/// parser expects.
pub fn time_reply(payload: &[u8]) -> Option<Bytes> {
    let request: Value = serde_json::from_slice(payload).ok()?;
    let now = wall_ms().to_string();
    let times =
        json!({ "deviceSendTime": request.get("deviceSendTime")?, "serverRecvTime": now, "serverSendTime": now });
    Some(times.to_string().into())
}

/// The fields of a post that the reply depends on. The rest may be large, and is skipped.
#[derive(Deserialize)]
struct PostEnvelope {
    #[serde(default)]
    id: Value,
    #[serde(default)]
    method: Value,
    #[serde(default)]
    sys: Value,
}

/// Builds the acknowledgement of a post. Returns `None` if the device opted out with `sys.ack = 0`.
pub fn post_reply(payload: &[u8]) -> Option<Bytes> {
    let Ok(PostEnvelope { id, method, sys }) = serde_json::from_slice(payload) else {
        return Some(render_reply(CODE_INVALID_JSON, &json!({}), &json!(""), "it is not a JSON object", &Value::Null));
    };
    (sys["ack"] != 0).then(|| render_reply(CODE_SUCCESS, &json!({}), &id, "success", &method))
}

/// Returns the device entries in a gateway's request, and whether it has a single entry instead of a list.
pub fn requested_devices(params: &Value) -> (Vec<Value>, bool) {
    match params["deviceList"].as_array().or(params.as_array()) {
        Some(list) => (list.clone(), false),
        None => (vec![params.clone()], true),
    }
}

/// Builds the reply to a gateway's request. With `is_single`, the device is not wrapped in a list.
pub fn gateway_reply(request: &Value, result: &Result<Vec<DeviceId>, SubDeviceError>, is_single: bool) -> Bytes {
    let id = &request["id"];
    let method = &request["method"];
    match result {
        Ok(devices) => {
            let mut list: Vec<Value> = devices.iter().map(device_to_json).collect();
            let data = if is_single && list.len() == 1 { list.swap_remove(0) } else { Value::Array(list) };
            render_reply(CODE_SUCCESS, &data, id, "success", method)
        }
        Err(reason) => render_reply(*reason as u16, &json!({}), id, &reason.to_string(), method),
    }
}

/// Builds the payload that reports an error about a sub-device on `/ext/error/…`. It repeats the `id` in `request`,
/// which is the payload that caused the error, or empty.
pub fn sub_device_error_payload(sub_device: &DeviceId, reason: SubDeviceError, request: &[u8]) -> Bytes {
    let id = serde_json::from_slice(request).map_or(Value::Null, |posted: PostEnvelope| posted.id);
    render_reply(reason as u16, &device_to_json(sub_device), &id, &reason.to_string(), &Value::Null)
}

/// Serializes a reply. The id is always a string, as devices expect.
fn render_reply(code: u16, data: &Value, id: &Value, message: &str, method: &Value) -> Bytes {
    let id = id.as_str().map_or_else(|| if id.is_null() { String::new() } else { id.to_string() }, str::to_owned);
    let mut reply = json!({ "code": code, "data": data, "id": id, "message": message, "version": ALINK_VERSION });
    if !method.is_null() {
        reply["method"] = method.clone();
    }
    reply.to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_reply(reply: Option<Bytes>) -> Value {
        serde_json::from_slice(&reply.expect("expected a reply")).expect("invalid JSON")
    }

    #[test]
    fn requests_are_recognized_only_on_the_devices_own_topics() {
        let device = DeviceId::new("pk", "dn").expect("invalid device id");
        for (topic, expected) in [
            ("/sys/pk/dn/thing/event/property/post", Some(AlinkRequest::Post)),
            ("/sys/pk/dn/thing/event/property/history/post", Some(AlinkRequest::Post)),
            ("/sys/pk/dn/thing/deviceinfo/update", Some(AlinkRequest::Post)),
            ("/ext/ntp/pk/dn/request", Some(AlinkRequest::Time)),
            ("/ext/session/pk/dn/combine/batch_login", Some(AlinkRequest::Gateway(GatewayOperation::Login))),
            ("/sys/pk/dn/thing/topo/get", Some(AlinkRequest::Gateway(GatewayOperation::GetTopology))),
            ("/sys/pk/dn/thing/service/x_reply", None),
            ("/sys/pk/dn/thing/config/get", None),
            ("/sys/pk/dnx/thing/event/property/post", None),
            ("/ext/session/pk/other/combine/login", None),
            ("/pk/dn/user/post", None),
        ] {
            assert_eq!(classify_topic(topic, &device), expected, "{topic}");
        }
        assert_eq!(reply_topic("/ext/ntp/pk/dn/request"), "/ext/ntp/pk/dn/response");
        assert_eq!(reply_topic("/sys/pk/dn/thing/topo/get"), "/sys/pk/dn/thing/topo/get_reply");
    }

    #[test]
    fn post_is_acknowledged_unless_ack_is_zero() {
        let reply = parse_reply(post_reply(
            br#"{"id":"7","method":"thing.event.property.post","params":{"a":1},"version":"1.0"}"#,
        ));
        let expected = json!({ "code": 200, "data": {}, "id": "7", "message": "success", "version": "1.0", "method": "thing.event.property.post" });
        assert_eq!(reply, expected);
        assert_eq!(parse_reply(post_reply(br#"{"id":7,"sys":{"ack":1}}"#))["id"], "7");
        assert_eq!(post_reply(br#"{"id":"7","sys":{"ack":0}}"#), None);
        assert_eq!(parse_reply(post_reply(b"\x01\x02"))["code"], 6207);
        assert!(
            time_reply(b"{}").is_none()
                && parse_reply(time_reply(br#"{"deviceSendTime":"1"}"#))["serverSendTime"].is_string()
        );
    }
}
