//! What devices ask by publishing in the platform's own format (Alink), and the replies to it.

use bytes::Bytes;
use rollcall_util::clock::wall_ms;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::device::DeviceId;
use crate::device::behind::{NotBehind, named};

const SUCCESS: u16 = 200;
/// The platform's code for what is no JSON.
const NO_JSON: u16 = 6207;
const VERSION: &str = "1.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// What time it is.
    Time,
    /// Whether something that it posts has arrived.
    Post,
    /// The device is a gateway, and asks for others.
    Gateway(Step),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Login,
    Logout,
    AddTopology,
    DeleteTopology,
    GetTopology,
    Register,
}

/// What `device` asks on this topic, if it is one of its own.
pub fn question(topic: &str, device: &DeviceId) -> Option<Question> {
    let own = |rest: &str| -> Option<usize> {
        let behind = rest.strip_prefix(&*device.product_key)?.strip_prefix('/')?.strip_prefix(&*device.device_name)?;
        Some(topic.len() - behind.strip_prefix('/')?.len())
    };
    let of = |begin: &str| topic.strip_prefix(begin).and_then(own).map(|at| &topic[at..]);
    if let Some(what) = of("/sys/") {
        return match what {
            "thing/topo/add" => Some(Question::Gateway(Step::AddTopology)),
            "thing/topo/delete" => Some(Question::Gateway(Step::DeleteTopology)),
            "thing/topo/get" => Some(Question::Gateway(Step::GetTopology)),
            "thing/sub/register" => Some(Question::Gateway(Step::Register)),
            "thing/deviceinfo/update" | "thing/deviceinfo/delete" | "thing/list/found" => Some(Question::Post),
            _ => (what.starts_with("thing/event/") && what.ends_with("/post")).then_some(Question::Post),
        };
    }
    if let Some(what) = of("/ext/session/") {
        return match what {
            "combine/login" | "combine/batch_login" => Some(Question::Gateway(Step::Login)),
            "combine/logout" | "combine/batch_logout" => Some(Question::Gateway(Step::Logout)),
            _ => None,
        };
    }
    (of("/ext/ntp/")? == "request").then_some(Question::Time)
}

/// Where the reply to a message on this topic is expected.
pub fn reply_topic(topic: &str) -> String {
    match topic.strip_suffix("/request") {
        Some(begin) => format!("{begin}/response"),
        None => format!("{topic}_reply"),
    }
}

/// The device computes its clock's error from these times. They are text, as its parser expects.
pub fn time(payload: &[u8]) -> Option<Bytes> {
    let asked: Value = serde_json::from_slice(payload).ok()?;
    let now = wall_ms().to_string();
    let times = json!({ "deviceSendTime": asked.get("deviceSendTime")?, "serverRecvTime": now, "serverSendTime": now });
    Some(times.to_string().into())
}

/// Only what a reply repeats: the rest may be large.
#[derive(Deserialize)]
struct Posted {
    #[serde(default)]
    id: Value,
    #[serde(default)]
    method: Value,
    #[serde(default)]
    sys: Value,
}

/// `None` if the device wants no reply.
pub fn acknowledge(payload: &[u8]) -> Option<Bytes> {
    let Ok(Posted { id, method, sys }) = serde_json::from_slice(payload) else {
        return Some(rendered(NO_JSON, &json!({}), &json!(""), "it is no JSON object", &Value::Null));
    };
    (sys["ack"] != 0).then(|| rendered(SUCCESS, &json!({}), &id, "success", &method))
}

/// The devices that a gateway names, and whether it names one alone, which is not in a list then.
pub fn devices(params: &Value) -> (Vec<Value>, bool) {
    match params["deviceList"].as_array().or(params.as_array()) {
        Some(list) => (list.clone(), false),
        None => (vec![params.clone()], true),
    }
}

/// The reply to a gateway. `is_one`: to a request that names one device alone.
pub fn reply(asked: &Value, done: &Result<Vec<DeviceId>, NotBehind>, is_one: bool) -> Bytes {
    let id = &asked["id"];
    let method = &asked["method"];
    match done {
        Ok(devices) => {
            let mut list: Vec<Value> = devices.iter().map(named).collect();
            let data = if is_one && list.len() == 1 { list.swap_remove(0) } else { Value::Array(list) };
            rendered(SUCCESS, &data, id, "success", method)
        }
        Err(why) => rendered(*why as u16, &json!({}), id, &why.to_string(), method),
    }
}

/// The message on `/ext/error/…` about a sub-device. `request` is the payload that has caused it, if any.
pub fn error(sub_device: &DeviceId, why: NotBehind, request: &[u8]) -> Bytes {
    let id = serde_json::from_slice(request).map_or(Value::Null, |posted: Posted| posted.id);
    rendered(why as u16, &named(sub_device), &id, &why.to_string(), &Value::Null)
}

/// Devices look for an id that is text.
fn rendered(code: u16, data: &Value, id: &Value, message: &str, method: &Value) -> Bytes {
    let id = id.as_str().map_or_else(|| if id.is_null() { String::new() } else { id.to_string() }, str::to_owned);
    let mut reply = json!({ "code": code, "data": data, "id": id, "message": message, "version": VERSION });
    if !method.is_null() {
        reply["method"] = method.clone();
    }
    reply.to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(reply: Option<Bytes>) -> Value {
        serde_json::from_slice(&reply.expect("a reply")).expect("JSON")
    }

    #[test]
    fn a_question_is_known_by_a_topic_of_the_device_itself() {
        let device = DeviceId::new("pk", "dn").expect("a device");
        for (topic, expected) in [
            ("/sys/pk/dn/thing/event/property/post", Some(Question::Post)),
            ("/sys/pk/dn/thing/event/property/history/post", Some(Question::Post)),
            ("/sys/pk/dn/thing/deviceinfo/update", Some(Question::Post)),
            ("/ext/ntp/pk/dn/request", Some(Question::Time)),
            ("/ext/session/pk/dn/combine/batch_login", Some(Question::Gateway(Step::Login))),
            ("/sys/pk/dn/thing/topo/get", Some(Question::Gateway(Step::GetTopology))),
            ("/sys/pk/dn/thing/service/x_reply", None),
            ("/sys/pk/dn/thing/config/get", None),
            ("/sys/pk/dnx/thing/event/property/post", None),
            ("/ext/session/pk/other/combine/login", None),
            ("/pk/dn/user/post", None),
        ] {
            assert_eq!(question(topic, &device), expected, "{topic}");
        }
        assert_eq!(reply_topic("/ext/ntp/pk/dn/request"), "/ext/ntp/pk/dn/response");
        assert_eq!(reply_topic("/sys/pk/dn/thing/topo/get"), "/sys/pk/dn/thing/topo/get_reply");
    }

    #[test]
    fn a_post_is_acknowledged_unless_the_device_says_that_it_does_not_wait() {
        let told =
            value(acknowledge(br#"{"id":"7","method":"thing.event.property.post","params":{"a":1},"version":"1.0"}"#));
        let expected = json!({ "code": 200, "data": {}, "id": "7", "message": "success", "version": "1.0", "method": "thing.event.property.post" });
        assert_eq!(told, expected);
        assert_eq!(value(acknowledge(br#"{"id":7,"sys":{"ack":1}}"#))["id"], "7");
        assert_eq!(acknowledge(br#"{"id":"7","sys":{"ack":0}}"#), None);
        assert_eq!(value(acknowledge(b"\x01\x02"))["code"], 6207);
        assert!(time(b"{}").is_none() && value(time(br#"{"deviceSendTime":"1"}"#))["serverSendTime"].is_string());
    }
}
