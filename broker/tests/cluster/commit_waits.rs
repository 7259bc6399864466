//! For how many syncs and hops in a row a client waits. The counts do not depend on the machine, because time is simulated.
//!
//! A commit is one sync and, through a follower, four hops: proposal, append, response and commit notice.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_chaos::cluster::DiskCondition;
use rollcall_chaos::net::LinkCondition;
use rollcall_proto::packet::QoS;
use rollcall_simulator::scripted::faults;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use tokio::time::{Instant, sleep};

use crate::PROFILE;

/// The time of one sync or one hop. The simulator's own delays add up to less in any step.
const UNIT_TIME: Duration = Duration::from_millis(150);
/// A step can meet background work, such as a lease renewal, so the best of these rounds counts.
const ROUND_COUNT: usize = 3;

/// Each step of a sensor, with its syncs, and its hops on three nodes.
const EXPECTED_WAITS: [(&str, u32, u32); 11] = [
    ("connect", 1, 4),
    ("subscribe", 1, 6),
    ("retained publish", 1, 4),
    ("disconnect", 1, 4),
    ("stored publish", 1, 4),
    ("stored publish at QoS 2", 2, 8),
    ("disconnect of a persistent session", 1, 4),
    ("resume", 1, 6),
    ("subscribe while the inbox opens", 2, 6),
    ("retained publish for an inbox", 1, 4),
    ("disconnect after resuming", 1, 4),
];

/// The fewest units that each step has taken.
#[derive(Default)]
struct StepCounts(BTreeMap<&'static str, u32>);

impl StepCounts {
    async fn measure<T>(&mut self, step: &'static str, work: impl Future<Output = T>) -> T {
        let started_at = Instant::now();
        let output = work.await;
        let units = started_at.elapsed().div_duration_f64(UNIT_TIME) as u32;
        self.0.entry(step).and_modify(|fewest| *fewest = units.min(*fewest)).or_insert(units);
        output
    }
}

/// Starts a cluster with an offline subscriber of `stored/#`. Also returns a node that leads no group, if there is one.
async fn start_cluster(node_count: u16) -> (TestCluster, usize) {
    let cluster = PROFILE.start_with(node_count, &["cluster.shards=1"]).await;
    let mut archive = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("archive").persistent()).await;
    archive.subscribe("stored/#", QoS::ExactlyOnce).await;
    archive.disconnect().await;
    // The shard gets its other replicas, and the leaders are balanced.
    sleep(Duration::from_secs(30)).await;
    let view = cluster.nodes[0].api().get("cluster?hash=false").await.expect("failed to read the cluster");
    let leads = |name: &str| {
        view["groups"].as_array().expect("there are no groups").iter().any(|group| group["leader"] == name)
    };
    let follower = cluster.nodes.iter().position(|node| !leads(&node.spec.name)).unwrap_or(0);
    (cluster, follower)
}

fn slow_down_disks(cluster: &TestCluster) {
    cluster.nodes.iter().for_each(|node| faults::set_disk(&node.spec, DiskCondition::Slow(UNIT_TIME)));
}

async fn count_waits(cluster: &TestCluster, node: usize) -> BTreeMap<&'static str, u32> {
    let address = cluster.nodes[node].mqtt();
    let mut counts = StepCounts::default();
    for round in 0..ROUND_COUNT {
        let mut sensor = counts.measure("connect", RawClient::connect(address, &ClientOptions::v5("clean"))).await;
        counts.measure("subscribe", sensor.subscribe("commands/clean", QoS::AtLeastOnce)).await;
        counts.measure("retained publish", sensor.retain("live/state", b"x")).await;
        counts.measure("disconnect", sensor.disconnect()).await;

        let options = ClientOptions::v5(format!("persistent-{round}")).persistent();
        let mut sensor = RawClient::connect(address, &options).await;
        sensor.subscribe("commands/old", QoS::AtLeastOnce).await;
        counts.measure("stored publish", sensor.publish("stored/reading", b"x", QoS::AtLeastOnce)).await;
        counts.measure("stored publish at QoS 2", sensor.publish("stored/reading", b"x", QoS::ExactlyOnce)).await;
        counts.measure("disconnect of a persistent session", sensor.disconnect()).await;
        sleep(5 * UNIT_TIME).await;

        let mut sensor = counts.measure("resume", RawClient::connect(address, &options)).await;
        counts.measure("subscribe while the inbox opens", sensor.subscribe("commands/new", QoS::AtLeastOnce)).await;
        counts.measure("retained publish for an inbox", sensor.retain(&format!("stored/{round}"), b"x")).await;
        counts.measure("disconnect after resuming", sensor.disconnect()).await;
        sleep(5 * UNIT_TIME).await;
    }
    counts.0
}

