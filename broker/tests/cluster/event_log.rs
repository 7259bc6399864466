//! Every node has the same events in the same order, without gaps (P5).

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{assert_alternating, assert_gap_free, assert_identical, event_summary};
use tokio::task::JoinSet;

use crate::PROFILE;

/// The number of events in one round of a client: it connects, subscribes, unsubscribes and disconnects.
const EVENTS_PER_ROUND: usize = 4;
const WORKER_COUNT: usize = PROFILE.size(20, 60);
const ROUNDS_PER_WORKER: usize = PROFILE.size(14, 84);

async fn generate_session_churn(cluster: &TestCluster) {
    let mut tasks = JoinSet::new();
    for worker in 0..WORKER_COUNT {
        let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.mqtt()).collect();
        tasks.spawn(async move {
            for round in 0..ROUNDS_PER_WORKER {
                let node = addresses[(worker + round) % addresses.len()];
                let mut client = RawClient::connect(node, &ClientOptions::v5(format!("log-{worker}-{round}"))).await;
                client.subscribe("some/+/filter", QoS::AtLeastOnce).await;
                client.unsubscribe("some/+/filter").await;
                client.disconnect().await;
            }
        });
    }
    tasks.join_all().await;
}

#[apply(simulated!)]
async fn every_node_serves_identical_events_without_its_peers() {
    let mut cluster = PROFILE.start(3).await;
    generate_session_churn(&cluster).await;
    let transitions = WORKER_COUNT * ROUNDS_PER_WORKER * EVENTS_PER_ROUND;
    cluster.nodes[0].api().wait_for_events(transitions as u64).await;
    let events = cluster.agreed_events().await;
    assert_alternating(&events);
    assert_eq!(events.len(), transitions, "one event for each transition");
    for what in ["client.connected", "client.subscribed", "client.unsubscribed", "client.disconnected(normal)"] {
        assert_eq!(
            events.iter().filter(|event| event_summary(event) == what).count(),
            WORKER_COUNT * ROUNDS_PER_WORKER,
            "{what}"
        );
    }
    for alone in 0..3 {
        let others = cluster.others(alone);
        others.iter().for_each(|&other| cluster.nodes[other].pause());
        let own_events = cluster.nodes[alone].api().events_after(0).await;
        others.iter().for_each(|&other| cluster.nodes[other].resume());
        assert_gap_free(&own_events);
        assert_identical(&events, &own_events);
        cluster.wait_until_all_ready().await;
    }
}
