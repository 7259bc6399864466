//! Sessions whose clients never return are cheap, easy to find, and end at `session.expiry_max`.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use tokio::time::sleep;

use crate::PROFILE;

fn forgotten_client(number: usize) -> ClientOptions {
    ClientOptions::v5(format!("forgotten-{number:060}")).persistent()
}

fn subscribed_qos(number: usize) -> QoS {
    if number.is_multiple_of(2) { QoS::AtLeastOnce } else { QoS::ExactlyOnce }
}

async fn create_offline_sessions(cluster: &TestCluster, numbers: std::ops::Range<usize>) {
    let sessions = numbers.map(async |number| {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &forgotten_client(number)).await;
        client.subscribe("plant/#", subscribed_qos(number)).await;
        client.disconnect().await;
    });
    join_all(sessions).await;
}

async fn connect_publisher(cluster: &TestCluster, node: usize) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5("publisher").persistent()).await
}

/// Asserts that each session gets exactly the payloads `0..count`, in order and at its QoS.
async fn assert_all_received(cluster: &TestCluster, session_count: usize, count: u8) {
    connect_publisher(cluster, 0).await.publish("plant/1", b"end", QoS::ExactlyOnce).await;
    let sessions = (0..session_count).map(async |number| {
        let node = &cluster.nodes[number % cluster.nodes.len()];
        let mut client = RawClient::connect(node.mqtt(), &forgotten_client(number)).await;
        let messages = client.messages_before(b"end").await;
        assert!(messages.iter().all(|message| message.qos == subscribed_qos(number)), "session {number}");
        let payloads: Vec<u8> = messages.iter().map(|message| message.payload[0]).collect();
        assert_eq!(payloads, (0..count).collect::<Vec<_>>(), "session {number}");
    });
    join_all(sessions).await;
}

/// It runs on a real process, because a simulated node's target tables are tiny.
#[tokio::test]
async fn message_costs_the_log_at_most_eight_bytes_for_each_further_session() {
    const MESSAGE_COUNT: usize = 20;
    const SESSIONS_PER_BATCH: usize = 100;
    const SESSION_COUNT: usize = 400;
    let cluster = PROFILE.start_with(1, &["cluster.shards=2"]).await;
    let api = cluster.nodes[0].api();
    let mut publisher = connect_publisher(&cluster, 0).await;
    let mut bytes_per_message = async |qos| {
        // The first message lists the targets in full.
        publisher.publish("plant/1", b"first", qos).await;
        publisher.publish("plant/1", b"second", qos).await;
        let before = api.metric("rollcall_log_written_bytes_total").await;
        for _ in 0..MESSAGE_COUNT {
            publisher.publish("plant/1", &[0; 100], qos).await;
        }
        (api.metric("rollcall_log_written_bytes_total").await - before) / MESSAGE_COUNT as f64
    };
    create_offline_sessions(&cluster, 0..1).await;
    let with_one = [bytes_per_message(QoS::AtLeastOnce).await, bytes_per_message(QoS::ExactlyOnce).await];
    for first in (1..SESSION_COUNT).step_by(SESSIONS_PER_BATCH) {
        create_offline_sessions(&cluster, first..first + SESSIONS_PER_BATCH).await;
    }
    for (qos, with_one) in [QoS::AtLeastOnce, QoS::ExactlyOnce].into_iter().zip(with_one) {
        let with_all = bytes_per_message(qos).await;
        assert!(with_all <= with_one + 8.0 * SESSION_COUNT as f64, "{qos:?}: {with_all} bytes instead of {with_one}");
    }
}

#[apply(simulated!)]
async fn broadcasts_arrive_once_and_in_order_through_expired_tables_and_restarts() {
    const SESSION_COUNT: usize = 24;
    let mut cluster = PROFILE.start_with(3, &["cluster.shards=3", "cluster.replicas=3"]).await;
    create_offline_sessions(&cluster, 0..SESSION_COUNT).await;
    for round in 0..3 {
        let mut publisher = connect_publisher(&cluster, round.into()).await;
        // This takes longer than a simulated target table lives.
        for step in 0..5 {
            publisher.publish("plant/1", &[5 * round + step], QoS::ExactlyOnce).await;
            sleep(Duration::from_secs(1)).await;
        }
        publisher.disconnect().await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        cluster.nodes[leader].spawn();
        cluster.wait_until_all_ready().await;
    }
    assert_all_received(&cluster, SESSION_COUNT, 15).await;
}

#[apply(simulated!)]
async fn expiry_max_ends_offline_sessions_once_every_node_has_it() {
    const SESSION_COUNT: usize = 5;
    /// Longer than a scan for expired sessions takes.
    const SCAN_TIME: Duration = Duration::from_secs(40);
    let mut cluster = PROFILE.start(3).await;
    create_offline_sessions(&cluster, 0..SESSION_COUNT).await;
    let api = cluster.nodes[0].api();
    for node in 0..3 {
        if node == 2 {
            sleep(SCAN_TIME).await;
            let sessions = api.sessions("forgotten-").await;
            assert!(sessions.len() == SESSION_COUNT && sessions.iter().all(|session| session["session_expiry"] != 2));
        }
        cluster.nodes[node].kill();
        cluster.nodes[node].spec.settings.push("session.expiry_max=2s".into());
        cluster.nodes[node].spawn();
        cluster.wait_until_all_ready().await;
    }
    until("the sessions have ended", SCAN_TIME + HANG_TIMEOUT, || async {
        api.sessions("forgotten-").await.first().map_or(Ok(()), |session| Err(session.to_string()))
    })
    .await;
    let (_, ack) =
        RawClient::try_connect(cluster.nodes[0].mqtt(), &forgotten_client(0)).await.expect("no CONNACK received");
    assert!(!ack.session_present);
}

#[apply(simulated!)]
async fn sessions_are_listed_by_how_long_they_have_been_offline() {
    let cluster = PROFILE.start(1).await;
    let _online = connect_publisher(&cluster, 0).await;
    create_offline_sessions(&cluster, 0..1).await;
    sleep(Duration::from_secs(10)).await;
    create_offline_sessions(&cluster, 1..2).await;
    sleep(Duration::from_secs(3)).await;
    let api = cluster.nodes[0].api();
    for (time, count) in [("2s", 2), ("10s", 1), ("1d", 0)] {
        let page = api.get(&format!("sessions?offline_for={time}&sort=since")).await.expect("HTTP request failed");
        assert_eq!(page["total"], count, "{time}");
        assert!(count == 0 || page["items"][0]["clientid"] == forgotten_client(0).client_id);
    }
    let response = api.request(Method::GET, "/api/v1/sessions?offline_for=long", None).await;
    assert_eq!(response.expect("HTTP request failed").status(), 400);
}
