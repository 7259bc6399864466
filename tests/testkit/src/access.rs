//! Helpers for tests of users, policies and access files.

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use serde_json::Value;

use crate::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use crate::cluster::TestCluster;
use crate::events::{events_of_client, string_field};
use crate::http::ApiClient;
use crate::wait::until;

/// The password in every [`user_options`].
pub const PASSWORD: &str = "secret";
/// A bcrypt hash of [`PASSWORD`], made with Python's `crypt`.
pub const BCRYPT_HASH: &str = "$2b$04$6pR11ENG7uX1Qhjf1IJUeOwngbmbl8npgyL2tdskSF19vzQRrGZfq";

/// Returns the options of an MQTT 5.0 client whose client id and username are both `name`.
pub fn user_options(name: &str) -> ClientOptions {
    ClientOptions::v5(name).credentials(name, PASSWORD)
}

/// Publishes at QoS 1 and returns whether the broker accepted the message.
pub async fn may_publish(client: &mut RawClient, topic: &str) -> bool {
    !client.publish_with(new_publish(topic, "", QoS::AtLeastOnce)).await.is_error()
}

/// Sends a PUT to `/api/v1/{path}` on the first node.
pub async fn put(cluster: &TestCluster, path: &str, body: Value) -> StatusCode {
    let response = cluster.nodes[0].api().request(Method::PUT, &format!("/api/v1/{path}"), Some(&body)).await;
    response.expect("PUT failed").status()
}

/// Sends a DELETE to `/api/v1/{path}` on the first node.
pub async fn delete(cluster: &TestCluster, path: &str) -> StatusCode {
    let response = cluster.nodes[0].api().request(Method::DELETE, &format!("/api/v1/{path}"), None).await;
    response.expect("DELETE failed").status()
}

/// Connects and returns the reason code of the CONNACK.
pub async fn connack_reason(cluster: &TestCluster, node: usize, options: &ClientOptions) -> ReasonCode {
    RawClient::try_connect(cluster.nodes[node].mqtt(), options).await.expect("no CONNACK").1.reason
}

/// Retries connecting until `node` accepts the client. Use it when the change was made through another node.
pub async fn wait_until_accepted(cluster: &TestCluster, node: usize, options: &ClientOptions) {
    until("the client is accepted", HANG_TIMEOUT, || async {
        let code = connack_reason(cluster, node, options).await;
        if code == ReasonCode::Success { Ok(()) } else { Err(format!("{code:?}")) }
    })
    .await;
}

/// Waits until the client's latest event is a disconnect, and returns that event.
pub async fn wait_for_disconnect_event(cluster: &TestCluster, client_id: &str) -> Value {
    until(&format!("there is a disconnect event of {client_id}"), HANG_TIMEOUT, || async {
        let last = cluster.nodes.last().expect("the cluster has no nodes");
        let events = events_of_client(&last.api().events_after(0).await, client_id);
        let last = events.last().filter(|event| string_field(event, "event") == "client.disconnected");
        last.cloned().ok_or_else(|| format!("{events:?}"))
    })
    .await
}

/// Converts `text` to what a Windows editor might save: a byte order mark, trailing whitespace and CRLF.
pub fn with_windows_encoding(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', " \t\r\n"))
}

/// Like [`wait_for_warnings`], for users files and ACL files.
pub async fn wait_for_file_warnings(cluster: &TestCluster, parts: &[&str]) {
    wait_for_warnings(&cluster.nodes[0].api(), "access_file", parts).await;
}

/// Waits until the cluster has exactly one warning of a kind for each of `parts`, which contains that text.
pub async fn wait_for_warnings(api: &ApiClient, about: &str, parts: &[&str]) {
    until(&format!("warnings with {parts:?}"), HANG_TIMEOUT, || async {
        let status = api.get("cluster").await?;
        let all = status["warnings"].as_array().expect("warnings is not an array").iter();
        let texts: Vec<_> =
            all.filter(|warning| warning["about"] == about).map(|warning| warning["text"].to_string()).collect();
        let all_match =
            texts.len() == parts.len() && parts.iter().all(|part| texts.iter().any(|text| text.contains(part)));
        if all_match { Ok(()) } else { Err(format!("{texts:?}")) }
    })
    .await;
}
