//! A rolling restart loses no acknowledged message (P9), whether or not the subscriber is online.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::wait::until;

use crate::PROFILE;

const TOPIC: &str = "while/we/restart";
const MIN_MESSAGES: u32 = 50;

/// Publishes consecutive numbers, retrying each on the next node until it is acknowledged. Returns how many were
/// acknowledged.
async fn publish_with_failover(nodes: Vec<SocketAddr>, is_done: Arc<AtomicBool>) -> u32 {
    let mut number: u32 = 0;
    let mut nodes = nodes.into_iter().cycle();
    loop {
        let mut client = until("a node accepts the publisher", 2 * HANG_TIMEOUT, || {
            let node = nodes.next().expect("the cycle is endless");
            async move {
                let connected = RawClient::try_connect(node, &ClientOptions::v5("publisher").persistent()).await;
                let (client, ack) = connected.map_err(|error| error.to_string())?;
                if ack.reason == ReasonCode::Success { Ok(client) } else { Err(format!("{ack:?}")) }
            }
        })
        .await;
        while (number < MIN_MESSAGES || !is_done.load(Ordering::Relaxed))
            && client.try_publish(TOPIC, &number.to_be_bytes()).await
        {
            number += 1;
        }
        if number >= MIN_MESSAGES && is_done.load(Ordering::Relaxed) {
            return number;
        }
    }
}

#[apply(simulated!)]
async fn offline_session_gets_all_messages_after_rolling_restart() {
    let mut cluster = PROFILE.start_with(3, &["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"]).await;
    let away = ClientOptions::v5("away").persistent();
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &away).await;
    client.subscribe(TOPIC, QoS::AtLeastOnce).await;
    client.disconnect().await;
    let is_done = Arc::new(AtomicBool::new(false));
    let nodes = cluster.nodes.iter().map(|node| node.mqtt()).collect();
    let publishing = tokio::spawn(publish_with_failover(nodes, is_done.clone()));
    for node in 0..3 {
        let mut there =
            RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(format!("there-{node}"))).await;
        cluster.nodes[node].terminate();
        let disconnect = there.wait_for_close(2 * HANG_TIMEOUT).await.expect("closed without DISCONNECT");
        assert!(
            [ReasonCode::UseAnotherServer, ReasonCode::ServerShuttingDown].contains(&disconnect.reason),
            "{disconnect:?}"
        );
        assert!(cluster.nodes[node].wait_for_exit(2 * HANG_TIMEOUT).await.success(), "node-{node} drains cleanly");
        cluster.nodes[node].spawn();
        cluster.wait_until_all_ready().await;
    }
    is_done.store(true, Ordering::Relaxed);
    let acknowledged = publishing.await.expect("publisher task failed");
    let (mut client, ack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &away).await.expect("no CONNACK received");
    assert!(ack.session_present);
    let mut expected = 0;
    while expected < acknowledged {
        let number = u32::from_be_bytes(
            client.next_message(HANG_TIMEOUT).await.payload[..].try_into().expect("expected a number"),
        );
        // A message that was republished because its PUBACK was lost arrives twice.
        assert!(number <= expected, "{expected} is missing: {number} was received");
        expected = expected.max(number + 1);
    }
}

#[apply(simulated!)]
async fn subscribe_does_not_wait_for_lease_of_stopped_node() {
    // The route lease is longer than the claim timeout, so a SUBSCRIBE that waited for it would be refused.
    let leases =
        ["cluster.claim_timeout=10s", "cluster.route_lease=20s", "cluster.lease=30s", "cluster.node_timeout=40s"];
    let mut cluster = PROFILE.start_with(3, &leases).await;
    for node in 1..3 {
        cluster.nodes[node].terminate();
        assert!(cluster.nodes[node].wait_for_exit(2 * HANG_TIMEOUT).await.success(), "node-{node} drains cleanly");
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("client")).await;
        assert_eq!(client.subscribe(&format!("after/{node}"), QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
        cluster.nodes[node].spawn();
        cluster.wait_until_all_ready().await;
    }
}

#[apply(simulated!)]
async fn node_that_is_asked_to_stop_serves_on_until_majority_is_safe() {
    let mut cluster = PROFILE.start_with(3, &["drain.timeout=10m"]).await;
    cluster.nodes[0].kill();
    RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("before")).await.disconnect().await;
    cluster.wait_until_ready(1).await;
    cluster.wait_until_ready(2).await;
    cluster.nodes[2].terminate();
    until("the node waits", HANG_TIMEOUT, || async {
        cluster.nodes[2].log_lines("stopping now would end a majority").pop().ok_or("not yet".to_owned())
    })
    .await;
    RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("meanwhile")).await.disconnect().await;
    assert!(cluster.nodes[2].is_running());
    cluster.nodes[0].spawn();
    assert!(cluster.nodes[2].wait_for_exit(2 * HANG_TIMEOUT).await.success());

    // Nobody waits if the whole cluster is stopped.
    cluster.nodes[..2].iter().for_each(|node| node.terminate());
    for node in &mut cluster.nodes[..2] {
        assert!(node.wait_for_exit(2 * HANG_TIMEOUT).await.success());
    }
}

#[apply(simulated!)]
async fn drain_waits_until_retained_messages_of_departed_subscriber_are_queued() {
    const RETAINED_COUNT: usize = 300;
    let mut cluster = PROFILE.start_with(3, &["session.max_inflight=2"]).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    let retained = |number| Publish { retain: true, ..new_publish(format!("state/{number}"), "on", QoS::AtLeastOnce) };
    publisher.publish_all((0..RETAINED_COUNT).map(retained)).await;
    let options = ClientOptions::v5("departs").persistent();
    let mut subscriber = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    subscriber.subscribe("state/#", QoS::AtLeastOnce).await;
    drop(subscriber);
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].wait_for_exit(2 * HANG_TIMEOUT).await.success());
    let mut subscriber = RawClient::connect(cluster.nodes[2].mqtt(), &options).await;
    let mut topics = BTreeSet::new();
    while topics.len() < RETAINED_COUNT {
        topics.insert(subscriber.next_message(HANG_TIMEOUT).await.topic.to_string());
    }
}
