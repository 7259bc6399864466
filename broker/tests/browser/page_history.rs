//! The history, node, sink and health views of the live page, in a browser.

use std::time::{SystemTime, UNIX_EPOCH};

use reqwest::Method;
use rollcall_testkit::browser::{BrowserScript, ScriptRequest};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use crate::PROFILE;

const MINUTE_MS: u64 = 60_000;

/// Builds the `activity` file of a node that has run for a month.
///
/// It holds one day of one-minute records and 30 days of ten-minute records. Each record has eight numbers and a
/// checksum, and its timestamp determines its position.
fn month_long_activity_file() -> Vec<u8> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("system clock is before 1970").as_millis() as u64;
    let mut file = Vec::new();
    for (period_ms, count) in [(MINUTE_MS, 1_440), (10 * MINUTE_MS, 4_320)] {
        let newest = now / period_ms;
        for slot in 0..count {
            let period = newest - (newest + count - slot) % count;
            let at = period * period_ms;
            let connections = 600 + period * period_ms / (6 * 60 * MINUTE_MS) % 4 * 100;
            let numbers = [at, connections, at / 100, at / 50, at, at, at / 10, 90 << 20];
            let record: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
            file.extend(&record);
            file.extend(crc32fast::hash(&record).to_le_bytes());
        }
    }
    file
}

/// Starts three nodes that each have a month of activity history on disk.
async fn start_with_history() -> TestCluster {
    let mut cluster =
        PROFILE.start_with(3, &["http.token=let-me-in", "http.grafana_url=https://grafana.example.org/"]).await;
    cluster.kill_all();
    for node in &mut cluster.nodes {
        std::fs::write(node.spec.data_dir.join("activity"), month_long_activity_file()).expect("failed to write file");
        node.spawn();
    }
    cluster.wait_until_all_ready().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_shows_history_health_and_node_details() {
    let mut cluster = start_with_history().await;
    let api = cluster.nodes[0].api().with_token("let-me-in");
    let sink = json!({ "type": "webhook", "url": "http://127.0.0.1:1/" });
    api.request(Method::PUT, "/api/v1/sinks/webhook-out", Some(&sink)).await.expect("failed to create sink");
    let topic_sink = json!({ "type": "topic", "topic": "presence" });
    api.request(Method::PUT, "/api/v1/sinks/presence", Some(&topic_sink)).await.expect("failed to create sink");
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump-7")).await.disconnect().await;
    let mut script = BrowserScript::start("page_history.js", &cluster, &[api.base()]);
    while let Some(ScriptRequest { action, argument: health_summary }) = script.next_request().await {
        match action.as_str() {
            "lose" => cluster.nodes[1].kill(),
            "compare" => {
                for subcommand in ["health", "status"] {
                    let output = cluster.ctl(0, &["--token", "let-me-in", subcommand], "").await;
                    let output = String::from_utf8_lossy(&output.stdout);
                    assert!(
                        output.starts_with(&health_summary),
                        "ctl {subcommand} does not say {health_summary}: {output}"
                    );
                }
            }
            _ => panic!("unknown action {action}"),
        }
        script.send_line("done").await;
    }
    script.finish(12).await;
}
