//! The README's tour, through `rollcall dev` and the mosquitto clients: connected on node 1, taken over on node 2,
//! kicked through node 0, all seen on node 0.

use std::process::Stdio;
use std::time::Duration;

use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::events::{event_summary, string_field, u64_field};
use rollcall_testkit::external::{RunningProgram, line_buffered_command};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::ports;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Parses a line of `mosquitto_sub -v`: the topic, a space, and the JSON payload.
fn parse_event_line(line: &str) -> (String, Value) {
    let (topic, payload) = line.split_once(' ').expect("expected topic and payload");
    (topic.to_owned(), serde_json::from_str(payload).expect("event is not valid JSON"))
}

async fn next_event_of(subscriber: &mut RunningProgram, client_id: &str) -> (String, Value) {
    parse_event_line(&subscriber.wait_for_line(&format!("\"{client_id}\""), HANG_TIMEOUT).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_show_connect_takeover_and_kick() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let first = ports::reserve_consecutive(9);
    let mut dev = tokio::process::Command::new(rollcall_binary());
    dev.arg("dev").arg("--data-dir").arg(dir.path()).stdin(Stdio::null()).kill_on_drop(true);
    for (flag, port) in [("--mqtt-port", first), ("--http-port", first + 3), ("--rpc-port", first + 6)] {
        dev.arg(flag).arg(port.to_string());
    }
    let mut dev = RunningProgram::start(dev);
    dev.wait_for_line("ready: 3 nodes", Duration::from_secs(30)).await;
    for node in 0..3 {
        ApiClient::new(first + 3 + node).check_ready().await.expect("node is not ready although dev reported it");
    }
    // -d prints the SUBACK, after which nothing is missed.
    let watch = ["-h", "127.0.0.1", "-p", &first.to_string(), "-d", "-v", "-t", "$events/#"];
    let mut subscriber = RunningProgram::start(line_buffered_command("mosquitto_sub", &watch));
    subscriber.wait_for_line("Subscribed", HANG_TIMEOUT).await;
    let node = |index: u16| ([127, 0, 0, 1], first + index).into();
    let name = |index: u16| format!("127.0.0.1:{}", first + index);

    let mut older = RawClient::connect(node(1), &ClientOptions::v5("sensor")).await;
    let (topic, connected) = next_event_of(&mut subscriber, "sensor").await;
    assert_eq!(topic, "$events/client_connected");
    assert_eq!(
        (event_summary(&connected).as_str(), string_field(&connected, "node")),
        ("client.connected", name(1).as_str())
    );
    for field in ["clean_start", "connected_at", "keepalive", "proto_ver", "timestamp", "username"] {
        assert!(connected.get(field).is_some(), "{field} is missing: {connected}");
    }

    let mut newer = RawClient::connect(node(2), &ClientOptions::v5("sensor")).await;
    let (topic, taken) = next_event_of(&mut subscriber, "sensor").await;
    assert_eq!(topic, "$events/client_disconnected");
    assert_eq!(event_summary(&taken), "client.disconnected(takeovered)");
    assert_eq!(string_field(&taken, "node"), name(1), "the node that held the connection: {taken}");
    assert_eq!(u64_field(&taken, "epoch"), u64_field(&connected, "epoch"));
    let (_, again) = next_event_of(&mut subscriber, "sensor").await;
    assert_eq!((event_summary(&again).as_str(), string_field(&again, "node")), ("client.connected", name(2).as_str()));
    assert_eq!(u64_field(&again, "epoch"), u64_field(&connected, "epoch") + 1);
    older.wait_for_close(HANG_TIMEOUT).await;

    assert!(ApiClient::new(first + 3).kick("sensor").await.status().is_success());
    let (_, kicked) = next_event_of(&mut subscriber, "sensor").await;
    assert_eq!(
        (event_summary(&kicked).as_str(), string_field(&kicked, "node")),
        ("client.disconnected(kicked)", name(2).as_str())
    );
    newer.wait_for_close(HANG_TIMEOUT).await;
    assert_stops_on_sigterm(&mut dev).await;
}

/// Sends SIGTERM to `rollcall dev`, and asserts that it exits successfully.
async fn assert_stops_on_sigterm(dev: &mut RunningProgram) {
    let pid = dev.child.id().and_then(|id| Pid::from_raw(id as i32)).expect("process has exited");
    kill_process(pid, Signal::TERM).expect("failed to send SIGTERM");
    let status = tokio::time::timeout(Duration::from_secs(30), dev.child.wait()).await;
    let status = status.expect("timed out waiting for rollcall dev to stop").expect("failed to wait for exit");
    assert!(status.success(), "{status}");
}
