//! The cluster never exceeds its connection limit, however many nodes accept connections concurrently (P2).

use rollcall_proto::packet::ConnAck;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{event_summary, string_field};
use rollcall_testkit::wait::until;
use tokio::task::JoinSet;

use crate::PROFILE;

const CLIENT_COUNT: usize = PROFILE.size(90, 300);
const MAX_CONNECTIONS: usize = CLIENT_COUNT / 3;
const ROUNDS: usize = PROFILE.size(3, 20);

/// Returns a client's options. On each node, a third of the clients use 3.1.1 and the others 5.0.
fn client_options(round: usize, index: usize) -> ClientOptions {
    let client_id = format!("limit-{round}-{index}");
    if index % 9 < 3 { ClientOptions::v311(client_id) } else { ClientOptions::v5(client_id) }
}

async fn connect_concurrently(cluster: &TestCluster, round: usize) -> Vec<(RawClient, ConnAck)> {
    let mut tasks = JoinSet::new();
    for index in 0..CLIENT_COUNT {
        let node = cluster.nodes[index % 3].mqtt();
        tasks.spawn(async move { RawClient::try_connect(node, &client_options(round, index)).await });
    }
    let results = tasks.join_all().await;
    results.into_iter().map(|result| result.expect("no CONNACK received")).collect()
}

#[apply(simulated!)]
async fn concurrent_connects_across_nodes_fill_limit_exactly() {
    let cluster = PROFILE.start_with(3, &[&format!("limits.max_connections={MAX_CONNECTIONS}")]).await;
    for round in 0..ROUNDS {
        let before = cluster.nodes[0].api().last_seq().await.expect("failed to get last event seq");
        let (accepted, refused): (Vec<_>, Vec<_>) = connect_concurrently(&cluster, round)
            .await
            .into_iter()
            .partition(|(_, ack)| ack.reason == ReasonCode::Success);
        assert_eq!(
            (accepted.len(), refused.len()),
            (MAX_CONNECTIONS, CLIENT_COUNT - MAX_CONNECTIONS),
            "accepted and refused in round {round}"
        );
        for (mut client, ack) in refused {
            // The client's decoder maps return code 3 of MQTT 3.x to `ServerUnavailable`.
            let valid = [ReasonCode::QuotaExceeded, ReasonCode::ServerUnavailable];
            assert!(valid.contains(&ack.reason), "refused with {:?}", ack.reason);
            client.wait_for_close(HANG_TIMEOUT).await;
        }
        for (client, _) in accepted {
            client.disconnect().await;
        }
        assert_one_event_per_transition(&cluster, before).await;
    }
    cluster.agreed_events().await;
}

/// Asserts that after the event `before`, each accepted client has connected and disconnected once, and each other one
/// was refused once.
async fn assert_one_event_per_transition(cluster: &TestCluster, before: u64) {
    let api = cluster.nodes[0].api();
    let expected = (CLIENT_COUNT + MAX_CONNECTIONS) as u64;
    until("every event of the round is in the log", HANG_TIMEOUT, || async {
        let received = api.last_seq().await? - before;
        if received >= expected { Ok(()) } else { Err(format!("{received} of {expected}")) }
    })
    .await;
    let events = api.events_after(before).await;
    let count = |what: &str| events.iter().filter(|event| event_summary(event) == what).count();
    assert_eq!(count("client.connected"), MAX_CONNECTIONS);
    assert_eq!(count("client.disconnected(normal)"), MAX_CONNECTIONS);
    assert_eq!(count("client.disconnected(too_many_connection)"), CLIENT_COUNT - MAX_CONNECTIONS);
    assert_eq!(events.len(), CLIENT_COUNT + MAX_CONNECTIONS, "nothing else happened");
    let mut refused: Vec<&str> = events
        .iter()
        .filter(|e| string_field(e, "reason") == "too_many_connection")
        .map(|e| string_field(e, "clientid"))
        .collect();
    refused.sort_unstable();
    refused.dedup();
    assert_eq!(refused.len(), CLIENT_COUNT - MAX_CONNECTIONS, "one event for each refused client");
}

#[apply(simulated!)]
async fn per_node_limit_applies_while_other_nodes_have_room() {
    let cluster = PROFILE.start_with(3, &["limits.max_connections_per_node=10"]).await;
    let mut tasks = JoinSet::new();
    for index in 0..30 {
        let node = cluster.nodes[1].mqtt();
        tasks.spawn(async move { RawClient::try_connect(node, &ClientOptions::v5(format!("crowd-{index}"))).await });
    }
    let results = tasks.join_all().await;
    let reasons: Vec<ReasonCode> =
        results.iter().map(|result| result.as_ref().expect("no CONNACK received").1.reason).collect();
    assert_eq!(reasons.iter().filter(|reason| **reason == ReasonCode::Success).count(), 10);
    assert_eq!(reasons.iter().filter(|reason| **reason == ReasonCode::QuotaExceeded).count(), 20);
    let elsewhere = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("room-here")).await;
    cluster.nodes[1].api().wait_for_events(31).await;
    let events = cluster.agreed_events().await;
    let refused: Vec<_> = events.iter().filter(|e| string_field(e, "reason") == "too_many_connection").collect();
    assert_eq!(refused.len(), 20);
    let refusing_node = cluster.nodes[1].event_name();
    assert!(
        refused.iter().all(|event| string_field(event, "node") == refusing_node),
        "the refusing node is named: {refused:?}"
    );
    elsewhere.disconnect().await;
}

#[apply(simulated!)]
async fn takeover_succeeds_at_connection_limit() {
    let cluster = PROFILE.start_with(3, &["limits.max_connections=1"]).await;
    let mut first = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("only-one")).await;
    let second = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("only-one")).await;
    let disconnect = first.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
    assert_eq!(disconnect.reason, ReasonCode::SessionTakenOver);
    let (_, connack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("one-too-many"))
        .await
        .expect("no CONNACK received");
    assert_eq!(connack.reason, ReasonCode::QuotaExceeded);
    second.disconnect().await;
}
