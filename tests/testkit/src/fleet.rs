//! A cluster with listeners for Alibaba Cloud's device dialect, and simulated devices of one product.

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

/// Three nodes with device listeners and the product [`PRODUCT_KEY`].
pub struct DeviceTestCluster {
    pub cluster: TestCluster,
    /// Node *i* has its MQTT device listener on this port + 2*i*, and its HTTP one on the next.
    first_port: u16,
}

/// The addresses of each node's device listeners.
#[derive(Debug, Clone, Copy)]
pub struct FleetAddresses {
    pub mqtt: [SocketAddr; 3],
    pub http: [SocketAddr; 3],
}

/// A device, identified by its name. Its secret is derived from the name.
#[derive(Debug, Clone)]
pub struct FleetDevice(pub String);

impl DeviceTestCluster {
    /// Starts three nodes, and creates the product.
    pub async fn start(settings: &[&str]) -> Self {
        Self::start_customized(settings, |_| {}).await
    }

    /// Like [`DeviceTestCluster::start`], but `customize` can modify each node's spec first.
    pub async fn start_customized(settings: &[&str], customize: impl Fn(&mut NodeSpec)) -> Self {
        let first_port = ports::reserve_consecutive(6);
        let cluster = TestCluster::start_customized(3, settings, |spec| {
            let index: u16 = spec.name.trim_start_matches("node-").parse().expect("the node name has no index");
            let mqtt = first_port + 2 * index;
            let http = first_port + 2 * index + 1;
            spec.settings.push("listeners.devices.dialect=alibaba".into());
            spec.settings.push(format!("listeners.devices.bind=127.0.0.1:{mqtt}"));
            spec.settings.push(format!("device_http.bind=127.0.0.1:{http}"));
            customize(spec);
        });
        let fleet = DeviceTestCluster { cluster: cluster.await, first_port };
        let product = json!({ "product_secret": "product-secret" });
        assert_eq!(fleet.put(&format!("products/{PRODUCT_KEY}"), &product).await, StatusCode::CREATED);
        fleet
    }

    /// Returns the admin API of the first node.
    pub fn api(&self) -> ApiClient {
        self.cluster.nodes[0].api()
    }

    /// Sends a PUT to `/api/v1/{path}` on the first node.
    pub async fn put(&self, path: &str, body: &Value) -> StatusCode {
        let response = self.api().request(Method::PUT, &format!("/api/v1/{path}"), Some(body)).await;
        response.expect("PUT failed").status()
    }

    /// Returns the address of a node's MQTT listener for devices.
    pub fn mqtt(&self, node: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + 2 * node as u16).into()
    }

    /// Returns the address of a node's HTTP listener for devices.
    pub fn http(&self, node: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + 2 * node as u16 + 1).into()
    }

    /// Registers devices through the CSV import, as operators do.
    pub async fn register(&self, devices: &[FleetDevice]) {
        let lines = devices.iter().map(|device| format!("{},{}\n", device.0, device.secret()));
        let api = self.api();
        let request = api.build_request(Method::POST, &format!("/api/v1/products/{PRODUCT_KEY}/devices/import"));
        let response = api.send(request.header("content-type", "text/csv").body(lines.collect::<String>())).await;
        let report: Value =
            response.expect("the import request failed").json().await.expect("the response is not JSON");
        let created =
            report["items"].as_array().expect("items is not an array").iter().filter(|item| item["result"] == "made");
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

    /// Returns the signed CONNECT options that Alibaba's device SDK would use.
    pub fn options(&self) -> ClientOptions {
        self.options_with_id(&format!("{PRODUCT_KEY}&{}", self.0))
    }

    /// Like [`FleetDevice::options`], with a custom client id.
    pub fn options_with_id(&self, id: &str) -> ClientOptions {
        let content = format!("clientId{id}deviceName{}productKey{PRODUCT_KEY}timestamp789", self.0);
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, self.secret().as_bytes());
        let sign = hex::encode(hmac::sign(&key, content.as_bytes()));
        let client_id = format!("{id}|securemode=3,signmethod=hmacsha1,timestamp=789|");
        ClientOptions::v311(client_id).credentials(&format!("{}&{PRODUCT_KEY}", self.0), &sign).keep_alive(60)
    }

    /// Returns `{product key}/{device name}`, which is part of topics such as `/sys/…` and `/ota/device/inform/…`.
    pub fn path(&self) -> String {
        format!("{PRODUCT_KEY}/{}", self.0)
    }

    /// Builds a QoS 1 message with `params` for the device's topic `/ota/device/{kind}/…`.
    pub fn ota_message(&self, kind: &str, params: &Value) -> Publish {
        let payload = json!({ "id": 1, "params": params }).to_string();
        new_publish(format!("/ota/device/{kind}/{}", self.path()), payload, QoS::AtLeastOnce)
    }
}
