//! The HTTPS endpoints at which devices get MQTT credentials, register, and download firmware.
//!
//! Responses are short and start with `code`, because devices have small buffers. Except for downloads, the HTTP status
//! is always 200, because devices only check `code`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::rejection::FormRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Form, Router};
use rollcall_config::{Config, ListenerDialect};
use rollcall_core::listener::socket::reachable_address;
use rollcall_util::clock::wall_ms;
use serde::Deserialize;
use serde_json::{Value, json};
use subtle::ConstantTimeEq as _;
use tower::ServiceExt as _;
use tower_http::services::ServeFile;

use super::DevicePlatform;
use super::firmware::{firmware_entry_name, lookup_firmware};
use super::notification::url_signature;
use crate::alibaba::device::registration::RegistrationError;
use crate::alibaba::device::{DeviceDirectory, DeviceId, SignMethod, ticket};

/// The size limit of a request body. It is small because requests are parsed before they are authenticated, and a
/// parsed form takes many times its size.
const MAX_BODY_BYTES: usize = 16 << 10;

/// The state of the HTTPS endpoints for devices.
#[derive(Clone)]
pub struct DeviceApi {
    platform: Arc<DevicePlatform>,
    devices: DeviceDirectory,
    /// The host and port of the MQTT listener that devices are directed to.
    mqtt_endpoint: (Arc<str>, u16),
}

/// The errors that the platform has codes for.
#[derive(Clone, Copy)]
enum DeviceApiError {
    /// The product key, the device name or the device secret is wrong.
    BadCredentials,
    /// The signature with the product's secret is wrong.
    BadProductSignature,
    InvalidParameter,
    Internal,
    UnknownDevice,
    /// The product's settings do not allow the request, or the requested resource is not served.
    NotAllowed,
}

impl DeviceApiError {
    fn to_response(self, reason: &str) -> Response {
        let code = match self {
            DeviceApiError::BadCredentials => 400,
            DeviceApiError::BadProductSignature => 401,
            DeviceApiError::InvalidParameter => 460,
            DeviceApiError::Internal => 500,
            DeviceApiError::UnknownDevice => 5001,
            DeviceApiError::NotAllowed => 6200,
        };
        json_response(&json!({ "code": code, "message": reason }))
    }
}

fn json_response(body: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json;charset=UTF-8")], body.to_string()).into_response()
}

type FormFields = Result<Form<BTreeMap<String, String>>, FormRejection>;

impl DeviceApi {
    pub fn new(config: &Config, platform: Arc<DevicePlatform>, devices: DeviceDirectory) -> Self {
        let (host, port) = mqtt_address(config);
        DeviceApi { platform, devices, mqtt_endpoint: (host.into(), port) }
    }

