//! What devices do over HTTPS: get the credentials to connect by MQTT, get a secret of their own, download their
//! firmware.
//!
//! Answers are short, because devices have small buffers, and begin with `code`. Their HTTP status is always 200, as
//! devices only look at the code. Only downloads have other statuses.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::extract::rejection::FormRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Form, Router};
use rollcall_config::{Config, Dialect};
use rollcall_core::listener::socket::reachable;
use rollcall_util::clock::wall_ms;
use serde::Deserialize;
use serde_json::{Value, json};
use subtle::ConstantTimeEq as _;
use tower::ServiceExt as _;
use tower_http::services::ServeFile;

use super::Platform;
use super::firmware::{firmware, name_of};
use super::notice::signature;
use crate::device::registration::NotRegistered;
use crate::device::{DeviceId, Devices, SignMethod, ticket};

/// Anybody can send a request, and a parsed form takes many times its size.
const MAX_BODY_BYTES: usize = 16 << 10;

#[derive(Clone)]
pub struct DeviceApi {
    platform: Arc<Platform>,
    devices: Devices,
    /// The host and port at which devices connect by MQTT.
    mqtt: (Arc<str>, u16),
}

/// The errors that the platform has codes for.
#[derive(Clone, Copy)]
enum Refused {
    /// The product key, the device's name or its secret is wrong.
    Device,
    /// The signature by the product's secret is wrong.
    Signature,
    Parameter,
    Internal,
    NoDevice,
    /// The product or the request does not allow this.
    Kind,
}

impl Refused {
    fn answer(self, why: &str) -> Response {
        let code = match self {
            Refused::Device => 400,
            Refused::Signature => 401,
            Refused::Parameter => 460,
            Refused::Internal => 500,
            Refused::NoDevice => 5001,
            Refused::Kind => 6200,
        };
        json_of(&json!({ "code": code, "message": why }))
    }
}

fn json_of(answer: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json;charset=UTF-8")], answer.to_string()).into_response()
}

type Fields = Result<Form<BTreeMap<String, String>>, FormRejection>;

impl DeviceApi {
    pub fn new(config: &Config, platform: Arc<Platform>, devices: Devices) -> Self {
        let (host, port) = mqtt_address(config);
        DeviceApi { platform, devices, mqtt: (host.into(), port) }
    }

    fn mqtt_access(&self) -> Response {
        let data = json!({ "resources": { "mqtt": { "host": &*self.mqtt.0, "port": self.mqtt.1 } } });
        json_of(&json!({ "code": 200, "data": data, "message": "success" }))
    }

    pub fn routes(self) -> Router {
        Router::new()
            .route("/auth/bootstrap", post(bootstrap))
            .route("/auth/bootstrap/regionId/{region}", get(bootstrap_in_region))
            .route("/auth/devicename", post(authenticate))
            .route("/auth/register/device", post(register))
            .route("/firmware/{product_key}/{version}", get(download))
            .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .with_state(self)
    }
}

/// `device_http.mqtt`; if that is not set, this node's first listener for such devices; if there is none, its first
/// listener.
fn mqtt_address(config: &Config) -> (String, u16) {
    let given = config.device_http.mqtt.as_deref().and_then(|address| address.rsplit_once(':'));
    if let Some((host, port)) = given.and_then(|(host, port)| Some((host, port.parse().ok()?))) {
        return (host.to_owned(), port);
    }
    let mut listeners = config.listeners.values();
    let own = listeners.clone().find(|listener| listener.dialect == Dialect::Alibaba).or_else(|| listeners.next());
    own.map_or_else(Default::default, |listener| {
        let address = reachable(listener.bind);
        let advertised = config.node.advertise_mqtt.as_deref().and_then(|address| address.rsplit_once(':'));
        (advertised.map_or_else(|| address.ip().to_string(), |(host, _)| host.to_owned()), address.port())
    })
}

/// Where a device connects by MQTT, which it may ask before anything else. The answer is the same for all, so nobody
/// learns which devices there are.
async fn bootstrap(State(api): State<DeviceApi>, fields: Fields) -> Response {
    let device =
        |fields: &BTreeMap<String, String>| DeviceId::new(fields.get("productKey")?, fields.get("deviceName")?);
    if fields.is_ok_and(|Form(fields)| device(&fields).is_some()) {
        return api.mqtt_access();
    }
    Refused::Parameter.answer("request parameter error")
}

