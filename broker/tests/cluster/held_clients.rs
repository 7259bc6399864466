//! The acknowledgements, pings and end of a client are noticed while its publishes are held back (P7, P13).

use std::future::pending;

use rollcall_harness::http_server::{HttpServer, Request};
use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::access::wait_for_disconnect_event;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::string_field;

use crate::PROFILE;

const DISCARDED_PUBLISHES: &str = "rollcall_messages_dropped_total{reason=\"publisher_closed\"}";

/// Starts a node whose authorizer never decides about the topic `held`.
async fn start_with_hanging_authorizer() -> (TestCluster, HttpServer) {
    let server = HttpServer::start(|request: Request| async move {
        if String::from_utf8_lossy(request.body()).contains("held") {
            pending::<()>().await;
        }
        r#"{"result":"allow"}"#
    })
    .await;
    let url = format!("http://127.0.0.1:{}/", server.port());
    let settings =
        ["access.http.timeout=60s", &format!("access.http.url={url}"), &format!("access.http.acl_url={url}")];
    (PROFILE.start_with(1, &settings).await, server)
}

async fn connect(cluster: &TestCluster, options: ClientOptions) -> RawClient {
    RawClient::connect(cluster.nodes[0].mqtt(), &options.credentials("ann", "secret")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_with_a_held_publish_acknowledges_and_pings_until_it_falls_silent() {
    let (cluster, _server) = start_with_hanging_authorizer().await;
    let mut server = connect(&cluster, ClientOptions::v5("server")).await;
    let mut worker = connect(&cluster, ClientOptions::v311("worker").keep_alive(4)).await;
    worker.subscribe("job", QoS::ExactlyOnce).await;
    worker.publish_without_waiting("held", b"").await;
    server.publish("job", b"1", QoS::ExactlyOnce).await;
    // It waits for the PUBREL that answers its PUBREC.
    worker.next_message(HANG_TIMEOUT).await;
    worker.ping().await;
    assert_eq!(string_field(&wait_for_disconnect_event(&cluster, "worker").await, "reason"), "keepalive_timeout");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_behind_held_publishes_is_noticed_even_beyond_the_backlog() {
    const PUBLISH_COUNTS: [u32; 2] = [1, 1_000];
    let (cluster, _server) = start_with_hanging_authorizer().await;
    let mut endings = Vec::new();
    for (count, is_graceful) in PUBLISH_COUNTS.into_iter().flat_map(|count| [(count, false), (count, true)]) {
        let client_id = format!("device-{count}-{is_graceful}");
        let mut device = connect(&cluster, ClientOptions::v311(&client_id)).await;
        for _ in 0..count {
            device.publish_without_waiting("held", b"").await;
        }
        if is_graceful {
            device.send_raw(&[0xE0, 0]).await.expect("the connection is open");
        }
        endings.push((client_id, if is_graceful { "normal" } else { "tcp_closed" }));
    }
    for (client_id, reason) in endings {
        assert_eq!(string_field(&wait_for_disconnect_event(&cluster, &client_id).await, "reason"), reason);
    }
    let sent = 2 * PUBLISH_COUNTS.iter().sum::<u32>();
    assert_eq!(cluster.nodes[0].api().metric(DISCARDED_PUBLISHES).await, f64::from(sent));
}

#[apply(simulated!)]
async fn rate_limit_neither_holds_up_the_will_nor_loses_the_publishes_before_it() {
    const READING_COUNT: usize = 200;
    let cluster = PROFILE.start_with(1, &["listeners.tcp.client_publish_rate=1"]).await;
    let mut server = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("server")).await;
    server.subscribe("meter", QoS::AtMostOnce).await;
    let options = ClientOptions::v311("meter").will("meter", b"offline");
    let mut meter = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    for _ in 0..READING_COUNT {
        meter.publish("meter", b"1", QoS::AtMostOnce).await;
    }
    drop(meter);
    wait_for_disconnect_event(&cluster, "meter").await;
    assert_eq!(server.messages_before(b"offline").await.len(), READING_COUNT);
}

/// A device that waited for room beside a flood could lose its last state by leaving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_shard_queue_holds_a_retained_flood_but_not_a_few_small_messages() {
    const HELD_PUBLISHES: &str = "rollcall_publishes_held_total{reason=\"shard_busy\"}";
    let cluster = PROFILE.start_with(1, &["cluster.max_pending_shard_commands=1"]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("device")).await;
    let retained = |number| Publish { retain: true, ..new_publish(format!("state/{number}"), "on", QoS::AtLeastOnce) };
    client.publish_all((0..10).map(retained)).await;
    assert_eq!(cluster.nodes[0].api().metric(HELD_PUBLISHES).await, 0.0);
    client.publish_all((0..500).map(retained)).await;
    assert!(cluster.nodes[0].api().metric(HELD_PUBLISHES).await > 0.0);
}