    fn mqtt_endpoint_response(&self) -> Response {
        let data = json!({ "resources": { "mqtt": { "host": &*self.mqtt_endpoint.0, "port": self.mqtt_endpoint.1 } } });
        json_response(&json!({ "code": 200, "data": data, "message": "success" }))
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

/// Returns the MQTT endpoint for devices: `device_http.advertise_mqtt`, or else this node's first Alibaba listener, or
/// else its first listener.
fn mqtt_address(config: &Config) -> (String, u16) {
    let configured = config.device_http.advertise_mqtt.as_deref().and_then(|address| address.rsplit_once(':'));
    if let Some((host, port)) = configured.and_then(|(host, port)| Some((host, port.parse().ok()?))) {
        return (host.to_owned(), port);
    }
    let mut listeners = config.listeners.values();
    let preferred =
        listeners.clone().find(|listener| listener.dialect == ListenerDialect::Alibaba).or_else(|| listeners.next());
    preferred.map_or_else(Default::default, |listener| {
        let address = reachable_address(listener.bind);
        let advertised = config.node.advertise_mqtt.as_deref().and_then(|address| address.rsplit_once(':'));
        (advertised.map_or_else(|| address.ip().to_string(), |(host, _)| host.to_owned()), address.port())
    })
}

/// Returns the MQTT endpoint, which a device may request before anything else. The response is the same for all
/// devices, so it does not reveal which exist.
async fn bootstrap(State(api): State<DeviceApi>, fields: FormFields) -> Response {
    let device =
        |fields: &BTreeMap<String, String>| DeviceId::new(fields.get("productKey")?, fields.get("deviceName")?);
    if fields.is_ok_and(|Form(fields)| device(&fields).is_some()) {
        return api.mqtt_endpoint_response();
    }
    DeviceApiError::InvalidParameter.to_response("request parameter error")
}

/// Returns the MQTT endpoint. The region is ignored, because every node serves every device.
async fn bootstrap_in_region(State(api): State<DeviceApi>) -> Response {
    api.mqtt_endpoint_response()
}

/// The form fields that are not signed. All others are, in the order of their names.
const UNSIGNED_FIELDS: [&str; 4] = ["version", "sign", "resources", "signmethod"];

/// Verifies a device's signature, and returns a ticket for connecting over MQTT.
async fn authenticate(State(api): State<DeviceApi>, fields: FormFields) -> Response {
    let Ok(Form(fields)) = fields else {
        return DeviceApiError::InvalidParameter.to_response("request parameter error");
    };
    let field = |name: &str| fields.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let method = field("signmethod").or(field("signMethod"));
    let (Some(product_key), Some(device_name), Some(sign), Some(_), Some(method)) =
        (field("productKey"), field("deviceName"), field("sign"), field("clientId"), SignMethod::parse(method))
    else {
        return DeviceApiError::InvalidParameter.to_response("request parameter error");
    };
    if field("resources").is_some_and(|resources| !resources.split(',').any(|resource| resource == "mqtt")) {
        return DeviceApiError::NotAllowed.to_response("only the resource mqtt is served");
    }
    let signed = fields.iter().filter(|(name, _)| !UNSIGNED_FIELDS.contains(&name.to_lowercase().as_str()));
    let content: String = signed.flat_map(|(name, value)| [name.as_str(), value.as_str()]).collect();
    let device = DeviceId::new(product_key, device_name)
        .and_then(|id| api.devices.verify_device_signature(id, method, &content, sign).ok());
    let Some(device) = device else {
        return DeviceApiError::BadCredentials.to_response("ProductKey, DeviceName or DeviceSecret is wrong");
    };
    let (iot_id, iot_token) = ticket::issue(&device);
    let mqtt = json!({ "host": &*api.mqtt_endpoint.0, "port": api.mqtt_endpoint.1 });
    let data = json!({ "iotId": iot_id, "iotToken": iot_token, "resources": { "mqtt": mqtt } });
    json_response(&json!({ "code": 200, "data": data, "message": "success" }))
}

/// Returns a device's own secret in exchange for a signature with its product's secret.
async fn register(State(api): State<DeviceApi>, fields: FormFields) -> Response {
    let Ok(Form(fields)) = fields else {
        return DeviceApiError::InvalidParameter.to_response("request parameter error");
    };
    let field = |name: &str| fields.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let method = SignMethod::parse(field("signMethod").or(field("signmethod")));
    let id = field("productKey").zip(field("deviceName")).and_then(|(pk, dn)| DeviceId::new(pk, dn));
    let (Some(id), Some(random), Some(sign), Some(method)) = (id, field("random"), field("sign"), method) else {
        return DeviceApiError::InvalidParameter.to_response("request parameter error");
    };
    match api.devices.register_device(&id, method, random, sign).await {
        Ok(secret) => {
            let data =
                json!({ "deviceName": &*id.device_name, "deviceSecret": secret, "productKey": &*id.product_key });
            json_response(&json!({ "code": 200, "data": data, "message": "success" }))
        }
        Err(reason) => {
            let api_error = match reason {
                RegistrationError::BadSignature => DeviceApiError::BadProductSignature,
                RegistrationError::Disabled => DeviceApiError::NotAllowed,
                RegistrationError::UnknownDevice => DeviceApiError::UnknownDevice,
                RegistrationError::AlreadyActivated => DeviceApiError::BadCredentials,
                RegistrationError::Unavailable => DeviceApiError::Internal,
            };
            api_error.to_response(&reason.to_string())
        }
    }
}

#[derive(Deserialize)]
struct DownloadQuery {
    expires: u64,
    signature: String,
}

/// Serves a firmware file, or the requested ranges of it, if the URL's signature is valid.
async fn download(
    State(api): State<DeviceApi>,
    Path((product_key, version)): Path<(String, String)>,
    Query(signed): Query<DownloadQuery>,
    request: Request,
) -> Response {
    let cluster = &api.platform.cluster;
    let found = lookup_firmware(&cluster.roster(), &product_key, &version);
    let Some(found) = found else { return (StatusCode::NOT_FOUND, "there is no such firmware").into_response() };
    let expected = url_signature(&found, &firmware_entry_name(&product_key, &version), signed.expires);
    let is_authentic = bool::from(expected.as_bytes().ct_eq(signed.signature.as_bytes()));
    if !is_authentic || signed.expires <= wall_ms() / 1000 {
        return (StatusCode::FORBIDDEN, "the URL is invalid or has expired: request a new one").into_response();
    }
    let Some(path) = cluster.files().store().path(&found.sha256) else {
        // This node is still fetching the file from another one.
        let retry_after = [(header::RETRY_AFTER, "1")];
        return (StatusCode::SERVICE_UNAVAILABLE, retry_after, "this node does not have it yet").into_response();
    };
    match ServeFile::new(path).oneshot(request).await {
        Ok(response) => response.into_response(),
        Err(never) => match never {},
    }
}
