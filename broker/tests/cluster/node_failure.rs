//! Failover after a node is killed (P1, P5).
//!
//! The survivors keep serving and accept its clients immediately. Each lost connection gets exactly one disconnected
//! event, in the same log on all nodes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{assert_alternating, event_summary, events_of_client, string_field};
use rollcall_testkit::wait::until;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::PROFILE;

const CLIENTS_PER_NODE: usize = PROFILE.size(30, 300);
/// Maximum time from the kill to the CONNACK on another node.
const FAILOVER_DEADLINE: Duration = Duration::from_secs(5);
/// The number of clients of the killed node that never reconnect.
const LOST_CLIENT_COUNT: usize = 25;

async fn connect_clients(node: SocketAddr, prefix: String, count: usize) -> Vec<RawClient> {
    let mut tasks = JoinSet::new();
    for index in 0..count {
        let options = ClientOptions::v5(format!("{prefix}-{index}"));
        tasks.spawn(async move { RawClient::connect(node, &options).await });
    }
    tasks.join_all().await
}

/// Reconnects like a device until it is accepted. Returns the client and the time since `killed`.
async fn retry_until_accepted(node: SocketAddr, options: ClientOptions, killed: Instant) -> (RawClient, Duration) {
    let client =
        until(&format!("{} is accepted", options.client_id), 2 * PROFILE.deadline(FAILOVER_DEADLINE), || async {
            let (client, ack) = RawClient::try_connect(node, &options).await.map_err(|error| error.to_string())?;
            if ack.reason == ReasonCode::Success {
                return Ok(client);
            }
            assert_eq!(ack.reason, ReasonCode::ServerUnavailable, "{}: unexpected refusal", options.client_id);
            Err("the server is unavailable".to_owned())
        })
        .await;
    (client, killed.elapsed())
}

/// Reconnects the killed node's clients to the survivors, and asserts that all are accepted within
/// [`FAILOVER_DEADLINE`].
async fn reconnect_elsewhere(cluster: &TestCluster, survivors: &[usize], killed: Instant) -> Vec<RawClient> {
    let mut tasks = JoinSet::new();
    for index in 0..CLIENTS_PER_NODE {
        let node = cluster.nodes[survivors[index % survivors.len()]].mqtt();
        tasks.spawn(retry_until_accepted(node, ClientOptions::v5(format!("dead-{index}")), killed));
    }
    let (clients, took): (Vec<_>, Vec<_>) = tasks.join_all().await.into_iter().unzip();
    let slowest = took.into_iter().max().unwrap_or_default();
    println!("the last of {CLIENTS_PER_NODE} clients was accepted elsewhere {slowest:.1?} after the kill");
    assert!(slowest <= PROFILE.deadline(FAILOVER_DEADLINE), "the last client was accepted only after {slowest:.1?}");
    clients
}

/// Asserts that a message from `second` reaches `first`.
async fn assert_delivery_works(first: &mut RawClient, second: &mut RawClient) {
    first.subscribe("still/here", QoS::AtLeastOnce).await;
    second.publish("still/here", b"yes", QoS::AtLeastOnce).await;
    assert_eq!(first.next_message(HANG_TIMEOUT).await.payload, "yes");
    first.unsubscribe("still/here").await;
}

/// Waits until a surviving node has logged a disconnected event for every client that did not reconnect.
async fn assert_orphans_are_reaped(cluster: &TestCluster, survivors: &[usize]) {
    let api = cluster.nodes[survivors[0]].api();
    let ended = |events: &[Value]| {
        let reaped = |e: &&Value| {
            string_field(e, "reason") == "server_internal_error" && string_field(e, "clientid").starts_with("lost-")
        };
        events.iter().filter(reaped).cloned().collect::<Vec<_>>()
    };
    let ends = until("every lost client has a disconnected event", HANG_TIMEOUT, || async {
        let ends = ended(&api.events_after(0).await);
        if ends.len() >= LOST_CLIENT_COUNT { Ok(ends) } else { Err(format!("{} of {LOST_CLIENT_COUNT}", ends.len())) }
    })
    .await;
    let survivor_names: Vec<String> = survivors.iter().map(|&index| cluster.nodes[index].event_name()).collect();
    for end in ends {
        assert!(
            survivor_names.iter().any(|name| name == string_field(&end, "node")),
            "the event names a surviving node: {end}"
        );
    }
}

