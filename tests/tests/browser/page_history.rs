//! The history, node, sink and health views of the live page, in a browser.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqwest::Method;
use rollcall_tests::client::{ClientOptions, RawClient};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{RunningProgram, clients_dir, command};
use serde_json::json;

use crate::page::send_line;

/// Maximum time between two lines of the script's output.
const SCRIPT_LINE_TIMEOUT: Duration = Duration::from_secs(40);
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
        TestCluster::start_with(3, &["http.token=let-me-in", "http.grafana_url=https://grafana.example.org/"]).await;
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
    api.request(Method::PUT, "/api/v1/sinks/backend", Some(&sink)).await.expect("failed to create sink");
    let topic_sink = json!({ "type": "topic", "topic": "presence" });
    api.request(Method::PUT, "/api/v1/sinks/presence", Some(&topic_sink)).await.expect("failed to create sink");
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump-7")).await.disconnect().await;
    let mut script = command("node", &[]);
    script.arg(clients_dir().join("page_history.js")).arg(cluster.scratch_path("browser")).stdin(Stdio::piped());
    script.arg(api.base()).args(std::env::var_os("PICTURES").as_deref().map(Path::new));
    let mut script = RunningProgram::start(script);
    let mut script_input = script.child.stdin.take().expect("stdin is piped");
    let mut errors = Vec::new();
    let mut check_count = 0;
    loop {
        let line = script.next_line(SCRIPT_LINE_TIMEOUT).await;
        println!("{line}");
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("lose", _) => {
                cluster.nodes[1].kill();
                send_line(&mut script_input, "done").await;
            }
            ("compare", health_summary) => {
                for arguments in [["health"], ["status"]] {
                    let output = cluster.ctl(0, &[&["--token", "let-me-in"][..], &arguments].concat(), "").await;
                    let output = String::from_utf8_lossy(&output.stdout).into_owned();
                    if !output.starts_with(health_summary) {
                        errors.push(format!("ctl {arguments:?} does not say {health_summary}: {output}"));
                    }
                }
                send_line(&mut script_input, "done").await;
            }
            ("complaint", what) => errors.push(what.to_owned()),
            ("seen", _) => check_count += 1,
            _ => break,
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(check_count >= 12, "the script made only {check_count} checks");
}