fn assert_at_most(counts: &BTreeMap<&str, u32>, limits: impl IntoIterator<Item = (&'static str, u32)>) {
    for (step, limit) in limits {
        assert!((1..=limit).contains(&counts[step]), "{step} may take {limit}: {counts:#?}");
    }
}

async fn check_syncs(node_count: u16) {
    let (cluster, follower) = start_cluster(node_count).await;
    slow_down_disks(&cluster);
    assert_at_most(&count_waits(&cluster, follower).await, EXPECTED_WAITS.map(|(step, syncs, _)| (step, syncs)));
}

#[apply(simulated!)]
async fn steps_on_one_node_wait_for_one_sync_per_commit() {
    check_syncs(1).await;
}

#[apply(simulated!)]
async fn steps_on_three_nodes_wait_for_one_sync_per_commit() {
    check_syncs(3).await;
}

#[apply(simulated!)]
async fn steps_on_a_follower_wait_for_four_hops_per_commit_and_two_for_the_barrier() {
    let (cluster, follower) = start_cluster(3).await;
    for (from, node) in cluster.nodes.iter().enumerate() {
        for to in cluster.others(from) {
            faults::set_link(
                &node.spec,
                &cluster.nodes[to].spec,
                LinkCondition { delay: UNIT_TIME, ..LinkCondition::GOOD },
            );
        }
    }
    assert_at_most(&count_waits(&cluster, follower).await, EXPECTED_WAITS.map(|(step, _, hops)| (step, hops)));
}

#[apply(simulated!)]
async fn publish_on_a_busy_disk_waits_only_for_the_running_sync_and_its_own() {
    let (cluster, node) = start_cluster(1).await;
    let connect = async |name: &str| RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(name)).await;
    let mut clients = join_all(["measured", "publisher", "subscriber"].map(connect)).await;
    let [measured, publisher, subscriber] = clients.as_mut_slice() else { unreachable!() };
    slow_down_disks(&cluster);
    // The roster keeps the disk busy, and the shard always has a batch in flight.
    let subscribing = async {
        for number in 0.. {
            subscriber.subscribe(&format!("filter/{number}"), QoS::AtMostOnce).await;
        }
    };
    let publishing = async {
        loop {
            publisher.publish_without_waiting("stored/other", b"x").await;
            sleep(UNIT_TIME / 3).await;
        }
    };
    let measuring = async {
        let mut times = Vec::new();
        for _ in 0..21 {
            let started_at = Instant::now();
            measured.publish("stored/measured", b"x", QoS::AtLeastOnce).await;
            times.push(started_at.elapsed());
        }
        times.sort();
        times[times.len() / 2]
    };
    let median = tokio::select! {
        median = measuring => median,
        _ = async { tokio::join!(subscribing, publishing) } => unreachable!(),
    };
    assert!(median < UNIT_TIME * 5 / 2, "{median:?}");
}

#[apply(simulated!)]
async fn retained_publish_reaches_inboxes_in_all_shards_once() {
    let cluster = PROFILE.start_with(3, &["cluster.shards=3"]).await;
    let subscribe = async |number: usize| {
        let options = ClientOptions::v5(format!("subscriber-{number}")).persistent();
        let mut subscriber = RawClient::connect(cluster.nodes[number % 3].mqtt(), &options).await;
        subscriber.subscribe("state/#", QoS::AtLeastOnce).await;
        subscriber
    };
    let mut subscribers = join_all((0..9).map(subscribe)).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let messages = [("state/a", "first"), ("state/a", "soon after"), ("state/b", "other topic"), ("state/c", "last")];
    for (topic, payload) in messages {
        publisher.retain(topic, payload.as_bytes()).await;
    }
    for subscriber in &mut subscribers {
        for (_, payload) in messages {
            assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, payload);
        }
    }
}

#[apply(simulated!)]
async fn subscriber_on_a_lagging_node_gets_a_message_that_is_retained_meanwhile() {
    let (cluster, lagging) = start_cluster(3).await;
    let leader = cluster.leader().await;
    let other = cluster.others(leader).into_iter().find(|node| *node != lagging).unwrap();
    let mut publisher = RawClient::connect(cluster.nodes[other].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut subscriber = RawClient::connect(cluster.nodes[lagging].mqtt(), &ClientOptions::v5("subscriber")).await;
    let slow_link = LinkCondition { delay: 2 * UNIT_TIME, ..LinkCondition::GOOD };
    faults::set_link(&cluster.nodes[leader].spec, &cluster.nodes[lagging].spec, slow_link);
    for number in 0..8 {
        let topic = format!("state/{number}");
        let publishing = async {
            sleep(UNIT_TIME * number / 4).await;
            publisher.retain(&topic, b"value").await;
        };
        tokio::join!(subscriber.subscribe(&topic, QoS::AtMostOnce), publishing);
        assert_eq!(&*subscriber.next_message(HANG_TIMEOUT).await.topic, topic.as_str());
        // The message may come both live and as the retained one.
        subscriber.try_next_message(5 * UNIT_TIME).await;
    }
}