fn assert_one_disconnect_per_lost_connection(events: &[Value]) {
    for index in 0..CLIENTS_PER_NODE {
        let history: Vec<String> =
            events_of_client(events, &format!("dead-{index}")).iter().map(event_summary).collect();
        assert_eq!(history.len(), 3, "dead-{index}: {history:?}");
        assert_eq!((history[0].as_str(), history[2].as_str()), ("client.connected", "client.connected"));
        let ends = ["client.disconnected(takeovered)", "client.disconnected(server_internal_error)"];
        assert!(ends.contains(&history[1].as_str()), "dead-{index}: {history:?}");
    }
    for index in 0..LOST_CLIENT_COUNT {
        let history: Vec<String> =
            events_of_client(events, &format!("lost-{index}")).iter().map(event_summary).collect();
        assert_eq!(history, ["client.connected", "client.disconnected(server_internal_error)"], "lost-{index}");
    }
    assert_alternating(events);
}

/// Waits until all nodes report the same applied index and state hash for each group.
async fn assert_same_state(cluster: &TestCluster) {
    until("all nodes hold the same state", HANG_TIMEOUT, || async {
        let mut hashes = Vec::new();
        for node in &cluster.nodes {
            let view = node.api().get("cluster").await?;
            let groups = view["groups"].as_array().ok_or_else(|| format!("no groups in {view}"))?;
            let states = groups.iter().map(|group| format!("{} {}", group["applied"], group["state_hash"]));
            hashes.push(states.collect::<Vec<_>>().join(", "));
        }
        hashes.dedup();
        if hashes.len() == 1 && !hashes[0].contains("null") { Ok(()) } else { Err(format!("{hashes:?}")) }
    })
    .await;
}

/// Kills `victim` while all nodes have clients, checks the failover, restarts it, and checks that all nodes agree
/// again.
async fn check_failover(cluster: &mut TestCluster, victim: usize) {
    let survivors = cluster.others(victim);
    let mut bystanders = Vec::new();
    for &survivor in &survivors {
        let address = cluster.nodes[survivor].mqtt();
        bystanders.push(connect_clients(address, format!("alive-{survivor}"), CLIENTS_PER_NODE).await);
    }
    let address = cluster.nodes[victim].mqtt();
    let dead = connect_clients(address, "dead".into(), CLIENTS_PER_NODE).await;
    let lost = connect_clients(address, "lost".into(), LOST_CLIENT_COUNT).await;
    let before = cluster.agreed_events().await;

    cluster.nodes[victim].kill();
    let killed = Instant::now();
    let back = reconnect_elsewhere(cluster, &survivors, killed).await;
    let (left, right) = bystanders.split_at_mut(1);
    assert_delivery_works(&mut left[0][0], &mut right[0][0]).await;
    assert_orphans_are_reaped(cluster, &survivors).await;

    cluster.nodes[victim].spawn();
    cluster.wait_until_ready(victim).await;
    let events = cluster.agreed_events().await;
    assert_eq!(&events[..before.len()], &before[..], "earlier events are unchanged");
    assert_one_disconnect_per_lost_connection(&events);
    assert_same_state(cluster).await;
    for client in bystanders.iter_mut().flatten() {
        client.ping().await;
    }
    let mut new_client = RawClient::connect(address, &ClientOptions::v5("first-on-the-restarted-node")).await;
    assert_delivery_works(&mut new_client, &mut bystanders[0][0]).await;
    drop((dead, lost, back));
}

#[apply(simulated!)]
async fn killed_follower_loses_no_client_and_rejoins_with_same_log() {
    let mut cluster = PROFILE.start(3).await;
    let victim = cluster.follower().await;
    check_failover(&mut cluster, victim).await;
}

#[apply(simulated!)]
async fn killed_leader_loses_no_client_and_rejoins_with_same_log() {
    let mut cluster = PROFILE.start(3).await;
    let victim = cluster.leader().await;
    check_failover(&mut cluster, victim).await;
}
