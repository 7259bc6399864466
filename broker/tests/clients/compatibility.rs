//! Programs that were written for Mosquitto or EMQX.

use rollcall_proto::packet::QoS;
use rollcall_testkit::bench::BenchBroker;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{clients_dir, python, run_successfully};
use rollcall_testkit::wait::until;
use tokio::process::Command;

fn python_script(name: &str) -> Command {
    let mut script = Command::new(python());
    script.arg(clients_dir().join(name)).kill_on_drop(true);
    script
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn home_assistant_zigbee2mqtt_and_frigate_startup_sequences_work() {
    let cluster = TestCluster::start(3).await;
    let mut home = python_script("smart_home.py");
    home.args(cluster.nodes.iter().map(|node| node.spec.mqtt_port.to_string()));
    run_successfully(home).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emqx_api_client_library_lists_clients() {
    let file = tempfile::NamedTempFile::new().expect("failed to create temp file");
    std::fs::write(&file, "monitor:s3cret:viewer\n").expect("failed to write file");
    let keys = format!("http.api_keys_file={}", file.path().display());
    let cluster = TestCluster::start_with(1, &["http.token=adm1n", &keys]).await;
    let node = &cluster.nodes[0];
    let _fan = RawClient::connect(node.mqtt(), &ClientOptions::v311("fan")).await;
    let mut pump = RawClient::connect(node.mqtt(), &ClientOptions::v5("pump").username("plant").keep_alive(45)).await;
    pump.publish("state", b"on", QoS::AtLeastOnce).await;
    pump.subscribe("orders", QoS::AtMostOnce).await;
    let mut monitor = python_script("emqx_monitor.py");
    monitor.args([node.api().base(), "monitor", "s3cret"]);
    run_successfully(monitor).await;
}

/// Asserts the topic and payload of the next message, and returns its retain flag.
async fn expect_message(client: &mut RawClient, topic: &str, payload: &str) -> bool {
    let message = client.next_message(HANG_TIMEOUT).await;
    assert_eq!((&*message.topic, &*String::from_utf8_lossy(&message.payload)), (topic, payload));
    message.retain
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mosquitto_bridge_forwards_both_ways_without_loop_and_reports_state() {
    let cluster = TestCluster::start(3).await;
    let mut watcher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("$SYS/broker/connection/+/state", QoS::AtLeastOnce).await;
    let address = format!("address {}", cluster.nodes[0].mqtt());
    let mosquitto = BenchBroker::mosquitto(&["connection cluster", &address, "topic # both 1"]).await;
    let state = watcher.next_message(HANG_TIMEOUT).await;
    assert_eq!(state.payload, "1");
    let api = cluster.nodes[1].api();
    let id = state.topic.split('/').nth(3).expect("topic has no client id");
    let has_subscribed = async || {
        let session = api.session(id).await.unwrap_or_default();
        (session["subscriptions"][0]["no_local"] == true).then_some(()).ok_or(session.to_string())
    };
    until("the bridge has subscribed", HANG_TIMEOUT, has_subscribed).await;

    let sides = [mosquitto.node(0), cluster.nodes[1].mqtt()];
    let mut clients = Vec::new();
    for side in sides {
        let mut client = RawClient::connect(side, &ClientOptions::v311("local")).await;
        client.subscribe("#", QoS::AtLeastOnce).await;
        clients.push(client);
    }
    // An echo would arrive before the next message from the other side.
    for (from, topic, payload) in [(0, "up", "1"), (1, "down", "2"), (0, "up", "3"), (1, "down", "4")] {
        clients[from].retain(topic, payload.as_bytes()).await;
        for client in &mut clients {
            expect_message(client, topic, payload).await;
        }
    }
    for (side, topic, payload) in [(sides[0], "down", "4"), (sides[1], "up", "3"), (sides[1], &state.topic, "1")] {
        let mut late = RawClient::connect(side, &ClientOptions::v311("late")).await;
        late.subscribe(topic, QoS::AtMostOnce).await;
        assert!(expect_message(&mut late, topic, payload).await, "{topic} is retained");
    }
    drop(mosquitto);
    expect_message(&mut watcher, &state.topic, "0").await;
}
