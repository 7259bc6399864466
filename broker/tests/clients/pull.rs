//! The consumer of `azure-eventgrid` receives lifecycle events, with only its endpoint and trusted CA changed.

use reqwest::Method;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{clients_dir, python};
use serde_json::json;
use tokio::process::Command;

use super::stdout_lines;

const SHARED_ACCESS_KEY: &str = "c2VjcmV0IG9mIHRoZSBiYWNrIGVuZA==";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_pull_consumer_receives_events_from_any_node_with_and_without_tls() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let identity = authority.issue("node");
    let mut cluster = TestCluster::spawn_customized(3, &[], |spec| {
        if spec.name == "node-2" {
            spec.settings.push(format!("http.tls.cert={}", identity.cert.display()));
            spec.settings.push(format!("http.tls.key={}", identity.key.display()));
        }
    });
    cluster.wait_until_ready(0).await;
    cluster.wait_until_ready(1).await;
    let types = ["Microsoft.EventGrid.MQTTClientSessionConnected", "Microsoft.EventGrid.MQTTClientSessionDisconnected"];
    let sink = json!({ "type": "pull", "secret": SHARED_ACCESS_KEY, "types": types });
    let response = cluster.nodes[0].api().request(Method::PUT, "/api/v1/sinks/backend", Some(&sink)).await;
    assert!(response.expect("HTTP request failed").status().is_success());
    for client_id in ["pump", "valve"] {
        RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5(client_id)).await.disconnect().await;
    }
    let mut consumer = Command::new(python());
    consumer.arg(clients_dir().join("pull_consumer.py")).arg(SHARED_ACCESS_KEY).kill_on_drop(true);
    consumer.args([0, 1].map(|node| cluster.nodes[node].api().base().to_owned()));
    consumer.arg(format!("https://localhost:{}", cluster.nodes[2].spec.http_port));
    consumer.env("REQUESTS_CA_BUNDLE", authority.ca_certificate_path("ca"));
    let expected = [
        "received Connected pump 1",
        "received Disconnected pump 1",
        "received Connected valve 1",
        "received Disconnected valve 1",
        "renewed 2 []",
        "released 1 []",
        "acknowledged 1 ['TokenLost']",
        "rejected 1 []",
        "received Disconnected pump 2",
        "acknowledged 2 []",
        "refused Unauthorized",
    ];
    assert_eq!(stdout_lines(consumer).await, expected);
    let details = cluster.nodes[1].api().get("sinks/backend").await.expect("failed to get sink");
    assert_eq!((&details["waiting"], &details["dead_letters"]), (&json!(0), &json!(1)), "{details}");
}
