//! A message that is published on any node after the SUBACK reaches the subscriber (P3), with all nodes running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::latency::Latencies;
use tokio::task::{JoinHandle, JoinSet};

use crate::PROFILE;

const ROUNDS: usize = PROFILE.size(72, 2_000);
/// Limit for the p99 of a round on an idle cluster, with headroom for a busy machine.
const IDLE_P99_DEADLINE: Duration = Duration::from_millis(250);
/// The number of client pairs that run concurrently in the test under load.
const CONCURRENT_PAIRS: usize = 8;

/// A subscriber and a publisher on two different nodes.
struct ClientPair {
    subscriber: RawClient,
    publisher: RawClient,
    name: String,
}

impl ClientPair {
    async fn connect(cluster: &TestCluster, name: String, subscriber_on: usize, publisher_on: usize) -> Self {
        let here = cluster.nodes[subscriber_on].mqtt();
        let there = cluster.nodes[publisher_on].mqtt();
        let subscriber = RawClient::connect(here, &ClientOptions::v5(format!("{name}-sub"))).await;
        let publisher = RawClient::connect(there, &ClientOptions::v311(format!("{name}-pub"))).await;
        Self { subscriber, publisher, name }
    }

    /// Subscribes, publishes right after the SUBACK, receives and unsubscribes.
    ///
    /// Returns the time from the SUBSCRIBE to the message.
    async fn measure_round(&mut self, round: usize) -> Duration {
        let topic = format!("barrier/{}/{round}", self.name);
        let started = Instant::now();
        assert_eq!(self.subscriber.subscribe(&topic, QoS::AtMostOnce).await, ReasonCode::Success);
        self.publisher.publish(&topic, topic.as_bytes(), QoS::AtMostOnce).await;
        let message = self.subscriber.next_message(HANG_TIMEOUT).await;
        let took = started.elapsed();
        assert_eq!(message.topic, topic);
        self.subscriber.unsubscribe(&topic).await;
        took
    }
}

/// All ordered pairs of three nodes.
const NODE_PAIRS: [(usize, usize); 6] = [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)];

#[apply(simulated!)]
async fn publish_on_other_node_after_suback_arrives_when_idle() {
    let cluster = PROFILE.start(3).await;
    let mut pairs = Vec::new();
    for (subscriber, publisher) in NODE_PAIRS {
        pairs.push(ClientPair::connect(&cluster, format!("{subscriber}{publisher}"), subscriber, publisher).await);
    }
    let mut rounds = Latencies::default();
    for round in 0..ROUNDS {
        let pair = &mut pairs[round % NODE_PAIRS.len()];
        rounds.add(pair.measure_round(round).await);
    }
    println!("SUBSCRIBE to message over two nodes, idle: {rounds}");
    assert!(rounds.quantile(0.99) <= PROFILE.deadline(IDLE_P99_DEADLINE), "p99 of the round: {rounds}");
}

/// Connects, subscribes and publishes on one node until `stop` is set. The task returns its number of iterations.
fn spawn_load(cluster: &TestCluster, node: usize, worker: usize, stop: Arc<AtomicBool>) -> JoinHandle<usize> {
    let address = cluster.nodes[node].mqtt();
    tokio::spawn(async move {
        let mut rounds = 0;
        while !stop.load(Ordering::Relaxed) {
            let mut client = RawClient::connect(address, &ClientOptions::v5(format!("load-{node}-{worker}"))).await;
            client.subscribe("load/#", QoS::AtMostOnce).await;
            for _ in 0..20 {
                client.publish(&format!("load/{worker}"), &[0; 64], QoS::AtLeastOnce).await;
            }
            client.disconnect().await;
            rounds += 1;
        }
        rounds
    })
}

#[apply(simulated!)]
async fn publish_on_other_node_after_suback_arrives_under_load() {
    let cluster = PROFILE.start(3).await;
    let stop = Arc::new(AtomicBool::new(false));
    let loads: Vec<_> = (0..6).map(|worker| spawn_load(&cluster, worker % 3, worker, Arc::clone(&stop))).collect();
    let mut tasks = JoinSet::new();
    for worker in 0..CONCURRENT_PAIRS {
        let (subscriber, publisher) = NODE_PAIRS[worker % NODE_PAIRS.len()];
        let mut pair = ClientPair::connect(&cluster, format!("w{worker}"), subscriber, publisher).await;
        tasks.spawn(async move {
            let mut rounds = Latencies::default();
            for round in 0..ROUNDS / CONCURRENT_PAIRS {
                rounds.add(pair.measure_round(round).await);
            }
            rounds
        });
    }
    let mut rounds = Latencies::default();
    tasks.join_all().await.into_iter().for_each(|some| rounds.merge(some));
    stop.store(true, Ordering::Relaxed);
    let mut iterations = 0;
    for load in loads {
        iterations += load.await.expect("load task failed");
    }
    println!(
        "SUBSCRIBE to message over two nodes, under load ({iterations} iterations of 20 QoS 1 publishes): {rounds}"
    );
    assert_eq!(rounds.len(), ROUNDS);
    assert!(iterations > 0, "there was no load");
}

#[apply(simulated!)]
async fn publish_on_other_node_after_unsuback_does_not_arrive() {
    let cluster = PROFILE.start(3).await;
    for (subscriber, publisher) in NODE_PAIRS {
        let mut pair = ClientPair::connect(&cluster, format!("un{subscriber}{publisher}"), subscriber, publisher).await;
        for round in 0..PROFILE.size(8, 50) {
            let topic = format!("gone/{round}");
            pair.subscriber.subscribe(&topic, QoS::AtMostOnce).await;
            pair.subscriber.unsubscribe(&topic).await;
            pair.publisher.publish(&topic, b"too late", QoS::AtMostOnce).await;
        }
        // The marker uses the same two connections, so any unwanted message would arrive before it.
        pair.subscriber.subscribe("gone/end", QoS::AtMostOnce).await;
        pair.publisher.publish("gone/end", b"end", QoS::AtMostOnce).await;
        let first = pair.subscriber.next_message(HANG_TIMEOUT).await;
        assert_eq!(first.topic, "gone/end", "the first message after the UNSUBACKs");
    }
}