/// There are no regions: all nodes are good for all devices.
async fn bootstrap_in_region(State(api): State<DeviceApi>) -> Response {
    api.mqtt_access()
}

/// The fields that are not signed; all others are, in the order of their names.
const UNSIGNED: [&str; 4] = ["version", "sign", "resources", "signmethod"];

async fn authenticate(State(api): State<DeviceApi>, fields: Fields) -> Response {
    let Ok(Form(fields)) = fields else { return Refused::Parameter.answer("request parameter error") };
    let field = |name: &str| fields.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let method = field("signmethod").or(field("signMethod"));
    let (Some(product_key), Some(device_name), Some(sign), Some(_), Some(method)) =
        (field("productKey"), field("deviceName"), field("sign"), field("clientId"), SignMethod::parse(method))
    else {
        return Refused::Parameter.answer("request parameter error");
    };
    if field("resources").is_some_and(|resources| !resources.split(',').any(|resource| resource == "mqtt")) {
        return Refused::Kind.answer("only the resource mqtt is served");
    }
    let signed = fields.iter().filter(|(name, _)| !UNSIGNED.contains(&name.to_lowercase().as_str()));
    let content: String = signed.flat_map(|(name, value)| [name.as_str(), value.as_str()]).collect();
    let shown = DeviceId::new(product_key, device_name)
        .and_then(|id| api.devices.signed_device(id, method, &content, sign).ok());
    let Some(shown) = shown else { return Refused::Device.answer("ProductKey, DeviceName or DeviceSecret is wrong") };
    let (iot_id, iot_token) = ticket::issue(&shown);
    let mqtt = json!({ "host": &*api.mqtt.0, "port": api.mqtt.1 });
    let data = json!({ "iotId": iot_id, "iotToken": iot_token, "resources": { "mqtt": mqtt } });
    json_of(&json!({ "code": 200, "data": data, "message": "success" }))
}

async fn register(State(api): State<DeviceApi>, fields: Fields) -> Response {
    let Ok(Form(fields)) = fields else { return Refused::Parameter.answer("request parameter error") };
    let field = |name: &str| fields.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let method = SignMethod::parse(field("signMethod").or(field("signmethod")));
    let id = field("productKey").zip(field("deviceName")).and_then(|(pk, dn)| DeviceId::new(pk, dn));
    let (Some(id), Some(random), Some(sign), Some(method)) = (id, field("random"), field("sign"), method) else {
        return Refused::Parameter.answer("request parameter error");
    };
    match api.devices.register_device(&id, method, random, sign).await {
        Ok(secret) => {
            let data =
                json!({ "deviceName": &*id.device_name, "deviceSecret": secret, "productKey": &*id.product_key });
            json_of(&json!({ "code": 200, "data": data, "message": "success" }))
        }
        Err(why) => {
            let refused = match why {
                NotRegistered::Signature => Refused::Signature,
                NotRegistered::Off => Refused::Kind,
                NotRegistered::Unknown => Refused::NoDevice,
                NotRegistered::Activated => Refused::Device,
                NotRegistered::Unavailable => Refused::Internal,
            };
            refused.answer(&why.to_string())
        }
    }
}

#[derive(Deserialize)]
struct Signed {
    expires: u64,
    signature: String,
}

/// Sends the whole file, or the ranges that are asked for.
async fn download(
    State(api): State<DeviceApi>,
    Path((product_key, version)): Path<(String, String)>,
    Query(signed): Query<Signed>,
    request: Request,
) -> Response {
    let cluster = &api.platform.cluster;
    let found = firmware(&cluster.roster(), &product_key, &version);
    let Some(found) = found else { return (StatusCode::NOT_FOUND, "there is no such firmware").into_response() };
    let expected = signature(&found, &name_of(&product_key, &version), signed.expires);
    let is_right = bool::from(expected.as_bytes().ct_eq(signed.signature.as_bytes()));
    if !is_right || signed.expires <= wall_ms() / 1000 {
        return (StatusCode::FORBIDDEN, "the address is not good, or no longer: ask for another").into_response();
    }
    let Some(path) = cluster.files().path(&found.sha256) else {
        // This node is still fetching it from another one.
        let again = [(header::RETRY_AFTER, "1")];
        return (StatusCode::SERVICE_UNAVAILABLE, again, "this node does not have it yet").into_response();
    };
    match ServeFile::new(path).oneshot(request).await {
        Ok(response) => response.into_response(),
        Err(never) => match never {},
    }
}
