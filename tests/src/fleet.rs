//! Devices of one product, and a cluster that speaks their dialect on listeners of their own.

use std::net::SocketAddr;

use reqwest::{Method, StatusCode};
use ring::hmac;
use rollcall_proto::packet::{Publish, QoS};
use serde_json::{Value, json};

use crate::client::{ClientOptions, RawClient, new_publish};
use crate::cluster::TestCluster;
use crate::http::ApiClient;
use crate::node::NodeSpec;
use crate::ports;

pub const PRODUCT_KEY: &str = "a1B2c3D4e5F";

pub struct DeviceFleet {
    pub cluster: TestCluster,
    /// Node *i* has the ones behind it for MQTT and HTTP.
    first_port: u16,
}

/// Where devices reach each node.
#[derive(Debug, Clone, Copy)]
pub struct FleetAddresses {
    pub mqtt: [SocketAddr; 3],
    pub http: [SocketAddr; 3],
}

/// One whose secret follows from its name.
#[derive(Debug, Clone)]
pub struct FleetDevice(pub String);

impl DeviceFleet {
    /// Three nodes, and the product.
    pub async fn start(settings: &[&str]) -> Self {
        Self::start_customized(settings, |_| {}).await
    }

    pub async fn start_customized(settings: &[&str], customize: impl Fn(&mut NodeSpec)) -> Self {
        let first_port = ports::reserve_consecutive(6);
        let cluster = TestCluster::start_customized(3, settings, |spec| {
            let index: u16 = spec.name.trim_start_matches("node-").parse().expect("a number");
            let mqtt = first_port + 2 * index;
            let http = first_port + 2 * index + 1;
            spec.settings.push("listeners.devices.dialect=alibaba".into());
            spec.settings.push(format!("listeners.devices.bind=127.0.0.1:{mqtt}"));
            spec.settings.push(format!("device_http.bind=127.0.0.1:{http}"));
            customize(spec);
        });
        let fleet = DeviceFleet { cluster: cluster.await, first_port };
        let product = json!({ "product_secret": "product-secret" });
        assert_eq!(fleet.put(&format!("products/{PRODUCT_KEY}"), &product).await, StatusCode::CREATED);
        fleet
    }

    pub fn api(&self) -> ApiClient {
        self.cluster.nodes[0].api()
    }

    pub async fn put(&self, path: &str, body: &Value) -> StatusCode {
        let response = self.api().request(Method::PUT, &format!("/api/v1/{path}"), Some(body)).await;
        response.expect("an answer").status()
    }

    /// Where devices connect.
    pub fn mqtt(&self, node: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + 2 * node as u16).into()
    }

    pub fn http(&self, node: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + 2 * node as u16 + 1).into()
    }

    /// Enters devices by a file, as operators do.
    pub async fn register(&self, devices: &[FleetDevice]) {
        let lines = devices.iter().map(|device| format!("{},{}\n", device.0, device.secret()));
        let url = format!("{}/api/v1/products/{PRODUCT_KEY}/devices/import", self.api().base());
        let request =
            reqwest::Client::new().post(url).header("content-type", "text/csv").body(lines.collect::<String>());
        let response = request.send().await.expect("an answer").text().await.expect("text");
        let report: Value = serde_json::from_str(&response).expect("JSON");
        let created = report["items"].as_array().expect("a list").iter().filter(|item| item["result"] == "made");
        assert_eq!(created.count(), devices.len(), "{report}");
    }

    pub fn addresses(&self) -> FleetAddresses {
        FleetAddresses { mqtt: [0, 1, 2].map(|node| self.mqtt(node)), http: [0, 1, 2].map(|node| self.http(node)) }
    }

    pub async fn connect(&self, node: usize, device: &FleetDevice) -> RawClient {
        RawClient::connect(self.mqtt(node), &device.options()).await
    }
}

impl FleetDevice {
    pub fn secret(&self) -> String {
        format!("secret-of-{}", self.0)
    }

    /// As the platform's own software connects.
    pub fn options(&self) -> ClientOptions {
        self.options_with_id(&format!("{PRODUCT_KEY}&{}", self.0))
    }

    /// Under an id of its own.
    pub fn options_with_id(&self, id: &str) -> ClientOptions {
        let content = format!("clientId{id}deviceName{}productKey{PRODUCT_KEY}timestamp789", self.0);
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, self.secret().as_bytes());
        let sign: String =
            hmac::sign(&key, content.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let client_id = format!("{id}|securemode=3,signmethod=hmacsha1,timestamp=789|");
        ClientOptions::v311(client_id).credentials(&format!("{}&{PRODUCT_KEY}", self.0), &sign).keep_alive(60)
    }

    /// `/sys/…`, `/ota/device/inform/…` and the like end, or begin, with it.
    pub fn path(&self) -> String {
        format!("{PRODUCT_KEY}/{}", self.0)
    }

    /// At QoS 1.
    pub fn ota_message(&self, kind: &str, params: &Value) -> Publish {
        let payload = json!({ "id": 1, "params": params }).to_string();
        new_publish(format!("/ota/device/{kind}/{}", self.path()), payload, QoS::AtLeastOnce)
    }
}
