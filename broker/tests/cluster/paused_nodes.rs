//! The SUBACK barrier (P3) while a node's process is paused.
//!
//! The SUBACK waits no longer than necessary, and messages sent to the paused node after it reach the subscriber once
//! the node resumes.

use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::latency::Latencies;
use tokio::task::JoinSet;

use crate::PROFILE;

const SUBSCRIBER_COUNT: usize = PROFILE.size(10, 40);

/// Pauses `victim`, subscribes on the other nodes, and returns the SUBACK latencies.
///
/// At each SUBACK a message is written to a connection of the paused node. The pause ends with the last SUBACK, well
/// before the node would have to fence itself.
async fn subscribe_while_paused(cluster: &mut TestCluster, victim: usize, limit: Duration, round: usize) -> Latencies {
    let others = cluster.others(victim);
    let mut pairs = Vec::new();
    for index in 0..SUBSCRIBER_COUNT {
        let here = cluster.nodes[others[index % 2]].mqtt();
        let subscriber = RawClient::connect(here, &ClientOptions::v5(format!("still-{round}-{index}"))).await;
        let there = cluster.nodes[victim].mqtt();
        let publisher = RawClient::connect(there, &ClientOptions::v311(format!("stopped-{round}-{index}"))).await;
        pairs.push((subscriber, publisher));
    }
    cluster.nodes[victim].pause();
    let mut tasks = JoinSet::new();
    for (index, (mut subscriber, mut publisher)) in pairs.into_iter().enumerate() {
        tasks.spawn(async move {
            let topic = format!("stopped/{round}/{index}");
            let started = Instant::now();
            subscriber.subscribe_within(&topic, QoS::AtMostOnce, limit).await;
            let took = started.elapsed();
            publisher.publish(&topic, b"held by the kernel", QoS::AtMostOnce).await;
            (took, topic, subscriber, publisher)
        });
    }
    let subscribed = tasks.join_all().await;
    cluster.nodes[victim].resume();
    let mut latencies = Latencies::default();
    for (took, topic, mut subscriber, _publisher) in subscribed {
        latencies.add(took);
        let message = subscriber.next_message(HANG_TIMEOUT).await;
        assert_eq!(message.topic, topic);
    }
    latencies
}

#[apply(simulated!)]
async fn suback_barrier_holds_while_follower_is_paused() {
    let mut cluster = PROFILE.start(3).await;
    for round in 0..3 {
        let victim = cluster.follower().await;
        let subacks =
            subscribe_while_paused(&mut cluster, victim, PROFILE.deadline(Duration::from_secs(3)), round).await;
        println!("SUBACK with a follower stopped: {subacks}");
        cluster.wait_until_all_ready().await;
    }
}

#[apply(simulated!)]
async fn suback_barrier_holds_while_leader_is_paused() {
    let mut cluster = PROFILE.start(3).await;
    for round in 0..3 {
        let victim = cluster.leader().await;
        let subacks =
            subscribe_while_paused(&mut cluster, victim, PROFILE.deadline(Duration::from_secs(5)), round).await;
        println!("SUBACK with the leader stopped: {subacks}");
        cluster.wait_until_all_ready().await;
    }
}
